"""An append-only log in the shared store, to which several orchestrators write with create-if-absent."""

from __future__ import annotations

from collections.abc import Callable

from dcnr.orchestrator.effects import Effects


class SharedLog:
    """Consecutively numbered store objects, to which several orchestrators append. ``take`` is called once with each, in order."""

    def __init__(
        self, effects: Effects, key: Callable[[int], str], take: Callable[[bytes], None], known: int = 0
    ) -> None:
        self._effects = effects
        self._key = key
        self._take = take
        self.known = known
        """Number of the newest object that was passed to ``take``."""

    async def read(self) -> None:
        """Reads the new objects and passes each to ``take``."""
        while True:
            number = self.known + 1
            data = await self._effects.read(self._key(number))
            if data is None:
                return
            self.apply(number, data)

    async def append(self, data: bytes) -> bool:
        """Creates the next object; ``False`` = another orchestrator won the race, and its object was applied instead."""
        number = self.known + 1
        existing = await self._effects.write(self._key(number), data)
        self.apply(number, data if existing is None else existing)
        return existing in (None, data)

    def apply(self, number: int, data: bytes) -> None:
        """Passes an object to ``take`` unless it is known. All objects before it must be."""
        if number > self.known:  # Otherwise it was read and written at the same time.
            self.known = number
            self._take(data)
