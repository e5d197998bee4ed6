"""Builds the shards of a dataset on demand from its remote parquet files, downloading only the blocks that they need.

Shards are cached on disk, because rows are read in random order. Parquet is read in whole row groups, so a row group that was read for one
shard also yields the neighboring shards that it contains.
"""

from __future__ import annotations

import asyncio
import logging
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from dataclasses import dataclass
from itertools import accumulate
from pathlib import Path
from typing import Any
from weakref import WeakValueDictionary

import numpy as np
from numpy.typing import NDArray

from dcnr.base.installation import extra_command
from dcnr.base.limits import Limits
from dcnr.compute.datasets.remote.blocks import BlockCache, BlockFile, Read
from dcnr.compute.datasets.remote.circuit_breaker import CircuitBreaker, server_of
from dcnr.compute.datasets.remote.shard_cache import Claim, ShardCache
from dcnr.errors import CorruptObject, InvalidData, Refused, StoreUnavailable, Unavailable
from dcnr.ids import Sha256, sha256_of
from dcnr.model.recipe.dataset import Column, Manifest
from dcnr.model.recipe.origin import Origin, OriginFile

logger = logging.getLogger(__name__)
_ATTEMPTS = 3
_MALFORMED = (
    ArithmeticError,
    AttributeError,
    BufferError,
    LookupError,
    MemoryError,
    OSError,
    RuntimeError,
    TypeError,
    ValueError,
)
"""Errors that libraries raise for untrusted parquet files: damaged pages, wrong sizes, columns of another kind."""
_BITS_AT_ONCE = 1 << 16
"""Bytes unpacked at a time from the bitmap that marks a table's validation rows, to bound memory."""
HeldOut = Callable[[str], Awaitable[bytes]]
"""Callback that loads, by its sha256, the bitmap that marks a remote table's validation rows (:class:`Origin`)."""
_TABLES_AT_ONCE = 3
"""Most shards of remote tables that are built concurrently, from different servers. Each needs some 10 MB of memory,
and twice ``table_chunk_bytes`` more in the worst case."""


