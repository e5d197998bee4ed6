"""Dot products of a few rows with a panel of columns: the inner loop of matrix multiplications and of attention.

The code differs between targets. Each lane holds one column's sum. Integer sums cannot overflow, so their order is free;
float sums go through the elements one by one.

A *panel* holds :data:`PANEL` columns as [length / pair, PANEL, pair], where ``pair`` is 2 for integers and 1 for floats. Its steps along
the first axis lie alternately in one or more *planes*.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from dcnr.compute.kernels import byte_dots
from dcnr.compute.kernels.arithmetic import at_most, fma, widen
from dcnr.compute.kernels.language import (
    BYTES,
    F32,
    I8,
    I16,
    I32,
    LANES,
    Array,
    Index,
    Value,
    Variable,
    concatenate,
    constant,
    emit,
    intrinsic,
    loop,
    moved,
    prefetch,
    repeat,
    scratch,
    select,
    target,
    when,
    zeros,
)
from dcnr.model.weight_formats import PANEL

assert PANEL == LANES
_CACHE_LINE: Final = 64
_PMADDWD: Final = {16: "x86.sse2.pmadd.wd", 32: "x86.avx2.pmadd.wd", 64: "x86.avx512.pmaddw.d.512"}
"""The instruction that multiplies int16 values and adds the products in pairs, by the bytes of a register."""


@dataclass(frozen=True, slots=True)
class Prefetcher:
    """The next address to prefetch, in the first plane, and the bytes by which it advances in each round through the planes."""

    pointer: Variable
    pace_bytes: Index
    stride_bytes: Index | None = None
    """The distance of the prefetched planes, if they are not those that are being read."""


def pair_of(kind: str) -> int:
    """The number of consecutive elements of a column that are adjacent in a panel of this type."""
    return 2 if kind in (I8, I16) else 1


def step_bytes(kind: str) -> int:
    return PANEL * pair_of(kind) * BYTES[kind]


def most_rows() -> int:
    """The number of rows whose sums fit into the target's registers, at two registers each."""
    return {64: 8, 32: 6, 16: 4}[target().vector_bytes]


