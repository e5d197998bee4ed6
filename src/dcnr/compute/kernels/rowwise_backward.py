"""The input gradients of the kernels that compute each row by itself (:mod:`dcnr.compute.kernels.rowwise`)."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from typing import Final

from dcnr.compute.kernels.arithmetic import dot, exp, normal_cdf, sigmoid, square, total
from dcnr.compute.kernels.binding import Kernel, kernel
from dcnr.compute.kernels.language import F32, Array, Value, loop, select, zeros
from dcnr.compute.kernels.rowwise import GELU_TANH, mean_and_factor, per_element

_ROW: Final = "f32[rows, width]"


def _unary(derivative: Callable[[Value], Value]) -> Kernel:
    @kernel(units="rows", cost=per_element(80), x=_ROW, dy=_ROW, dx=f"out {_ROW}")
    def unary(first: Value, end: Value, x: Array, dy: Array, dx: Array) -> None:
        for row in loop(first, end):
            for at in x.chunks():
                dx[row].write(at, dy[row].read(at) * derivative(x[row].read(at)))

    return unary


def _sigmoid_slope(x: Value) -> Value:
    gate = sigmoid(x)
    return gate * (1.0 - gate)


def _gated_slope(x: Value, gate: Value, inner_slope: Value | float) -> Value:
    """The derivative of ``x * gate``, where ``gate`` is the sigmoid of a function of ``x`` with the derivative ``inner_slope``."""
    return gate * (1.0 + x * (1.0 - gate) * inner_slope)


def _gelu_tanh_slope(x: Value) -> Value:
    outer, cubic = GELU_TANH
    return _gated_slope(x, sigmoid(outer * (x + cubic * x * x * x)), outer * (1.0 + 3.0 * cubic * x * x))


UNARY: Final[Mapping[str, Kernel]] = {
    "relu": _unary(lambda x: select(x > 0.0, 1.0, zeros())),
    "sigmoid": _unary(_sigmoid_slope),
    "silu": _unary(lambda x: _gated_slope(x, sigmoid(x), 1.0)),
    "tanh": _unary(lambda x: 4.0 * _sigmoid_slope(2.0 * x)),
    "gelu": _unary(lambda x: normal_cdf(x) + x * exp(-0.5 * x * x) * (1 / math.sqrt(math.tau))),
    "gelu_tanh": _unary(_gelu_tanh_slope),
}
"""The gradients of the activations: ``dx = dy * f'(x)``."""


@kernel(units="rows", cost=per_element(80), x="f32[rows, 2, width]", dy=_ROW, dx="out f32[rows, 2, width]")
def swiglu(first: Value, end: Value, x: Array, dy: Array, dx: Array) -> None:
    """The gradient of SwiGLU, whose input has the values, then the gates."""
    for row in loop(first, end):
        for at in x.chunks():
            value, gate, given = x[row, 0].read(at), x[row, 1].read(at), dy[row].read(at)
            share = sigmoid(gate)
            dx[row, 0].write(at, given * (gate * share))
            dx[row, 1].write(at, given * value * _gated_slope(gate, share, 1.0))


def softcap_slope(y: Value, cap: Value) -> Value:
    """The derivative of a soft cap with the output ``y``."""
    return 1.0 - square(y * (1.0 / cap))


@kernel(units="rows", cost=per_element(30), y=_ROW, cap="f32", dy=_ROW, dx=f"out {_ROW}")
def softcap(first: Value, end: Value, y: Array, cap: Value, dy: Array, dx: Array) -> None:
    for row in loop(first, end):
        for at in y.chunks():
            dx[row].write(at, dy[row].read(at) * softcap_slope(y[row].read(at), cap))


@kernel(units="rows", cost=per_element(30), y=_ROW, dy=_ROW, dx=f"out {_ROW}")
def softmax(first: Value, end: Value, y: Array, dy: Array, dx: Array) -> None:
    """The gradient of a softmax with the output ``y``."""
    for row in loop(first, end):
        mean = dot(y[row], dy[row])
        for at in y.chunks():
            dx[row].write(at, y[row].read(at) * (dy[row].read(at) - mean))


@kernel(
    units="rows",
    cost=per_element(50),
    x="f32[rows, heads, width]",
    gain="f32[heads, width]",
    eps="f32",
    centered="i64",
    dy="f32[rows, heads, width]",
    dx="out f32[rows, heads, width]",
)
def norm(first: Value, end: Value, x: Array, gain: Array, eps: Value, centered: Value, dy: Array, dx: Array) -> None:
    """The gradient of RMSNorm, or of LayerNorm if ``centered``. ``dx`` may be ``dy``."""
    for row in loop(first, end):
        for head in loop(0, x.size(1)):
            _norm(x[row, head], gain[head], eps, centered > 0, dy[row, head], dx[row, head])


def _norm(x: Array, gain: Array, eps: Value, centered: Value, dy: Array, dx: Array) -> None:
    width, (mean, factor) = x.size(0).cast("sitofp", F32), mean_and_factor(x, eps, centered)
    offset = select(centered, dot(dy, gain) / width, 0.0)
    along = total(x, lambda at: (x.read(at) - mean) * (dy.read(at) * gain.read(at))) / width * square(factor)
    for at in x.chunks():
        dx.write(at, (dy.read(at) * gain.read(at) - offset - (x.read(at) - mean) * along) * factor)
