"""Node types for convolution and pooling, channels first: conv1d, conv2d, maxpool2d, avgpool2d."""

from __future__ import annotations

import math
from dataclasses import replace

from dcnr.model.graph import ConfigValue
from dcnr.model.node_type import (
    BIAS,
    DIMENSION_MOST,
    DTYPE_BYTES,
    Call,
    Example,
    Inputs,
    Key,
    Library,
    Mismatch,
    NodeType,
    ParameterSpec,
    Settings,
    Tensors,
    TensorSpec,
    Weights,
    compute_dtype,
    copy_of,
    dimension,
    expect_float,
    integer,
    matrix,
    vector,
)

_AXES = {1: "length", 2: "height, width"}
"""Names of a convolution's or pooling's spatial axes, by how many it has, for error messages."""


def _sizes(settings: Settings, name: str) -> tuple[int, ...]:
    """Returns a config value as a tuple with one entry per spatial axis."""
    value = settings[name]
    assert isinstance(value, int | tuple)
    return value if isinstance(value, tuple) else (value,)


def _extents(settings: Settings) -> tuple[int, ...]:
    """Returns the dilated kernel size for each spatial axis."""
    kernel = _sizes(settings, "kernel_size")
    dilation = _sizes(settings, "dilation") if "dilation" in settings else (1,) * len(kernel)
    return tuple(step * (size - 1) + 1 for size, step in zip(kernel, dilation, strict=True))


def _output_sizes(settings: Settings, spec: TensorSpec) -> tuple[int, ...]:
    """Returns the output size along each spatial axis of an input [channels, ..]; below 1 if the kernel does not fit."""
    keys = (_sizes(settings, "padding"), _extents(settings), _sizes(settings, "stride"))
    return tuple(
        (size + 2 * pad - extent) // stride + 1 for size, pad, extent, stride in zip(spec.shape[1:], *keys, strict=True)
    )


def _checked_output_sizes(settings: Settings, spec: TensorSpec, channels: int | None) -> tuple[int, ...]:
    """Validate an input with ``channels`` (``None`` = any), and return the spatial output sizes. Raises :class:`Mismatch`."""
    expect_float(settings, spec)
    extents, padding = _extents(settings), _sizes(settings, "padding")
    names = f"[{'channels' if channels is None else channels}, {_AXES[len(extents)]}]"
    if len(spec.shape) != 1 + len(extents) or channels not in (None, spec.shape[0]):
        raise Mismatch(f"found input {spec}, expected {names}{'' if channels is None else ' (in_channels first)'}")
    places = _output_sizes(settings, spec)
    if min(places) < 1:
        least = [max(1, extent - 2 * pad) for extent, pad in zip(extents, padding, strict=True)]
        raise Mismatch(f"found input {spec}, expected {names} of at least {least} (kernel_size, padding)")
    return places


# --- convolutions ------------------------------------------------------------------------------------------


def _convolution_check(settings: Settings) -> tuple[str, ...]:
    groups = integer(settings, "groups")
    return tuple(
        f"config key 'groups': found {groups}, expected a divisor of {name} {integer(settings, name)}"
        for name in ("in_channels", "out_channels")
        if integer(settings, name) % groups
    )


def _convolution_shape(settings: Settings, inputs: Inputs) -> Inputs:
    places = _checked_output_sizes(settings, inputs[0], integer(settings, "in_channels"))
    return (TensorSpec(shape=(integer(settings, "out_channels"), *places), dtype=inputs[0].dtype),)


def _convolution_parameters(settings: Settings) -> tuple[ParameterSpec, ...]:
    channels = integer(settings, "out_channels")
    read = integer(settings, "in_channels") // integer(settings, "groups")
    weight = matrix(settings, "weight", (channels, read, *_sizes(settings, "kernel_size")))
    return (weight, vector(settings, "bias", channels, "zeros")) if settings["bias"] else (weight,)


def _window_elements(settings: Settings) -> int:
    """Returns the fan-in of a convolution: the input elements per output element."""
    read = integer(settings, "in_channels") // integer(settings, "groups")
    return read * math.prod(_sizes(settings, "kernel_size"))