def registers_per_row(rows: int, width: int = PANEL) -> int:
    """The number of registers for each row's sums. If they do not hold ``width`` columns, a panel is read in several passes."""
    return min(4 * width // target().vector_bytes, {1: 8, 2: 4}.get(rows, 2))


def cases(count: Value, possible: Sequence[int]) -> Iterator[int]:
    """A switch: the body of ``for rows in cases(..)`` is traced for each possible value of ``count``."""
    for case in possible:
        with when(count.equals(case)):
            yield case


def row_tiles(rows: Value, most: int) -> Iterator[tuple[Value, Value]]:
    """Loops over ``rows`` in tiles of at most ``most``, and yields each one's first row and height. The last two share their rows evenly."""
    done = Variable(constant(0))
    with repeat(lambda: done.get() < rows):
        left = rows - done.get()
        height = select(left <= most, left, at_most((left + 1) // 2, most))
        yield done.get(), height
        done.add(height)


def dots(
    planes: Array, rows: Sequence[Array], length: Index, prefetcher: Prefetcher, width: int = PANEL
) -> list[Value]:
    """Returns, for each row, its dot products with the first ``width`` columns of a panel as float32 [width].

    ``planes``: [planes, ..] of int8 or int16, for rows of int16; or of fp16 or float32, for rows of float32. ``length`` is rounded up to a
    whole round through the planes. Rows for int8 are from :func:`~dcnr.compute.kernels.byte_dots.split`.
    """
    integers, pair, count = rows[0].kind == I16, pair_of(planes.kind), planes.shape[0]
    assert integers == (pair == 2)
    assert isinstance(count, int)
    columns, registers = target().vector_bytes // 4, registers_per_row(len(rows), width)
    passes = width // (columns * registers)
    stride_bytes = planes.step * BYTES[planes.kind] if prefetcher.stride_bytes is None else prefetcher.stride_bytes
    if planes.kind == I8 and target().byte_dots:
        assert isinstance(length, int)
        products = scratch(F32, len(rows), width)
        for column in loop(0, width, columns * registers):
            octets = _octets(planes, column, columns * registers, len(rows), length, prefetcher)
            for line, product in enumerate(byte_dots.multiply(octets, rows)):
                products[line].store(column, product.cast("sitofp", F32))
        return [products[line].load(0, width) for line in range(len(rows))]
    results: list[list[Value]] = [[] for _ in rows]
    for first in range(0, width, columns * registers):
        sums = [[RegisterSums(I32 if integers else F32) for _ in range(registers)] for _ in rows]
        for step in loop(0, (length + (count * pair - 1)) // (count * pair)):
            for plane in range(count):
                ahead = moved(prefetcher.pointer.get(), plane * stride_bytes)
                for offset in range(0, step_bytes(planes.kind) // passes, _CACHE_LINE):
                    prefetch(moved(ahead, offset))
                starts = (step * (PANEL * pair) + (first + columns * index) * pair for index in range(registers))
                weights = [planes[plane].load(start, columns * pair) for start in starts]
                weights = [part.cast("sext", I16) if part.kind == I8 else widen(part) for part in weights]
                add_step(sums, weights, rows, step * count + plane)
            prefetcher.pointer.set(moved(prefetcher.pointer.get(), (prefetcher.pace_bytes + (passes - 1)) // passes))
        for result, row_sums in zip(results, sums, strict=True):
            totals = [part_sums.totals() for part_sums in row_sums]
            result += [total.cast("sitofp", F32) for total in totals] if integers else totals
    return [concatenate(result) for result in results]


def _octets(
    planes: Array, column: Value, width: int, rows: int, length: int, prefetcher: Prefetcher
) -> byte_dots.Octets:
    """Yields ``width`` columns of an int8 panel from ``column`` on. Each round through its four planes is an octet."""
    count, pair = byte_dots.OCTET // pair_of(I8), pair_of(I8)
    assert (planes.shape[0], prefetcher.stride_bytes) == (count, None)
    columns = [Array(planes[plane].address(column * pair), I16, ()) for plane in range(count)]
    for step in range(length // byte_dots.OCTET):
        if step % (PANEL // width) == 0:  # All passes together prefetch once per round.
            for plane in range(count):
                prefetch(moved(prefetcher.pointer.get(), plane * planes.step))
            prefetcher.pointer.set(moved(prefetcher.pointer.get(), prefetcher.pace_bytes))
        weights, lanes = [], byte_dots.REGISTER_BYTES // pair
        for first in range(0, width, lanes):
            pairs = [plane.load(step * PANEL + first, lanes) for plane in columns]
            for quads in zip(byte_dots.interleave(*pairs[:2]), byte_dots.interleave(*pairs[2:]), strict=True):
                weights += byte_dots.operands(*quads, rows)
        yield weights


def add_step(
    sums: Sequence[Sequence[RegisterSums]], weights: Sequence[Value], rows: Sequence[Array], step: Index
) -> None:
    """Adds the products of registers of ``weights`` with one step of each row, a float32 or a pair of int16, to that row's ``sums``."""
    for row, row_sums in zip(rows, sums, strict=True):
        word = Array(row.pointer, I32, ()).load(step).splat(target().vector_bytes // 4).view(row.kind)
        if target().arm and row.kind == I16:
            # An empty instruction. If LLVM knows that both halves are equal, it shuffles the weights instead of using smlal2.
            word = emit(f'call {word.type} asm "", "=w,0"({word})', word.kind, word.lanes)
        for part, part_sums in zip(weights, row_sums, strict=True):
            part_sums.add(part, word)


class RegisterSums:
    """The running dot products, in int32 or float32, of one row with as many columns as a register holds."""

    def __init__(self, kind: str) -> None:
        self._columns = target().vector_bytes // 4
        self._sums = Variable(zeros(kind, self._columns if target().x86 or kind == F32 else 2 * self._columns))

    def add(self, weights: Value, x: Value) -> None:
        """Adds the products of a step of the columns with that of a row, which is repeated to fill ``x``."""
        sums = self._sums.get()
        if x.kind == F32:
            sums = fma(weights, x, sums)
        elif not target().x86:
            sums += weights.cast("sext", I32) * x.cast("sext", I32)
        else:
            sums += intrinsic(_PMADDWD[target().vector_bytes], I32, sums.lanes, weights, x)
            # An empty instruction. It keeps LLVM from regrouping the sums, for which the registers would not suffice.
            sums = emit(f'call {sums.type} asm sideeffect "", "=v,0"({sums})', sums.kind, sums.lanes)
        self._sums.set(sums)

    def shift_down(self, bits: int) -> None:
        """Divides the integer sums so far, which must be multiples of it, by ``2**bits``."""
        self._sums.set(self._sums.get() >> bits)

    def totals(self) -> Value:
        """Returns each column's sum."""
        sums = self._sums.get()
        if sums.lanes > self._columns:
            return sums.pick(range(0, sums.lanes, 2)) + sums.pick(range(1, sums.lanes, 2))
        return sums
