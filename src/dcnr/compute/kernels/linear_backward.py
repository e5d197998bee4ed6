"""The input gradient of a linear layer, ``dx = dy @ weights``, from the packed matrix of the forward pass.

The roles in :func:`~dcnr.compute.kernels.dots.dots` are swapped: lanes hold the tokens of a *band*, and weights are broadcast. So only activations
are transposed. A tile of GROUP inputs by SPAN outputs is dequantized to int16 with one scale. Its columns have a Euclidean length of at most
64,000, and each token's part of ``dy`` of 32,000, so by the Cauchy-Schwarz inequality no sum leaves int32.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final, Protocol

from dcnr.compute.kernels.arithmetic import at_least, at_most, fold, int16_scale, sqrt, square, to_int16
from dcnr.compute.kernels.binding import Sizes, blocks, kernel
from dcnr.compute.kernels.dots import Prefetcher, cases, dots, most_rows, step_bytes
from dcnr.compute.kernels.language import (
    BYTES,
    CACHE_LINE_BYTES,
    F32,
    I16,
    I32,
    Array,
    Index,
    Value,
    Variable,
    loop,
    prefetch,
    scratch,
    select,
    zeros,
)
from dcnr.compute.kernels.linear import BLOCK
from dcnr.compute.kernels.program import TASK_COST
from dcnr.compute.kernels.tiles import row_blocks, transpose
from dcnr.model.weight_formats import GROUP, PANEL, PLANES

SPAN: Final = 256
"""Number of outputs whose gradients share a scale and an integer sum. With one scale per token, the output head's would be 1 % wrong."""
_PANELS: Final = SPAN // PANEL
_BANDS: Final = 8
"""Number of bands that use a tile before it is made again. It does not influence the result."""


def _covers(sizes: Sizes, outputs: int) -> bool:
    return sizes["spans"] == blocks(outputs, SPAN) and sizes["bands"] == blocks(sizes["rows"], PANEL)


