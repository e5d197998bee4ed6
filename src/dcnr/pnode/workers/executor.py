"""Runs compute tasks (:mod:`dcnr.pnode.tasks`) on the calling thread. Models with an int8 base need no torch."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any
from weakref import WeakKeyDictionary

import numpy as np

from dcnr.base.platform import allocator
from dcnr.community.trust.bounds import TensorMeasure
from dcnr.compute.training.engine import Engines, load_state, no_engines, program_of
from dcnr.compute.training.gradients import Gradients
from dcnr.compute.training.program import Parameters, Program
from dcnr.compute.training.state import VNodeState
from dcnr.compute.training.tensors import Tensor, dtype_name, to_array, view
from dcnr.ids import NetworkId, Sha256, VNodeId, sha256_of
from dcnr.model.model import Model, Segment
from dcnr.model.recipe.recipe import grad_scale
from dcnr.pnode import tasks as t
from dcnr.pnode.workers.deviation import deviation
from dcnr.protocol.machine import TensorRef
from dcnr.protocol.messages import MetricValue
from dcnr.runtime.driver.ports import TensorBackend, TensorTable
from dcnr.runtime.driver.tensors import NumpyBackend

PROGRAMS_MOST = 64
"""Number of compiled segments that are kept. A program is small and fast to create, so the oldest is dropped first."""
DIRECTION_PARTS = 32
"""Length of the sketch of a tensor's direction for anomaly detection. Longer sketches detect no more."""


def tensor_backend(*, torch: bool) -> TensorBackend:
    """Returns the backend for an executor's table: torch's, or else NumPy's, which suffices for an int8 base."""
    if not torch:
        return NumpyBackend()
    # The last two are loaded here, so that the first session does not wait for them.
    from dcnr.compute.training import backend, segment_program, torch_arithmetic  # noqa: F401

    return backend.TorchBackend()