class RemoteTables:
    """Serves the shards of remote parquet tables, building and caching them on demand. Implements :class:`dcnr.runtime.driver.ports.Tables`."""

    def __init__(self, read: Read, held_out: HeldOut, folder: Path, limits: Limits, claim: Claim = nullcontext) -> None:
        """``folder`` is the shard cache. It may hold the shards of an earlier process, and nothing else."""
        self._blocks = BlockCache(CircuitBreaker(read, limits).read, limits.shard_cache_bytes)
        self._held_out = held_out
        self._kept = ShardCache(folder, limits.table_cache_bytes, limits.table_cache_share, claim=claim)
        self._limits = limits
        self._threads = ThreadPoolExecutor(_TABLES_AT_ONCE, "tables")
        """Threads that build shards. Their number bounds memory; the pool is separate because they may block on a server for long."""
        self._reading: WeakValueDictionary[frozenset[str], asyncio.Lock] = WeakValueDictionary()
        """One lock per set of servers: one shard is built from them at a time, so that a slow server delays only its own tables."""
        self._making: set[asyncio.Task[bytes]] = set()
        self._bitmaps: OrderedDict[str, bytes] = OrderedDict()
        """LRU cache of the bitmaps of held-out rows by sha256. Every shard of a dataset needs its bitmap."""

    async def shard(self, manifest: Manifest, sha256: Sha256, start: int, length: int | None) -> bytes:
        """Read a byte range of a verified shard; ``length=None`` = to its end.

        Raises :class:`CorruptObject` if the file has changed, :class:`Refused` if access is denied, :class:`StoreUnavailable` for now.
        """
        cached = await asyncio.to_thread(self._kept.read, sha256, start, length)
        if cached is not None:
            return cached
        lock = self._lock(manifest)
        await lock.acquire()
        # The caller may time out, but will retry, so the shard is built regardless.
        making = asyncio.create_task(self._find_or_make(manifest, sha256, lock))
        self._making.add(making)
        making.add_done_callback(self._ended)
        data = await asyncio.shield(making)
        return data[start:] if length is None else data[start : start + length]

    def _lock(self, manifest: Manifest) -> asyncio.Lock:
        assert manifest.origin is not None
        servers = frozenset(server_of(file.uri) for file in (*manifest.origin.train, *manifest.origin.validation))
        return self._reading.setdefault(servers, asyncio.Lock())

    async def _find_or_make(self, manifest: Manifest, sha256: Sha256, lock: asyncio.Lock) -> bytes:
        """Returns a shard from the cache, or builds it. Releases ``lock`` at the end."""
        try:
            data = await asyncio.to_thread(self._kept.read, sha256, 0, None)
            return await self._build(manifest, sha256) if data is None else data
        finally:
            lock.release()

    def _ended(self, making: asyncio.Task[bytes]) -> None:
        self._making.discard(making)
        if not making.cancelled():
            making.exception()  # Perhaps nobody waits for it any more.

    async def probe(self, manifest: Manifest, columns: Sequence[Column]) -> None:
        """Test-read one row group per column of a remote table, in limited time. Raises :class:`InvalidData`, and as :meth:`shard`."""
        assert manifest.origin is not None
        loop = asyncio.get_running_loop()
        end = loop.time() + self._limits.request_timeout_s / 2
        for column in columns:
            if loop.time() < end:
                async with self._lock(manifest):
                    await self._with_retries(manifest, read_some, self._blocks, manifest.origin, column, self._limits)

    async def _build(self, manifest: Manifest, sha256: Sha256) -> bytes:
        """Build a shard, verify its hash and cache it."""
        assert manifest.origin is not None
        location = next(((run, at) for run in runs(manifest) for at, p in enumerate(run) if p.sha256 == sha256), None)
        if location is None:
            raise InvalidData(f"dataset {manifest.name!r} has no shard {sha256}")
        run, at = location
        maker = ShardMaker(self._blocks, manifest.origin, await self._bits(manifest.origin), self._limits)
        data = await self._with_retries(manifest, maker.make, run[at])
        if sha256_of(data) != sha256:
            raise CorruptObject(
                f"dataset {manifest.name!r}: column {run[at].column.name!r} has other values than the manifest says"
            )
        await asyncio.to_thread(self._keep, maker, run, at, data)
        return data

    def _keep(self, maker: ShardMaker, run: Sequence[ShardSpan], at: int, data: bytes) -> None:
        """Cache a shard and its neighbors. The shard comes last, so that it is not evicted: it is needed now."""
        for place, other in maker.neighbours(run, at, self._kept.has):
            if sha256_of(other) != place.sha256 or not self._kept.keep(place.sha256, other):
                break
        self._kept.keep(run[at].sha256, data)

    async def _with_retries[T](self, manifest: Manifest, read: Callable[..., T], *arguments: Any) -> T:
        """Call ``read`` in a worker thread, with retries."""
        loop = asyncio.get_running_loop()
        for attempt in range(1, _ATTEMPTS + 1):
            try:
                return await loop.run_in_executor(self._threads, read, *arguments)
            except (Unavailable, Refused, CorruptObject) as error:
                logger.warning("dataset %r, attempt %d of %d: %s", manifest.name, attempt, _ATTEMPTS, error)
                if attempt == _ATTEMPTS:
                    if isinstance(error, Unavailable):
                        # On this error the PNode that asked for the rows retries for some time.
                        raise StoreUnavailable(str(error)) from error
                    raise
            await asyncio.sleep(self._limits.store_retry_s)
        raise AssertionError("the last attempt returns or raises")

    async def _bits(self, origin: Origin) -> bytes:
        if not origin.held_out:
            return b""
        if origin.held_out in self._bitmaps:
            self._bitmaps.move_to_end(origin.held_out)
            return self._bitmaps[origin.held_out]
        bits = await self._held_out(origin.held_out)
        if len(bits) != origin.held_out_bytes or sha256_of(bits) != origin.held_out:
            raise CorruptObject(f"{origin.held_out} is damaged: it should say which rows are held out")
        self._bitmaps[origin.held_out] = bits
        while len(self._bitmaps) > 1 and sum(map(len, self._bitmaps.values())) > self._limits.shard_cache_bytes:
            self._bitmaps.popitem(last=False)
        return bits


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardSpan:
    """The range of rows of one column and split that a shard holds."""

    sha256: Sha256
    split: str
    column: Column
    first: int
    count: int


