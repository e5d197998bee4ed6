"""Parameter, FLOP, memory and traffic figures of a model, for ``dcnr model analyze``. The bytes are those that placement reserves.

FLOPs are those of the forward pass; a training step takes about three times as many.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass

from dcnr.ids import VNodeId
from dcnr.model.memory import Memory, edge_bytes, memory
from dcnr.model.model import Model


@dataclass(frozen=True, slots=True, kw_only=True)
class HostFigures:
    """Parameters, FLOPs and memory of some VNodes alone on one host. Memory is not additive: a host also holds received tensors."""

    vnodes: tuple[VNodeId, ...]
    parameters: int
    flops_per_row: int
    training: Memory
    serving: Memory


@dataclass(frozen=True, slots=True, kw_only=True)
class EdgeFigures:
    """Traffic of one edge if it crosses hosts. If it carries a ``gradient``, as many bytes come back."""

    index: int
    bytes_per_row: int
    bytes_per_microbatch: int
    gradient: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Figures:
    total: HostFigures
    tokens_per_row: int
    vnodes: tuple[HostFigures, ...]
    """Parameters, FLOPs and memory of each VNode of the model if it is hosted alone, in the file's order."""
    groups: tuple[HostFigures, ...]
    """Parameters, FLOPs and memory of each kernel group (VNodes that are computed as one unit), by index."""
    edges: tuple[EdgeFigures, ...]
    """Traffic of each edge, in the file's order."""

    @property
    def flops_per_token(self) -> float:
        """FLOPs of the forward pass per token."""
        return self.total.flops_per_row / self.tokens_per_row


def tokens_per_row(model: Model) -> int:
    """Returns the tokens per example: the size of the largest integer input, or 1 if the model has none."""
    return max((math.prod(entry.shape) for entry in model.definition.inputs if entry.dtype == "int64"), default=1)


def figures(model: Model, *, rows: int, window: int, optimizer: str, momentum: float) -> Figures:
    """Compute a model's parameters, FLOPs, memory and traffic for ``window`` in-flight microbatches of ``rows`` examples."""

    def part(vnodes: Iterable[VNodeId]) -> HostFigures:
        members = tuple(vnodes)
        infos = [model.vnodes[vnode] for vnode in members]

        def need(training: bool) -> Memory:
            return memory(
                model, members, rows=rows, window=window, training=training, optimizer=optimizer, momentum=momentum
            )

        return HostFigures(
            vnodes=members,
            parameters=sum(p.elements for info in infos for p in info.parameters),
            flops_per_row=sum(info.flops_per_row for info in infos),
            training=need(True),
            serving=need(False),
        )

    alone = {vnode: part((vnode,)) for vnode in model.vnodes}
    return Figures(
        total=part(model.vnodes),
        tokens_per_row=tokens_per_row(model),
        vnodes=tuple(alone.values()),
        groups=tuple(part(group.vnodes) if len(group.vnodes) > 1 else alone[group.vnodes[0]] for group in model.groups),
        edges=tuple(
            EdgeFigures(
                index=index,
                bytes_per_row=edge_bytes(model, index),
                bytes_per_microbatch=rows * edge_bytes(model, index),
                gradient=index in model.gradient_edges,
            )
            for index in range(len(model.definition.edges))
        ),
    )