@kernel(
    units="spans rows",
    cost=lambda sizes: 30 * sizes["outputs"],
    requires=lambda sizes: _covers(sizes, sizes["outputs"]),
    dy="f32[rows, outputs]",
    quantized=f"out i16[bands, spans, {SPAN * PANEL}]",
    affine=f"out f32[bands, spans, 2, {PANEL}]",
)
def quantize(first: Value, end: Value, dy: Array, quantized: Array, affine: Array) -> None:
    """Rounds ``dy`` to int16, as panels whose columns are tokens. ``affine`` gets the scale and the sum of each token's span."""
    pairs = scratch(I32, PANEL, SPAN // 2)
    for span, first_band, end_band in row_blocks(first, end, dy.size(0)):
        width = at_most(dy.size(1) - span * SPAN, SPAN)
        for band in loop(first_band, end_band):
            for lane in loop(0, PANEL):
                row = at_most(band * PANEL + lane, dy.size(0) - 1)
                source = Array(dy[row].address(span * SPAN), F32, (width,))
                sums, squares = Variable(zeros()), Variable(zeros())
                for at in source.chunks():
                    chunk = source.read(at)
                    sums.add(chunk)
                    squares.add(square(chunk))
                    for half in (0, PANEL // 2):
                        prefetch(dy[row + 2].address(span * SPAN + at + half))
                scale = int16_scale(sqrt(fold(squares.get())))
                affine[band, span, 0].store(lane, scale)
                affine[band, span, 1].store(lane, fold(sums.get()))
                factor = 1.0 / scale
                for at in source.chunks():
                    pairs[lane].store(at // 2, to_int16(source.read(at) * factor))
            transpose(Array(quantized[band, span].pointer, I32, (SPAN // 2, PANEL)), pairs)


GRADIENTS: Final = {"quantized": f"i16[bands, spans, {SPAN * PANEL}]", "affine": f"f32[bands, spans, 2, {PANEL}]"}
"""The parameters by which a kernel takes the results of :func:`quantize`."""


def cost(sizes: Sizes) -> int:
    """The cost of a backward product. It understates large ones, so that a task has all the bands that can share a tile."""
    return min(sizes["width"] * sizes["panels"] * PANEL, sizes["groups"] * TASK_COST // (_BANDS * PANEL))


def covers(sizes: Sizes) -> bool:
    """Whether the gradients and the groups of a backward product fit its matrix."""
    return _covers(sizes, sizes["panels"] * PANEL) and sizes["groups"] == blocks(sizes["width"], GROUP)


class Tiles(Protocol):
    """How the backward product reads the weights of one group of inputs and one panel of outputs from a packed matrix."""

    def bounds(self, group: Value, panel: Value) -> Value:
        """Returns an upper bound of the weights' magnitudes for each output."""
        ...

    def columns(self, group: Value, panel: Value, factor: Value) -> Iterator[tuple[Index, Value]]:
        """Loops over the group's inputs, and yields the index of each with its weights times ``factor``, as float32 [PANEL]."""
        ...

    def prefetch(self, group: Value, panel: Value) -> None: ...


@dataclass(frozen=True)
class Int8Tiles:
    """The :class:`Tiles` of an int8 matrix in the layout of :mod:`dcnr.compute.kernels.formats.grouped`."""

    weights: Array
    scales: Array

    def bounds(self, group: Value, panel: Value) -> Value:
        return self.scales[panel, group].load(0, PANEL) * 127.0

    def columns(self, group: Value, panel: Value, factor: Value) -> Iterator[tuple[Index, Value]]:
        factors = self.scales[panel, group].load(0, PANEL) * factor
        for step in loop(0, GROUP // 2):
            plane = Array(self.weights[step % PLANES, panel, group].pointer, I16, ())
            pairs = plane.load(step // PLANES * PANEL, PANEL).cast("sext", I32)
            for index, values in enumerate((pairs << 24 >> 24, pairs >> 8)):
                yield 2 * step + index, values.cast("sitofp", F32) * factors

    def prefetch(self, group: Value, panel: Value) -> None:
        for half in (0, PANEL // 2):
            prefetch(self.scales[panel, group].address(half))
        for plane in range(PLANES):
            for at in range(0, BLOCK, CACHE_LINE_BYTES // BYTES[self.weights.kind]):
                prefetch(self.weights[plane, panel, group].address(at))


@kernel(
    units="groups rows",
    cost=cost,
    requires=covers,
    **GRADIENTS,
    weights=f"i8[{PLANES}, panels, groups, {BLOCK}]",
    scales=f"f32[panels, groups, {PANEL}]",
    columns="f32[2, width]",
    dx="out f32[rows, width]",
)
def matmul(
    first: Value, end: Value, quantized: Array, affine: Array, weights: Array, scales: Array, columns: Array, dx: Array
) -> None:
    """``dx = dy @ weights`` for an int8 matrix."""
    multiply(first, end, quantized, affine, Int8Tiles(weights, scales), scales.size(0), columns, dx)


def multiply(
    first: Value, end: Value, quantized: Array, affine: Array, tiles: Tiles, panels: Value, columns: Array, dx: Array
) -> None:
    """The body of a backward product, for ``dy`` from :func:`quantize`. A unit is a group of inputs of one token."""
    tile, sums, totals = scratch(I16, GROUP, SPAN), scratch(F32, _BANDS, GROUP, PANEL), scratch(F32, _BANDS, PANEL)
    for group, first_band, end_band in row_blocks(first, end, dx.size(0)):
        for top in loop(first_band, end_band, _BANDS):
            bands = at_most(end_band - top, _BANDS)
            for band in loop(0, bands):
                totals[band].store(0, zeros())
                for line in loop(0, GROUP):
                    sums[band, line].store(0, zeros())
            for span in loop(0, quantized.size(1)):
                low, high = span * _PANELS, at_most((span + 1) * _PANELS, panels)
                scale = _dequantize(tile, tiles, group, low, high)
                for band in loop(0, bands):
                    factors, span_sums = (affine[top + band, span, index].load(0, PANEL) for index in (0, 1))
                    totals[band].store(0, totals[band].load(0, PANEL) + span_sums)
                    for panel in loop(high + band * _PANELS // bands, high + (band + 1) * _PANELS // bands):
                        tiles.prefetch(group, panel)
                    following = quantized[top + (band + 1) % bands, span + (band + 1) // bands]
                    tokens = quantized[top + band, span]
                    # The last band may have so few tokens that half of its lanes suffice.
                    needed = select(dx.size(0) - (top + band) * PANEL > PANEL // 2, PANEL, PANEL // 2)
                    for lanes in cases(needed, (PANEL, PANEL // 2)):
                        used = factors.pick(range(lanes)) * scale
                        _add_products(sums[band], tokens, tile, (high - low) * PANEL, used, following)
            for band in loop(0, bands):
                _store(dx, (top + band) * PANEL, group * GROUP, sums[band], totals[band], columns)


def _dequantize(tile: Array, tiles: Tiles, group: Value, first: Value, end: Value) -> Value:
    """Fills ``tile`` [inputs, outputs] with a group's weights of some panels, and returns its scale."""
    squares, largest = Variable(zeros()), Variable(zeros())
    for panel in loop(first, end):
        bounds = tiles.bounds(group, panel)
        squares.add(square(bounds))
        largest.set(at_least(bounds, largest.get()))
    scale = int16_scale(at_least(0.5 * sqrt(fold(squares.get())), fold(largest.get(), at_least)))
    for panel in loop(first, end):
        for index, weights in tiles.columns(group, panel, 1.0 / scale):
            tile[index].store((panel - first) * PANEL, to_int16(weights))
    return scale


def _add_products(sums: Array, tokens: Array, tile: Array, length: Value, factors: Value, following: Array) -> None:
    """Adds the products of a band with each input's line of ``tile``, times the tokens' ``factors``, to ``sums`` [inputs, tokens]."""
    height, lanes, panel = most_rows(), factors.lanes, Array(tokens.pointer, I16, (1,))
    prefetcher = Prefetcher(Variable(following.pointer), step_bytes(I16) * height // GROUP)
    for top in loop(0, GROUP, height):
        count = select(top + height > GROUP, GROUP % height, height)
        for lines in cases(count, sorted({height, GROUP % height} - {0})):
            rows = [tile[top + line] for line in range(lines)]
            for line, product in enumerate(dots(panel, rows, length, prefetcher, lanes)):
                sums[top + line].store(0, sums[top + line].load(0, lanes) + product * factors)


def _store(dx: Array, top: Value, left: Value, sums: Array, totals: Array, columns: Array) -> None:
    """Writes a band's ``sums`` to ``dx`` with the columns' scales, and adds their offsets times each token's total of ``dy``."""
    rows = scratch(F32, PANEL, GROUP)
    transpose(rows, sums)
    for at in loop(left, at_most(left + GROUP, dx.size(1)), PANEL):
        scales, offsets = columns[0].read(at), columns[1].read(at)
        for row in loop(0, at_most(dx.size(0) - top, PANEL)):
            dx[top + row].write(at, rows[row].load(at - left, PANEL) * scales + totals.load(row) * offsets)
