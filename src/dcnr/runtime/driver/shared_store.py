"""Lets a session share the weights of the release from which it started, without a copy."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress

from dcnr.errors import NotFound
from dcnr.ids import Sha256
from dcnr.protocol.session.release import shared_key
from dcnr.runtime.driver.forwarding_store import ForwardingStore

_REMEMBERED = 10_000
"""Most store keys for which it is remembered that a session's object is found among the weights of a release."""


class SharedStore(ForwardingStore):
    """The orchestrator's view of its store: an object that a session lacks is looked up among the weights of releases. Objects are
    content-addressed, so these are the right bytes."""

    _shared: frozenset[str] = frozenset()
    """Keys of session objects that were found among the weights of releases."""

    async def _read_or_shared[T](self, key: str, read: Callable[[str], Awaitable[T]]) -> T:
        other = shared_key(key)
        if not other:
            return await read(key)
        if key in self._shared:
            with suppress(NotFound):
                return await read(other)
        try:
            return await read(key)
        except NotFound:
            with suppress(NotFound):
                result = await read(other)
                self._shared = (self._shared if len(self._shared) < _REMEMBERED else frozenset()) | {key}
                return result
            raise

    async def size(self, key: str) -> int:
        return await self._read_or_shared(key, super().size)

    async def get(self, key: str, start: int = 0, length: int | None = None) -> bytes:
        read = super().get
        return await self._read_or_shared(key, lambda where: read(where, start, length))

    async def sha256(self, key: str) -> Sha256:
        return await self._read_or_shared(key, super().sha256)

    async def signed_get(self, key: str, valid_s: float) -> str | None:
        if shared_key(key):
            await self.size(key)  # A store also signs addresses of objects that it does not have.
        return await super().signed_get(shared_key(key) if key in self._shared else key, valid_s)
