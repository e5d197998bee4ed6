"""Reads GGUF files, which are untrusted: first the header, within fixed bounds, then rows of one tensor at a time.

The types and their sizes are those of the package ``gguf``. Its ``GGUFReader`` does not parse the header, because it needs the whole
file on the disk, believes every count, and takes 1.5 KB of memory for each string of a vocabulary.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Any

import gguf
import numpy as np
from gguf import GGUFValueType

from dcnr.base.arrays import widened
from dcnr.compute.formats.gguf.sources import MAGIC, Part
from dcnr.compute.formats.weight_files import Array
from dcnr.errors import InvalidData
from dcnr.model.gguf_blocks import scales_of
from dcnr.model.io.file_kinds import POINTED, POINTER
from dcnr.model.tensor_types import TENSOR_TYPES

HEADER_BYTES_MOST = 64 << 20
"""Limit for the size of a header. The largest vocabularies take a quarter of it."""
VALUES_MOST = 1 << 21
"""Limit for the elements of all arrays of a header. A vocabulary of 262,144 tokens with scores, types and merges has 1.3 million."""
ENTRIES_MOST = 1 << 15
"""Limit for the keys, and for the tensors, of a model. The deepest one that can be imported has half as many tensors."""
_NAME_BYTES_MOST, _DIMENSIONS_MOST = 1024, 4
_READ_AHEAD_BYTES = 1 << 20
_LENGTH_BYTES = 8
"""Size of the number that precedes a string."""
_TYPES = {kind.value: (kind.name, *sizes) for kind, sizes in gguf.GGML_QUANT_SIZES.items()}
"""Name, weights per block and bytes per block of each tensor type, by its number."""
_SCALARS = {kind.value: np.dtype(one).newbyteorder("<") for kind, one in gguf.GGUFReader.gguf_scalar_to_np.items()}


@dataclass(frozen=True, slots=True, kw_only=True)
class GgufTensor:
    """Location, type and shape of a tensor in a GGUF file."""

    part: Part
    name: str
    type: str
    """Name of the type, as in ``Q4_K``; its number if the package ``gguf`` does not know it."""
    shape: tuple[int, ...]
    """As in numpy: the length of a row is last."""
    first: int
    """Offset of the tensor's first byte in the file."""
    size_bytes: int
    stride_bytes: int = 0
    """Distance between the entries of the first dimension, in a :meth:`piece` that has other bytes between them."""

    def piece(self, axis: int, begin: int, count: int) -> GgufTensor:
        """Returns a range of the first or the second dimension as a tensor. Raises :class:`InvalidData` if that would cut a block."""
        block = TENSOR_TYPES[self.type].block if axis == len(self.shape) - 1 else 1
        if begin % block or count % block:
            raise InvalidData(
                f"{self.part.name}: {self.name}: found {self.type} with parts of {count} values, expected a type whose blocks fit them"
            )
        return replace(
            self,
            shape=(*self.shape[:axis], count, *self.shape[axis + 1 :]),
            first=self.first + self.size_bytes * begin // math.prod(self.shape[: axis + 1]),
            size_bytes=self.size_bytes * count // self.shape[axis],
            stride_bytes=self.size_bytes // self.shape[0] if axis == 1 else 0,
        )

    def rows(self, first: int, count: int) -> Array:
        """Reads entries of the first dimension as bytes [count, bytes of one]. Raises :class:`InvalidData` if a float is not finite."""
        row_bytes = self.size_bytes // self.shape[0]
        stride = self.stride_bytes or row_bytes
        read = self.part.read(self.first + first * stride, (count - 1) * stride + row_bytes)
        data = np.ascontiguousarray(np.ndarray((count, row_bytes), np.uint8, read, strides=(stride, 1)))
        kind = TENSOR_TYPES[self.type]
        if not np.isfinite(scales_of(data, kind) if kind.quantized else widened(data.view(kind.dtype))).all():
            raise InvalidData(
                f"{self.part.name}: {self.name}: found NaN or infinity, expected finite numbers: fetch or convert the file again"
            )
        return data


