"""The simulated executor of a compute worker: runs ``dcnr.pnode.tasks`` with hash chains and checks the requests."""

from __future__ import annotations

import json
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from dcnr.community.trust.bounds import TensorMeasure
from dcnr.community.trust.tolerance import SKETCH
from dcnr.devtools.sim.compute import NAN, Digest, ForwardPass, Oracle, State
from dcnr.devtools.sim.tensors import HandleTable
from dcnr.devtools.sim.violation import Violation
from dcnr.ids import Sha256, VNodeId, sha256_of
from dcnr.model.int8_memory import checkpoint_bytes, packed_bytes
from dcnr.model.model import Segment
from dcnr.model.recipe.recipe import Recipe, grad_scale
from dcnr.pnode import tasks
from dcnr.protocol.machine import Handle, TensorRef
from dcnr.protocol.messages import Deviation


class KernelError(Exception):
    """A kernel failed; the state machine receives ``ComputeFailed``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Saved:
    """Activations that a segment's forward pass saves for backward: per VNode, the weights that it read and a digest."""

    oracle: Oracle
    segment: Segment
    step: int
    microbatch: int
    passed: ForwardPass
    reads: tuple[Handle, ...]


def _deviation(ours: Digest, theirs: Digest) -> Deviation:
    """Compare two digests as an auditor compares tensors: equal ones have no error and equal sketches, others do not."""
    return Deviation(error=0.0 if ours == theirs else math.inf, sketch=(float(int(ours[:8], 16)),) * SKETCH)


