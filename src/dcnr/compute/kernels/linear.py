"""The kernels of a linear layer: quantization of its input, and the product with a packed matrix (:mod:`dcnr.compute.kernels.formats.grouped`)."""

from __future__ import annotations

from functools import partial
from typing import Final

from dcnr.compute.kernels.arithmetic import int16_scale, largest_magnitude, to_int16, total
from dcnr.compute.kernels.binding import blocks, kernel
from dcnr.compute.kernels.byte_dots import split
from dcnr.compute.kernels.dots import Prefetcher, cases, dots, most_rows, row_tiles, step_bytes
from dcnr.compute.kernels.language import (
    BYTES,
    F32,
    Array,
    Value,
    Variable,
    constant,
    loop,
    moved,
    prefetch,
    scratch,
    select,
    zeros,
)
from dcnr.model.weight_formats import GROUP, PANEL, PLANES

BLOCK: Final = GROUP * PANEL // PLANES
"""Elements that a plane has of one group of one panel."""
_PREFETCH_BYTES: Final = 1024
"""Distance at which each plane is prefetched."""
_PREFETCH_GROUPS: Final = 4
"""Distance at which the scales are prefetched."""


@kernel(
    units="rows",
    cost=lambda sizes: 30 * sizes["width"],
    requires=lambda sizes: sizes["groups"] == blocks(sizes["width"], GROUP),
    x="f32[rows, width]",
    columns="f32[2, width]",
    y=f"out i16|f32[rows, groups, {GROUP}]",
    affine="out f32[rows, 2]",
)
def quantize(first: Value, end: Value, x: Array, columns: Array, y: Array, affine: Array) -> None:
    """Prepares rows for :func:`matmul`. ``columns``: the scale and the offset of each of the matrix's columns.

    ``y`` is ``x`` times the columns' scales, as int16 with one scale per row, or as float32. ``affine`` gets that scale, and the dot product
    of ``x`` with the offsets. The padding of ``y`` meets only weights of zero.
    """
    for row in loop(first, end):
        source = x[row]
        scaled, offset = (partial(_products, source, factors) for factors in (columns[0], columns[1]))
        scale = constant(1.0, F32) if y.kind == F32 else int16_scale(largest_magnitude(source, scaled))
        affine[row].store(0, scale)
        affine[row].store(1, total(source, offset))
        factor = 1.0 / scale
        for at in source.chunks():
            y[row].store(at, scaled(at) if y.kind == F32 else split(to_int16(scaled(at) * factor)))
        for at in loop((x.size(1) + (PANEL - 1)) // PANEL * PANEL, y.size(1) * GROUP, PANEL):
            y[row].store(at, zeros(y.kind))


def _products(a: Array, b: Array, at: Value) -> Value:
    return a.read(at) * b.read(at)


@kernel(
    units="panels",
    cost=lambda sizes: sizes["groups"] * GROUP * sizes["outputs"],
    requires=lambda sizes: sizes["panels"] == blocks(sizes["outputs"], PANEL),
    x=f"i16|f32[rows, groups, {GROUP}]",
    affine="f32[rows, 2]",
    weights=f"i8|f16|u16|f32[{PLANES}, panels, groups, {BLOCK}]",
    scales=f"f32[panels, groups, {PANEL}]",
    bias=f"f32[panels, {PANEL}]",
    y="out f32[rows, outputs]",
)
def matmul(
    first: Value, end: Value, x: Array, affine: Array, weights: Array, scales: Array, bias: Array, y: Array
) -> None:
    """``y = x @ weights.T + bias`` for rows from :func:`quantize`. A unit is a panel of outputs, which serves all rows, a tile at a time."""
    rows, groups, tile = x.size(0), x.size(1), most_rows()
    sums, tiles = scratch(F32, tile, PANEL), (rows + (tile - 1)) // tile
    # Several tiles prefetch the next panel evenly while they compute with this one.
    distance = select(tiles > 1, groups * (BLOCK * BYTES[weights.kind]), _PREFETCH_BYTES)
    pace = (tiles + (step_bytes(weights.kind) - 1)) // tiles
    for panel in loop(first, end):
        prefetcher = Prefetcher(Variable(moved(weights[0, panel].pointer, distance)), pace)
        for row, count in row_tiles(rows, tile):
            for index in loop(0, count):
                sums[index].store(0, zeros())
            for height in cases(count, range(1, tile + 1)):
                for group in loop(0, groups):
                    planes = Array(weights[0, panel, group].pointer, weights.kind, (PLANES, BLOCK), weights.stride)
                    products = dots(planes, [x[row + index, group] for index in range(height)], GROUP, prefetcher)
                    scale = scales[panel, group].load(0, PANEL)
                    for half in (0, PANEL // 2):
                        prefetch(scales[panel, group + _PREFETCH_GROUPS].address(half))
                    for line, product in enumerate(products):
                        sums[line].store(0, sums[line].load(0, PANEL) + product * scale)
            for index in loop(0, count):
                scale, offset = (affine[row + index].load(at) for at in (0, 1))
                y[row + index].write(
                    panel * PANEL, sums[index].load(0, PANEL) * scale + offset + bias[panel].load(0, PANEL)
                )