def runs(manifest: Manifest) -> Iterator[tuple[ShardSpan, ...]]:
    """Yields, for each split and column of a dataset, its shards in order, with the rows that each holds."""
    for name in ("train", "validation"):
        for column, shards in zip(manifest.stored, manifest.split(name).shards, strict=True):
            starts = accumulate((shard.count for shard in shards), initial=0)
            yield tuple(
                ShardSpan(sha256=shard.sha256, split=name, column=column, first=first, count=shard.count)
                for shard, first in zip(shards, starts, strict=False)
            )


class ShardMaker:
    """Builds shards from parquet row groups, without checking their hashes. Row groups read for one shard are kept for its neighbors."""

    def __init__(self, blocks: BlockCache, origin: Origin, bits: bytes, limits: Limits) -> None:
        """``bits``: the bitmap of held-out rows (``origin.held_out``), empty if there is none."""
        self._blocks = blocks
        self._origin = origin
        self._bits = bits
        self._limits = limits
        self._groups: dict[tuple[str, int], NDArray[np.generic]] = {}
        """Row groups of the column that was read last, by file and first row; at most ``table_chunk_bytes``."""

    def make(self, place: ShardSpan) -> bytes:
        """Build one shard. Raises :class:`InvalidData` if the files lack its column, and the errors of :class:`BlockCache`."""
        self._groups = {}
        data = self._cut(place, self._read)
        if data is None:
            uri = self._origin.files(place.split)[0].uri
            raise InvalidData(f"{uri}: column {place.column.name!r} has fewer rows than the dataset's manifest says")
        return data

    def neighbours(
        self, run: Sequence[ShardSpan], at: int, known: Callable[[Sha256], bool]
    ) -> Iterator[tuple[ShardSpan, bytes]]:
        """Yields the shards beside the one just built (``run[at]``) that need no further download, except ``known`` ones."""
        here = sum(map(len, self._groups.values()))
        for side in (range(at + 1, len(run)), range(at - 1, -1, -1)):
            needed = run[at].count
            for place in (run[number] for number in side):
                needed += place.count
                if needed > here:
                    break
                if known(place.sha256):
                    continue
                data = self._cut(place, self._kept)
                if data is None:
                    break
                yield place, data

    def _cut(
        self,
        place: ShardSpan,
        read: Callable[[OriginFile, Column, int, int], Iterator[tuple[int, NDArray[np.generic]]]],
    ) -> bytes | None:
        """Cuts a shard out of the (first row, row group) pairs that ``read`` yields; ``None`` if they lack some of its rows."""
        if self._bits:
            begin, chosen = chosen_rows(self._bits, place.split == "validation", place.first, place.count)
        else:
            begin, chosen = place.first, np.ones(place.count, dtype=np.bool_)
        files = self._origin.files(place.split)
        parts: list[NDArray[np.generic]] = []
        done = 0
        for file, start in zip(files, accumulate((file.rows for file in files), initial=0), strict=False):
            low, high = max(0, begin - start), min(file.rows, begin + len(chosen) - start)
            if low < high:
                for first, group in read(file, place.column, low, high):
                    values = group[max(0, low - first) : high - first]
                    # Held-out rows are few among many, so keep only these.
                    parts.append(values[chosen[done : done + len(values)]])
                    done += len(values)
        if done != len(chosen):
            return None
        return np.concatenate(parts).astype(np.dtype(place.column.dtype).newbyteorder("<"), copy=False).tobytes()

    def _read(self, file: OriginFile, column: Column, low: int, high: int) -> Iterator[tuple[int, NDArray[np.generic]]]:
        source = BlockFile(self._blocks, file, self._origin.block_bytes)
        for first, group in _row_groups(source, file, column, low, high, self._limits):
            if sum(kept.nbytes for kept in self._groups.values()) + group.nbytes <= self._limits.table_chunk_bytes:
                self._groups[file.uri, first] = group
            yield first, group

    def _kept(self, file: OriginFile, _: Column, low: int, high: int) -> Iterator[tuple[int, NDArray[np.generic]]]:
        for (uri, first), group in self._groups.items():
            if uri == file.uri and first < high and low < first + len(group):
                yield first, group


