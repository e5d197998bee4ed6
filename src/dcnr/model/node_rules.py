"""The building blocks of node types: typed reading of settings, and common shape rules, parameters, cost estimates and keys."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from dcnr.model.declarations import BASE_KERNELS, VARIANT_KERNELS
from dcnr.model.graph import ConfigValue
from dcnr.model.node_specs import (
    DIMENSION_MOST,
    DTYPE_OF,
    FLOATING,
    Count,
    Inputs,
    Key,
    Mismatch,
    ParameterSpec,
    Settings,
    TensorSpec,
)

# --- typed reading of settings -----------------------------------------------------------------------------


def integer(settings: Settings, name: str) -> int:
    value = settings[name]
    assert isinstance(value, int)
    return value


def number(settings: Settings, name: str) -> float:
    value = settings[name]
    assert isinstance(value, int | float)
    return float(value)


def text(settings: Settings, name: str) -> str:
    value = settings[name]
    assert isinstance(value, str)
    return value


def flag(settings: Settings, name: str) -> bool:
    value = settings[name]
    assert isinstance(value, bool)
    return value


def integers(settings: Settings, name: str) -> tuple[int, ...]:
    value = settings[name]
    assert isinstance(value, tuple)
    return value


# --- precision ---------------------------------------------------------------------------------------------


def compute_dtype(settings: Settings) -> str:
    """The dtype in which a node computes: floating inputs and weights are cast to it, and outputs have it."""
    # Losses have their own key, in addition to that of every node.
    return DTYPE_OF[str(settings.get("cost_precision") or settings["activation_precision"])]


def taken(settings: Settings, inputs: Inputs) -> Inputs:
    """Returns the input specs as a node's kernel sees them, with floating ones cast to its compute dtype."""
    dtype = compute_dtype(settings)
    if all(spec.dtype not in FLOATING or spec.dtype == dtype for spec in inputs):
        return inputs
    return tuple(replace(spec, dtype=dtype) if spec.dtype in FLOATING else spec for spec in inputs)


# --- shape rules that types share --------------------------------------------------------------------------


def expect_float(settings: Settings, found: TensorSpec) -> None:
    if found.dtype != compute_dtype(settings):
        raise Mismatch(f"found input {found}, expected dtype {compute_dtype(settings)}")


def expect_last(settings: Settings, found: TensorSpec, size: int, key: str) -> None:
    expect_float(settings, found)
    if not found.shape or found.shape[-1] != size:
        raise Mismatch(f"found input {found}, expected [.., {size}] ({key})")


def expect_dim(settings: Settings, inputs: Inputs) -> Inputs:
    """Shape rule of types that keep the shape and have ``dim`` as last axis."""
    expect_last(settings, inputs[0], integer(settings, "dim"), "dim")
    return inputs


def same_shape(settings: Settings, inputs: Inputs) -> Inputs:
    """Shape rule of elementwise types."""
    expect_float(settings, inputs[0])
    return inputs


def all_alike(settings: Settings, inputs: Inputs) -> Inputs:
    """Shape rule of elementwise types with several inputs, without broadcasting."""
    for slot, spec in enumerate(inputs):
        expect_float(settings, spec)
        if spec != inputs[0]:
            raise Mismatch(f"found input {spec} at slot {slot}, expected {inputs[0]} as at slot 0")
    return inputs[:1]


def axis_of(found: TensorSpec, axis: int) -> int:
    """Returns ``axis`` as a non-negative index. Raises :class:`Mismatch` if the tensor does not have it."""
    rank = len(found.shape)
    if not -rank <= axis < rank:
        raise Mismatch(f"found input {found}, expected one with axis {axis} (the batch axis is not counted)")
    return axis % rank


def always(_settings: Settings, _inputs: Inputs, _outputs: Inputs) -> bool:
    """Says that a node type never mixes sequence positions, so that KV-cached decoding may use it: ``by_position`` of elementwise types."""
    return True


def along_last(_settings: Settings, inputs: Inputs, _outputs: Inputs) -> bool:
    """Whether a node that works along the last axis keeps sequence positions independent (``by_position``): true unless that is its only axis."""
    return len(inputs[0].shape) > 1


