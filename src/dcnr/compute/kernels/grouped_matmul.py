"""Grouped matrix multiplications: each expert's rows of a packed matrix meet that expert's sorted rows (:mod:`dcnr.compute.kernels.routing`).

They are made from the kernels of a linear layer, in any weight format, by narrowing the axes ``rows`` and ``panels`` of their arrays. So a
token's bits do not depend on how many other tokens its expert has.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import cache
from typing import Final

from dcnr.compute.kernels import linear_backward
from dcnr.compute.kernels.arithmetic import at_least, at_most
from dcnr.compute.kernels.binding import ROWS, Kernel, Sizes, blocks, parameters
from dcnr.compute.kernels.language import F32, I16, Array, Value, Variable, constant, loop, sized_scratch, when
from dcnr.compute.kernels.linear_backward import GRADIENTS, SPAN
from dcnr.model.weight_formats import GROUP, PANEL

_BANDS: Final = 4
"""Number of bands of gradients that a thread quantizes at a time, in its scratch memory. It does not influence the result."""
Ranges = Mapping[str, tuple[Value, Value]]
"""The first index and the length of some named axes."""


@cache
def forward(matmul: Kernel) -> Kernel:
    """Returns ``matmul`` for a matrix of experts. ``ends``: the end of each expert's rows. ``bias`` has the panels of one expert.

    A unit is one panel for one row. A task computes an expert's panel, for all its rows, if it has the first of those units.
    """
    signature = {**matmul.parameters, **parameters(bias=f"f32[own_panels, {PANEL}]", ends="i64[experts]")}

    def grouped_matmul(first: Value, end: Value, *values: Array) -> None:
        arguments = dict(zip(signature, values, strict=True))
        panels = arguments["bias"].size(0)
        for expert, top, rows in _experts(arguments.pop("ends"), first // panels, _blocks(end, panels)):
            low, high = (at_most(_blocks(at_least(unit - top * panels, 0), rows), panels) for unit in (first, end))
            ranges = {ROWS: (top, rows), "panels": (expert * panels, panels)}
            matmul.body(low, high, *_narrowed(replace(matmul, parameters=signature), arguments, ranges).values())

    def requires(sizes: Sizes) -> bool:
        panels = sizes["own_panels"]
        return sizes["panels"] == sizes["experts"] * panels and matmul.requires({**sizes, "panels": panels})

    return Kernel(grouped_matmul, signature, (ROWS, "own_panels"), matmul.cost, requires)


@cache
def backward(matmul: Kernel) -> Kernel:
    """Returns the backward product ``matmul`` for a matrix of experts. It takes ``dy`` and ``ends`` instead of quantized gradients.

    A unit is a row. A task computes :data:`_BANDS` bands of an expert's rows if it has the first of them.
    """
    signature = {name: parameter for name, parameter in matmul.parameters.items() if name not in GRADIENTS}
    signature |= parameters(dy="f32[rows, outputs]", ends="i64[experts]")

    def grouped_matmul_backward(first: Value, end: Value, *values: Array) -> None:
        arguments = dict(zip(signature, values, strict=True))
        ends, dy = arguments.pop("ends"), arguments.pop("dy")
        panels, spans, step = dy.size(1) // PANEL, _blocks(dy.size(1), SPAN), _BANDS * PANEL
        quantized = Array(sized_scratch(I16, _BANDS * spans, SPAN * PANEL).pointer, I16, (_BANDS, spans, SPAN * PANEL))
        affine = Array(sized_scratch(F32, _BANDS * spans, 2 * PANEL).pointer, F32, (_BANDS, spans, 2, PANEL))
        for expert, top, rows in _experts(ends, first, end):
            for row in loop(top + _blocks(at_least(first - top, 0), step) * step, at_most(top + rows, end), step):
                count = at_most(top + rows - row, step)
                linear_backward.quantize.body(constant(0), spans * count, dy.rows(row, row + count), quantized, affine)
                own = _narrowed(matmul, arguments, {ROWS: (row, count), "panels": (expert * panels, panels)})
                units = _blocks(own["dx"].size(1), GROUP) * count
                matmul.body(constant(0), units, quantized=quantized, affine=affine, **own)

    def requires(sizes: Sizes) -> bool:
        panels, outputs = sizes["panels"] // sizes["experts"], sizes["outputs"]
        own = {"panels": panels, "spans": blocks(outputs, SPAN), "bands": blocks(sizes[ROWS], PANEL)}
        return sizes["panels"] * PANEL == sizes["experts"] * outputs and matmul.requires({**sizes, **own})

    return Kernel(
        grouped_matmul_backward, signature, (ROWS,), lambda sizes: sizes["outputs"] * sizes["width"], requires
    )


def _blocks(size: Value, block: Value | int) -> Value:
    return (size + block - 1) // block


def _experts(ends: Array, first: Value, end: Value) -> Iterator[tuple[Value, Value, Value]]:
    """Loops over the experts that have some of the rows ``first`` to ``end``. Yields each with its first row and its number of rows."""
    top = Variable(constant(0))
    for expert in loop(0, ends.size(0)):
        bottom = ends.load(expert)
        with when(at_least(top.get(), first) < at_most(bottom, end)):
            yield expert, top.get(), bottom - top.get()
        top.set(bottom)


def _narrowed(kernel: Kernel, arguments: Mapping[str, Array], ranges: Ranges) -> dict[str, Array]:
    """Returns a kernel's ``arguments`` with only the ``ranges`` of their axes. Only the first two axes of an array can have a range."""
    narrowed = dict(arguments)
    for name, array in arguments.items():
        for axis, label in enumerate(kernel.parameters[name].axes or ()):
            if label in ranges:
                assert axis < 2, "only the first axis of an array may have gaps"
                first, length = ranges[label]
                shape = (*array.shape[:axis], length, *array.shape[axis + 1 :])
                narrowed[name] = replace(array, pointer=array[(0, first) if axis else first].pointer, shape=shape)
    return narrowed
