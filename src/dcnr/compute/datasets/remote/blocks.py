"""Reads remote files block by block, and verifies the hash of each block before it is used."""

from __future__ import annotations

import io
from collections import OrderedDict
from collections.abc import Callable
from threading import Lock

from dcnr.errors import CorruptObject
from dcnr.ids import sha256_of
from dcnr.model.recipe.origin import OriginFile

Read = Callable[[str, int, int, int], bytes]
"""Reads a byte range of a remote file: (URI, file size, start, length), as :meth:`dcnr.compute.datasets.remote.files.Sources.read` does."""


class BlockCache:
    """Thread-safe LRU cache of verified blocks of remote files."""

    def __init__(self, read: Read, cache_bytes: int) -> None:
        self._read = read
        self._most = cache_bytes
        self._kept: OrderedDict[str, bytes] = OrderedDict()
        self._size = 0
        self._lock = Lock()

    def read(self, file: OriginFile, block_bytes: int, start: int, length: int) -> bytes:
        """Read a byte range, fetching adjacent missing blocks in one request. Raises :class:`CorruptObject` if the file has changed."""
        first, end = start // block_bytes, -(-(start + length) // block_bytes)
        blocks = {number: self._find(file.blocks[number]) for number in range(first, end)}
        missing = [number for number, block in blocks.items() if block is None]
        while missing:
            run = next((n for n in range(len(missing)) if missing[n] != missing[0] + n), len(missing))
            begin = missing[0] * block_bytes
            stop = min(file.size, (missing[0] + run) * block_bytes)
            data = self._read(file.uri, file.size, begin, stop - begin)
            for place, number in enumerate(missing[:run]):
                blocks[number] = self._checked(file, number, data[place * block_bytes : (place + 1) * block_bytes])
            del missing[:run]
        joined = b"".join(block for block in blocks.values() if block is not None)
        return joined[start - first * block_bytes :][:length]

    def _checked(self, file: OriginFile, number: int, block: bytes) -> bytes:
        if sha256_of(block) != file.blocks[number]:
            raise CorruptObject(
                f"{file.uri}: block {number} has changed since the dataset was added: add it again to train on the new file"
            )
        with self._lock:
            if file.blocks[number] not in self._kept:
                self._kept[file.blocks[number]] = block
                self._size += len(block)
            while self._size > self._most:
                self._size -= len(self._kept.popitem(last=False)[1])
        return block

    def _find(self, sha256: str) -> bytes | None:
        with self._lock:
            if sha256 in self._kept:
                self._kept.move_to_end(sha256)
            return self._kept.get(sha256)


class BlockFile(io.RawIOBase):
    """Seekable file object over a remote file, for libraries such as pyarrow."""

    def __init__(self, blocks: BlockCache, file: OriginFile, block_bytes: int) -> None:
        self._blocks = blocks
        self._file = file
        self._block_bytes = block_bytes
        self._at = 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def tell(self) -> int:
        return self._at

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        self._at = offset + {io.SEEK_SET: 0, io.SEEK_CUR: self._at, io.SEEK_END: self._file.size}[whence]
        return self._at

    def readinto(self, buffer: object) -> int:
        view = memoryview(buffer).cast("B")  # type: ignore[arg-type]
        length = max(0, min(len(view), self._file.size - self._at))
        if length:
            view[:length] = self._blocks.read(self._file, self._block_bytes, self._at, length)
            self._at += length
        return length
