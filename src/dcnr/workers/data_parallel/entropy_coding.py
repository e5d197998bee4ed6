"""Entropy coding of integer arrays. The bytes may differ between versions of Zstandard; the decoded integers do not.

Integers are coded in blocks, so that the code adapts to their size. Signed ones are zigzag-encoded (0, -1, 1, -2, ...), which makes the
high bytes of small values zero. A block begins with one byte, the number of bytes of its largest value. Then come the lowest bytes of all
its values, the second bytes, and so on: each such plane as its length in four bytes and a Zstandard frame.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

import numpy as np
import zstandard

Array = np.ndarray[Any, Any]

_BLOCK: Final = 1 << 17
"""Number of integers that are coded together. A byte plane is then one Zstandard block, with one Huffman code."""
_LEVEL: Final = 1
"""Zstandard level: the fastest with Huffman codes. It also finds rows of zeros, and gradients have few other repetitions."""


def encode(numbers: Array) -> Iterator[bytes]:
    """Yields the compressed bytes of a one-dimensional integer array. They record neither its length nor its signedness."""
    compressor = zstandard.ZstdCompressor(level=_LEVEL)
    for first in range(0, len(numbers), _BLOCK):
        block = numbers[first : first + _BLOCK]
        signed = block.dtype.kind == "i"
        largest = max(2 * int(block.max()), -2 * int(block.min()) - 1) if signed else int(block.max())
        planes = (largest.bit_length() + 7) // 8
        size = _item_bytes(planes)
        rest = block.astype(f"u{size}")
        if signed:
            signs = rest.view(f"i{size}") >> (8 * size - 1)
            rest += rest
            rest ^= signs.view(rest.dtype)
        yield bytes([planes])
        for plane in range(planes):
            if plane:
                rest >>= 8
            frame = compressor.compress(rest.astype(np.uint8, copy=False).data)
            yield len(frame).to_bytes(4, "little")
            yield frame


class EntropyDecoder:
    """Decodes consecutive integer arrays. Any input needs at most the memory of the arrays and one block; bad input raises ``ValueError``."""

    def __init__(self, data: memoryview) -> None:
        self._rest = data
        self._decompressor = zstandard.ZstdDecompressor()

    def numbers(self, count: int, dtype: str) -> Array:
        """Decodes the next array, of ``count`` integers."""
        numbers = np.empty(count, dtype)
        for first in range(0, count, _BLOCK):
            self._fill(numbers[first : first + _BLOCK])
        return numbers

    def end(self) -> None:
        """Raises ``ValueError`` if bytes are left over."""
        if self._rest:
            raise ValueError(f"found {len(self._rest)} bytes after its end")

    def _fill(self, block: Array) -> None:
        planes = self._take(1)[0]
        if planes > block.itemsize:
            raise ValueError(f"found numbers of {planes} bytes, expected {block.itemsize} at most")
        size = _item_bytes(planes)
        parts = [self._plane(len(block)) for _ in range(planes)]
        values = parts.pop().astype(f"u{size}") if parts else np.zeros(len(block), np.uint8)
        while parts:
            values <<= 8
            values |= parts.pop()
        if block.dtype.kind == "i":
            signs = values & 1
            values >>= 1
            values ^= np.negative(signs, out=signs)
            values = values.view(f"i{size}")
        block[:] = values

    def _plane(self, count: int) -> Array:
        frame = self._take(int.from_bytes(self._take(4), "little"))
        try:
            # The library allocates the size that a frame claims, and fails if the content has another one.
            if (claimed := zstandard.frame_content_size(frame)) != count:
                raise ValueError(f"found a block of {claimed} numbers, expected {count}")
            return np.frombuffer(self._decompressor.decompress(frame, allow_extra_data=False), np.uint8)
        except zstandard.ZstdError as error:
            raise ValueError(f"a block cannot be decoded: {error}") from error

    def _take(self, size: int) -> memoryview:
        if size > len(self._rest):
            raise ValueError("it is truncated")
        taken, self._rest = self._rest[:size], self._rest[size:]
        return taken


def _item_bytes(planes: int) -> int:
    """Returns the item size of the smallest integer dtype with at least ``planes`` bytes, in which arithmetic on a block is fastest."""
    return next(size for size in (1, 2, 4, 8) if size >= planes)
