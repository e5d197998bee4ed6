"""A weights object that is read from a model's files in ranges, because an embedding table can exceed a small server's memory."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable
from functools import lru_cache
from itertools import accumulate

Piece = tuple[int, Callable[[], bytes]]
"""The size of a part of an object, and the function that reads it."""


class LazyObject:
    """The concatenation of a header and pieces, which can be sliced like ``bytes``. Only the piece that was read last stays in memory."""

    def __init__(self, header: bytes, pieces: Iterable[Piece]) -> None:
        parts: list[Piece] = [(len(header), lambda: header), *pieces]
        self._offsets = list(accumulate((size for size, _ in parts), initial=0))
        self._read = lru_cache(maxsize=1)(lambda index: parts[index][1]())

    def __len__(self) -> int:
        return self._offsets[-1]

    def __getitem__(self, part: slice) -> bytes:
        start, stop, _ = part.indices(len(self))
        chunks = []
        while start < stop:
            index = bisect_right(self._offsets, start) - 1
            offset = self._offsets[index]
            chunks.append(self._read(index)[start - offset : stop - offset])
            start = self._offsets[index + 1]
        return b"".join(chunks)
