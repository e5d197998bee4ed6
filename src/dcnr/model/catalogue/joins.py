"""Node types that combine or copy tensors: broadcast, stack, add, multiply, matmul."""

from __future__ import annotations

import functools

from dcnr.model.declarations import BASE_KERNELS, EXPERT_KERNELS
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
    all_alike,
    always,
    axis_of,
    base_kernels,
    expect_float,
    flag,
    integer,
    per_element,
    products,
)


def _stack_shape(settings: Settings, inputs: Inputs) -> Inputs:
    first = inputs[0]
    axis = axis_of(first, integer(settings, "axis"))
    for slot, spec in enumerate(inputs):
        others = (*spec.shape[:axis], *spec.shape[axis + 1 :])
        if (
            spec.dtype != first.dtype
            or len(spec.shape) != len(first.shape)
            or others != (*first.shape[:axis], *first.shape[axis + 1 :])
        ):
            raise Mismatch(f"found input {spec} at slot {slot}, expected {first} as at slot 0, but for axis {axis}")
    size = sum(spec.shape[axis] for spec in inputs)
    return (TensorSpec(shape=(*first.shape[:axis], size, *first.shape[axis + 1 :]), dtype=first.dtype),)


def _matmul_shape(settings: Settings, inputs: Inputs) -> Inputs:
    first, second = inputs
    for spec in inputs:
        expect_float(settings, spec)
        if len(spec.shape) < 2:
            raise Mismatch(f"found input {spec}, expected [.., n, m]")
    *outer, rows, inner = first.shape
    expected = [*outer, inner]
    if list(second.shape[:-1]) != expected:
        raise Mismatch(
            f"found input {second} at slot 1, expected {expected} and one more axis, to multiply with {first}"
        )
    return (TensorSpec(shape=(*outer, rows, second.shape[-1]), dtype=first.dtype),)


def _stack(lib: Library, inputs: Tensors, _: Weights, call: Call) -> Tensors:
    axis = integer(call.settings, "axis")
    return (lib.torch.cat(inputs, dim=axis if axis < 0 else axis + 1),)


_THREE = (Example(inputs=((3, 4), (3, 4), (3, 4))),)


def _float_kernels(settings: Settings, inputs: Inputs) -> tuple[str, ...]:
    """Returns the kernel families of a sum or product: the native kernels do not compute with integers."""
    return () if inputs[0].dtype == "int64" else base_kernels(settings, inputs)


def _product_shape(settings: Settings, inputs: Inputs) -> Inputs:
    if not flag(settings, "broadcast"):
        return all_alike(settings, inputs)
    expect_float(settings, inputs[0])
    expected = TensorSpec(shape=(*inputs[0].shape[:-1], 1), dtype=inputs[0].dtype)
    if inputs[1:] != (expected,) or not inputs[0].shape:
        found = " and ".join(map(str, inputs))
        raise Mismatch(f"found the inputs {found}, expected [.., dim] and [.., 1] with broadcast")
    return inputs[:1]


def _product_kernels(settings: Settings, inputs: Inputs) -> tuple[str, ...]:
    return (EXPERT_KERNELS, BASE_KERNELS) if flag(settings, "broadcast") else _float_kernels(settings, inputs)


TYPES = (
    NodeType(
        name="broadcast",
        purpose="Copies its input to every output slot. Gradients are summed in the order of the slots.",
        shapes="[..] -> num_outputs times [..]",
        keys=(Key(name="num_outputs", kind="int", default=2, least=1, below=65537, about="Number of output slots."),),
        outputs=lambda settings: integer(settings, "num_outputs"),
        shape=lambda settings, inputs: inputs * integer(settings, "num_outputs"),
        kernel=lambda lib, inputs, _weights, call: lib.fan_out(inputs[0], integer(call.settings, "num_outputs")),
        by_position=always,
        views=True,
        examples=(Example(config={"num_outputs": 3}),),
        kernel_families=base_kernels,
    ),
    NodeType(
        name="stack",
        purpose="Concatenates its inputs along an axis, in the order of the slots.",
        shapes="two or more, equal except for the axis -> one",
        aliases=("concat",),
        keys=(Key(name="axis", kind="int", default=-1, about="The batch axis is not counted."),),
        inputs=None,
        shape=_stack_shape,
        kernel=_stack,
        by_position=lambda settings, inputs, _outputs: axis_of(inputs[0], integer(settings, "axis")) > 0,
        examples=(Example(inputs=((3, 4), (3, 1), (3, 2))), Example(config={"axis": 0}, inputs=((3, 4), (1, 4)))),
        kernel_families=base_kernels,
    ),
    NodeType(
        name="add",
        purpose="The sum of its inputs, in the order of the slots.",
        shapes="two or more equal [..] -> [..]",
        inputs=None,
        shape=all_alike,
        kernel=lambda lib, inputs, _weights, _call: (functools.reduce(lib.torch.add, inputs),),
        by_position=always,
        examples=_THREE,
        flops=per_element(1),
        kernel_families=_float_kernels,
    ),
    NodeType(
        name="multiply",
        purpose="The product of its inputs, element by element.",
        shapes="two or more equal [..] -> [..]",
        keys=(
            Key(
                name="broadcast",
                kind="bool",
                default=False,
                about="Whether the inputs are [.., dim] and [.., 1], such as a shared expert's output and its gate.",
            ),
        ),
        inputs=None,
        shape=_product_shape,
        kernel=lambda lib, inputs, _weights, _call: (functools.reduce(lib.torch.mul, inputs),),
        by_position=always,
        examples=(*_THREE, Example(config={"broadcast": True}, inputs=((3, 4), (3, 1)))),
        flops=per_element(1),
        # All partial products except the last, which is the output.
        kept=lambda _settings, inputs, _outputs: inputs[0].bytes * (len(inputs) - 2),
        kernel_families=_product_kernels,
    ),
    NodeType(
        name="matmul",
        purpose="The matrix product of slot 0 with slot 1.",
        shapes="[.., n, m] and [.., m, k] -> [.., n, k]",
        inputs=2,
        shape=_matmul_shape,
        kernel=lambda _lib, inputs, _weights, _call: (inputs[0] @ inputs[1],),
        examples=(Example(inputs=((2, 3, 4), (2, 4, 5))), Example(inputs=((3, 4), (4, 2)))),
        flops=products,
    ),
)
