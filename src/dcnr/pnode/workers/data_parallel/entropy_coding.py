"""Entropy coding of integer arrays. The bytes may differ between versions of Zstandard; the decoded integers do not.

Integers are coded in blocks, so that the code adapts to their size. Signed ones are zigzag-encoded (0, -1, 1, -2, ...), which makes the
high bytes of small values zero. A block begins with one byte, the number of bytes of its largest value. Then come the lowest bytes of all
its values, the second bytes, and so on: each such plane as its length in four bytes and a Zstandard frame.

A Huffman code needs a bit per symbol, which is too much for values that are mostly zero. So a *packed* block begins with the byte 255 and
one plane that has four values in each byte. Those above 2 are escapes there, and follow as a block of their own.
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
_PACKED: Final = 255
_PACKED_BELOW: Final = 0.75
"""Share of non-zero values below which a block is packed. Above it, that saves less than 3 %."""
_ESCAPE: Final = 3
_SHIFTS: Final = 0, 2, 4, 6
_SYMBOLS: Final = ((np.arange(256)[:, None] >> _SHIFTS) & _ESCAPE).astype(np.uint8).view(np.uint32).ravel()
"""For each byte of a packed plane, its four symbols as the bytes of one integer."""


def encode(numbers: Array, *, pack: bool = False) -> Iterator[bytes]:
    """Yields the compressed bytes of a one-dimensional integer array. They record neither its length nor its signedness. ``pack``: allow
    packed blocks, which only PNodes with the feature ``home-links`` can read."""
    compressor = zstandard.ZstdCompressor(level=_LEVEL)
    for first in range(0, len(numbers), _BLOCK):
        values = _zigzag(numbers[first : first + _BLOCK])
        if pack and 0 < np.count_nonzero(values) < _PACKED_BELOW * len(values):
            yield bytes([_PACKED])
            yield from _frame(compressor, _pack(values))
            values = values[values >= _ESCAPE]
        planes = (int(values.max(initial=0)).bit_length() + 7) // 8
        yield bytes([planes])
        for plane in range(planes):
            if plane:
                values >>= 8
            yield from _frame(compressor, values.astype(np.uint8, copy=False))


def _zigzag(block: Array) -> Array:
    """Returns a copy of a block as unsigned integers, in the smallest dtype that holds them."""
    signed = block.dtype.kind == "i"
    largest = max(2 * int(block.max()), -2 * int(block.min()) - 1) if signed else int(block.max())
    size = _item_bytes((largest.bit_length() + 7) // 8)
    values = block.astype(f"u{size}")
    if signed:
        signs = values.view(f"i{size}") >> (8 * size - 1)
        values += values
        values ^= signs.view(values.dtype)
    return values


def _pack(values: Array) -> Array:
    """Returns a byte for each four values, with two bits of each: the value, or the escape."""
    symbols = np.zeros((-(-len(values) // len(_SHIFTS)), len(_SHIFTS)), np.uint8)
    symbols.ravel()[: len(values)] = np.minimum(values, _ESCAPE)
    packed = np.zeros(len(symbols), np.uint8)
    for column, shift in enumerate(_SHIFTS):
        packed |= symbols[:, column] << shift
    return packed


def _frame(compressor: zstandard.ZstdCompressor, plane: Array) -> Iterator[bytes]:
    frame = compressor.compress(plane.data)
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
        if (first := self._take(1)[0]) == _PACKED:
            values = self._unpacked(len(block), block.itemsize)
        else:
            values = self._planes(first, len(block), block.itemsize)
        if block.dtype.kind == "i":
            signs = values & 1
            values >>= 1
            values ^= np.negative(signs, out=signs)
            values = values.view(f"i{values.itemsize}")
        block[:] = values

    def _unpacked(self, count: int, most_bytes: int) -> Array:
        symbols = _SYMBOLS[self._plane(-(-count // len(_SHIFTS)))].view(np.uint8)[:count]
        escaped = np.flatnonzero(symbols == _ESCAPE)
        large = self._planes(self._take(1)[0], len(escaped), most_bytes)
        values = symbols.astype(large.dtype, copy=False)
        values[escaped] = large
        return values

    def _planes(self, planes: int, count: int, most_bytes: int) -> Array:
        if planes > most_bytes:
            raise ValueError(f"found numbers of {planes} bytes, expected {most_bytes} at most")
        parts = [self._plane(count) for _ in range(planes)]
        values = parts.pop().astype(f"u{_item_bytes(planes)}") if parts else np.zeros(count, np.uint8)
        while parts:
            values <<= 8
            values |= parts.pop()
        return values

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