class TorchExecutor:
    """Runs a pipeline stage's tasks (:class:`dcnr.runtime.driver.ports.Executor`). Unless all models have an int8 base, call
    :func:`~dcnr.compute.training.environment.prepare` first.

    Every task may raise :class:`~dcnr.errors.ComputeError`; then its partial results are dropped.
    """

    def __init__(
        self, table: TensorTable, engines: Engines = no_engines, disk_bytes: Callable[[], float] = lambda: math.inf
    ) -> None:
        """``disk_bytes`` returns the size up to which packed weights may be written."""
        self._table, self._engines, self._disk_bytes = table, engines, disk_bytes
        self._programs: dict[tuple[NetworkId, tuple[str, ...], Segment], Program] = {}
        self._deferred: WeakKeyDictionary[Gradients, None] = WeakKeyDictionary()
        """Gradient accumulators with deferred matrix multiplications, oldest first. An entry vanishes when its VNode is dropped."""
        self._loaded = False
        """Whether VNode states were loaded since the last forward pass, so that the next one first returns freed memory to the system."""
        self._idle_s = 0.0
        """Seconds spent on deferred weight gradients and gradient norms, which are added to the next backward or optimizer step's time."""

    def execute(self, task: Any) -> Any:
        """Runs a task, and returns the result dataclass of its type."""
        match task:
            case t.Load():
                return self._load(task)
            case t.Forward():
                return self._forward(task)
            case t.Backward():
                return self._backward(task)
            case t.Summarize():
                return self._summarize(task)
            case t.Update():
                return self._update(task)
            case t.Snapshot():
                return self._snapshot(task)
            case t.Compare():
                pairs = zip(self._tensors(task.ours), self._tensors(task.theirs), strict=True)
                return t.CompareDone(deviations=tuple(deviation(ours, theirs) for ours, theirs in pairs))
            case _:
                raise AssertionError(f"not a compute task: {task!r}")

    def _load(self, task: t.Load) -> t.Loaded:
        self._loaded = True
        model, recipe, vnode = task.model, task.recipe, task.vnode
        if task.files:
            packed = self._engines().mapped(model, dict(task.files), self._disk_bytes())
            state = VNodeState(model, recipe, vnode, {}, packed)
        else:
            source = None if task.source is None else self._table.get(task.source)
            state = load_state(model, recipe, vnode, source, self._engines, begin=task.begin, training=task.training)
            if model.int8_base and state.parameters and not task.training:
                state = VNodeState(model, recipe, vnode, {}, self._engines().held(state.parameters))
        return t.Loaded(state=self._table.put(state), sha256=state.sha256() if task.hashes else Sha256(""))

    def _forward(self, task: t.Forward) -> t.ForwardDone:
        begun = time.perf_counter()
        if self._loaded:
            # Making states leaves gaps between them, which no later tensor fills completely.
            self._loaded = False
            allocator.return_freed_memory()
        measures = tuple(
            TensorMeasure(norm=_norm(tensor), direction=_direction(tensor)) for tensor in self._tensors(task.measured)
        )
        done = self._program(task.model, task.segment).forward(
            parameters=self._parameters(task.states, training=task.training),
            inputs=self._tensors(task.inputs),
            valid_targets=task.valid_targets,
            seed=task.recipe.seed,
            step=task.step,
            first_row=task.first_row,
            training=task.training,
            deferred=task.recipe.weight_gradients == "step",
            results=task.results,
            top_k=task.top_k,
            spare_bytes=task.spare_bytes,
        )
        return t.ForwardDone(
            outputs=put(self._table, done.outputs),
            results=put(self._table, done.results),
            saved=None if done.saved is None else self._table.put(done.saved),
            losses=done.losses,
            correct=done.correct,
            seconds=time.perf_counter() - begun,
            squares=_values(done.squares),
            measures=measures,
        )

    def _backward(self, task: t.Backward) -> t.BackwardDone:
        begun = time.perf_counter()
        measures = tuple(TensorMeasure(norm=_norm(tensor)) for tensor in self._tensors(task.measured))
        saved = self._table.get(task.saved)
        weights = {vnode: state.gradients(task.step) for vnode, state in self._states(task.states)}
        try:
            grads = self._program(task.model, task.segment).backward(
                saved, self._tensors(task.grads), weights=weights, microbatch=task.microbatch
            )
        finally:
            # The task owns this reference, also if it fails.
            self._table.release(task.saved)
        for gradients in weights.values():
            gradients.multiply(through=task.microbatch - task.max_pending)
            if gradients.oldest() is not None:
                self._deferred[gradients] = None
        return t.BackwardDone(grads=put(self._table, grads), seconds=self._spent(begun), measures=measures)

    def use_idle_time(self) -> bool:
        """Computes one deferred weight gradient; returns whether there was one. A failure is left to the task that needs the gradient."""
        begun = time.perf_counter()
        while (gradients := next(iter(self._deferred), None)) is not None:
            with suppress(RuntimeError):
                if gradients.multiply_one():
                    self._idle_s += time.perf_counter() - begun
                    return True
            del self._deferred[gradients]
        return False

    def _spent(self, begun: float) -> float:
        """Returns a task's duration: the seconds since ``begun``, plus those of deferred gradients and norms that no task has counted."""
        idle_s, self._idle_s = self._idle_s, 0.0
        return time.perf_counter() - begun + idle_s

    def _summarize(self, task: t.Summarize) -> t.Summarized:
        begun = time.perf_counter()
        summaries = []
        for vnode, state in self._states(task.states):
            square = state.grad_square(task.step)
            # A sum of squares preserves NaN and infinity, so one number is enough.
            summaries.append((vnode, square, square - square == 0.0))
        self._idle_s += time.perf_counter() - begun
        return t.Summarized(summaries=tuple(summaries))

    def _update(self, task: t.Update) -> t.UpdateDone:
        begun = time.perf_counter()
        learning_rate = task.recipe.learning_rate(task.step)
        not_finite: list[VNodeId] = []
        metrics: list[tuple[str, float]] = []
        for vnode, state in self._states(task.states):
            scale = task.grad_scale
            if task.recipe.clips_vnode:
                scale *= grad_scale([state.grad_square(task.step)], task.recipe.clip_norm)
            applied = state.update(step=task.step, learning_rate=learning_rate, grad_scale=scale)
            metrics += applied.metrics
            if not applied.finite:
                not_finite.append(vnode)
        hashes = tuple((vnode, state.sha256()) for vnode, state in self._states(task.states)) if task.hashes else ()
        return t.UpdateDone(
            not_finite=tuple(not_finite), seconds=self._spent(begun), metrics=_values(metrics), hashes=hashes
        )

    def _snapshot(self, task: t.Snapshot) -> t.SnapshotDone:
        return t.SnapshotDone(
            copies=tuple((vnode, self._table.put(state.state_object())) for vnode, state in self._states(task.states))
        )

    def _program(self, model: Model, segment: Segment) -> Program:
        key = (model.id, model.rewrites, segment)
        program = self._programs.get(key)
        if program is None:
            if len(self._programs) >= PROGRAMS_MOST:
                del self._programs[next(iter(self._programs))]
            program = self._programs[key] = program_of(model, segment, self._engines)
        return program

    def _states(self, states: t.States) -> list[tuple[VNodeId, VNodeState]]:
        return [(vnode, self._table.get(handle)) for vnode, handle in states]

    def _parameters(self, states: t.States, *, training: bool) -> Parameters:
        return {vnode: state.reader(training=training) for vnode, state in self._states(states)}

    def _tensors(self, refs: Sequence[TensorRef]) -> list[Tensor]:
        return [self._table.get(ref.handle) for ref in refs]


def put(table: TensorTable, tensors: Sequence[Tensor]) -> tuple[TensorRef, ...]:
    """Stores result tensors in the table, and returns their references with sha256 digests."""
    return tuple(
        TensorRef(
            handle=table.put(tensor),
            shape=tuple(tensor.shape),
            dtype=dtype_name(tensor),
            digest=sha256_of(view(tensor)),
        )
        for tensor in tensors
    )


@np.errstate(all="ignore")
def _norm(tensor: Tensor) -> float:
    values = to_array(tensor).astype(np.float32, copy=False).reshape(-1)
    return math.sqrt(values @ values)


@np.errstate(all="ignore")
def _direction(tensor: Tensor) -> tuple[float, ...]:
    """Sketches a tensor's direction: sums over the examples, then folds the elements into :data:`DIRECTION_PARTS` buckets."""
    total = to_array(tensor).sum(0, dtype=np.float32).reshape(-1)
    padded = np.pad(total, (0, -len(total) % DIRECTION_PARTS))
    return tuple(padded.reshape(-1, DIRECTION_PARTS).sum(0).tolist())


def _values(measured: Sequence[tuple[str, float]]) -> tuple[MetricValue, ...]:
    return tuple(MetricValue(name=name, value=value) for name, value in measured)
