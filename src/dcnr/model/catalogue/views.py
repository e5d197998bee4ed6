"""Node types that rearrange values: reshape, transpose, slice, flatten."""

from __future__ import annotations

import math

from dcnr.model.node_type import (
    Call,
    Example,
    Inputs,
    Key,
    Library,
    Mismatch,
    NodeType,
    Settings,
    Tensors,
    TensorSpec,
    Weights,
    axis_of,
    base_kernels,
    integer,
    integers,
)


def _reshape_check(settings: Settings) -> tuple[str, ...]:
    sizes = integers(settings, "target_shape")
    if sizes.count(-1) > 1 or any(size < 1 and size != -1 for size in sizes):
        return (f"config key 'target_shape': found {list(sizes)}, expected sizes of at least 1 and at most one -1",)
    return ()


def _reshape_shape(settings: Settings, inputs: Inputs) -> Inputs:
    (spec,) = inputs
    sizes = integers(settings, "target_shape")
    known = math.prod(size for size in sizes if size != -1)
    if spec.elements % known or (-1 not in sizes and known != spec.elements):
        raise Mismatch(f"found input {spec}, expected {known} elements or, with -1, a multiple (target_shape)")
    shape = tuple(spec.elements // known if size == -1 else size for size in sizes)
    return (TensorSpec(shape=shape, dtype=spec.dtype),)


def _transpose_shape(settings: Settings, inputs: Inputs) -> Inputs:
    (spec,) = inputs
    axes = integers(settings, "axes")
    ordered = [axis_of(spec, axis) for axis in axes]
    if sorted(ordered) != list(range(len(spec.shape))):
        raise Mismatch(f"found input {spec}, expected one whose axes are each named once by axes {list(axes)}")
    return (TensorSpec(shape=tuple(spec.shape[axis] for axis in ordered), dtype=spec.dtype),)


def _slice_shape(settings: Settings, inputs: Inputs) -> Inputs:
    (spec,) = inputs
    axis = axis_of(spec, integer(settings, "axis"))
    size = spec.shape[axis]
    start = integer(settings, "start")
    stop = size if settings["stop"] is None else integer(settings, "stop")
    first, last = (end + size if end < 0 else end for end in (start, stop))
    if not 0 <= first < last <= size:
        raise Mismatch(f"found input {spec}, expected axis {axis} to hold {start}..{stop} (start, stop)")
    return (TensorSpec(shape=(*spec.shape[:axis], last - first, *spec.shape[axis + 1 :]), dtype=spec.dtype),)


def _transpose(_lib: Library, inputs: Tensors, _weights: Weights, call: Call) -> Tensors:
    axes = (axis if axis < 0 else axis + 1 for axis in integers(call.settings, "axes"))
    return (inputs[0].permute(0, *axes),)


def _slice(_lib: Library, inputs: Tensors, _weights: Weights, call: Call) -> Tensors:
    axis = integer(call.settings, "axis")
    axis = axis % inputs[0].dim() if axis < 0 else axis + 1
    stop = call.settings["stop"]
    kept = slice(integer(call.settings, "start"), None if stop is None else integer(call.settings, "stop"))
    return (inputs[0][(slice(None),) * axis + (kept,)],)


TYPES = (
    NodeType(
        name="reshape",
        purpose="Changes the shape and keeps the elements in order.",
        shapes="[..] -> target_shape",
        keys=(
            Key(name="target_shape", kind="ints", required=True, about="Without the batch axis; one -1 is allowed."),
        ),
        shape=_reshape_shape,
        kernel=lambda _lib, inputs, _weights, call: (
            inputs[0].reshape(inputs[0].shape[0], *integers(call.settings, "target_shape")),
        ),
        # A single position has another first axis, so the KV-cached decoder reshapes by itself.
        by_position=lambda _settings, inputs, outputs: inputs[0].shape[:1] == outputs[0].shape[:1],
        examples=(Example(config={"target_shape": (2, -1)}), Example(config={"target_shape": (4, 3, 1)})),
        check=_reshape_check,
        kernel_families=base_kernels,
    ),
    NodeType(
        name="transpose",
        purpose="Changes the order of the axes.",
        shapes="[..] -> its axes in the order of `axes`",
        keys=(Key(name="axes", kind="ints", required=True, about="Each axis once; the batch axis is not counted."),),
        shape=_transpose_shape,
        kernel=_transpose,
        by_position=lambda settings, inputs, _outputs: axis_of(inputs[0], integers(settings, "axes")[0]) == 0,
        examples=(Example(config={"axes": (1, 0)}), Example(config={"axes": (-1, 0, 1)}, inputs=((2, 3, 4),))),
        kernel_families=base_kernels,
    ),
    NodeType(
        name="slice",
        purpose="Selects a range of one axis.",
        shapes="[.., n, ..] -> [.., stop - start, ..]",
        keys=(
            Key(name="axis", kind="int", default=-1, about="The batch axis is not counted."),
            Key(name="start", kind="int", default=0, about="First index. Negative values count from the end."),
            Key(
                name="stop",
                kind="int",
                about="Index after the last one. Negative values count from the end; absent means the end of the axis.",
            ),
        ),
        shape=_slice_shape,
        kernel=_slice,
        by_position=lambda settings, inputs, _outputs: axis_of(inputs[0], integer(settings, "axis")) > 0,
        examples=(
            Example(config={"start": 1, "stop": -1}),
            Example(config={"axis": 0, "start": -2}),
            Example(config={"axis": -2, "stop": 2}),
        ),
        kernel_families=base_kernels,
    ),
    NodeType(
        name="flatten",
        purpose="Joins all axes of an example into one.",
        shapes="[..] -> [n]",
        shape=lambda _settings, inputs: (TensorSpec(shape=(inputs[0].elements,), dtype=inputs[0].dtype),),
        kernel=lambda _lib, inputs, _weights, _call: (inputs[0].reshape(inputs[0].shape[0], -1),),
        examples=(Example(),),
    ),
)
