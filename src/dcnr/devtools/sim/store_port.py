"""The simulated store behind the async interface of real stores, for code that runs on :mod:`dcnr.devtools.sim.loop`."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any

from dcnr.devtools.sim.process import Process
from dcnr.devtools.sim.store import Callback, Store
from dcnr.errors import AlreadyExists, CorruptObject, NotFound, StoreUnavailable
from dcnr.ids import Sha256, sha256_of

_ATTEMPTS = 3
"""Attempts per call, because the S3 backend also retries failed calls."""


class AsyncStore:
    """Implements :class:`dcnr.runtime.driver.ports.Store` for one process."""

    def __init__(self, url: str, store: Store, process: Process) -> None:
        self.url = url
        self._store = store
        self._process = process

    async def _call(self, ask: Callable[[Callback], None]) -> Any:
        for _ in range(_ATTEMPTS):
            future = asyncio.get_running_loop().create_future()
            ask(lambda result, future=future: None if future.done() else future.set_result(result))  # type: ignore[misc]
            if not isinstance(result := await future, str):
                return result
        raise StoreUnavailable(f"{self.url}: {result}")

    async def create(self, key: str, data: bytes) -> None:
        if await self._call(lambda then: self._store.create(self._process, key, data, then)) is not None:
            raise AlreadyExists(key)

    async def create_from(self, key: str, chunks: AsyncIterator[bytes], sha256: Sha256) -> None:
        data = b"".join([chunk async for chunk in chunks])
        # The shards of the simulated dataset have no real bytes.
        if sha256_of(data) != sha256 and not key.startswith("datasets/shards/"):
            raise CorruptObject(key)
        await self.create(key, data)

    async def _read(self, key: str) -> bytes | None:
        await self._call(lambda then: self._store.get(self._process, key, then))
        return self._store.objects.get(key)

    async def get(self, key: str, start: int = 0, length: int | None = None) -> bytes:
        if (data := await self._read(key)) is None:
            raise NotFound(key)
        return data[start : None if length is None else start + length]

    async def size(self, key: str) -> int:
        return len(await self.get(key))

    async def sha256(self, key: str) -> Sha256:
        return sha256_of(await self.get(key))

    async def signed_get(self, key: str, valid_s: float) -> None:
        """Return no presigned URL, because the simulated store has none."""

    async def put_hint(self, key: str, data: bytes) -> None:
        self._store.hint(self._process, key, data)

    async def delete(self, key: str) -> None:
        self._store.delete(self._process, (key,))
        await self._read(key)

    async def list(self, prefix: str) -> list[str]:
        await self._read(prefix)
        return list(self._store.listed(prefix))
