"""Node types for normalization: layernorm and rmsnorm over the last axis, groupnorm over groups of channels."""

from __future__ import annotations

from dcnr.model.node_type import (
    BIAS,
    DTYPE_BYTES,
    EPS,
    Call,
    Example,
    Inputs,
    Library,
    Mismatch,
    NodeType,
    ParameterSpec,
    Settings,
    Tensors,
    Weights,
    along_last,
    base_kernels,
    dimension,
    expect_dim,
    expect_float,
    infer_dim,
    integer,
    number,
    per_element,
    positions,
    vector,
)


def _gain(settings: Settings, size: str = "dim") -> tuple[ParameterSpec, ...]:
    return (vector(settings, "weight", integer(settings, size), "ones"),)


def _gain_and_bias(settings: Settings, size: str = "dim") -> tuple[ParameterSpec, ...]:
    bias = vector(settings, "bias", integer(settings, size), "zeros")
    return (*_gain(settings, size), bias) if settings["bias"] else _gain(settings, size)


def _layernorm(lib: Library, inputs: Tensors, weights: Weights, call: Call) -> Tensors:
    size, eps = (integer(call.settings, "dim"),), number(call.settings, "eps")
    return (lib.functional.layer_norm(inputs[0], size, weights["weight"], weights.get("bias"), eps),)


def _rmsnorm(lib: Library, inputs: Tensors, weights: Weights, call: Call) -> Tensors:
    size, eps = (integer(call.settings, "dim"),), number(call.settings, "eps")
    return (lib.functional.rms_norm(inputs[0], size, weights["weight"], eps),)


def _groupnorm_check(settings: Settings) -> tuple[str, ...]:
    groups, channels = integer(settings, "num_groups"), integer(settings, "num_channels")
    if channels % groups:
        return (f"config key 'num_groups': found {groups}, expected a divisor of num_channels {channels}",)
    return ()


def _groupnorm_shape(settings: Settings, inputs: Inputs) -> Inputs:
    expect_float(settings, inputs[0])
    channels = integer(settings, "num_channels")
    if inputs[0].shape[:1] != (channels,):
        raise Mismatch(f"found input {inputs[0]}, expected [{channels}, ..] (num_channels)")
    return inputs


def _groupnorm(lib: Library, inputs: Tensors, weights: Weights, call: Call) -> Tensors:
    groups, eps = integer(call.settings, "num_groups"), number(call.settings, "eps")
    return (lib.functional.group_norm(inputs[0], groups, weights["weight"], weights.get("bias"), eps),)


_DIM = dimension("dim", "Size of the last axis.", required=True)

TYPES = (
    NodeType(
        name="layernorm",
        purpose="Normalises the last axis to mean 0 and standard deviation 1, times a gain (Ba et al., 2016).",
        shapes="[.., dim] -> [.., dim]",
        keys=(_DIM, EPS, BIAS),
        shape=expect_dim,
        kernel=_layernorm,
        by_position=along_last,
        examples=(Example(config={"dim": 4}), Example(config={"dim": 4, "bias": False, "eps": 1e-3})),
        parameters=_gain_and_bias,
        flops=per_element(8),
        # Mean and reciprocal deviation of each position.
        kept=lambda _settings, inputs, _outputs: 2 * positions(inputs) * DTYPE_BYTES[inputs[0].dtype],
        infer=infer_dim,
        kernel_families=base_kernels,
    ),
    NodeType(
        name="rmsnorm",
        purpose="Divides the last axis by its root mean square, times a gain (Zhang and Sennrich, 2019).",
        shapes="[.., dim] -> [.., dim]",
        keys=(_DIM, EPS),
        shape=expect_dim,
        kernel=_rmsnorm,
        tensor="weight",
        by_position=along_last,
        examples=(Example(config={"dim": 4}),),
        parameters=_gain,
        flops=per_element(6),
        kept=lambda _settings, inputs, _outputs: inputs[0].bytes + positions(inputs) * DTYPE_BYTES[inputs[0].dtype],
        infer=infer_dim,
        kernel_families=base_kernels,
    ),
    NodeType(
        name="groupnorm",
        purpose="Normalises groups of channels of each example to mean 0 and standard deviation 1, times a gain per channel "
        "(Wu and He, 2018). It replaces batchnorm, whose results depend on the other examples of a microbatch.",
        shapes="[num_channels, ..] -> [num_channels, ..]",
        keys=(
            dimension("num_groups", "Number of groups, a divisor of `num_channels`.", required=True),
            dimension("num_channels", "Size of the first axis.", required=True),
            EPS,
            BIAS,
        ),
        shape=_groupnorm_shape,
        kernel=_groupnorm,
        examples=(
            Example(config={"num_groups": 2, "num_channels": 4}, inputs=((4, 3, 2),)),
            Example(config={"num_groups": 1, "num_channels": 4, "bias": False, "eps": 1e-3}, inputs=((4, 5),)),
        ),
        check=_groupnorm_check,
        parameters=lambda settings: _gain_and_bias(settings, "num_channels"),
        flops=per_element(8),
        # Mean and reciprocal deviation of each group.
        kept=lambda settings, inputs, _outputs: 2 * integer(settings, "num_groups") * DTYPE_BYTES[inputs[0].dtype],
        infer=lambda _config, inputs, _tied: {"num_channels": inputs[0].shape[0]} if inputs[0].shape else {},
    ),
)
