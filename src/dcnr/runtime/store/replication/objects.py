"""Helpers that read, list and copy objects of any store, for mirroring and integrity checks."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import suppress

from dcnr.errors import AlreadyExists, NotFound
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.store.replication.layout import LASTING, hash_in

_CHUNK_BYTES = 4 << 20


async def read(store: Store, key: str) -> bytes | None:
    """Returns the bytes of an object; ``None`` = there is no such object."""
    try:
        return await store.get(key)
    except NotFound:
        return None


async def read_numbered(store: Store, key_of: Callable[[int], str]) -> list[bytes]:
    """Returns the objects with the numbers 1, 2 and so on, up to the first missing one."""
    entries: list[bytes] = []
    while (data := await read(store, key_of(len(entries) + 1))) is not None:
        entries.append(data)
    return entries


async def exists(store: Store, key: str) -> bool:
    try:
        await store.size(key)
    except NotFound:
        return False
    return True


async def listed(store: Store, prefixes: Iterable[str] = LASTING) -> set[str]:
    return {key for prefix in prefixes for key in await store.list(prefix)}


async def first(store: Store, key: str, data: bytes) -> bytes:
    """Create a store object unless it exists: the first writer wins. Returns the bytes that the store has under ``key`` afterwards."""
    try:
        await store.create(key, data)
    except AlreadyExists:
        return await store.get(key)
    return data


async def copy(source: Store, key: str, target: Store, to: str = "") -> int:
    """Copy an object unless the target has it, with one chunk in memory. Returns its size. ``to``: its key in the target. Raises
    :class:`NotFound`, and :class:`~dcnr.errors.CorruptObject` if its hash is not the one in its key."""
    size = await source.size(key)

    async def chunks() -> AsyncIterator[bytes]:
        for start in range(0, size, _CHUNK_BYTES):
            # Memory is taken for all that is asked for. If less comes, it cannot be used again for the next chunk.
            yield await source.get(key, start, min(_CHUNK_BYTES, size - start))

    with suppress(AlreadyExists):
        await target.create_from(to or key, chunks(), hash_in(key) or await source.sha256(key))
    return size
