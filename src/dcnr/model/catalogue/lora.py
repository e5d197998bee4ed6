"""The node type of LoRA adapters. Only the LoRA rewrite (:mod:`dcnr.model.adapters`) makes such nodes; model files cannot name it."""

from __future__ import annotations

from dcnr.model.declarations import AdapterPart
from dcnr.model.node_type import (
    DTYPE_BYTES,
    DTYPE_OF,
    Inputs,
    Key,
    NodeType,
    ParameterSpec,
    Settings,
    always,
    dimension,
    from_numpy,
    integer,
    integers,
    positions,
    text,
    zero,
)


def adapter_parts(settings: Settings) -> tuple[AdapterPart, ...]:
    """Returns the pairs of matrices of an adapter node."""
    names = (text(settings, key).split() for key in ("targets", "matrices"))
    sizes = (integers(settings, key) for key in ("first", "rows", "columns"))
    return tuple(AdapterPart(*values) for values in zip(*names, *sizes, strict=True))


def _parameters(settings: Settings) -> tuple[ParameterSpec, ...]:
    rank, dtype = integer(settings, "rank"), from_numpy(DTYPE_OF[text(settings, "param_precision")])
    return tuple(
        ParameterSpec(name=name, shape=(rank, size), dtype=dtype, init=init, std=std)
        for part in adapter_parts(settings)
        # A has the variance of peft's uniform initialization.
        for name, size, init, std in (
            (part.a, part.columns, "normal", (3 * part.columns) ** -0.5),
            (part.b, part.rows, "zeros", 0.0),
        )
    )


def _flops(settings: Settings, inputs: Inputs, _: Inputs) -> int:
    return 2 * positions(inputs) * sum(spec.elements for spec in _parameters(settings))


def _kept(settings: Settings, inputs: Inputs, _: Inputs) -> int:
    """Returns the bytes of x @ A.T for each pair, which backward needs."""
    pairs = len(integers(settings, "rows"))
    return positions(inputs) * pairs * integer(settings, "rank") * DTYPE_BYTES[inputs[0].dtype]


ADAPTER = NodeType(
    name="lora-adapter",
    purpose="Holds the LoRA matrices of the layer that follows it, and passes its input on.",
    keys=(
        dimension("rank", "Inner size of the matrices.", required=True),
        Key(name="alpha", kind="float", required=True),
        *(Key(name=name, kind="str", required=True) for name in ("targets", "matrices")),
        *(Key(name=name, kind="ints", required=True) for name in ("first", "rows", "columns")),
    ),
    shape=lambda _settings, inputs: inputs,
    kernel=lambda _lib, inputs, _weights, _call: inputs,
    examples=(),
    parameters=_parameters,
    flops=_flops,
    kept=_kept,
    factors=zero,
    views=True,
    by_position=always,
    orthogonalised=True,
)
