"""The packed form of quantized GGUF blocks, and how kernels read it. It has the file's codes and scales, only in another order.

Each of the :data:`~dcnr.model.weight_formats.PLANES` has ROWS rows of every panel. There, a packed block holds one
block of each row: the codes, then each group's subscale and suboffset as int8 [ROWS], then the scale and the offset as
fp16 [ROWS]. The codes of a *chunk* of inputs are ``bits`` words of uint16 [ROWS, 2]. Each lane of these words is a bit
stream with the codes of its row's even or odd inputs, so that shifts and masks yield the pairs that
:mod:`dcnr.compute.kernels.dots` multiplies.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import cache, partial
from itertools import product
from typing import Final

import numpy as np

from dcnr.compute.kernels import byte_dots
from dcnr.compute.kernels.arithmetic import look_up, widen
from dcnr.compute.kernels.binding import NDArray
from dcnr.compute.kernels.language import (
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
    constant,
    intrinsic,
    loop,
    prefetch,
    target,
)
from dcnr.model.gguf_blocks import Blocks
from dcnr.model.tensor_types import TensorType
from dcnr.model.weight_formats import PANEL, PLANES

ROWS: Final = PANEL // PLANES
CHUNK: Final = 32
"""Number of inputs whose codes fill whole words."""
_STEPS: Final = CHUNK // 2
_WORD_BITS: Final = 16
_LOW_NIBBLES: Final = 0x0F0F
OCTET_ORDER: Final = (0, 4, 1, 5, 2, 6, 3, 7)
"""The order of the inputs in the quads of :meth:`PackedBlock.octets`: that of a word's low nibbles, and then of its high ones."""
_PMADDUBSW: Final = {32: "x86.avx2.pmadd.ub.sw", 64: "x86.avx512.pmaddubs.w.512"}
"""The instruction that multiplies unsigned with signed bytes and adds the products in pairs, by the bytes of a register."""
Steps = Iterator[tuple[Value, list[Value]]]
"""Pairs of a block's inputs, in any order: the number of each, and registers with its weights as int16."""
Words = Callable[[int], Value]
"""Returns a register with a word of some rows' codes, by the word's number."""