def read_some(blocks: BlockCache, origin: Origin, column: Column, limits: Limits) -> None:
    """Test that a column of a remote table is readable, by reading its first row group. Raises the errors of :meth:`ShardMaker.make`."""
    file = origin.train[0]
    for _ in _row_groups(BlockFile(blocks, file, origin.block_bytes), file, column, 0, 1, limits):
        pass


def chosen_rows(
    bits: bytes, held_out: bool, first: int, count: int, at_once: int = _BITS_AT_ONCE
) -> tuple[int, NDArray[np.bool_]]:
    """Finds ``count`` rows of a split, from its row ``first``, in the validation bitmap: returns a table row and a mask from there."""
    at = seen = 0
    begin = -1
    parts: list[NDArray[np.bool_]] = []
    for start in range(0, len(bits), at_once):
        part = np.unpackbits(np.frombuffer(bits[start : start + at_once], np.uint8), bitorder="little") == held_out
        here = int(part.sum())
        if seen + here > first:
            places = np.flatnonzero(part)
            low = 0 if begin >= 0 else int(places[first - seen])
            ends = seen + here >= first + count
            parts.append(part[low : int(places[first + count - seen - 1]) + 1 if ends else len(part)])
            begin = begin if begin >= 0 else at + low
        seen, at = seen + here, at + len(part)
        if seen >= first + count:
            break
    else:
        raise InvalidData(f"{seen} rows are on this side of the split, expected at least {first + count}")
    return begin, np.concatenate(parts)


def _row_groups(
    source: BlockFile, file: OriginFile, column: Column, low: int, high: int, limits: Limits
) -> Iterator[tuple[int, NDArray[np.generic]]]:
    """Yields (first row, values) for a column's row groups that overlap ``[low, high)``. Raises :class:`InvalidData` for a bad file."""
    try:
        import pyarrow
        from pyarrow import parquet
    except ImportError as error:
        raise Refused(
            f"{file.uri}: parquet needs pyarrow, which is not installed here: {extra_command('parquet')}"
        ) from error
    try:
        reader: Any = parquet.ParquetFile(source)
        start = 0
        for number in range(reader.metadata.num_row_groups):
            group = reader.metadata.row_group(number)
            begin, end = max(low, start), min(high, start + group.num_rows)
            if begin < end:
                largest = max(_chunk_bytes(group, column.name), (end - begin) * column.row_bytes)
                if largest > limits.table_chunk_bytes:
                    raise InvalidData(
                        f"{file.uri}: column {column.name!r} has {largest} bytes in one row group, more than "
                        f"{limits.table_chunk_bytes}"
                    )
                table = reader.read_row_group(number, columns=[column.name], use_threads=False)
                numbers = _numbers(table.column(column.name), column)
                if len(numbers) != group.num_rows:
                    raise InvalidData(
                        f"{file.uri}: column {column.name!r} has {len(numbers)} values of shape {list(column.shape)} in "
                        f"{group.num_rows} rows"
                    )
                yield start, numbers
            start += group.num_rows
    except (pyarrow.ArrowException, *_MALFORMED) as error:
        raise InvalidData(
            f"{file.uri}: column {column.name!r} cannot be read as {column.dtype}{list(column.shape)}: {error}"
        ) from error


def _chunk_bytes(group: Any, name: str) -> int:
    chunks = (group.column(place) for place in range(group.num_columns))
    return sum(chunk.total_uncompressed_size for chunk in chunks if chunk.path_in_schema.split(".")[0] == name)


def _numbers(values: Any, column: Column) -> NDArray[np.generic]:
    """Convert an arrow column of numbers or nested lists to the column's dtype and shape. The shard's hash catches wrong values."""
    flat = values.combine_chunks()
    for _ in column.shape:
        flat = flat.flatten()
    numbers: NDArray[np.generic] = flat.to_numpy(zero_copy_only=False).reshape(-1, *column.shape)
    return numbers.astype(column.dtype, copy=False)