@dataclass(frozen=True, slots=True, kw_only=True)
class Header:
    metadata: dict[str, Any]
    """Numbers, booleans, strings and lists of them, by key."""
    tensors: dict[str, GgufTensor]


def read_header(parts: Sequence[Part]) -> Header:
    """Reads and validates the header of a file, or those of all parts of a split file in their order. Raises :class:`InvalidData`."""
    whole = Header(metadata={}, tensors={})
    for number, part in enumerate(parts):
        parser = _Parser(part)
        metadata = parser.parse(whole.tensors)
        place, count = metadata.get("split.no", 0), metadata.get("split.count") or 1
        if (place, count) != (number, len(parts)):
            raise InvalidData(
                f"{part.name}: found split.no {place!r:.20} and split.count {count!r:.20}, expected {number} and {len(parts)}: the "
                "parts of a split file must be in one folder, with names that end as in -00001-of-00003.gguf"
            )
        if number == 0:
            whole.metadata.update(metadata)
    return whole


def _other_file(begin: bytes) -> str:
    """Describes a file that is not GGUF by its first bytes."""
    if begin == POINTER:
        return POINTED
    if begin.lstrip().startswith(b"<"):
        return "a web page"
    return f"a file that begins with {begin[:8]!r}" if begin else "an empty file"


