"""The interface of a segment's forward and backward pass, which torch and the native kernels implement."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from dcnr.compute.training.gradients import Gradients
from dcnr.compute.training.tensors import Tensor
from dcnr.ids import VNodeId

Parameters = Mapping[VNodeId, Any]
"""The :class:`~dcnr.compute.training.published_weights.PublishedWeights` of each VNode with parameters. torch only needs them to be callable."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SegmentOutputs:
    """Result of a segment's forward pass, with the fields of :class:`dcnr.pnode.tasks.ForwardDone` as tensors."""

    outputs: tuple[Tensor, ...]
    results: tuple[Tensor, ...]
    losses: tuple[float, ...]
    correct: tuple[tuple[int, ...], ...]
    saved: Any
    """What the backward pass needs, such as the autograd graph; ``None`` = there is no backward pass."""
    squares: tuple[tuple[str, float], ...]


class Program(Protocol):
    """The compiled form of a segment. Its methods call ``check`` now and then, which raises to abort them."""

    def forward(
        self,
        *,
        parameters: Parameters,
        inputs: Sequence[Tensor],
        valid_targets: Sequence[int],
        seed: int,
        step: int,
        first_row: int,
        training: bool,
        deferred: bool = ...,
        results: Sequence[tuple[VNodeId, int, bool]] = ...,
        top_k: int = ...,
        spare_bytes: int = ...,
        check: Callable[[], None] = ...,
    ) -> SegmentOutputs:
        """``inputs``: canonical tensors [batch, ...] of ``in_edges``, ``inputs`` and the losses' targets, which are not changed.
        ``deferred``: weight gradients may be deferred. The rest is as in :class:`dcnr.pnode.tasks.Forward`."""

    def backward(
        self,
        saved: Any,
        grads: Sequence[Tensor],
        *,
        weights: Mapping[VNodeId, Gradients],
        microbatch: int,
        check: Callable[[], None] = ...,
    ) -> tuple[Tensor, ...]:
        """Returns the gradients per ``segment.grads_out`` for ``grads`` per ``segment.grads_in``, and accumulates those of ``weights``."""
