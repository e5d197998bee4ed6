"""The packed form of quantized GGUF blocks, and how kernels read it. It has the file's codes and scales, only in another order.

A packed block holds one block of each row of a panel: the codes, then each group's subscale and suboffset as int8 [PANEL], then the scale
and the offset as fp16 [PANEL]. The codes of a *chunk* of inputs are ``bits`` words of uint16 [PANEL, 2]. Each lane of these words is a bit
stream with the codes of its row's even or odd inputs, so that shifts and masks yield the pairs that :mod:`dcnr.kernels.dots` multiplies.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

import numpy as np

from dcnr.kernels.arithmetic import look_up, widen
from dcnr.kernels.binding import NDArray
from dcnr.kernels.language import F16, F32, I16, Array, Index, Value, concatenate
from dcnr.model.tensor_types import TensorType
from dcnr.model.weight_formats import PANEL
from dcnr.runtime.gguf_blocks import Blocks

CHUNK: Final = 32
"""Number of inputs whose codes fill whole words."""
_STEPS: Final = CHUNK // 2
_WORD_BITS: Final = 16


def _section_ends(kind: TensorType) -> tuple[int, int]:
    """Returns the offsets in a packed block at which its codes and its subscales end."""
    codes_end = PANEL * kind.block * kind.bits // 8
    return codes_end, codes_end + PANEL * kind.subscales * (1 + kind.has_offset)


def pack_blocks(blocks: Blocks, kind: TensorType, into: NDArray) -> None:
    """Writes the blocks of whole panels of rows to ``into``, int8 [panels, blocks of a row, bytes]."""
    panels, count, _ = into.shape

    def transposed(field: NDArray) -> NDArray:
        return np.ascontiguousarray(field.reshape(panels, PANEL, count, -1).transpose(0, 2, 3, 1))

    pairs = transposed(blocks.codes.view(np.uint16)).view(np.uint8).reshape(-1, _STEPS, 2 * PANEL)
    words = np.zeros((kind.bits, len(pairs), 2 * PANEL), np.uint16)
    for step, codes in enumerate(pairs.swapaxes(0, 1).astype(np.uint16, order="C")):
        word, shift = divmod(step * kind.bits, _WORD_BITS)
        words[word] |= codes << shift
        if shift + kind.bits > _WORD_BITS:
            words[word + 1] |= codes >> (_WORD_BITS - shift)
    fields = np.ascontiguousarray(words.swapaxes(0, 1)), transposed(blocks.subscales), transposed(blocks.scales)
    for section, field in zip(np.split(into, _section_ends(kind), axis=2), fields, strict=True):
        section[:] = field.view(np.int8).reshape(section.shape)


def unpack_rows(packed: NDArray, kind: TensorType, indexes: NDArray) -> Blocks:
    """Returns the blocks of some rows of a matrix that :func:`pack_blocks` has written."""
    panels, lanes = np.divmod(indexes, PANEL)

    def of_rows(section: NDArray, dtype: str) -> NDArray:
        elements = section.view(dtype)
        rows = elements.reshape(*section.shape[:2], elements.shape[2] // PANEL, PANEL)[panels, :, :, lanes]
        return np.ascontiguousarray(rows).reshape(len(indexes) * packed.shape[1], rows.shape[2])

    codes, subscales, scales = np.split(packed, _section_ends(kind), axis=2)
    words = of_rows(codes, "<u4").view("<u2").reshape(-1, kind.bits, 2).astype(np.uint32)
    streams = words | np.roll(words, -1, axis=1) << _WORD_BITS
    word, shift = np.divmod(np.arange(_STEPS, dtype=np.uint32) * kind.bits, _WORD_BITS)
    pairs = (streams[:, word] >> shift[:, None]) & (2**kind.bits - 1)
    return Blocks(pairs.astype(np.uint8).reshape(-1, kind.block), of_rows(scales, "<f2"), of_rows(subscales, "i1"))


@dataclass(frozen=True, slots=True)
class PackedBlock:
    """A packed block within a kernel."""

    kind: TensorType
    data: Array

    def levels(self, chunk: Index, columns: int = PANEL) -> Iterator[list[Value]]:
        """Yields the levels of each pair of a chunk's inputs, as int16 [columns, 2] for every ``columns`` rows of the panel."""
        bits = self.kind.bits
        words = Array(self.data.pointer, I16, (0, bits, 2 * PANEL))[chunk]
        loaded: dict[tuple[int, int], Value] = {}

        def load(word: int, first: int) -> Value:
            if (word, first) not in loaded:
                loaded[word, first] = words[word].load(2 * first, 2 * columns)
            return loaded[word, first]

        def level(step: int, first: int) -> Value:
            word, shift = divmod(step * bits, _WORD_BITS)
            code = load(word, first).shifted_down(shift)
            if shift + bits > _WORD_BITS:
                code |= load(word + 1, first) << (_WORD_BITS - shift)
            code &= 2**bits - 1
            return look_up(self.kind.codebook, code) if self.kind.codebook else code

        for step in range(_STEPS):
            yield [level(step, first) for first in range(0, PANEL, columns)]

    def pairs(self, chunk: Index, columns: int) -> Iterator[Value]:
        """Yields :meth:`levels` as int16 [PANEL, 2], without their zero point."""
        return (concatenate(parts) - self.kind.zero_point for parts in self.levels(chunk, columns))

    def subscales(self, group: Index) -> Value:
        """The subscales of a group of the block, as int8 [PANEL]."""
        return self.data.load(_section_ends(self.kind)[0] + group * PANEL, PANEL)

    def suboffsets(self, group: Index) -> Value:
        """The suboffsets of a group of the block, as float32 [PANEL]."""
        return self.subscales(self.kind.subscales + group).cast("sitofp", F32)

    def scales(self) -> Value:
        return self._fp16(0)

    def offsets(self) -> Value:
        return self._fp16(1)

    def _fp16(self, index: int) -> Value:
        return widen(Array(self.data.address(_section_ends(self.kind)[1]), F16, ()).load(index * PANEL, PANEL))