def _convolution_flops(settings: Settings, _inputs: Inputs, outputs: Inputs) -> int:
    return 2 * outputs[0].elements * _window_elements(settings)


def _convolution_working(settings: Settings, inputs: Inputs, rows: int) -> int:
    """Returns the bytes of a convolution's im2col buffer: for ``rows`` examples, or for one in float32, which has direct kernels."""
    places = math.prod(_output_sizes(settings, inputs[0]))
    elements = places * integer(settings, "in_channels") * math.prod(_sizes(settings, "kernel_size"))
    dtype = compute_dtype(settings)
    return (1 if dtype == "float32" else rows) * elements * DTYPE_BYTES[dtype]


def _convolution_infer(_config: Settings, inputs: Inputs, tied: tuple[int, ...] | None) -> Settings:
    known: dict[str, ConfigValue] = {"in_channels": inputs[0].shape[0]} if inputs[0].shape else {}
    if tied is not None:
        known |= {"out_channels": tied[0], "bias": False}
        if kernel := tied[2:]:
            known["kernel_size"] = kernel if len(kernel) > 1 else kernel[0]
    return known


def _convolution(lib: Library, inputs: Tensors, weights: Weights, call: Call) -> Tensors:
    stride, padding, dilation = (_sizes(call.settings, name) for name in ("stride", "padding", "dilation"))
    convolve = lib.functional.conv1d if len(stride) == 1 else lib.functional.conv2d
    groups = integer(call.settings, "groups")
    return (convolve(inputs[0], weights["weight"], weights.get("bias"), stride, padding, dilation, groups),)


# --- pooling -----------------------------------------------------------------------------------------------


