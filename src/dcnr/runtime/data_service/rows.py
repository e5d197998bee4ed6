"""Reads examples ("rows") from the shards of datasets, for the data service and for PNodes that read remote tables directly."""

from __future__ import annotations

import asyncio
from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import accumulate

import numpy as np
from numpy.typing import NDArray

from dcnr.base.limits import Limits
from dcnr.errors import CorruptObject, InvalidData, Refused, StoreUnavailable, Unavailable
from dcnr.ids import Sha256, sha256_of
from dcnr.model.recipe.dataset import Column, Manifest, Shard, input_column, shard_key
from dcnr.protocol.messages import RowsRef
from dcnr.runtime.driver.ports import ColumnData, Tables

PAGE_BYTES = 256 << 10
"""Page size of the shard cache: quick to transfer compared with network latency, large compared with a token sequence."""
ROWS_AT_ONCE = 1000
"""Rows that are read before yielding to the event loop: about 10 ms."""
_Get = Callable[[Sha256, int, int | None], Awaitable[bytes]]
"""Fetches a byte range of a shard: (sha256, start, length or ``None`` for the rest)."""
_Read = Callable[[Sha256, int, int, int], Awaitable[bytes]]
"""Reads a byte range of a shard through the page cache: (sha256, shard size, start, length)."""


class RowReader:
    """Reads examples from shards in a store, and from those of remote tables."""

    def __init__(
        self, get: Callable[[str, int, int | None], Awaitable[bytes]], tables: Tables | None, limits: Limits
    ) -> None:
        """``get`` reads a range of an object of the store (:meth:`dcnr.runtime.driver.ports.Store.get`)."""
        self._get = get
        self._tables = tables
        self._limits = limits
        self._shards = _ShardReader(limits.shard_cache_bytes)
        self._elsewhere = _CheckedReader(limits.shard_cache_bytes)

    async def rows(self, manifest: Manifest, ref: RowsRef) -> list[ColumnData]:
        """Returns the examples that ``ref`` names, as one array of shape [rows, ...] per requested column."""
        offered = manifest.columns_for(ref.context)
        columns = {name: input_column(offered, name) for name in ref.columns}
        total = manifest.rows(ref.split, ref.context)
        if not ref.rows or not ref.columns:
            raise InvalidData(f"dataset {manifest.name!r}: the request has no rows or no columns")
        for row in ref.rows:
            if not 0 <= row < total:
                raise InvalidData(
                    f"dataset {manifest.name!r} has {total} rows in {ref.split}, so there is no row {row}"
                )
        size = sum(columns[name].row_bytes for name in ref.columns) * len(ref.rows)
        if size > self._limits.object_bytes:
            raise InvalidData(f"{len(ref.rows)} rows are {size} bytes, more than {self._limits.object_bytes}")
        split = manifest.split(ref.split)
        read = self._reader(manifest)
        if manifest.kind == "text":
            stream = await _read(
                read, manifest.stored[0], split.shards[0], [row * ref.context for row in ref.rows], ref.context + 1
            )
            sides = {"tokens": stream[:, :-1], "targets": stream[:, 1:]}
            return [
                _column_data(name, np.ascontiguousarray(sides[columns[name].name], dtype="<i8")) for name in ref.columns
            ]
        result: list[ColumnData] = []
        for name in ref.columns:
            place = manifest.stored.index(columns[name])
            values = await _read(read, columns[name], split.shards[place], list(ref.rows), 1)
            result.append(_column_data(name, values.reshape(len(ref.rows), *columns[name].shape)))
        return result

    async def probe(self, manifest: Manifest) -> None:
        """Check that a dataset is readable: its first shard, and some rows of a remote table's other columns. Transient errors become
        :class:`Unavailable`, which is not retried, because a user is waiting."""
        shard, column = manifest.train.shards[0][0], manifest.stored[0]
        try:
            await self._reader(manifest)(shard.sha256, shard.count * column.row_bytes, 0, 1)
            if manifest.origin is not None and self._tables is not None:
                await self._tables.probe(manifest, manifest.stored[1:])
        except StoreUnavailable as error:
            raise Unavailable(str(error)) from error

    def evict(self, sha256: Sha256) -> None:
        """Drops a deleted shard from the page caches."""
        self._shards.evict(sha256)
        self._elsewhere.evict(sha256)

    def _reader(self, manifest: Manifest) -> _Read:
        """Returns the function that reads byte ranges of this dataset's shards."""

        async def stored(sha256: Sha256, start: int, length: int | None) -> bytes:
            return await self._get(shard_key(sha256), start, length)

        async def elsewhere(sha256: Sha256, start: int, length: int | None) -> bytes:
            if self._tables is None:
                raise Refused(f"dataset {manifest.name!r} is remote, and this process does not read remote tables")
            return await self._tables.shard(manifest, sha256, start, length)

        if manifest.origin is None:
            return partial(self._shards.read, stored)
        return partial(self._elsewhere.read, elsewhere)


