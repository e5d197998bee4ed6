"""Runs a segment's forward and backward pass with the native kernels: the counterpart of :mod:`dcnr.compute.training.segment_program`."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any

import numpy as np

from dcnr.compute.inference.compiler import Weights
from dcnr.compute.kernels.binding import NDArray
from dcnr.compute.kernels.gguf_self_test import why_wrong
from dcnr.compute.qlora.adapters import AdapterBuffers, Adapters
from dcnr.compute.qlora.base import FrozenBase
from dcnr.compute.qlora.compiler import Arena, Arenas, Microbatch, TrainingCompiler
from dcnr.compute.qlora.loss import Loss
from dcnr.compute.qlora.plan import Plan
from dcnr.compute.qlora.planner import Planner, Slot
from dcnr.compute.qlora.workspace import Workspace
from dcnr.compute.training.program import SegmentOutputs
from dcnr.errors import ComputeError
from dcnr.ids import VNodeId
from dcnr.model.int8_base import NO_KERNELS
from dcnr.model.int8_blocks import LOGITS_ROWS, blocks_of
from dcnr.model.model import Model, Segment
from dcnr.model.node_type import integer
from dcnr.model.positions import declared_length
from dcnr.model.recipe.dataset import IGNORED_TARGET
from dcnr.model.weight_formats import WEIGHT_FORMATS

Gradients = tuple[tuple[NDArray, ...], dict[VNodeId, dict[str, NDArray]]]
"""Result of a backward pass: the gradients per ``segment.grads_out``, and those of the adapters by VNode and parameter."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenMicrobatch:
    """A microbatch between its forward and its backward pass."""

    planner: Planner
    slot: Slot
    plan: Plan
    present: NDArray
    """The mask [examples, positions] of the tokens that are computed."""
    adapters: Adapters