def _pool_check(settings: Settings) -> tuple[str, ...]:
    padding, extents = _sizes(settings, "padding"), _extents(settings)
    if all(2 * pad <= extent for pad, extent in zip(padding, extents, strict=True)):
        return ()
    most = [extent // 2 for extent in extents]
    return (f"config key 'padding': found {list(padding)}, expected at most {most}, half of a window",)


def _pool_shape(settings: Settings, inputs: Inputs) -> Inputs:
    places = _checked_output_sizes(settings, inputs[0], None)
    return (TensorSpec(shape=(inputs[0].shape[0], *places), dtype=inputs[0].dtype),)


def _pool_flops(settings: Settings, _inputs: Inputs, outputs: Inputs) -> int:
    return outputs[0].elements * math.prod(_sizes(settings, "kernel_size"))


def _maxpool2d(lib: Library, inputs: Tensors, _weights: Weights, call: Call) -> Tensors:
    names = ("kernel_size", "stride", "padding", "dilation")
    return (lib.functional.max_pool2d(inputs[0], *(_sizes(call.settings, name) for name in names)),)


def _avgpool2d(lib: Library, inputs: Tensors, _weights: Weights, call: Call) -> Tensors:
    names = ("kernel_size", "stride", "padding")
    return (lib.functional.avg_pool2d(inputs[0], *(_sizes(call.settings, name) for name in names)),)


# --- keys --------------------------------------------------------------------------------------------------


def _window(axes: int) -> tuple[Key, Key, Key, Key]:
    """The keys ``kernel_size``, ``stride``, ``padding`` and ``dilation`` of a convolution over this number of axes."""

    def key(name: str, about: str, default: int | None, least: int = 1) -> Key:
        return Key(
            name=name,
            kind="int" if axes == 1 else "ints",
            count=None if axes == 1 else axes,
            default=default if axes == 1 or default is None else (default,) * axes,
            required=default is None,
            least=least,
            below=DIMENSION_MOST + 1,
            about=about,
        )

    return (
        key("kernel_size", "Size of the window.", None),
        key("stride", "Distance between neighbouring windows.", 1),
        key(
            "padding",
            "Zeros that are added at both ends. Half of an odd `kernel_size`, rounded down, keeps the size at stride 1.",
            0,
            0,
        ),
        key("dilation", "Distance between neighbouring elements of a window.", 1),
    )


def _convolution_keys(axes: int) -> tuple[Key, ...]:
    return (
        dimension("in_channels", "Number of channels of the input.", required=True),
        dimension("out_channels", "Number of channels of the output.", required=True),
        *_window(axes),
        Key(
            name="groups",
            kind="int",
            default=1,
            least=1,
            below=DIMENSION_MOST + 1,
            about="Number of equal parts of the channels; each part of the output reads one part of the input.",
        ),
        BIAS,
    )


_KERNEL_SIZE, _, _PADDING, _DILATION = _window(2)
_POOL_STRIDE = Key(
    name="stride",
    kind="ints",
    count=2,
    derive=copy_of("kernel_size"),
    derived="`kernel_size`",
    least=1,
    below=DIMENSION_MOST + 1,
    about="Distance between neighbouring windows.",
)


def _convolution_type(axes: int, what: str, shapes: str, examples: tuple[Example, ...]) -> NodeType:
    return NodeType(
        name=f"conv{axes}d",
        purpose=f"Multiplies each window of {what} by a weight, plus an optional bias. Channels come first.",
        shapes=shapes,
        keys=_convolution_keys(axes),
        shape=_convolution_shape,
        kernel=_convolution,
        examples=examples,
        check=_convolution_check,
        parameters=_convolution_parameters,
        tensor="weight",
        flops=_convolution_flops,
        working=_convolution_working,
        infer=_convolution_infer,
    )


_CONV1D = (
    Example(config={"in_channels": 2, "out_channels": 3, "kernel_size": 3}, inputs=((2, 6),)),
    Example(
        config={
            **{"in_channels": 4, "out_channels": 2, "kernel_size": 2, "stride": 2, "padding": 1, "dilation": 3},
            **{"groups": 2, "bias": False},
        },
        inputs=((4, 7),),
    ),
)
_CONV2D = (
    Example(config={"in_channels": 2, "out_channels": 3, "kernel_size": 3, "padding": 1}, inputs=((2, 5, 4),)),
    Example(
        config={
            **{"in_channels": 4, "out_channels": 2, "kernel_size": (3, 2), "stride": (2, 1), "padding": (1, 0)},
            **{"dilation": (1, 2), "groups": 2, "bias": False},
        },
        inputs=((4, 5, 6),),
    ),
)

TYPES = (
    _convolution_type(1, "a sequence", "[in_channels, length] -> [out_channels, positions]", _CONV1D),
    _convolution_type(2, "an image", "[in_channels, height, width] -> [out_channels, rows, columns]", _CONV2D),
    NodeType(
        name="maxpool2d",
        purpose="The largest value of each window of an image, channel by channel.",
        shapes="[channels, height, width] -> [channels, rows, columns]",
        keys=(
            _KERNEL_SIZE,
            _POOL_STRIDE,
            replace(_PADDING, about="Added at both ends, at most half of a window. It is never the largest value."),
            _DILATION,
        ),
        shape=_pool_shape,
        kernel=_maxpool2d,
        examples=(
            Example(config={"kernel_size": 2}, inputs=((3, 4, 6),)),
            Example(
                config={"kernel_size": (3, 2), "stride": (2, 1), "padding": (1, 0), "dilation": (1, 2)},
                inputs=((2, 5, 6),),
            ),
        ),
        check=_pool_check,
        flops=_pool_flops,
        # The position of each largest value.
        kept=lambda _settings, _inputs, outputs: outputs[0].elements * DTYPE_BYTES["int64"],
    ),
    NodeType(
        name="avgpool2d",
        purpose="The mean of each window of an image, channel by channel. Zeros from `padding` count.",
        shapes="[channels, height, width] -> [channels, rows, columns]",
        keys=(
            _KERNEL_SIZE,
            _POOL_STRIDE,
            replace(_PADDING, about="Zeros that are added at both ends, at most half of a window."),
        ),
        shape=_pool_shape,
        kernel=_avgpool2d,
        examples=(
            Example(config={"kernel_size": 2}, inputs=((3, 4, 6),)),
            Example(config={"kernel_size": (3, 2), "stride": (2, 1), "padding": (1, 0)}, inputs=((2, 5, 6),)),
        ),
        check=_pool_check,
        flops=_pool_flops,
    ),
)