class _CheckedReader:
    """LRU page cache over shards that are verified already. Reads run concurrently, so a slow server delays only its own tables."""

    def __init__(self, cache_bytes: int) -> None:
        self._pages_kept = max(1, cache_bytes // PAGE_BYTES)
        self._pages: OrderedDict[tuple[Sha256, int], bytes] = OrderedDict()

    async def read(self, get: _Get, sha256: Sha256, size: int, start: int, length: int) -> bytes:
        """Read a byte range of a dataset shard of ``size`` bytes through the page cache. Raises :class:`CorruptObject`."""
        first, last = start // PAGE_BYTES, (start + length - 1) // PAGE_BYTES
        pages = [await self._page(get, sha256, size, number) for number in range(first, last + 1)]
        joined = pages[0] if len(pages) == 1 else b"".join(pages)
        return joined[start - first * PAGE_BYTES :][:length]

    def evict(self, sha256: Sha256) -> None:
        for key in [key for key in self._pages if key[0] == sha256]:
            del self._pages[key]

    async def _page(self, get: _Get, sha256: Sha256, size: int, number: int) -> bytes:
        page = self._find(sha256, number)
        if page is None:
            page = await get(sha256, number * PAGE_BYTES, PAGE_BYTES)
            self._keep_whole(sha256, size, number, page)
        return page

    def _find(self, sha256: Sha256, number: int) -> bytes | None:
        page = self._pages.get((sha256, number))
        if page is not None:
            self._pages.move_to_end((sha256, number))
        return page

    def _keep_whole(self, sha256: Sha256, size: int, number: int, page: bytes) -> None:
        if len(page) != min(PAGE_BYTES, size - number * PAGE_BYTES):
            raise CorruptObject(
                f"{shard_key(sha256)} is shorter than the dataset's manifest says: add the data again to repair it"
            )
        self._keep(sha256, number, page)

    def _keep(self, sha256: Sha256, number: int, page: bytes) -> None:
        self._pages[sha256, number] = page
        self._pages.move_to_end((sha256, number))
        if len(self._pages) > self._pages_kept:
            self._pages.popitem(last=False)


class _ShardReader(_CheckedReader):
    """Page cache over shards in the store, which verifies each shard's sha256 at first use."""

    def __init__(self, cache_bytes: int) -> None:
        super().__init__(cache_bytes)
        self._checked: set[Sha256] = set()
        self._loading = asyncio.Lock()
        """Allows one cache miss at a time, so that two requests do not read and hash the same shard twice."""

    def evict(self, sha256: Sha256) -> None:
        super().evict(sha256)
        self._checked.discard(sha256)

    async def _page(self, get: _Get, sha256: Sha256, size: int, number: int) -> bytes:
        cached = self._find(sha256, number)
        if cached is not None:
            return cached
        async with self._loading:
            cached = self._find(sha256, number)
            if cached is not None:
                return cached
            key, start = shard_key(sha256), number * PAGE_BYTES
            if sha256 in self._checked:
                page = await get(sha256, start, PAGE_BYTES)
            else:
                data = await get(sha256, 0, None)
                await check(key, sha256, data)
                self._checked.add(sha256)
                for begin in range(0, len(data), PAGE_BYTES):
                    self._keep(sha256, begin // PAGE_BYTES, data[begin : begin + PAGE_BYTES])
                page = data[start : start + PAGE_BYTES]
            self._keep_whole(sha256, size, number, page)
            return page


async def _read(
    read: _Read, column: Column, shards: Sequence[Shard], starts: Sequence[int], count: int
) -> NDArray[np.generic]:
    """Read ``count`` consecutive tokens or table rows of a column from each of ``starts``, across shards: shape [len(starts), values]."""
    dtype = np.dtype(column.dtype).newbyteorder("<")
    width = count * column.row_bytes // dtype.itemsize
    out = np.empty((len(starts), width), dtype=dtype)
    # The start of each shard, in items of the column; the last value is the end.
    begins = [0, *accumulate(shard.count for shard in shards)]
    for number, (line, start) in enumerate(zip(out.view(np.uint8), starts, strict=True)):
        if number % ROWS_AT_ONCE == ROWS_AT_ONCE - 1:
            # Rows in memory are read without waiting, so let other tasks on this loop run in between.
            await asyncio.sleep(0)
        filled, at = 0, start
        while at < start + count:
            place = bisect_right(begins, at) - 1
            upto = min(start + count, begins[place + 1])
            shard = shards[place]
            piece = await read(
                shard.sha256,
                shard.count * column.row_bytes,
                (at - begins[place]) * column.row_bytes,
                (upto - at) * column.row_bytes,
            )
            line[filled : filled + len(piece)] = np.frombuffer(piece, dtype=np.uint8)
            filled, at = filled + len(piece), upto
    return out


async def check(key: str, sha256: Sha256, data: bytes) -> None:
    # hashlib releases the interpreter lock, so the event loop can run meanwhile.
    if await asyncio.to_thread(lambda: sha256_of(data)) != sha256:
        raise damaged(key, len(data))


def damaged(key: str, size: int) -> CorruptObject:
    mend = ": add the data again to repair it" if key.startswith("datasets/") else ""
    return CorruptObject(f"{key} is damaged: the hash of its {size} bytes is wrong{mend}")


def _column_data(name: str, values: NDArray[np.generic]) -> ColumnData:
    return ColumnData(name=name, shape=values.shape, dtype=values.dtype.name, data=values.tobytes())
