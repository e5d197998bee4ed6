"""The kernels of LoRA's low-rank products, forward and backward. The rank is padded with zeros to whole blocks of :data:`RANK_BLOCK`."""

from __future__ import annotations

from typing import Final

from dcnr.kernels.arithmetic import at_most
from dcnr.kernels.binding import Sizes, blocks, kernel
from dcnr.kernels.language import F32, Array, Value, loop
from dcnr.kernels.tiles import gemm

RANK_BLOCK: Final = 8
STRIP: Final = 32
"""Columns of a weight gradient that are one unit of work."""
_WIDTHS: Final = 16, 1
_TOKENS: Final = 8
"""Rows whose products are added to a weight gradient at a time. Rows that lie a power of two apart compete for the CPU's cache."""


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