def base_kernels(_settings: Settings, _inputs: Inputs) -> tuple[str, ...]:
    """Says that the base family of native kernels serves a node type: its ``kernel_families``."""
    return (BASE_KERNELS,)


def kernels_with(*keys: str) -> Callable[[Settings, Inputs], tuple[str, ...]]:
    """Returns the ``kernel_families`` of a type of the base family, whose nodes belong to ``variants`` if they use one of ``keys``."""
    return lambda settings, _inputs: (
        (VARIANT_KERNELS, BASE_KERNELS) if any(settings[key] for key in keys) else (BASE_KERNELS,)
    )


# --- parameters --------------------------------------------------------------------------------------------


def matrix(settings: Settings, name: str, shape: tuple[int, ...], std_key: str = "init_std") -> ParameterSpec:
    """Declares a parameter of two or more dimensions, initialized as the node's ``init`` and ``std_key`` settings say."""
    return ParameterSpec(
        name=name,
        shape=shape,
        dtype=DTYPE_OF[text(settings, "param_precision")],
        init=text(settings, "init"),
        std=number(settings, std_key),
    )


def vector(settings: Settings, name: str, size: int, init: str) -> ParameterSpec:
    """Declares a one-dimensional parameter: a bias (``zeros``) or a norm's gain (``ones``)."""
    dtype = DTYPE_OF[text(settings, "param_precision")]
    return ParameterSpec(name=name, shape=(size,), dtype=dtype, init=init, std=0.0)


# --- cost estimates, keys ----------------------------------------------------------------------------------


def zero(_settings: Settings, _inputs: Inputs, _outputs: Inputs) -> int:
    return 0


def positions(inputs: Inputs) -> int:
    """Number of vectors along the last axis of the first input."""
    return math.prod(inputs[0].shape[:-1])


def per_element(count: int) -> Count:
    """Returns a function that estimates a node's FLOPs as ``count`` per input element. A transcendental function counts as eight."""

    def flops(_settings: Settings, inputs: Inputs, _outputs: Inputs) -> int:
        return count * sum(spec.elements for spec in inputs)

    return flops


def products(_settings: Settings, inputs: Inputs, outputs: Inputs) -> int:
    """Returns the FLOPs of multiplying the first input by a matrix."""
    return 2 * inputs[0].elements * outputs[0].shape[-1]


def kept_copies(count: int) -> Count:
    """Returns a function that estimates a node's bytes saved for backward (``NodeType.kept``) as ``count`` times its first input."""

    def kept(_settings: Settings, inputs: Inputs, _outputs: Inputs) -> int:
        return count * inputs[0].bytes

    return kept


def infer_dim(_config: Settings, inputs: Inputs, _tied: tuple[int, ...] | None) -> Settings:
    return {"dim": inputs[0].shape[-1]} if inputs[0].shape else {}


def dimension(
    name: str,
    about: str,
    *,
    required: bool = False,
    derive: Callable[[Settings], ConfigValue] | None = None,
    derived: str = "",
) -> Key:
    return Key(
        name=name,
        kind="int",
        required=required,
        derive=derive,
        least=1,
        below=DIMENSION_MOST + 1,
        about=about,
        derived=derived,
    )


def copy_of(name: str) -> Callable[[Settings], ConfigValue]:
    return lambda settings: settings.get(name)


SEQ_LEN: Final = dimension("seq_len", "Longest sequence; unlimited if absent.")
ROPE_THETA: Final = Key(
    name="rope_theta", kind="float", default=10000.0, least=1.0, about="Base of the rotation angles."
)
BIAS: Final = Key(name="bias", kind="bool", default=True, about="Whether a bias is added.")
SOFTCAP: Final = Key(
    name="softcap",
    kind="float",
    none=True,
    least=1e-6,
    about="Soft-capping: each product y becomes `softcap` * tanh(y / `softcap`).",
)
EPS: Final = Key(
    name="eps", kind="float", default=1e-5, least=0.0, about="Added under the root to prevent a division by 0."
)
