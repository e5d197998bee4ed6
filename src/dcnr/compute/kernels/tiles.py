"""Building blocks of the training kernels: a register-tiled float32 matrix multiplication (GEMM), and a transposition."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from dcnr.compute.kernels.arithmetic import at_least, at_most, fma
from dcnr.compute.kernels.language import F32, LANES, Array, Index, Value, Variable, constant, loop, target, zeros

_SQUARE: Final = 8
"""Side of the squares that are transposed in registers."""


def row_blocks(first: Value, end: Value, rows: Value) -> Iterator[tuple[Value, Value, Value]]:
    """Loops over the units ``first`` to ``end`` of a kernel whose units are ``<axis> rows``. Yields each index of that axis with a range
    of blocks of :data:`LANES` rows: those whose first row is among the units."""
    for index in loop(first // rows, (end + rows - 1) // rows):
        low, high = at_least(first - index * rows, 0), at_most(end - index * rows, rows)
        yield index, (low + (LANES - 1)) // LANES, (high + (LANES - 1)) // LANES


def gemm(
    c: Array, a: Array, b: Array, length: Index, widths: Sequence[int], *, transposed: bool = False, add: bool = False,
    height: int = 6,
) -> None:  # fmt: skip
    """``c = a @ b`` over the first ``length`` rows of ``b``; with ``add``, ``c += ..``; with ``transposed``, ``a.T`` in place of ``a``.

    A tile has ``height`` rows, and as many columns as the first of ``widths`` that still fits. Each sum is a chain of FMAs in the order of
    ``b``'s rows, so the tiles do not influence a bit.
    """
    height = height if target().fma else 2  # An emulated FMA needs many registers.
    first = constant(0)
    for width in widths:
        end = first + (c.size(1) - first) // width * width
        for top in loop(0, c.size(0), height):
            # A tile that reaches beyond the last row computes that row several times.
            rows = [at_most(top + offset, c.size(0) - 1) for offset in range(height)]
            factors = [Array(a.address(row), F32, (length, 1), a.step) if transposed else a[row] for row in rows]
            for column in loop(first, end, width):
                _tile([c[row] for row in rows], factors, b, length, column, width, add)
        first = end


def _tile(
    c: Sequence[Array], a: Sequence[Array], b: Array, length: Index, column: Value, width: int, add: bool
) -> None:
    lanes = max(width, 2)
    sums = [Variable(row.load(column, width).splat(lanes) if add else zeros(F32, lanes)) for row in c]
    for index in loop(0, length):
        values = b[index].load(column, width).splat(lanes)
        for row, total in zip(a, sums, strict=True):
            total.set(fma(row[index].load().splat(lanes), values, total.get()))
    for row, total in zip(c, sums, strict=True):
        row.store(column, total.get() if width > 1 else total.get()[0])


def transpose(into: Array, source: Array) -> None:
    """Copies a matrix of four-byte elements, whose sides are multiples of 8, with its axes swapped."""
    for top in loop(0, source.size(0), _SQUARE):
        for left in loop(0, source.size(1), _SQUARE):
            rows = [source[top + row].load(left, _SQUARE) for row in range(_SQUARE)]
            for bit in (1, 2, 4):  # Swaps this bit of the row's index with that of the lane's.
                low = [lane if not lane & bit else _SQUARE + lane - bit for lane in range(_SQUARE)]
                high = [lane + bit for lane in low]
                rows = [rows[row & ~bit].pick(high if row & bit else low, rows[row | bit]) for row in range(_SQUARE)]
            for row, values in enumerate(rows):
                into[left + row].store(top, values)
