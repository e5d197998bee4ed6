"""A contributor's tensors for some or all VNodes: states, published weights, per-microbatch gradients and their sums.

``executor.py`` directs a partition. Its public methods take and return plain values, tensors and arrays, so it may be on another machine.
Its *series* are the flat buffers of ``shard_io.py``, without the tensors of other partitions.
"""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from dcnr.base.platform.durable import Content
from dcnr.compute.training.arithmetic import arithmetic_of
from dcnr.compute.training.engine import load_state
from dcnr.compute.training.published_weights import PublishedWeights
from dcnr.compute.training.quantization import QuantizedDelta, QuantizedGradients, row_count
from dcnr.compute.training.state import VNodeState, is_shared, layout
from dcnr.compute.training.tensors import Tensor, view
from dcnr.compute.training.whole_model import Changes, Outcome, Outputs, WholeModel
from dcnr.errors import ComputeError
from dcnr.ids import VNodeId
from dcnr.pnode.workers.data_parallel.entropy_coding import Array
from dcnr.pnode.workers.data_parallel.shards import FlatBuffer

_Sums = dict[VNodeId, QuantizedGradients]


@dataclass(slots=True, kw_only=True)
class StepTensors:
    """One machine's weights, autograd graphs and gradients of an unfinished step. A *run* is one attempt at computing a microbatch."""

    weights: dict[VNodeId, PublishedWeights]
    over: bool = False
    graphs: dict[tuple[int, int], Any] = field(default_factory=dict)
    """What forward passes have saved for their backward pass, by (id of the attempt at a microbatch, segment)."""
    runs: dict[int, _Sums] = field(default_factory=dict)
    """Quantized gradients not yet added to the step's sum, by id of the attempt at a microbatch. Complete ones use the smallest dtype."""
    sum: _Sums = field(default_factory=dict)

    def expect_needed(self) -> None:
        """Raises ``ComputeError`` to abort a microbatch that nobody needs, because others have completed the step."""
        if self.over:
            raise ComputeError("the step is over")