class KernelProgram:
    """A segment of a model with an int8 base. Any thread may call it; one pass runs at a time. Methods raise :class:`ComputeError`."""

    def __init__(self, model: Model, segment: Segment, base: FrozenBase, workspace: Workspace) -> None:
        assert workspace.backend.target is not None
        if reason := why_wrong(model.tensor_types, workspace.backend.target, training=True):
            raise ComputeError(f"{NO_KERNELS}: {reason}", reason_code="no_kernels")
        self._model, self._segment, self._workspace = model, segment, workspace
        self._adapters = AdapterBuffers(model, segment)
        self._common: dict[str, Any] = {
            "backend": workspace.backend,
            "format": WEIGHT_FORMATS[base.precision],
            "weights": Weights(model, base.others),
            "matrices": base.matrices,
            "kv_cache": None,
            "context": declared_length(model.definition),
            "adapters": self._adapters.pairs,
        }
        """The arguments that all compilers of the segment share."""
        self._planners: dict[tuple[int, bool], Planner] = {}
        """The planner for each number of examples, with and without training."""
        self._ignored = integer(model.vnodes[model.definition.costs[0].node_id].settings, "ignore_index")

    def forward(
        self,
        *,
        adapters: Adapters,
        inputs: Sequence[NDArray],
        valid_targets: Sequence[int],
        seed: int,
        step: int,
        first_row: int,
        training: bool,
        top_k: int = 0,
        spare_bytes: int = 0,
        check: Callable[[], None] = lambda: None,
    ) -> SegmentOutputs:
        """Runs the forward pass of a microbatch, with the arguments of :meth:`dcnr.compute.training.segment_program.SegmentProgram.forward`.

        A mapping in ``adapters`` must not change: new weights come in a new one. ``spare_bytes``: the memory in which activations may be
        kept instead of being recomputed. ``check`` is called between kernel groups, and may raise to abort the pass. A segment that waits
        for no gradients runs its backward pass at once, which frees the activations, and saves the result.
        """
        segment = self._segment
        entering, columns = inputs[: len(segment.in_edges)], inputs[len(segment.in_edges) :]
        tokens = columns[0] if segment.inputs else None
        targets = columns[-1] if segment.costs else None
        with self._computing():
            if targets is not None:
                targets = np.where(self._is_padding(targets), self._ignored, targets)
            present = self._present(entering, tokens, targets)
            microbatch = Microbatch(lengths=present.sum(axis=1).tolist(), seed=seed, step=step, first_row=first_row)
            count, backward = sum(microbatch.lengths), training and segment.backward
            planner = self._planner(len(present), training)
            slot, plan = planner.take(count, spare_bytes if backward else 0)
            for edge, values in zip(segment.in_edges, entering, strict=True):
                _gather(values, present, plan.values[edge])
            if tokens is not None:
                _gather(np.where(self._is_padding(tokens), 0, tokens)[:, : present.shape[1]], present, plan.tokens)
            plan.forward(microbatch, adapters, check)
            outputs = tuple(_scattered(plan.values[edge], present) for edge in segment.out_edges)
            scores = []
            if targets is not None and plan.loss_edge is not None and planner.loss is not None:
                x = plan.values[plan.loss_edge][:count]
                dx = plan.gradients[plan.loss_edge][:count] if backward else None
                own = targets[:, : present.shape[1]][present]
                scores.append(planner.loss(x, own, valid_targets[0], top_k, dx, check))
            opened = OpenMicrobatch(planner=planner, slot=slot, plan=plan, present=present, adapters=adapters)
            saved: OpenMicrobatch | Gradients | None = None
            if not backward:
                planner.give_back(slot)
            else:
                saved = opened if segment.grads_in else self._backward(opened, (), check)
        return SegmentOutputs(
            outputs=outputs,
            results=(),
            losses=tuple(loss for loss, _ in scores),
            correct=tuple(correct for _, correct in scores),
            squares=tuple(microbatch.squares.items()),
            saved=saved,
        )

    def backward(
        self, saved: OpenMicrobatch | Gradients, grads: Sequence[NDArray], check: Callable[[], None] = lambda: None
    ) -> Gradients:
        """Runs the backward pass of a microbatch, once. ``grads`` follow ``segment.grads_in``."""
        if not isinstance(saved, OpenMicrobatch):
            return saved
        with self._computing():
            return self._backward(saved, grads, check)

    def _backward(self, opened: OpenMicrobatch, grads: Sequence[NDArray], check: Callable[[], None]) -> Gradients:
        plan, segment = opened.plan, self._segment
        for edge, values in zip(segment.grads_in, grads, strict=True):
            _gather(values, opened.present, plan.gradients[edge])
        of_adapters = plan.backward(opened.adapters, check)
        sent = tuple(_scattered(plan.gradients[edge], opened.present) for edge in segment.grads_out)
        opened.planner.give_back(opened.slot)
        return sent, of_adapters

    @contextmanager
    def _computing(self) -> Iterator[None]:
        """Context that holds the workspace, and reports arguments that the kernels refuse, and a lack of memory."""
        with self._workspace.lock, np.errstate(all="ignore"):
            try:
                yield
            except (ValueError, OSError) as error:
                first, last = self._segment.vnodes[0], self._segment.vnodes[-1]
                raise ComputeError(f"VNodes {first} to {last}: {error}", first) from error

    def _planner(self, examples: int, training: bool) -> Planner:
        if (examples, training) not in self._planners:
            self._planners[examples, training] = Planner(
                partial(_compile_plan, self._common, self._segment, self._adapters, training),
                partial(self._compile_loss, training),
                examples * declared_length(self._model.definition),
                self._workspace,
                has_chunks=any(block.chunked for block in blocks_of(self._model, self._segment.vnodes)),
            )
        return self._planners[examples, training]

    def _compile_loss(self, training: bool, arena: Arena) -> Loss | None:
        if not self._segment.costs:
            return None
        compiler = TrainingCompiler(**self._common, arenas=Arenas(chunk=arena))
        return Loss(compiler.for_chunk(LOGITS_ROWS), training=training)

    def _is_padding(self, tokens: NDArray) -> NDArray:
        padding: NDArray = (tokens == IGNORED_TARGET) & self._model.trims_padding
        return padding

    def _present(self, entering: Sequence[NDArray], tokens: NDArray | None, targets: NDArray | None) -> NDArray:
        """Returns the mask [examples, positions] of the tokens to compute. It ends with the longest example.

        Only a whole model leaves out the padding of the shorter ones, whose gradients are zero, unless a metric counts its activations.
        """
        if tokens is None:
            return np.ones(entering[-1].shape[:2], bool)[:, : declared_length(self._model.definition)]
        used = ~self._is_padding(tokens)
        used[:, 0] = True
        used = used[:, : np.flatnonzero(used.any(axis=0))[-1] + 1]
        if targets is None or entering or self._segment.out_edges or self._model.metrics:
            return np.ones_like(used)
        used |= targets[:, : used.shape[1]] != self._ignored
        present: NDArray = np.logical_or.accumulate(used[:, ::-1], axis=1)[:, ::-1]
        return present


def _compile_plan(
    common: Mapping[str, Any],
    segment: Segment,
    buffers: AdapterBuffers,
    training: bool,
    capacity: int,
    arenas: Arenas,
    kept: Collection[int],
    lean: bool,
) -> Plan:
    compiler = TrainingCompiler(**common, locations=np.zeros((capacity, 2), np.int64), arenas=arenas)
    return Plan(compiler, segment, buffers, kept, lean=lean, training=training)


def _gather(values: NDArray, present: NDArray, buffer: NDArray) -> None:
    """Copies the present tokens of ``values`` [examples, positions, ..] into a buffer's first rows. A sequence of another length gives
    NaN: it is then a wrong result of the sender, which audits find, instead of an error of the PNode that has received it."""
    if values.dtype != buffer.dtype:
        raise ValueError(f"found a tensor of {values.dtype}, expected {buffer.dtype}")
    buffer[: present.sum()] = values[present] if values.shape[:2] == present.shape else math.nan


def _scattered(buffer: NDArray, present: NDArray) -> NDArray:
    """Copies a buffer's first rows into an array [examples, positions, ..]. All tokens must be present."""
    values = buffer[: present.size].reshape(*present.shape, *buffer.shape[1:])
    # The sign of a computed NaN depends on the CPU, and audits compare the bytes of these tensors, whatever a stage has received.
    return np.where(np.isnan(values), np.float32(math.nan), values)
