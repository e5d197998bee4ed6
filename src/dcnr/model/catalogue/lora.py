"""The node type of LoRA adapters. Only the LoRA rewrite (:mod:`dcnr.model.adapters`) makes such nodes; model files cannot name it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from dcnr.ids import VNodeId
from dcnr.model.declarations import AdapterPart
from dcnr.model.graph import ConfigValue
from dcnr.model.lora import LoRA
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

_BLOCK_ELEMENTS = 1 << 16
"""Elements of a matrix that are merged at a time, so that they stay in the CPU's cache. It does not influence the result."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Adapter:
    """The LoRA adapter of one layer. Its matrices are the parameters of ``vnode``, and ``scale`` is the factor of B @ A."""

    vnode: VNodeId
    scale: float
    parts: tuple[AdapterPart, ...]

    @property
    def adapted(self) -> tuple[str, ...]:
        """Names of the layer's matrices that this adapter changes."""
        return tuple(dict.fromkeys(part.matrix for part in self.parts))

    def merged(self, layer: Mapping[str, Any], own: Mapping[str, Any]) -> dict[str, Any]:
        """Returns the adapted matrices by name, as new arrays W + scale * B @ A in the dtype of W, for serving and for exports.

        ``layer`` and ``own`` are the parameters of the two VNodes, as numpy arrays of float32 or float64. The bits are the same on every
        CPU, as inference audits require: BLAS would choose the order of the sum and fuse multiply-adds, so all operations are elementwise.
        """
        merged = {name: layer[name].copy() for name in self.adapted}
        for part in self.parts:
            matrix = merged[part.matrix][part.first : part.first + part.rows]
            a, b = own[part.a].astype("float32"), own[part.b].astype("float32")[..., None] * self.scale
            step = max(1, _BLOCK_ELEMENTS // part.columns)
            for row in range(0, part.rows, step):
                change = b[0, row : row + step] * a[0]
                for index in range(1, len(a)):
                    change += b[index, row : row + step] * a[index]
                matrix[row : row + step] += change
        return merged


def adapter_config(lora: LoRA, parts: Sequence[AdapterPart]) -> dict[str, ConfigValue]:
    """Returns the config of an adapter VNode. Its keys are fixed, because PNodes announce them and records require them."""
    return {
        "rank": lora.rank,
        "alpha": lora.alpha,
        "targets": " ".join(part.target for part in parts),
        "matrices": " ".join(part.matrix for part in parts),
        **{key: tuple(getattr(part, key) for part in parts) for key in ("first", "rows", "columns")},
    }


def _parameters(settings: Settings) -> tuple[ParameterSpec, ...]:
    rank, dtype = integer(settings, "rank"), from_numpy(DTYPE_OF[text(settings, "param_precision")])
    targets = text(settings, "targets").split()
    return tuple(
        ParameterSpec(name=name, shape=(rank, size), dtype=dtype, init=init, std=std)
        for target, rows, columns in zip(
            targets, integers(settings, "rows"), integers(settings, "columns"), strict=True
        )
        # A has the variance of peft's uniform initialization.
        for name, size, init, std in (
            (f"{target}.a", columns, "normal", (3 * columns) ** -0.5),
            (f"{target}.b", rows, "zeros", 0.0),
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