class ModelPartition:
    """The VNodes of a data-parallel model that one machine holds, with their forward, backward and optimizer step.

    Any thread may call :meth:`forward`, :meth:`backward`, :meth:`drop` and :meth:`stop`; other calls must not overlap.
    """

    def __init__(self, whole: WholeModel, host: str, *, updates: bool, threads: int) -> None:
        """Holds the VNodes of ``host``; with ``updates``, also their optimizer states. At most ``threads`` threads compute at once."""
        self._whole, self._model, self._recipe, self._updates = whole, whole.model, whole.recipe, updates
        self._vnodes = [vnode for vnode in whole.owned if whole.hosts[vnode] == host]
        """The VNodes of this machine whose weights are hashed and sent to new contributors: not the frozen ones."""
        self._trained = [vnode for vnode in whole.trained if whole.hosts[vnode] == host]
        self._specs = [(vnode, spec) for vnode in self._trained for spec in self._model.vnodes[vnode].parameters]
        self._last = next((each.index for each in whole.segments if each.host == host and each.backward), None)
        """Index of the segment whose backward pass runs last on this machine, and so completes a microbatch's weight gradients."""
        self._threads = threading.Semaphore(threads)
        self.spare_bytes = 0
        """Memory in which a microbatch on an int8 base may keep activations, as in :class:`dcnr.pnode.data_parallel.tasks.Microbatch`."""
        self.frozen: dict[VNodeId, VNodeState] = {}
        """The loaded states of frozen VNodes. They never change, so a later partition of the same model can take them over."""
        self._states: dict[VNodeId, VNodeState] = {}
        self.steps: dict[int, StepTensors] = {}
        self._changes: Changes = {}
        self._staged: dict[int, list[Array]] = {}
        """Received pieces of the updater's weight delta, until :meth:`apply`. Keys: 0 = integers, 1 = their scales, 2 = gradient scales."""

    # --- states ------------------------------------------------------------------------------------------------

    def load(self, vnode: VNodeId, source: bytes | None, begin: bool) -> None:
        """Loads a VNode from a state object, or initializes it from the seed. ``begin``: take only the weights, of another session."""
        model, recipe = self._model, self._recipe
        state = load_state(model, recipe, vnode, source, self._whole.engines, begin=begin)
        states = self.frozen if vnode in model.frozen else self._states
        states[vnode] = state if self._updates else state.without_optimizer(model, recipe)

    def allocate(self) -> None:
        """Allocates uninitialized states, in place of :meth:`load`, for :meth:`put_weights` to fill."""
        for vnode in self._vnodes:
            tensors = {
                key: arithmetic_of(self._model).empty(shape, dtype)
                for key, (dtype, shape) in layout(self._model, self._recipe, vnode).items()
                if is_shared(key)
            }
            self._states[vnode] = VNodeState(self._model, self._recipe, vnode, tensors)

    def state(self, vnode: VNodeId) -> Content:
        return self._states[vnode].state_object()

    def hashes(self, back: int) -> dict[VNodeId, str]:
        """Returns the hash of each VNode's weights and scales as they were ``back`` updates ago."""
        hashes = {}
        for vnode, state in self._states.items():
            published, digest = state.published[-1 - back], hashlib.sha256()
            for name, tensor in (*published.weights.items(), *published.scales.items()):
                digest.update(f"{name} {tensor.nbytes}\n".encode())
                digest.update(view(tensor))
            hashes[vnode] = digest.hexdigest()
        return hashes

    def read_weights(self, series: int, first: int, end: int) -> Array:
        """Returns a range of the flat buffer of all weights and scales whose elements have ``series`` bytes."""
        return self._weights(series).between(first, end)

    def put_weights(self, series: int, first: int, values: Array) -> None:
        self._weights(series).put(first, values)

    def _weights(self, size: int) -> FlatBuffer:
        tensors = (each for vnode in self._vnodes for _, each in sorted(self._states[vnode].shared().items()))
        return FlatBuffer.of([each for each in tensors if each.itemsize == size])

    # --- microbatches ------------------------------------------------------------------------------------------

    def begin(self, step: int, ahead: int) -> None:
        """Pins the weights with which a step's microbatches are computed. ``ahead``: the number of updates that come before its own."""
        states = self.frozen | self._states
        self.steps[step] = StepTensors(weights={vnode: state.published[ahead] for vnode, state in states.items()})
        self._changes = {}

    def stop(self, step: int | None) -> None:
        """Makes the running microbatches of a step fail soon; ``None`` = those of all steps."""
        for number, each in list(self.steps.items()):
            each.over |= step in (None, number)

    def forward(
        self, step: int, run: int, microbatch: int, segment: int, inputs: Sequence[Tensor], valid: Sequence[int]
    ) -> Outputs:
        open_step = self.steps[step]
        with self._threads:
            done = self._whole.forward_of(
                segment,
                open_step.weights,
                inputs,
                valid,
                step=step,
                first_row=microbatch * self._recipe.rows,
                training=True,
                spare_bytes=self.spare_bytes,
                check=open_step.expect_needed,
            )
        if done.saved is not None:
            open_step.graphs[run, segment] = done.saved
        return done.outputs, done.losses, done.squares

    def backward(
        self, step: int, run: int, microbatch: int, segment: int, grads: Sequence[Tensor]
    ) -> tuple[Sequence[Tensor], bool]:
        """Runs a segment's backward pass. Returns the gradients for earlier segments, and whether the weight gradients are finite so far."""
        open_step = self.steps[step]
        with self._threads:
            open_step.expect_needed()
            sums = open_step.runs[run] = open_step.runs.get(run) or self._new_sums(step)
            outputs = self._whole.programs[segment].backward(
                open_step.graphs.pop((run, segment)),
                grads,
                weights=sums,
                microbatch=microbatch,
                check=open_step.expect_needed,
            )
            for gradients in sums.values() if segment == self._last else ():
                while gradients.multiply_one():
                    open_step.expect_needed()
                gradients.shrink()
        return outputs, all(gradients.finite for gradients in sums.values())

    def _new_sums(self, step: int) -> _Sums:
        return {vnode: self.steps[step].weights[vnode].quantized_gradients(step) for vnode in self._trained}

    # --- sums --------------------------------------------------------------------------------------------------

    def credit(self, step: int, runs: Sequence[int]) -> None:
        """Adds the gradients of computed microbatches to the step's gradient sum. ``runs`` are the ids of their computations."""
        open_step = self.steps[step]
        open_step.sum = open_step.sum or self._new_sums(step)
        for run in runs if self._trained else ():
            for vnode, gradients in open_step.runs.pop(run).items():
                open_step.sum[vnode].include(gradients)

    def drop(self, step: int, runs: Sequence[int], summed: bool) -> None:
        """Discards the gradients of the microbatch computations with the ids ``runs`` and, with ``summed``, the step's gradient sum."""
        open_step = self.steps[step]
        for run in runs:
            open_step.runs.pop(run, None)
        if summed:
            open_step.sum = {}

    def read_sum(self, step: int, series: int, first: int, end: int) -> Array:
        return self._of_sums(self.steps[step].sum, series).between(first, end)

    def read_scales(self, step: int, series: int, first: int, end: int) -> Array:
        """Returns the quantization scale of each element that :meth:`read_sum` returns."""
        sums = self._new_sums(step)
        scales = np.concatenate([sums[vnode].scales[spec.name] for vnode, spec in self._specs])
        if series:
            return scales[first:end]
        rows = [row_count(spec.shape) for _, spec in self._specs]
        columns = np.repeat([spec.elements // count for (_, spec), count in zip(self._specs, rows, strict=True)], rows)
        return np.repeat(scales, np.diff(np.cumsum(columns).clip(first, end), prepend=first))

    def add_sum(self, step: int, series: int, first: int, values: Array) -> None:
        """Adds a piece of a gradient shard to the total gradient, from element ``first`` on."""
        self._of_sums(self._totals(step), series).add(first, values)

    def _of_sums(self, sums: _Sums, series: int) -> FlatBuffer:
        return FlatBuffer.of([(sums[v].numbers, sums[v].squares)[series][spec.name] for v, spec in self._specs])

    def _totals(self, step: int) -> _Sums:
        """Returns the accumulators of the step's total gradient, which start as zeros."""
        totals = {}
        for vnode, spec in self._specs:
            total = self._states[vnode].gradients(step)
            assert isinstance(total, QuantizedGradients)
            if spec.name not in total.numbers:
                rows = row_count(spec.shape)
                total.forms[spec.name] = spec.shape, spec.wide_dtype
                total.numbers[spec.name] = np.zeros((rows, spec.elements // rows), np.int32)
                total.squares[spec.name] = np.zeros(rows, np.int64)
            totals[vnode] = total
        return totals

    # --- updates -----------------------------------------------------------------------------------------------

    def squares(self, step: int, finite: bool) -> dict[VNodeId, float]:
        """Closes the step and returns each VNode's squared gradient norm. ``finite``: whether all added sums were finite."""
        del self.steps[step]
        for total in self._totals(step).values():
            total.finite &= finite
        return {vnode: self._states[vnode].grad_square(step) for vnode in self._trained}

    def update(self, step: int, clip_factors: Mapping[VNodeId, float]) -> dict[VNodeId, Outcome]:
        """Runs the optimizer step, after :meth:`squares`. The quantized update can be read until the next step begins."""
        return self._whole.update_of({v: self._states[v] for v in self._trained}, step, clip_factors, self._changes)

    def read_update(self, series: int, first: int, end: int) -> Array:
        changes = ((self._changes[v][spec.name], self._states[v].scales[spec.name]) for v, spec in self._specs)
        return FlatBuffer.of([(each.numbers, each.scale, scale)[series] for each, scale in changes]).between(first, end)

    def put_update(self, series: int, first: int, values: Array) -> None:
        """Keeps a piece of the updater's weight delta for :meth:`apply`. The pieces of each flat buffer (``series``) must come in order."""
        self._staged[series] = [*(self._staged[series] if first else ()), values]

    def apply(self, step: int) -> None:
        del self.steps[step]
        staged, self._staged = self._staged, {}
        rows = [row_count(spec.shape) for _, spec in self._specs]
        integers = FlatBuffer(staged.get(0, ())).split([spec.elements for _, spec in self._specs])
        scales, following = (
            (each.view(np.float32) for each in FlatBuffer(staged.get(series, ())).split(rows)) for series in (1, 2)
        )
        for vnode in self._trained:
            changes = {}
            for spec in self._model.vnodes[vnode].parameters:
                scale = next(scales)
                whole = next(integers).reshape(len(scale), -1)
                changes[spec.name] = QuantizedDelta(numbers=whole, scale=scale), next(following)
            self._states[vnode].apply(changes)