def has_nibbles(kind: TensorType) -> bool:
    """Whether a type's levels are its 4-bit codes, which are the cheapest to unpack."""
    return kind.bits == 4 and not kind.codebook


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
    width: int = PANEL
    """Number of the panel's rows whose codes are read and prefetched."""

    def parts(self, width: int) -> Iterator[tuple[Value, PackedBlock]]:
        """Loops over the panel's rows, ``width`` at a time, which must be whole planes. Yields the first of them, and their block."""
        for plane in loop(0, PLANES, width // ROWS):
            yield plane * ROWS, replace(self, weights=self.weights.rows(plane, PLANES), width=width)

    def words(self, start: Index, *, keep: bool = True) -> list[Words]:
        """Returns the words from number ``start`` on, for each register of rows. ``keep``: whether a word is loaded only once."""
        columns = target().vector_bytes // 4

        def load(first: int, number: int) -> Value:
            return self._load((start + number) * (4 * ROWS), I16, 2, first, columns)

        return [partial(cache(load) if keep else load, first) for first in range(0, self.width, columns)]

    def levels(self, words: Words, step: int, raised: int = 0) -> Value:
        """Returns a register with the levels of pair ``step`` in ``words``, times ``2**raised``."""
        codes = self._unmasked(words, step, raised) & (2**self.kind.bits - 1) << raised
        return look_up(self.kind.codebook, codes) if self.kind.codebook else codes

    def _unmasked(self, words: Words, step: int, raised: int = 0) -> Value:
        """Returns a register that has the codes of pair ``step`` from bit ``raised`` on, among other bits."""
        word, shift = divmod(step * self.kind.bits, _WORD_BITS)
        codes = words(word).shifted_down(shift - raised)
        if shift + self.kind.bits > _WORD_BITS:
            codes |= words(word + 1) << (_WORD_BITS - shift)
        return codes

    def octets(self, group: Value, rows: int) -> byte_dots.Octets:
        """Yields a group's levels without their zero point as int8, for a product with ``rows`` tokens."""
        steps = self.kind.group // 2
        registers = self.words(group * (steps * self.kind.bits // _WORD_BITS))
        for step in range(0, steps, byte_dots.OCTET // 2):
            weights = []
            for words in registers:
                weights += byte_dots.operands(self._quad(words, step), self._quad(words, step + 1), rows)
            yield weights

    def _quad(self, words: Words, step: int) -> Value:
        """Returns the levels of the pairs ``step`` and ``step + 2``, without their zero point, in alternate bytes."""
        kind = self.kind
        byte = step % 2 if kind.bits == 8 else 0  # A code that is a word's high byte needs no shift.
        codes = self._unmasked(words, step - byte).view(I8)
        if kind.bits != 4:  # Nibbles are in place already.
            lanes = product(range(byte, codes.lanes, 2), (0, codes.lanes))
            codes = codes.pick(map(sum, lanes), self._unmasked(words, step - byte + 2).view(I8))
        codes &= 2**kind.bits - 1
        return (look_up(kind.codebook, codes).view(I8) if kind.codebook else codes) - kind.zero_point

    def pairs(self, chunk: Index) -> Iterator[Value]:
        """Yields the levels of each pair of a chunk's inputs as int16 [PANEL, 2], without their zero point."""
        registers = self.words(chunk * self.kind.bits)
        for step in range(_STEPS):
            yield concatenate([self.levels(words, step) for words in registers]) - self.kind.zero_point

    def integers(self, group: Value) -> Steps:
        """Yields a group's *integer weights*: its levels without their zero point, times their subscales."""
        kind, columns, steps = self.kind, target().vector_bytes // 4, self.kind.group // 2
        registers = self.words(group * (steps * kind.bits // _WORD_BITS))
        factors = [constant(1, I16)] * len(registers)
        if kind.subscales:
            at_bytes, twice = _section_ends(kind)[0] + group * ROWS, [lane // 2 for lane in range(2 * columns)]
            subscales = (self._load(at_bytes, I8, 1, first, columns) for first in range(0, self.width, columns))
            factors = [each.pick(twice).cast("sext", I16) for each in subscales]
        if kind.name == "Q4_K" and target().x86 and target().vector_bytes in _PMADDUBSW:
            yield from _scaled_nibbles(registers, factors, group * steps)
            return
        for step in range(steps):
            levels = (self.levels(words, step) - kind.zero_point for words in registers)
            yield group * steps + step, [each * factor for each, factor in zip(levels, factors, strict=True)]

    def subscales(self, group: Index) -> Value:
        """Returns the subscales of a group of the block as int32 [width]."""
        at_bytes = _section_ends(self.kind)[0] + group * ROWS
        return self._load(at_bytes, I8, count=self.width, convert=lambda part: part.cast("sext", I32))

    def suboffsets(self, group: Index) -> Value:
        """Returns the suboffsets of a group of the block as float32 [PANEL]."""
        return self.subscales(self.kind.subscales + group).cast("sitofp", F32)

    def scales(self) -> Value:
        return self._load(_section_ends(self.kind)[1], F16, convert=widen)

    def offsets(self) -> Value:
        return self._load(_section_ends(self.kind)[1] + 2 * ROWS, F16, convert=widen)

    def lines(self, first_byte: Index, size_bytes: int) -> list[Value]:
        """Returns an address in each cache line of a range of bytes in each plane, counted from the block's beginning."""
        planes = [self.weights[plane, self.panel, self.index] for plane in range(self.width // ROWS)]
        return [plane.address(first_byte + at) for at in range(0, size_bytes, CACHE_LINE_BYTES) for plane in planes]

    def prefetch(self, first_byte: Index, size_bytes: int) -> None:
        for line in self.lines(first_byte, size_bytes):
            prefetch(line)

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


def _scaled_nibbles(registers: list[Words], factors: list[Value], first_step: Value) -> Steps:
    """Yields a chunk's 4-bit codes times ``factors`` from 0 to 127. One mask serves both bytes of a word, of which a factor selects one."""
    multiply = partial(intrinsic, _PMADDUBSW[target().vector_bytes], I16, factors[0].lanes)
    selectors = [[(factor << shift).view(I8) for factor in factors] for shift in (0, 8)]
    for word, half in product(range(_STEPS // 4), (0, 1)):
        codes = [(words(word).shifted_down(4 * half) & _LOW_NIBBLES).view(I8) for words in registers]
        for byte, selector in enumerate(selectors):
            yield first_step + (4 * word + 2 * byte + half), list(map(multiply, codes, selector))