class Executor:
    """Simulated executor of pipeline tasks, new at each start of a process. It checks them against ``oracles``, one per session seed."""

    def __init__(
        self,
        table: HandleTable,
        oracles: Sequence[Oracle],
        not_finite: tuple[VNodeId, int] | None = None,
        *,
        all_honest: bool = True,
    ) -> None:
        """Create the executor. Without ``all_honest``, some PNode misbehaves on purpose, so weights may differ from the oracle's."""
        self._table = table
        self._all_honest = all_honest
        self._oracles = {oracle.recipe.seed: oracle for oracle in oracles}
        self._not_finite = not_finite
        self.weight_cache: Mapping[Sha256, bytes] = {}
        """The objects of the process's weight cache, whose hashes are their paths here."""
        self._valid_targets: dict[tuple[int, VNodeId], int] = {}

    def _oracle_by(self, recipe: Recipe) -> Oracle:
        return self._oracles[recipe.seed]

    def oracle_of(self, task: tasks.Forward | tasks.Backward) -> Oracle:
        """Return the oracle of a task's session."""
        if isinstance(task, tasks.Backward):
            saved = self._table.get(task.saved)
            assert isinstance(saved, Saved)
            return saved.oracle
        return self._oracle_by(task.recipe)

    def handles(self, task: tasks.Task) -> list[Handle]:
        """All handles of a task, which must be valid from its start to its end."""
        match task:
            case tasks.Load(source=source):
                return [] if source is None else [source]
            case tasks.Forward(states=states, inputs=inputs):
                return [*(h for _, h in states), *(t.handle for t in inputs)]
            case tasks.Backward(states=states, grads=grads, saved=saved):
                return [*(h for _, h in states), *(t.handle for t in grads), saved]
            case tasks.Summarize(states=states) | tasks.Update(states=states) | tasks.Snapshot(states=states):
                return [h for _, h in states]
            case tasks.Compare(ours=ours, theirs=theirs):
                return [t.handle for t in (*ours, *theirs)]

    def execute(self, task: tasks.Task) -> Any:
        """Run a task. Raises :class:`KernelError` if a kernel would fail, and :class:`Violation` for a violated invariant."""
        match task:
            case tasks.Load():
                return self._load(task)
            case tasks.Forward():
                return self._forward(task)
            case tasks.Backward():
                return self._backward(task)
            case tasks.Summarize():
                return self._summarize(task)
            case tasks.Update():
                return self._update(task)
            case tasks.Snapshot():
                return self._snapshot(task)
            case tasks.Compare(ours=ours, theirs=theirs):
                values = ([self._table.get(t.handle) for t in tensors] for tensors in (ours, theirs))
                return tasks.CompareDone(deviations=tuple(_deviation(*pair) for pair in zip(*values, strict=True)))

    def failed(self, task: tasks.Task) -> None:
        """Release the saved activations of a failed backward task, as a successful one does."""
        if isinstance(task, tasks.Backward):
            self._table.release(task.saved)

    def _load(self, task: tasks.Load) -> tasks.Loaded:
        oracle = self._oracle_by(task.recipe)
        info = oracle.model.vnodes[task.vnode]
        if not info.parameters:
            raise KernelError(f"{task.vnode} has no state to load")
        path = dict(task.files).get(task.vnode)
        if task.vnode in oracle.model.frozen and ((task.source is None and path is None) or task.hashes):
            raise Violation("Frozen", f"{task.vnode} is hashed, or is not loaded from its release")
        if task.source is None and path is None:
            state = State(vnode=task.vnode, weights=oracle.kernels.initial(task.vnode), version=0, oracle=oracle)
        else:
            try:
                value = json.loads(
                    self._table.get(task.source) if task.source else self.weight_cache[Sha256(path or "")]
                )
                state = State(vnode=task.vnode, weights=value["weights"], version=value["version"], oracle=oracle)
                state.earlier = value.get("earlier", "")
            except (ValueError, KeyError, TypeError) as error:
                raise KernelError(f"state object of {task.vnode} cannot be read: {error}") from error
            self._check_weights(state, "Load")
        if task.recipe.delay:
            state.earlier = state.earlier or state.weights
        sha256 = state_sha256(state) if task.hashes else Sha256("")
        size = packed_bytes(oracle.model, [task.vnode]) or info.parameter_bytes
        return tasks.Loaded(state=self._table.put(state, f"state {task.vnode}", size), sha256=sha256)

    def _states(self, states: tasks.States, oracle: Oracle | None = None) -> dict[VNodeId, State]:
        """Resolve state handles, and check that all belong to ``oracle``'s session; with ``None``, to any single session."""
        by_vnode: dict[VNodeId, State] = {}
        for vnode, handle in states:
            state = self._table.get(handle)
            if not isinstance(state, State) or (state.vnode != vnode):
                raise Violation("VersionRule", f"handle {handle} given as the state of {vnode} is {state!r:.200}")
            oracle = oracle or state.oracle
            if state.oracle is not oracle:
                raise Violation("VersionRule", f"handle {handle} is a state of {vnode} in another session")
            by_vnode[vnode] = state
        return by_vnode

    def _check_weights(self, state: State, where: str) -> None:
        assert state.oracle is not None
        vnode, expected = state.vnode, state.oracle.state(state.version)[state.vnode]
        if state.weights != expected and self._all_honest:
            raise Violation(
                "Oracle", f"{where}: {vnode} at version {state.version} is {state.weights[:8]}, oracle {expected[:8]}"
            )

    @staticmethod
    def _check_versions(oracle: Oracle, states: dict[VNodeId, State], step: int, what: str) -> None:
        for vnode, state in states.items():
            expected = oracle.version(vnode, step - 1)
            if state.version != expected:
                raise Violation(
                    "VersionRule", f"{what} of step {step} reads {vnode} at version {state.version}, not {expected}"
                )

    @staticmethod
    def _check_one_checkpoint(oracle: Oracle, states: dict[VNodeId, State]) -> None:
        """Check that serving reads the states of one commit, not a mixture of versions."""
        versions = {state.version for vnode, state in states.items() if vnode in oracle.kernels.updated}
        if len(versions) > 1:
            raise Violation("VersionRule", f"serving reads versions {sorted(versions)} together")

    def _forward(self, task: tasks.Forward) -> tasks.ForwardDone:
        segment, oracle = task.segment, self._oracle_by(task.recipe)
        model, kernels = oracle.model, oracle.kernels
        definition = model.definition
        states = self._states(task.states, oracle)
        if tuple(states) != segment.states:
            raise Violation("VersionRule", f"forward of {segment.vnodes} got states {tuple(states)}")
        if task.training:
            self._check_versions(oracle, states, task.step, f"forward of {segment.vnodes}")
        else:
            self._check_one_checkpoint(oracle, states)
        if len(task.inputs) != len(segment.in_edges) + len(segment.inputs) + len(segment.costs):
            raise KernelError(f"segment {segment.index} got {len(task.inputs)} inputs")
        values = [self._table.get(t.handle) for t in task.inputs]
        edges: dict[int, Digest] = dict(zip(segment.in_edges, values, strict=False))
        rest = values[len(segment.in_edges) :]
        entering = {
            (definition.inputs[p].node_id, definition.inputs[p].slot_id): v
            for p, v in zip(segment.inputs, rest, strict=False)
        }
        targets = {
            definition.costs[p].node_id: v for p, v in zip(segment.costs, rest[len(segment.inputs) :], strict=True)
        }
        for cost, count in zip(targets, task.valid_targets, strict=True):
            key = (oracle.recipe.seed, cost)
            if task.training and self._valid_targets.setdefault(key, count) != count:
                raise Violation("Oracle", f"valid targets of {cost} change from {self._valid_targets[key]} to {count}")
        weights = {v: (s.earlier if task.training else "") or s.weights for v, s in states.items()}
        passed = kernels.forward(segment.vnodes, weights, edges, entering, targets, task.step, task.first_row)
        outputs = tuple(self._edge_tensor(oracle, e, passed.edges[e], "forward") for e in segment.out_edges)
        saved = None
        if segment.backward and task.training:
            kept = Saved(
                oracle=oracle,
                segment=segment,
                step=task.step,
                microbatch=task.microbatch,
                passed=passed,
                reads=tuple(h for _, h in task.states),
            )
            size = sum(model.vnodes[v].activation_bytes_per_row for v in segment.vnodes) * oracle.recipe.rows
            if model.int8_base:
                size = checkpoint_bytes(model, segment.vnodes) * oracle.recipe.rows
            saved = self._table.put(kept, f"saved {segment.vnodes} {task.step}/{task.microbatch}", size)
        return tasks.ForwardDone(
            outputs=outputs,
            results=(),
            saved=saved,
            losses=tuple(passed.losses[cost] for cost in targets),
            seconds=0.0,
            correct=tuple(kernels.correct(passed.outputs[cost], task.top_k) if task.top_k else () for cost in targets),
            measures=_measures(task.measured),
        )

    def _edge_tensor(self, oracle: Oracle, edge: int, value: Digest, note: str) -> TensorRef:
        source = oracle.model.definition.edges[edge]
        spec = oracle.model.vnodes[source.source].outputs[source.source_slot]
        return self._table.tensor(
            value, f"{note} edge {edge}", (oracle.recipe.rows, *spec.shape), spec.dtype, digest=value
        )

    def _backward(self, task: tasks.Backward) -> tasks.BackwardDone:
        segment, saved = task.segment, self._table.get(task.saved)
        assert isinstance(saved, Saved)
        oracle = saved.oracle
        model, kernels = oracle.model, oracle.kernels
        states = self._states(task.states, oracle)
        if (saved.step, saved.microbatch, saved.segment.vnodes) != (task.step, task.microbatch, segment.vnodes):
            raise Violation(
                "VersionRule", f"backward {task.step}/{task.microbatch} uses what {saved.step}/{saved.microbatch} kept"
            )
        self._check_versions(oracle, states, task.step, f"backward of {segment.vnodes}")
        gradients = {e: self._table.get(t.handle) for e, t in zip(segment.grads_in, task.grads, strict=True)}
        for vnode, value in kernels.backward(saved.passed, gradients).items():
            for holder in kernels.holders(model.vnodes[vnode]):
                self._add(states[holder], vnode, task.step, task.microbatch, value)
        self._table.release(task.saved)
        grads = tuple(self._edge_tensor(oracle, e, gradients[e], "gradient") for e in segment.grads_out)
        return tasks.BackwardDone(grads=grads, seconds=0.0, measures=_measures(task.measured))

    @staticmethod
    def _add(state: State, use: VNodeId, step: int, microbatch: int, value: Digest) -> None:
        if microbatch == 0:
            state.sums[use] = (step, [value])
            return
        summed_step, parts = state.sums.get(use, (0, []))
        if summed_step != step or len(parts) != microbatch:
            raise Violation(
                "UpdateOnce",
                f"{state.vnode}: gradient of use {use} {step}/{microbatch} follows {len(parts)} of step {summed_step}",
            )
        parts.append(value)

    @staticmethod
    def _gradient(state: State, step: int) -> Digest:
        assert state.oracle is not None
        kernels, recipe = state.oracle.kernels, state.oracle.recipe
        sums: dict[VNodeId, list[Digest]] = {}
        for use in kernels.uses.get(state.vnode, ()):
            summed_step, parts = state.sums.get(use, (0, []))
            if summed_step != step or len(parts) != recipe.microbatches:
                raise Violation(
                    "UpdateOnce",
                    f"{state.vnode}: step {step} is summed from {len(parts)} microbatches of step {summed_step} at use {use}",
                )
            sums[use] = parts
        if not sums:
            raise Violation("UpdateOnce", f"{state.vnode} has no gradient and is never updated")
        return kernels.gradient(state.vnode, sums)

    def _summarize(self, task: tasks.Summarize) -> tasks.Summarized:
        summaries = []
        for vnode, state in self._states(task.states).items():
            assert state.oracle is not None
            square = state.oracle.kernels.grad_square(self._gradient(state, task.step))
            summaries.append((vnode, square, math.isfinite(square)))
        return tasks.Summarized(summaries=tuple(summaries))

    def _update(self, task: tasks.Update) -> tasks.UpdateDone:
        not_finite, oracle = [], self._oracle_by(task.recipe)
        open_reads = {h for v in self._table.values() if isinstance(v, Saved) for h in v.reads}
        for vnode, handle in task.states:
            if handle in open_reads:
                raise Violation("VersionRule", f"update {task.step} of {vnode} while a backward that reads it is open")
        for vnode, state in self._states(task.states, oracle).items():
            if state.version != task.step - 1:
                raise Violation("UpdateOnce", f"{vnode} at version {state.version} is given update {task.step}")
            gradient = self._gradient(state, task.step)
            scale = task.grad_scale
            if oracle.recipe.clips_vnode:
                scale *= grad_scale([oracle.kernels.grad_square(gradient)], oracle.recipe.clip_norm)
            state.earlier = state.earlier and state.weights
            state.weights = oracle.kernels.next_weights(state.weights, task.step, gradient, scale)
            state.version = task.step
            state.sums.clear()
            self._check_weights(state, f"Update with scale {task.grad_scale!r}")
            if self._not_finite == (vnode, task.step) or NAN in state.weights:
                not_finite.append(vnode)
        hashes = tuple(
            (vnode, state_sha256(state)) for vnode, state in self._states(task.states).items() if task.hashes
        )
        return tasks.UpdateDone(not_finite=tuple(not_finite), seconds=0.0, hashes=hashes)

    def _snapshot(self, task: tasks.Snapshot) -> tasks.SnapshotDone:
        copies = []
        for vnode, state in self._states(task.states).items():
            assert state.oracle is not None
            if vnode in state.oracle.model.frozen:
                raise Violation("Frozen", f"{vnode} is copied for a snapshot")
            copy = replace(state, sums={})
            size = state.oracle.model.vnodes[vnode].parameter_bytes
            copies.append((vnode, self._table.put(copy, f"copy {vnode} {state.version}", size)))
        return tasks.SnapshotDone(copies=tuple(copies))


def state_sha256(state: State) -> Sha256:
    """Return the hash of a state's serialized object."""
    return sha256_of(state.to_bytes())


def _measures(tensors: tuple[TensorRef, ...]) -> tuple[TensorMeasure, ...]:
    """Return a norm of 1 for each tensor, because digests have no magnitude."""
    return tuple(TensorMeasure(norm=1.0) for _ in tensors)
