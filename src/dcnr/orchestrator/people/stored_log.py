"""Keeps a state machine of :mod:`dcnr.people` in step with its log in the store, and appends its decisions."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Generic, TypeVar

from dcnr.errors import Unavailable
from dcnr.flow import Asked, Flow
from dcnr.model.graph import json_bytes
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.shared_log import SharedLog
from dcnr.people.log import Entry, LogState

S = TypeVar("S", bound=LogState)
T = TypeVar("T")

_WAITING_MOST = 256
"""Most requests that wait for one log. At 100 ms per append to an S3 store, the last one just meets its deadline."""
_UNLOCKED_READS = 8
"""New entries that a request reads by itself. Beyond them, one request replays the log for all."""


async def concurrently(effects: Effects, work: Callable[[str], Flow[T]], keys: Sequence[str]) -> list[T]:
    """Runs ``work`` for each store key, ``log_reads`` at a time, and returns the results in order."""
    results: dict[str, T] = {}
    left = iter(keys)

    async def worker() -> None:
        for key in left:
            results[key] = await work(key)

    await effects.flows.together(worker() for _ in range(min(effects.limits.log_reads, len(keys))))
    return [results[key] for key in keys]


class StoredLog(Generic[S]):
    """A state machine with its log. Nothing is read before the first request, so a network without people pays nothing."""

    def __init__(self, effects: Effects, state: S) -> None:
        self.state = state
        self._effects = effects
        self._log = SharedLog(effects, state.key, state.take)
        self._locked = False
        """Whether a request is appending or replaying. Others wait, because they would only lose races against it."""
        self._waiting: deque[Callable[[None], None]] = deque()

    async def fresh(self) -> S:
        """Returns the state after all entries that the store has. Only a long replay waits for an append, which a full store stalls."""
        for _ in range(_UNLOCKED_READS):
            if (data := await self._effects.read(self.state.key(number := self._log.known + 1))) is None:
                return self.state
            self._log.apply(number, data)
        return await self.commit(lambda state: None)

    async def commit(self, decide: Callable[[S], Entry | None]) -> S:
        """Appends the entry that ``decide`` returns, if any, and decides again if another orchestrator was faster. Raises its errors."""
        await self._lock()
        try:
            await self._catch_up()
            while (entry := decide(self.state)) is not None and not await self._log.append(json_bytes(entry)):
                await self._catch_up()
        finally:
            self._locked = bool(self._waiting)
            if self._waiting:
                self._waiting.popleft()(None)
        return self.state

    async def _lock(self) -> None:
        if len(self._waiting) >= _WAITING_MOST:
            raise Unavailable(f"{_WAITING_MOST} requests wait for the store already: try again later")
        if self._locked:
            await Asked[None](self._waiting.append)
        self._locked = True

    async def _catch_up(self) -> None:
        """Applies the new entries. The more there were, the further it reads ahead."""
        ahead = 1
        while True:
            numbers = range(self._log.known + 1, self._log.known + 1 + ahead)
            entries = await concurrently(self._effects, self._effects.read, [self.state.key(n) for n in numbers])
            for number, data in zip(numbers, entries, strict=True):
                if data is None:
                    return
                self._log.apply(number, data)
            ahead = min(2 * ahead, 8 * self._effects.limits.log_reads)
