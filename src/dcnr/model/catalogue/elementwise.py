"""Node types that work elementwise or along the last axis: activations, softmax, dropout, scale, mask."""

from __future__ import annotations

import math
from collections.abc import Callable

from dcnr.model.node_type import (
    Call,
    Example,
    Inputs,
    Key,
    Library,
    Mismatch,
    NodeType,
    Probe,
    Settings,
    Tensor,
    Tensors,
    TensorSpec,
    Weights,
    along_last,
    always,
    base_kernels,
    expect_float,
    flag,
    integer,
    kept_copies,
    kernels_with,
    number,
    per_element,
    same_shape,
    text,
    vector,
)


def _softmax_shape(settings: Settings, inputs: Inputs) -> Inputs:
    expect_float(settings, inputs[0])
    if not inputs[0].shape:
        raise Mismatch(f"found input {inputs[0]}, expected [.., n]")
    return inputs


def _swiglu_shape(settings: Settings, inputs: Inputs) -> Inputs:
    (spec,) = inputs
    expect_float(settings, spec)
    if not spec.shape or spec.shape[-1] % 2:
        raise Mismatch(f"found input {spec}, expected [.., 2 n]")
    return (TensorSpec(shape=(*spec.shape[:-1], spec.shape[-1] // 2), dtype=spec.dtype),)


def _swiglu(lib: Library, inputs: Tensors, _weights: Weights, _call: Call) -> Tensors:
    """SwiGLU with the value first: x[:n] * silu(x[n:]) (Shazeer, 2020)."""
    value, gate = inputs[0].chunk(2, dim=-1)
    return (value * lib.functional.silu(gate),)


def _dropout(lib: Library, inputs: Tensors, _: Weights, call: Call) -> Tensors:
    rate = number(call.settings, "rate")
    if not call.training or rate == 0.0:
        return (inputs[0],)
    return (inputs[0] * lib.dropout_mask(call, inputs[0], rate),)


def _scale(_: Library, inputs: Tensors, weights: Weights, call: Call) -> Tensors:
    factor = number(call.settings, "factor")
    return (inputs[0] * (weights["weight"][0] * factor if weights else factor),)


def _mask_shape(settings: Settings, inputs: Inputs) -> Inputs:
    (spec,) = inputs
    expect_float(settings, spec)
    if len(spec.shape) < 2 or spec.shape[-1] != spec.shape[-2]:
        raise Mismatch(f"found input {spec}, expected [.., T, T]")
    return inputs


def _mask_check(settings: Settings) -> tuple[str, ...]:
    precision = settings["activation_precision"] or settings["precision"]
    most = MASK_MOST.get(str(precision), math.inf)
    if abs(number(settings, "mask_val")) > most:
        return (f"config key 'mask_val': found {settings['mask_val']}, expected at most {most:g} away from 0",)
    return ()


def _mask(lib: Library, inputs: Tensors, _: Weights, call: Call) -> Tensors:
    """Masks attention scores. The random part is a fixed pattern, also outside of training, and never hides the diagonal."""
    settings, (x,) = call.settings, inputs
    length, rate = x.shape[-1], number(settings, "random_prob")
    hidden = lib.torch.zeros(length, length, dtype=lib.torch.bool)
    if flag(settings, "causal"):
        hidden |= lib.torch.ones_like(hidden).triu(1)
    if rate:
        hidden |= lib.fixed_pattern(integer(settings, "seed"), length, rate) & ~lib.torch.eye(
            length, dtype=hidden.dtype
        )
    return (x.masked_fill(hidden.to(x.device), number(settings, "mask_val")),)


MASK_MOST = {"float32": 3.4028234663852886e38, "bf16": 3.3895313892515355e38}
"""Largest finite value of each precision, which bounds ``mask_val``: torch refuses to fill with a larger one."""
_SAME = "[..] -> [..]"


def _activation(name: str, purpose: str, flops: int, function: Callable[[Library, Tensor], Tensor]) -> NodeType:
    """Creates the node type of an elementwise activation without config keys."""
    return NodeType(
        name=name,
        purpose=purpose,
        shapes=_SAME,
        shape=same_shape,
        kernel=lambda lib, inputs, _weights, _call: (function(lib, inputs[0]),),
        by_position=always,
        examples=(Example(),),
        flops=per_element(flops),
        kernel_families=base_kernels,
    )


TYPES = (
    _activation("relu", "max(x, 0), element by element.", 1, lambda lib, x: lib.functional.relu(x)),
    NodeType(
        name="gelu",
        purpose="x times the normal distribution function of x (Hendrycks and Gimpel, 2016).",
        shapes=_SAME,
        keys=(
            Key(
                name="approximate",
                kind="str",
                default="none",
                choices=("none", "tanh"),
                about="`tanh` uses an approximation.",
            ),
        ),
        shape=same_shape,
        kernel=lambda lib, inputs, _weights, call: (
            lib.functional.gelu(inputs[0], approximate=text(call.settings, "approximate")),
        ),
        by_position=always,
        examples=(Example(), Example(config={"approximate": "tanh"})),
        flops=per_element(8),
        kernel_families=base_kernels,
    ),
    _activation("silu", "x * sigmoid(x), element by element.", 8, lambda lib, x: lib.functional.silu(x)),
    _activation("tanh", "The hyperbolic tangent, element by element.", 8, lambda lib, x: lib.torch.tanh(x)),
    _activation("sigmoid", "1 / (1 + exp(-x)), element by element.", 8, lambda lib, x: lib.torch.sigmoid(x)),
    NodeType(
        name="softmax",
        purpose="Exponentials along the last axis, divided by their sum.",
        shapes="[.., n] -> [.., n]",
        shape=_softmax_shape,
        kernel=lambda lib, inputs, _weights, _call: (lib.torch.softmax(inputs[0], dim=-1),),
        by_position=along_last,
        examples=(Example(),),
        flops=per_element(10),
        kernel_families=base_kernels,
    ),
    NodeType(
        name="swiglu",
        purpose="Splits its last axis into value and gate: x[:n] * silu(x[n:]) (Shazeer, 2020).",
        shapes="[.., 2 n] -> [.., n]",
        shape=_swiglu_shape,
        kernel=_swiglu,
        by_position=along_last,
        examples=(Example(),),
        flops=per_element(5),
        # The gate's activation.
        kept=lambda _settings, inputs, _outputs: inputs[0].bytes // 2,
        kernel_families=base_kernels,
    ),
    NodeType(
        name="dropout",
        purpose="In training, sets random elements to zero and scales up the others. The mask follows from (seed, VNode, step, example).",
        shapes=_SAME,
        keys=(
            Key(
                name="rate",
                kind="float",
                default=0.1,
                least=0.0,
                below=1.0,
                about="Share of elements that are set to zero.",
            ),
        ),
        shape=same_shape,
        kernel=_dropout,
        by_position=always,
        examples=(Example(config={"rate": 0.4}),),
        flops=per_element(2),
        kept=kept_copies(1),
        kernel_families=base_kernels,
    ),
    NodeType(
        name="scale",
        purpose="Multiplies its input by a constant, and optionally by a learned number.",
        shapes=_SAME,
        keys=(
            Key(
                name="factor",
                kind="float",
                required=True,
                derive=lambda settings: 1.0 if settings["learned"] else None,
                derived="1 with `learned`",
                about="The constant.",
            ),
            Key(
                name="learned",
                kind="bool",
                default=False,
                about="Whether the parameter `weight` [1] is a further factor.",
            ),
        ),
        shape=same_shape,
        kernel=_scale,
        by_position=always,
        examples=(Example(config={"factor": -0.3}), Example(config={"factor": -0.3, "learned": True})),
        parameters=lambda settings: (vector(settings, "weight", 1, "ones"),) if settings["learned"] else (),
        flops=per_element(1),
        kernel_families=kernels_with("learned"),
        probe=Probe(
            keys=("learned",), example=Example(config={"learned": True}, inputs=((13, 67),)), digest="bffa49ec30aa"
        ),
    ),
    NodeType(
        name="mask",
        purpose="Overwrites hidden positions in attention scores.",
        shapes="[.., T, T] -> [.., T, T]",
        keys=(
            Key(name="causal", kind="bool", default=True, about="Whether positions attend to earlier positions only."),
            Key(name="mask_val", kind="float", default=-1e9, about="Value of hidden positions."),
            Key(
                name="random_prob",
                kind="float",
                default=0.0,
                least=0.0,
                below=1.0,
                about="Share of positions that are also hidden, by a fixed random pattern.",
            ),
            Key(name="seed", kind="int", default=0, least=0, below=2**63, about="Seed of that pattern."),
        ),
        check=_mask_check,
        shape=_mask_shape,
        kernel=_mask,
        examples=(
            Example(inputs=((2, 4, 4),)),
            Example(config={"causal": False, "random_prob": 0.5, "mask_val": -3.0, "seed": 5}, inputs=((4, 4),)),
        ),
        flops=per_element(1),
        kept=lambda _settings, inputs, _outputs: math.prod(inputs[0].shape[-2:]),
    ),
)
