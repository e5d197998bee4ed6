"""The packed form of quantized GGUF blocks, and how kernels read it. It has the file's codes and scales, only in another order.

Each of the :data:`~dcnr.kernels.linear.PLANES` has ROWS rows of every panel. There, a packed block holds one block of each row: the codes,
then each group's subscale and suboffset as int8 [ROWS], then the scale and the offset as fp16 [ROWS]. The codes of a *chunk* of inputs are
``bits`` words of uint16 [ROWS, 2]. Each lane of these words is a bit stream with the codes of its row's even or odd inputs, so that shifts
and masks yield the pairs that :mod:`dcnr.kernels.dots` multiplies.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

import numpy as np

from dcnr.kernels.arithmetic import look_up, widen
from dcnr.kernels.binding import NDArray
from dcnr.kernels.language import (
    CACHE_LINE_BYTES,
    F16,
    F32,
    I8,
    I16,
    I32,
    Array,
    Index,
    Value,
    concatenate,
    prefetch,
    target,
)
from dcnr.kernels.linear import PLANES
from dcnr.model.gguf_blocks import Blocks
from dcnr.model.tensor_types import TensorType
from dcnr.model.weight_formats import PANEL

ROWS: Final = PANEL // PLANES
CHUNK: Final = 32
"""Number of inputs whose codes fill whole words."""
_STEPS: Final = CHUNK // 2
_WORD_BITS: Final = 16


def _section_ends(kind: TensorType) -> tuple[int, int]:
    """Returns the offsets in a packed block at which its codes and its subscales end."""
    codes_end = ROWS * kind.block * kind.bits // 8
    return codes_end, codes_end + ROWS * kind.subscales * kind.coefficients


def pack_blocks(blocks: Blocks, kind: TensorType, into: NDArray) -> None:
    """Writes the blocks of whole panels of rows to ``into``, int8 [PLANES, panels, blocks of a row, bytes]."""
    _, panels, count, _ = into.shape

    def transposed(field: NDArray) -> NDArray:
        return np.ascontiguousarray(field.reshape(panels, PLANES, ROWS, count, -1).transpose(1, 0, 3, 4, 2))

    pairs = transposed(blocks.codes.view(np.uint16)).view(np.uint8).reshape(-1, _STEPS, 2 * ROWS)
    words = np.zeros((kind.bits, len(pairs), 2 * ROWS), np.uint16)
    for step, codes in enumerate(pairs.swapaxes(0, 1).astype(np.uint16, order="C")):
        word, shift = divmod(step * kind.bits, _WORD_BITS)
        words[word] |= codes << shift
        if shift + kind.bits > _WORD_BITS:
            words[word + 1] |= codes >> (_WORD_BITS - shift)
    fields = np.ascontiguousarray(words.swapaxes(0, 1)), transposed(blocks.subscales), transposed(blocks.scales)
    for section, field in zip(np.split(into, _section_ends(kind), axis=3), fields, strict=True):
        section[:] = field.view(np.int8).reshape(section.shape)


def unpack_rows(packed: NDArray, kind: TensorType, indexes: NDArray) -> Blocks:
    """Returns the blocks of some rows of a matrix that :func:`pack_blocks` has written."""
    panels, planes, lanes = indexes // PANEL, indexes % PANEL // ROWS, indexes % ROWS

    def of_rows(section: NDArray, dtype: str) -> NDArray:
        elements = section.view(dtype)
        rows = elements.reshape(*section.shape[:3], elements.shape[3] // ROWS, ROWS)[planes, panels, :, :, lanes]
        return np.ascontiguousarray(rows).reshape(len(indexes) * packed.shape[2], rows.shape[2])

    codes, subscales, scales = np.split(packed, _section_ends(kind), axis=3)
    words = of_rows(codes, "<u4").view("<u2").reshape(-1, kind.bits, 2).astype(np.uint32)
    streams = words | np.roll(words, -1, axis=1) << _WORD_BITS
    word, shift = np.divmod(np.arange(_STEPS, dtype=np.uint32) * kind.bits, _WORD_BITS)
    pairs = (streams[:, word] >> shift[:, None]) & (2**kind.bits - 1)
    return Blocks(pairs.astype(np.uint8).reshape(-1, kind.block), of_rows(scales, "<f2"), of_rows(subscales, "i1"))


@dataclass(frozen=True, slots=True)
class PackedBlock:
    """Block number ``index`` of a panel's rows, within a kernel. ``weights``: the packed matrix."""

    kind: TensorType
    weights: Array
    panel: Value
    index: Value

    def levels(self, chunk: Index, step: int, first: int, raised: int = 0) -> Value:
        """Returns a register with the levels of pair ``step`` of a chunk's inputs times ``2**raised``, for the panel's rows from ``first`` on."""
        bits, columns = self.kind.bits, target().vector_bytes // 4
        word, shift = divmod(step * bits, _WORD_BITS)

        def load(number: int) -> Value:
            return self._load((chunk * bits + number) * (4 * ROWS), I16, 2, first, columns)

        codes = load(word).shifted_down(shift - raised)
        if shift + bits > _WORD_BITS:
            codes |= load(word + 1) << (_WORD_BITS - shift)
        codes &= (2**bits - 1) << raised
        return look_up(self.kind.codebook, codes) if self.kind.codebook else codes

    def pairs(self, chunk: Index) -> Iterator[Value]:
        """Yields the levels of each pair of a chunk's inputs as int16 [PANEL, 2], without their zero point."""
        firsts = range(0, PANEL, target().vector_bytes // 4)
        for step in range(_STEPS):
            yield concatenate([self.levels(chunk, step, first) for first in firsts]) - self.kind.zero_point

    def subscales(self, group: Index, kind: str = I32) -> Value:
        """Returns the subscales of a group of the block as integers [PANEL]."""
        return self._load(_section_ends(self.kind)[0] + group * ROWS, I8, convert=lambda part: part.cast("sext", kind))

    def suboffsets(self, group: Index) -> Value:
        """Returns the suboffsets of a group of the block as float32 [PANEL]."""
        return self.subscales(self.kind.subscales + group).cast("sitofp", F32)

    def scales(self) -> Value:
        return self._load(_section_ends(self.kind)[1], F16, convert=widen)

    def offsets(self) -> Value:
        return self._load(_section_ends(self.kind)[1] + 2 * ROWS, F16, convert=widen)

    def prefetch(self, first_byte: Index, size_bytes: int) -> None:
        """Prefetches a range of bytes in each plane, counted from the block's beginning."""
        for plane in range(PLANES):
            for offset in range(0, size_bytes, CACHE_LINE_BYTES):
                prefetch(self.weights[plane, self.panel, self.index].address(first_byte + offset))

    def _load(
        self, at_bytes: Index, kind: str, per_row: int = 1, first: int = 0, count: int = PANEL,
        convert: Callable[[Value], Value] = lambda part: part,
    ) -> Value:  # fmt: skip
        """Loads ``per_row`` elements for each of ``count`` rows from ``first`` on, from a field that begins ``at_bytes`` into the block."""
        parts = []
        for row in range(first, first + count, ROWS):
            field = Array(self.weights[row // ROWS, self.panel, self.index].address(at_bytes), kind, ())
            parts.append(convert(field.load(row % ROWS * per_row, min(count, ROWS) * per_row)))
        return concatenate(parts)
