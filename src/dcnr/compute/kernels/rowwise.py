"""Kernels that compute each row by itself: norms, activations, softmax, sums and products, and rotary position embeddings."""

from __future__ import annotations

import math
import operator
from collections.abc import Callable, Mapping
from typing import Final

from dcnr.compute.kernels.arithmetic import at_least, exp, largest, normal_cdf, sigmoid, sqrt, square, total
from dcnr.compute.kernels.binding import Kernel, Sizes, kernel
from dcnr.compute.kernels.language import F32, Array, Value, Variable, constant, loop, select, when

GELU_TANH: Final = (2 * math.sqrt(2 / math.pi), 0.044715)
_ROTATION_LANES: Final = 16
"""Pairs that RoPE rotates at a time. A small head has less than a chunk of them, and partial chunks are slow."""


def per_element(cost: int) -> Callable[[Sizes], int]:
    """Returns the cost function of a kernel that spends ``cost`` on each element of a row."""
    return lambda sizes: cost * sizes["width"] * sizes.get("heads", 1)


def _unary(function: Callable[[Value], Value]) -> Kernel:
    @kernel(units="rows", cost=per_element(60), x="f32[rows, width]", y="out f32[rows, width]")
    def unary(first: Value, end: Value, x: Array, y: Array) -> None:
        for row in loop(first, end):
            for at in x.chunks():
                y[row].write(at, function(x[row].read(at)))

    return unary


def _binary(function: Callable[[Value, Value], Value]) -> Kernel:
    @kernel(units="rows", cost=per_element(20), a="f32[rows, width]", b="f32[rows, width]", y="out f32[rows, width]")
    def binary(first: Value, end: Value, a: Array, b: Array, y: Array) -> None:
        for row in loop(first, end):
            for at in a.chunks():
                y[row].write(at, function(a[row].read(at), b[row].read(at)))

    return binary


UNARY: Final[Mapping[str, Kernel]] = {
    "relu": _unary(lambda x: at_least(x, 0.0)),
    "sigmoid": _unary(sigmoid),
    "silu": _unary(lambda x: x * sigmoid(x)),
    "tanh": _unary(lambda x: 2.0 * sigmoid(2.0 * x) - 1.0),
    "gelu": _unary(lambda x: x * normal_cdf(x)),
    "gelu_tanh": _unary(lambda x: x * sigmoid(GELU_TANH[0] * (x + GELU_TANH[1] * x * x * x))),
}
"""The activations ``y = f(x)``."""
BINARY: Final[Mapping[str, Kernel]] = {
    "add": _binary(operator.add),
    "multiply": _binary(operator.mul),
    "swiglu": _binary(lambda value, gate: value * (gate * sigmoid(gate))),
}
"""The elementwise functions ``y = f(a, b)``. ``y`` may be ``a``."""


@kernel(units="rows", cost=per_element(20), x="f32[rows, width]", factor="f32", y="out f32[rows, width]")
def scale(first: Value, end: Value, x: Array, factor: Value, y: Array) -> None:
    for row in loop(first, end):
        for at in x.chunks():
            y[row].write(at, x[row].read(at) * factor)


@kernel(
    units="rows",
    cost=per_element(30),
    x="f32[rows, heads, width]",
    gain="f32[heads, width]",
    bias="f32[heads, width]",
    eps="f32",
    centered="i64",
    y="out f32[rows, heads, width]",
)
def norm(first: Value, end: Value, x: Array, gain: Array, bias: Array, eps: Value, centered: Value, y: Array) -> None:
    """RMSNorm of the last axis, or LayerNorm if ``centered``. ``y`` may be ``x``."""
    for row in loop(first, end):
        for head in loop(0, x.size(1)):
            mean, factor = mean_and_factor(x[row, head], eps, centered > 0)
            for at in x.chunks():
                normalized = (x[row, head].read(at) - mean) * factor
                y[row, head].write(at, normalized * gain[head].read(at) + bias[head].read(at))


def mean_and_factor(x: Array, eps: Value, centered: Value) -> tuple[Value, Value]:
    """Returns what a norm subtracts from ``x``, and the inverse standard deviation by which it multiplies the rest."""
    width, mean = x.size(0).cast("sitofp", F32), Variable(constant(0.0, F32))
    with when(centered):
        mean.set(total(x, x.read) / width)
    variance = total(x, lambda at: select(x.inside(at), square(x.read(at) - mean.get()), 0.0)) / width
    # Adding 0 times the variance turns its overflow into NaN. Otherwise the result would be a plausible 0.
    return mean.get(), 1.0 / sqrt(variance + eps) + 0.0 * variance


@kernel(units="rows", cost=per_element(80), x="f32[rows, width]", factors="f32[rows, 1]", y="out f32[rows, width]")
def softmax(first: Value, end: Value, x: Array, factors: Array, y: Array) -> None:
    """The softmax of each row times its positive factor. Elements may be minus infinity. ``y`` may be ``x``."""
    for row in loop(first, end):
        _softmax(x[row], factors[row].load(), y[row])


def _softmax(x: Array, factor: Value, y: Array) -> None:
    top = largest(x)
    for at in x.chunks():
        y.write(at, exp((x.read(at) - top) * factor))
    normalizer = 1.0 / total(y, y.read)
    for at in x.chunks():
        y.write(at, y.read(at) * normalizer)


@kernel(units="rows", cost=per_element(60), x="out f32[rows, width]", cap="f32")
def softcap(first: Value, end: Value, x: Array, cap: Value) -> None:
    """Replaces ``x`` by ``cap * tanh(x / cap)``."""
    for row in loop(first, end):
        for at in x.chunks():
            x[row].write(at, cap * (2.0 * sigmoid(x[row].read(at) * (2.0 / cap)) - 1.0))


@kernel(
    units="rows",
    cost=per_element(40),
    requires=lambda sizes: sizes["width"] <= sizes["distance"] <= sizes["size"] - sizes["width"],
    x="out f32[rows, heads, size]",
    distance="i64",
    cos_sin="f32[rows, 2, width]",
    direction="f32",
)
def rotate(first: Value, end: Value, x: Array, distance: Value, cos_sin: Array, direction: Value) -> None:
    """Applies RoPE in place: each head's features i and ``distance`` + i are rotated by the i-th cosine and sine in ``cos_sin``.
    ``direction`` is 1, or -1 for the gradient."""
    pairs = cos_sin.size(2)

    def rotate_lanes(features: Array, angles: Array, at: Value, lanes: int) -> None:
        a, b = features.load(at, lanes), features.load(distance + at, lanes)
        cos, sin = angles[0].load(at, lanes), angles[1].load(at, lanes) * direction
        features.store(at, a * cos - b * sin)
        features.store(distance + at, b * cos + a * sin)

    vectorized = pairs // _ROTATION_LANES * _ROTATION_LANES
    for row in loop(first, end):
        for head in loop(0, x.size(1)):
            for at in loop(0, vectorized, _ROTATION_LANES):
                rotate_lanes(x[row, head], cos_sin[row], at, _ROTATION_LANES)
            for at in loop(vectorized, pairs):
                rotate_lanes(x[row, head], cos_sin[row], at, 1)
