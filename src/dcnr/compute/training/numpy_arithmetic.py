"""The :class:`~dcnr.compute.training.arithmetic.Arithmetic` of adapters on an int8 base, in float32, with equal bits on every CPU.

It only uses elementwise +, -, *, / and square roots, which IEEE 754 defines, and sums that are exact or have a fixed order. The optimizers
have the semantics and the state of torch's. The known-answer test of the int8 base covers all of it, so no bit may ever change.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping
from typing import Final

import numpy as np

from dcnr.base.arrays import as_array
from dcnr.compute.training import philox
from dcnr.compute.training.tensors import Array
from dcnr.compute.training.update_rules import UpdateRule
from dcnr.ids import VNodeId
from dcnr.model.node_type import ParameterSpec
from dcnr.model.recipe.recipe import Optimizer

_NEWTON_SCHULZ: Final = 3.4445, -4.7750, 2.0315
"""Coefficients of the quintic iteration with which Muon orthogonalizes an update."""
_NEWTON_SCHULZ_ROUNDS: Final = 5
_GRID: Final = 1 << 23
"""Muon multiplies matrices of multiples of 1 / this. All partial sums are below 2**7, so float64 holds them exactly in any order."""
_MUON_EPS: Final = 1e-7
"""Lower bound of the norm by which Muon divides an update."""
_ADAMW_RMS: Final = 0.2
"""Typical RMS of an AdamW update. Muon's is scaled to it, as by torch's ``match_rms_adamw``."""


def empty(shape: tuple[int, ...], dtype: str) -> Array:
    return np.empty(shape, dtype)


def from_bytes(data: memoryview, stored: str, shape: tuple[int, ...], dtype: str) -> Array:
    return as_array(data, stored, shape).astype(dtype)


def cast(tensor: Array, dtype: str) -> Array:
    return tensor.astype(dtype, copy=False)


def initial(spec: ParameterSpec, seed: int, vnode: VNodeId) -> Array:
    """Returns a parameter's initial value. Random ones are uniform, as those of peft's adapters."""
    if spec.init != "normal":
        return np.full(spec.shape, spec.init == "ones", np.float32)
    bound = 1.0 / math.sqrt(spec.shape[-1])
    return philox.uniform(seed=seed, vnode=vnode, parameter=spec.name, shape=spec.shape, bound=bound)


def is_finite(tensor: Array) -> bool:
    return bool(np.isfinite(tensor).all())


def sum_of_squares(tensors: Iterable[Array]) -> float:
    total = 0.0
    for tensor in tensors:
        total += float(row_squares(tensor.reshape(1, -1))[0])
    return total


def row_squares(values: Array) -> Array:
    squares = np.square(values, dtype=np.float64)
    # Unlike that of `sum`, the order of `accumulate` is specified.
    return np.add.accumulate(squares, axis=1, out=squares)[:, -1]


def integer_row_squares(numbers: Array) -> Array:
    wide = numbers.astype(np.float64)
    # Up to this limit, the sums are exact in any order. Beyond it, every order reaches the limit.
    squares: Array = np.minimum(np.einsum("ij,ij->i", wide, wide), float(1 << 53))
    return squares


def optimizer(
    slots: Mapping[UpdateRule, dict[str, Array]], chosen: Optimizer
) -> Callable[[Mapping[str, Array], Mapping[str, Array], float], None]:
    def step(parameters: Mapping[str, Array], gradients: Mapping[str, Array], learning_rate: float) -> None:
        for rule, state in slots.items():
            if (gradient := gradients.get(rule.spec.name)) is None:
                continue
            parameter, rate = parameters[rule.spec.name], learning_rate * rule.lr_scale
            if rule.weight_decay and rule.algorithm in ("adamw", "muon"):
                parameter *= 1.0 - rate * rule.weight_decay
            elif rule.weight_decay:
                gradient += parameter * rule.weight_decay
            parameter -= _CHANGES[rule.algorithm](gradient, state, rate, rule, chosen)

    return step


def _adam(gradient: Array, state: dict[str, Array], rate: float, rule: UpdateRule, chosen: Optimizer) -> Array:
    mean, square, count = state["exp_avg"], state["exp_avg_sq"], state["step"]
    (first, second), step = chosen.betas, int(count) + 1
    count[...] = step
    mean += (gradient - mean) * (1.0 - first)
    square *= second
    square += gradient * gradient * (1.0 - second)
    root = np.sqrt(square) / math.sqrt(1.0 - _power(second, step)) + chosen.eps
    change: Array = mean / root * (rate / (1.0 - _power(first, step)))
    return change


def _power(base: float, exponent: int) -> float:
    """Exponentiation by squaring, because the last bit of ``pow`` depends on the math library."""
    result = 1.0
    for bit in f"{exponent:b}":
        result *= result * base if bit == "1" else result
    return result


def _sgd(gradient: Array, state: dict[str, Array], rate: float, rule: UpdateRule, chosen: Optimizer) -> Array:
    if not rule.momentum:
        return gradient * rate
    buffer = state["momentum_buffer"]
    buffer *= rule.momentum
    buffer += gradient
    return buffer * rate


def _muon(gradient: Array, state: dict[str, Array], rate: float, rule: UpdateRule, chosen: Optimizer) -> Array:
    buffer = state["momentum_buffer"]
    buffer += (gradient - buffer) * (1.0 - rule.momentum)
    update = gradient + (buffer - gradient) * rule.momentum
    tall = len(update) > update.shape[1]
    a, b, c = _NEWTON_SCHULZ
    norm = max(math.sqrt(sum_of_squares([update])), _MUON_EPS)
    x = _on_grid((update.T if tall else update).astype(np.float64) / norm)
    for _ in range(_NEWTON_SCHULZ_ROUNDS):
        gram = _on_grid(x @ x.T)
        x = _on_grid(a * x + _on_grid(b * gram + c * (gram @ gram)) @ x)
    return (x.T if tall else x).astype(np.float32) * (rate * _ADAMW_RMS * math.sqrt(max(update.shape)))


def _on_grid(values: Array) -> Array:
    # The addition turns -0 into 0: the sign of a sum of zeros depends on how BLAS begins it.
    rounded: Array = np.rint(values * _GRID) / _GRID + 0.0
    return rounded


_CHANGES: Final = {"adam": _adam, "adamw": _adam, "sgd": _sgd, "muon": _muon}
"""For each optimizer, the function that advances its state and returns what is subtracted from the parameter."""
