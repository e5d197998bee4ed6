"""The kernels of LoRA's low-rank products. In training, the rank is padded with zeros to whole blocks of :data:`RANK_BLOCK`."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Final

from dcnr.compute.kernels.arithmetic import at_most, total
from dcnr.compute.kernels.binding import Sizes, blocks, kernel
from dcnr.compute.kernels.language import F32, LANES, Array, Value, Variable, loop, prefetch, when, zeros
from dcnr.compute.kernels.tiles import gemm

RANK_BLOCK: Final = 8
STRIP: Final = 32
"""Columns of a weight gradient that are one unit of work."""
_WIDTHS: Final = 16, 1
_TOKENS: Final = 8
"""Rows whose products are added to a weight gradient at a time. Rows that lie a power of two apart compete for the CPU's cache."""
_PREFETCH_ELEMENTS: Final = 512
"""Distance at which a served adapter is prefetched. A decode step reads it from memory."""


def _cost(sizes: Sizes) -> int:
    return 3 * sizes["ranks"] * sizes["width"]


@kernel(
    units="rows",
    cost=_cost,
    requires=lambda sizes: sizes["ranks"] % RANK_BLOCK == 0,
    x="f32[rows, width]",
    matrix="f32[width, ranks]",
    low="out f32[rows, ranks]",
)
def shrink(first: Value, end: Value, x: Array, matrix: Array, low: Array) -> None:
    """``low = x @ matrix``."""
    gemm(low.rows(first, end), x.rows(first, end), matrix, x.size(1), (RANK_BLOCK,))


@kernel(units="rows", cost=_cost, low="f32[rows, ranks]", matrix="f32[ranks, width]", y="out f32[rows, width]")
def expand(first: Value, end: Value, low: Array, matrix: Array, y: Array) -> None:
    """``y += low @ matrix``."""
    gemm(y.rows(first, end), low.rows(first, end), matrix, low.size(1), _WIDTHS, add=True)


@kernel(
    units="strips",
    cost=_cost,
    requires=lambda sizes: sizes["strips"] == blocks(sizes["width"], STRIP),
    low="f32[rows, ranks]",
    x="f32[rows, width]",
    strips="i64",
    gradient="out f32[ranks, width]",
)
def accumulate(first: Value, end: Value, low: Array, x: Array, strips: Value, gradient: Array) -> None:
    """``gradient += low.T @ x``, one row after another."""
    left, width = first * STRIP, at_most(end * STRIP, x.size(1)) - first * STRIP
    own = Array(gradient.address(left), F32, (gradient.size(0), width), gradient.step)
    for top in loop(0, x.size(0), _TOKENS):
        count = at_most(x.size(0) - top, _TOKENS)
        rows = Array(x[top].address(left), F32, (count, width), x.step)
        gemm(own, low.rows(top, top + count), rows, count, _WIDTHS, transposed=True, add=True, height=4)


# --- serving: an adapter applies to the rows of some tokens. No change here may change a bit. --------------

_OWNED: Final = {"owners": "i64[tokens]", "owner": "i64", "repeats": "i64"}
"""The parameters that choose the rows: each token has ``repeats``, and counts if its entry in ``owners`` is ``owner``."""


def _serving_cost(sizes: Sizes) -> int:
    return 8 * sizes["ranks"] * sizes["width"]


def _has_owners(sizes: Sizes) -> bool:
    return sizes["rows"] == sizes["tokens"] * sizes["repeats"]


def _owned_rows(rows: Value, owners: Array, owner: Value, repeats: Value) -> Iterator[Value]:
    for row in loop(0, rows):
        with when(owners.load(row // repeats).equals(owner)):
            yield row


def _prefetch_after(weights: Array, at: Value | int) -> None:
    for half in (0, LANES // 2):
        prefetch(weights.address(at + (_PREFETCH_ELEMENTS + half)))


def _products(x: Array, weights: Array, at: Value) -> Value:
    _prefetch_after(weights, at)
    return x.read(at) * weights.read(at)


@kernel(
    units="ranks",
    cost=_serving_cost,
    requires=_has_owners,
    **_OWNED,
    x="f32[rows, width]",
    matrix="f32[ranks, width]",
    low="out f32[rows, ranks]",
)
def shrink_owned(
    first: Value, end: Value, owners: Array, owner: Value, repeats: Value, x: Array, matrix: Array, low: Array
) -> None:
    """``low = x @ matrix.T`` in the rows of ``owner``."""
    for row in _owned_rows(x.size(0), owners, owner, repeats):
        for rank in loop(first, end):
            low[row].store(rank, total(x[row], partial(_products, x[row], matrix[rank])))


@kernel(
    units="chunks",
    cost=_serving_cost,
    requires=lambda sizes: _has_owners(sizes) and sizes["chunks"] == blocks(sizes["width"], LANES),
    **_OWNED,
    low="f32[rows, ranks]",
    matrix=f"f32[chunks, ranks, {LANES}]",
    y="out f32[rows, width]",
)
def expand_owned(
    first: Value, end: Value, owners: Array, owner: Value, repeats: Value, low: Array, matrix: Array, y: Array
) -> None:
    """``y += low @ matrix`` in the rows of ``owner``, with the matrix in chunks of its columns."""
    for row in _owned_rows(y.size(0), owners, owner, repeats):
        for chunk in loop(first, end):
            sums = Variable(zeros())
            for rank in loop(0, low.size(1)):
                _prefetch_after(matrix[chunk, rank], 0)
                sums.add(low[row].load(rank) * matrix[chunk, rank].load(0, LANES))
            y[row].write(chunk * LANES, y[row].read(chunk * LANES) + sums.get())