class _Parser:
    """Reads the header of one file from its beginning. Each size is checked before anything of that size is read or allocated."""

    def __init__(self, part: Part) -> None:
        self._part = part
        self._buffer, self._buffer_first, self._position = b"", 0, 0
        self._values_left = VALUES_MOST

    def parse(self, tensors: dict[str, GgufTensor]) -> dict[str, Any]:
        """Returns the file's metadata, and adds its tensors to ``tensors``."""
        begin = self._part.read(0, min(len(POINTER), self._part.size_bytes))
        if not begin.startswith(MAGIC):
            raise InvalidData(f"{self._part.name}: found {_other_file(begin)}, expected a GGUF file")
        self._take(len(MAGIC))
        if (version := self._integer(4)) not in gguf.READER_SUPPORTED_VERSIONS:
            found = "a big-endian file" if version and version % (1 << 16) == 0 else f"GGUF version {version}"
            raise InvalidData(f"{self._part.name}: found {found}, expected a little-endian file of version 2 or 3")
        tensor_count, key_count = self._count("tensors", ENTRIES_MOST - len(tensors)), self._count("keys", ENTRIES_MOST)
        metadata = self._entries(key_count, "key", lambda _: self._value(self._integer(4)))
        own = self._entries(tensor_count, "tensor", self._tensor)
        alignment = metadata.get("general.alignment", gguf.GGUF_DEFAULT_ALIGNMENT)
        if type(alignment) is not int or alignment < 1 or alignment.bit_count() != 1:
            raise self._damaged(f"general.alignment {alignment!r:.20}", "a power of two")
        start = self._position + -self._position % alignment
        for one, following in pairwise(sorted(own.values(), key=lambda tensor: tensor.first)):
            if one.first + one.size_bytes > following.first:
                raise self._damaged(f"that {one.name} and {following.name} overlap", "each tensor in its own place")
        for name, tensor in own.items():
            if tensor.first % alignment:
                raise self._damaged(f"{name} at the offset {tensor.first}", f"a multiple of {alignment}")
            if name in tensors:
                raise self._damaged(f"the tensor {name} twice", "each one once")
            tensors[name] = replace(tensor, first=start + tensor.first)
        if last := max(own.values(), key=lambda tensor: tensor.first + tensor.size_bytes, default=None):
            self._check_end(start + last.first + last.size_bytes, last.name)
        return metadata

    def _entries(self, count: int, what: str, read: Callable[[str], Any]) -> dict[str, Any]:
        entries = {}
        for _ in range(count):
            name = self._string(_NAME_BYTES_MOST)
            if name in entries:
                raise self._damaged(f"the {what} {name} twice", "each one once")
            if not name.isprintable():
                raise self._damaged(f"the {what} {name!r:.80}", "a printable name")
            entries[name] = read(name)
        return entries

    def _tensor(self, name: str) -> GgufTensor:
        shape = [self._integer(8) for _ in range(self._count(f"dimensions in {name}", _DIMENSIONS_MOST, 4))][::-1]
        number, offset = self._integer(4), self._integer(8)
        kind, block, block_bytes = _TYPES.get(number, (f"number {number}", 1, 0))
        if not shape or 0 in shape or shape[-1] % block:
            raise self._damaged(f"{name} with the shape {shape}", f"rows of whole blocks of {kind}")
        size = math.prod(shape) // block * block_bytes
        return GgufTensor(part=self._part, name=name, type=kind, shape=tuple(shape), first=offset, size_bytes=size)

    def _value(self, kind: int) -> Any:
        if kind != GGUFValueType.ARRAY:
            (value,) = self._values(kind, 1)
            # The shortest decimal number with the same float32 is the one that was converted: 1e-05, not 9.99999975e-06.
            return float(str(np.float32(value))) if kind == GGUFValueType.FLOAT32 else value
        kind, count = self._integer(4), self._count("further elements of arrays", self._values_left)
        self._values_left -= count
        return self._values(kind, count)

    def _values(self, kind: int, count: int) -> list[Any]:
        if kind == GGUFValueType.STRING:
            return self._strings(count)
        if kind not in _SCALARS:
            found = "an array of arrays" if kind == GGUFValueType.ARRAY else f"a value of the type {kind}"
            raise self._damaged(found, "numbers, strings or an array of them")
        return list(np.frombuffer(self._take(count * _SCALARS[kind].itemsize), _SCALARS[kind]).tolist())

    def _strings(self, count: int) -> list[str]:
        """Reads an array of strings. Those within the buffer are decoded in place, because a vocabulary has hundreds of thousands."""
        strings = []
        for _ in range(count):
            first = self._position - self._buffer_first + _LENGTH_BYTES
            end = first + int.from_bytes(self._buffer[first - _LENGTH_BYTES : first], "little")
            if end <= len(self._buffer):
                strings.append(self._buffer[first:end].decode("utf-8", "replace"))
                self._position = self._buffer_first + end
            else:
                strings.append(self._string(HEADER_BYTES_MOST))
        return strings

    def _string(self, most: int) -> str:
        return self._take(self._count("bytes in a string", most)).decode(errors="replace")

    def _count(self, what: str, most: int, size_bytes: int = 8) -> int:
        if (count := self._integer(size_bytes)) > most:
            raise self._damaged(f"{count:,} {what}", f"at most {most:,}")
        return count

    def _integer(self, size_bytes: int) -> int:
        return int.from_bytes(self._take(size_bytes), "little")

    def _take(self, count: int) -> bytes:
        first, end = self._position, self._position + count
        if end > self._buffer_first + len(self._buffer):
            self._check_end(end, "the header")
            if end > HEADER_BYTES_MOST:
                raise self._damaged(f"a header of {end:,} bytes or more", f"at most {HEADER_BYTES_MOST:,}")
            ahead = min(max(count, _READ_AHEAD_BYTES), self._part.size_bytes - first)
            self._buffer, self._buffer_first = self._part.read(first, ahead), first
        self._position = end
        return self._buffer[first - self._buffer_first : end - self._buffer_first]

    def _check_end(self, end: int, what: str) -> None:
        if end > self._part.size_bytes:
            raise self._damaged(f"{self._part.size_bytes:,} bytes", f"at least {end:,}, for {what}")

    def _damaged(self, found: str, expected: str) -> InvalidData:
        return InvalidData(
            f"{self._part.name}: found {found}, expected {expected}. The file is incomplete or damaged: fetch it again"
        )
