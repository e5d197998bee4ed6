"""The base class of wrappers around a store."""

from __future__ import annotations

from collections.abc import AsyncIterator

from dcnr.ids import Sha256
from dcnr.runtime.driver.ports import Store


class ForwardingStore:
    """A :class:`~dcnr.runtime.driver.ports.Store` that forwards every call to ``store``. A wrapper overrides the calls that it changes."""

    def __init__(self, store: Store) -> None:
        self.url = store.url
        self._store = store

    async def create(self, key: str, data: bytes) -> None:
        await self._store.create(key, data)

    async def create_from(self, key: str, chunks: AsyncIterator[bytes], sha256: Sha256) -> None:
        await self._store.create_from(key, chunks, sha256)

    async def size(self, key: str) -> int:
        return await self._store.size(key)

    async def get(self, key: str, start: int = 0, length: int | None = None) -> bytes:
        return await self._store.get(key, start, length)

    async def sha256(self, key: str) -> Sha256:
        return await self._store.sha256(key)

    async def signed_get(self, key: str, valid_s: float) -> str | None:
        return await self._store.signed_get(key, valid_s)

    async def put_hint(self, key: str, data: bytes) -> None:
        await self._store.put_hint(key, data)

    async def delete(self, key: str) -> None:
        await self._store.delete(key)

    async def list(self, prefix: str) -> list[str]:
        return await self._store.list(prefix)
