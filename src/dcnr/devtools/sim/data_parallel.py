"""The simulated data-parallel worker process: runs ``dcnr.pnode.data_parallel.tasks`` with hash chains, and compares with the oracle.

A gradient sum lists the digest of each gradient in it, so that sums can be added in any order, like quantized gradients. Shards ("slices"
in the tasks) divide the digests among them, and each carries its index. On mixed machines, a shard also names the kernels that have computed
it, which changes its hash and nothing else, as rounding would.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import zip_longest
from typing import Any, Final

from dcnr.devtools.sim.compute import NAN, Digest, Oracle, State, columns_read, digest
from dcnr.devtools.sim.tensors import HandleTable
from dcnr.devtools.sim.violation import Violation
from dcnr.devtools.sim.worker import KernelError
from dcnr.ids import SessionId, Sha256, VNodeId, sha256_of
from dcnr.model.graph import json_bytes
from dcnr.pnode.audit.misbehaving import KINDS, Tampering, wrong_gradient
from dcnr.pnode.data_parallel import tasks as t
from dcnr.pnode.data_parallel.worker_process import PORTABLE_WORKER
from dcnr.protocol.messages import Capabilities
from dcnr.protocol.session.record import Record
from dcnr.protocol.session.shards import SHARDS_MOST

Home = dict[tuple[SessionId, Sha256], bytes]
Gradients = dict[int, Mapping[VNodeId, Digest]]
"""Gradient digests by microbatch, then by the VNode that uses a weight."""
_EARLIER: Final = "earlier "
_WRONG_DISTANCE: Final = 20.0
_NAME: Final = "slice {2} of {3} of the {0} of step {1}"


@dataclass(slots=True, kw_only=True)
class _StepGradients:
    weights: Mapping[VNodeId, Digest]
    waiting: Gradients = field(default_factory=dict)
    credited: set[int] = field(default_factory=set)
    from_gpu: set[int] = field(default_factory=set)
    sum: Gradients = field(default_factory=dict)
    gathered: list[Gradients] = field(default_factory=list)
    """The gradients of one step that a simulated updater has added up so far, by shard."""
    added: set[t.AddSum] = field(default_factory=set)


class ModelExecutor:
    """Simulated executor of data-parallel tasks. Each start of a process has its own, with one session at a time."""

    def __init__(
        self,
        table: HandleTable,
        oracles: Sequence[Oracle],
        snapshots: Home,
        guarded: Home,
        cache: Mapping[Sha256, bytes],
        not_finite: tuple[VNodeId, int] | None = None,
        *,
        all_honest: bool = True,
        misbehave: str = "",
    ) -> None:
        """Create an executor that lies as ``misbehave`` says (:data:`dcnr.pnode.audit.misbehaving.KINDS`); '' = honest."""
        self._all_honest, self._misbehave = all_honest, misbehave
        self._table = table
        self._oracles = {oracle.recipe.seed: oracle for oracle in oracles}
        self._snapshots, self._guarded, self._cache = snapshots, guarded, cache
        self._not_finite = not_finite
        self.session = SessionId("")
        self._oracle: Oracle | None = None
        self.step = 0
        self._weights: dict[VNodeId, Digest] = {}
        self._steps: dict[int, _StepGradients] = {}
        """Weights and gradients of each step that this simulated worker can compute now: the next one and, with a delay, the one after it."""
        self._kernels = self._gpu = ""
        self._gpu_runs = 0

    def use_kernels(self, offered: Capabilities, worker: int) -> None:
        """Computes from now on as the worker with this index does on a PNode of :func:`~dcnr.devtools.sim.scenario.with_mixed_machines`.
        A GPU whose name is a number fails after so many microbatches of a session."""
        if offered.libraries:
            self._kernels = offered.portable_class if worker == PORTABLE_WORKER else offered.contributing_class
            self._gpu, self._gpu_runs = offered.accelerator, 0

    def execute(self, task: Any) -> Any:
        """Run a task. Raises :class:`KernelError` if the real process would fail, and :class:`Violation` for a violated invariant."""
        match task:
            case t.Open():
                return self._open(task)
            case t.Close():
                self._oracle = None
                return t.Closed()
            case t.Measure():
                return t.Measured(numeric_class="", class_facts=(), gflops=1.0)
            case _ if self._oracle is None:
                raise KernelError("no session is open here")
            case t.Microbatch():
                return self._compute(self._oracle, task)
            case t.Credit():
                return self._credit(task)
            case t.Forget(step=step, microbatches=microbatches):
                current = self._expect(step)
                for microbatch in microbatches:
                    current.waiting.pop(microbatch, None)
                    if microbatch in current.sum:
                        current.credited -= current.sum.keys()
                        current.sum = {}
                current.credited.difference_update(microbatches)
                return t.Credited(missing=())
            case t.WriteSum():
                return self._write_sum(task)
            case t.AddSlices():
                return self._add_slices(task)
            case t.CompareSums():
                return self._compare(task)
            case t.AddSum():
                return self._add(task)
            case t.UpdateModel():
                return self._update(self._oracle, task)
            case t.ApplyUpdate(step=step, slices=slices):
                self._expect(step, next=True)
                self._weights = self._weights | self._read_slices("update", step, slices)
                self._advance_to(self._oracle, step)
                return t.Applied(seconds=0.0)
            case t.WriteStates(vnodes=vnodes):
                return self._write_states(self._oracle, vnodes)
            case t.WriteWeights(slices=slices):
                earlier = {VNodeId(_EARLIER + vnode): each for vnode, each in self._earlier().items()}
                frozen = self._oracle.model.frozen
                own = {
                    k: each for k, each in (self._weights | earlier).items() if k.removeprefix(_EARLIER) not in frozen
                }
                return self._write_slices("weights", own, slices)
            case _:
                raise AssertionError(f"not a task for a model: {task!r}")

    # --- objects --------------------------------------------------------------------------------------------

    def _write(self, name: tuple[str, int, int, int], content: Any, kernels: str = "") -> t.Written:
        """Write a shard to the PNode's home. ``name`` is (kind, step, shard index, number of shards)."""
        assert 0 <= name[2] < name[3] <= SHARDS_MOST, name
        data = json_bytes({"name": name, "content": content} | ({"kernels": kernels} if kernels else {}))
        sha256 = sha256_of(data)
        self._snapshots[t.shared(self.session), sha256] = data
        return t.Written(sha256=sha256, size_bytes=len(data))

    def _write_slices(self, kind: str, weights: Mapping[VNodeId, Digest], slices: int) -> t.Sliced:
        return t.Sliced(
            slices=tuple(
                self._write((kind, self.step, index, slices), _slice(weights, index, slices)) for index in range(slices)
            )
        )

    def _read_slice(self, name: tuple[str, int, int, int], sha256: Sha256, invariant: str) -> Any:
        value = self._read(t.shared(self.session), sha256)
        if tuple(value["name"]) != name:
            raise Violation(invariant, f"{_NAME.format(*value['name'])} counts as {_NAME.format(*name)}")
        return value["content"]

    def _read_slices(self, kind: str, step: int, slices: Sequence[Sha256]) -> dict[VNodeId, Digest]:
        if not slices:
            raise Violation("Oracle", f"all slices of the {kind} of step {step} are missing")
        weights: dict[VNodeId, Digest] = {}
        for index, sha256 in enumerate(slices):
            weights |= self._read_slice((kind, step, index, len(slices)), sha256, "Oracle")
        return weights

    def _read(self, session: SessionId, sha256: Sha256) -> Any:
        data = self._snapshots.get((session, sha256)) or self._guarded.get((session, sha256)) or self._cache.get(sha256)
        if data is None:
            raise KernelError(f"{sha256[:12]} is not in the home")
        return json.loads(data)

    def _open(self, task: t.Open) -> t.Opened:
        recipe = Record.from_bytes(task.record.encode()).recipe
        oracle = self._oracle = self._oracles[recipe.seed]
        self.session = task.session
        if recipe.int8_base:  # Its kernels are the same on every CPU.
            self._kernels = self._gpu = ""
        if unnamed := oracle.model.frozen.difference(dict(task.states)):
            raise Violation("Frozen", f"{min(unnamed)} is not loaded from its release")
        weights = {vnode: oracle.kernels.initial(vnode) for vnode in oracle.kernels.stateful}
        for vnode, sha256 in task.states:
            state = self._read(task.session, sha256)
            weights |= {vnode: state["weights"], VNodeId(_EARLIER + vnode): state.get("earlier", state["weights"])}
        if task.weights:
            weights |= self._read_slices("weights", task.step, task.weights)
        self._weights = {vnode: weights[vnode] for vnode in oracle.kernels.stateful}
        earlier = {vnode: weights.get(VNodeId(_EARLIER + vnode), each) for vnode, each in self._weights.items()}
        self._steps = {task.step + 1: _StepGradients(weights=earlier)}
        self._advance_to(oracle, task.step)
        columns = columns_read(oracle.model)
        read = _version(recipe.forward_version(task.step + 1), self._steps[task.step + 1].weights)
        return t.Opened(columns=columns, version=_version(self.step, self._weights), earlier=read, seconds=0.0)

    def _earlier(self) -> Mapping[VNodeId, Digest]:
        """Return the one-step-old weights that the next step reads; empty without a delay."""
        return self._steps[self.step + 1].weights if len(self._steps) > 1 else {}

    def _advance_to(self, oracle: Oracle, step: int) -> None:
        self.step = step
        self._steps.pop(step, None)
        self._steps[step + 1 + oracle.recipe.delay] = _StepGradients(weights=self._weights)
        for number, each in self._steps.items():
            if self._all_honest and each.weights != oracle.state(oracle.recipe.forward_version(number)):
                raise Violation("Oracle", f"a process has other weights for step {number} than the oracle")

    def _write_states(self, oracle: Oracle, vnodes: tuple[VNodeId, ...]) -> t.StatesWritten:
        if frozen := oracle.model.frozen.intersection(vnodes):
            raise Violation("Frozen", f"the state of {min(frozen)} is written")
        written = []
        for vnode in vnodes:
            version, earlier = oracle.version(vnode, self.step), self._earlier().get(vnode, "")
            data = State(vnode=vnode, weights=self._weights[vnode], version=version, earlier=earlier).to_bytes()
            sha256 = sha256_of(data)
            self._snapshots[self.session, sha256] = data
            written.append((vnode, sha256, len(data)))
        return t.StatesWritten(states=tuple(written))

    # --- microbatches and sums ------------------------------------------------------------------------------

    def _expect(self, step: int, *, next: bool = False) -> _StepGradients:
        if step not in self._steps or (next and step != self.step + 1):
            raise KernelError(f"the weights are those after step {self.step}, not for step {step}")
        return self._steps[step]

    def _compute(self, oracle: Oracle, task: t.Microbatch) -> t.MicrobatchDone:
        current = self._expect(task.step)
        losses, gradients, rows = oracle.computed(task.step, task.microbatch, current.weights)
        given = [self._table.get(column.handle) for column in task.columns]
        if not set(rows) <= set(given):
            raise Violation("Oracle", f"microbatch {task.step}/{task.microbatch} gets other rows")
        if (change := wrong_gradient(self._misbehave, task.step, task.microbatch)) is not None:
            gradients = {
                use: NAN if change is Tampering.NAN else digest(change.name, value) for use, value in gradients.items()
            }
        self._gpu_runs += task.gpu and bool(self._gpu)
        failed = bool(task.gpu_failure) or (self._gpu.isdecimal() and self._gpu_runs > int(self._gpu))
        gpu = task.gpu and self._gpu_runs > 1 and not failed  # The CPU computes the first one, for the self-test.
        if task.microbatch not in current.waiting and task.microbatch not in current.credited:
            current.from_gpu = current.from_gpu - {task.microbatch} | ({task.microbatch} if gpu else set())
        current.waiting[task.microbatch] = gradients
        finite = not any(NAN in value for value in gradients.values())
        return t.MicrobatchDone(
            losses=losses,
            squares=(),
            finite=finite,
            seconds=0.01,
            gpu=gpu,
            gpu_lanes=2 if self._gpu_runs and not failed else 0,
            gpu_failure="injected failure" if failed else "",
        )

    def _credit(self, task: t.Credit) -> t.Credited:
        current = self._expect(task.step)
        missing = [number for number in task.microbatches if number not in (*current.waiting, *current.credited)]
        for number in task.microbatches:
            if number in current.waiting and number not in current.credited:
                current.sum[number] = current.waiting.pop(number)
                current.credited.add(number)
        for number in task.dropped:
            current.waiting.pop(number, None)
        return t.Credited(missing=tuple(missing))

    def _write_sum(self, task: t.WriteSum) -> t.Sliced:
        current = self._expect(task.step)
        by_microbatch, current.sum = dict(sorted(current.sum.items())), {}
        contents = [
            [(number, _slice(gradients, index, task.slices)) for number, gradients in by_microbatch.items()]
            for index in range(task.slices if by_microbatch else 0)
        ]
        kernels = self._kernels if current.from_gpu.isdisjoint(by_microbatch) else self._gpu
        digests = tuple(_signed({"content": each, "kernels": kernels}) for each in contents) if task.digests else ()
        if self._misbehave and KINDS[self._misbehave].change is Tampering.CORRUPT:
            contents = [[(number, dict.fromkeys(each, "corrupt")) for number, each in content] for content in contents]
        slices = (
            self._write(("sum", task.step, index, task.slices), each, kernels) for index, each in enumerate(contents)
        )
        return t.Sliced(slices=tuple(slices), microbatches=tuple(by_microbatch), digests=digests)

    def _compare(self, task: t.CompareSums) -> t.Compared:
        self._expect(task.step)
        own, claimed = ([self._read(t.shared(self.session), each) for each in one] for one in (task.own, task.claimed))
        if tuple(map(_signed, claimed)) != task.digests:
            raise KernelError("it is not what was signed")
        same = [each["content"] for each in own] == [each["content"] for each in claimed]
        return t.Compared(distance=0.1 if same else _WRONG_DISTANCE)

    def _include(
        self, total: Gradients, task: t.AddSum | t.AddSlices, sha256: Sha256, microbatches: t.Microbatches
    ) -> None:
        name = "sum", task.step, task.slice, task.slices
        by_microbatch = dict(self._read_slice(name, sha256, "CountedOnce"))
        if tuple(by_microbatch) != microbatches:
            raise Violation("CountedOnce", f"a sum of {list(by_microbatch)} counts as {microbatches}")
        if twice := by_microbatch.keys() & total.keys():
            raise Violation("CountedOnce", f"microbatches {sorted(twice)} are twice in {_NAME.format(*name)}")
        total |= by_microbatch

    def _add_slices(self, task: t.AddSlices) -> t.Written | t.Unusable:
        if not task.parts:
            raise KernelError("there are no slices to add")
        total: Gradients = {}
        for number, ((sha256, microbatches), signed) in enumerate(zip_longest(task.parts, task.digests)):
            try:
                shard = self._read(t.shared(self.session), sha256)
            except KernelError as error:
                return t.Unusable(part=number, reason=str(error))
            if signed and _signed(shard) != signed:
                return t.Unusable(part=number, reason="it is not what was signed")
            self._include(total, task, sha256, microbatches)
        return self._write(("sum", task.step, task.slice, task.slices), sorted(total.items()))

    def _add(self, task: t.AddSum) -> t.Gathered:
        current = self._expect(task.step, next=True)
        current.gathered = current.gathered or [{} for _ in range(task.slices)]
        if len(current.gathered) != task.slices:
            raise Violation("CountedOnce", f"step {task.step} has {len(current.gathered)} and {task.slices} slices")
        if task not in current.added:
            self._include(current.gathered[task.slice], task, task.sha256, task.microbatches)
            current.added.add(task)
        return t.Gathered(microbatches=len(current.gathered[task.slice]))

    def _update(self, oracle: Oracle, task: t.UpdateModel) -> t.ModelUpdated:
        current = self._expect(task.step, next=True)
        numbers = list(range(oracle.recipe.microbatches))
        sums: dict[VNodeId, list[Digest]] = {}
        for index, by_microbatch in enumerate(current.gathered or [{}]):
            if sorted(by_microbatch) != numbers:
                raise Violation(
                    "CountedOnce",
                    f"step {task.step} is updated with microbatches {sorted(by_microbatch)} in slice {index}",
                )
            sums |= {use: [by_microbatch[number][use] for number in numbers] for use in by_microbatch[0]}
        after, scale = oracle.updated(task.step, self._weights, sums)
        changes = {vnode: after[vnode] for vnode in oracle.kernels.updated}
        self._weights = dict(after)
        self._advance_to(oracle, task.step)
        not_finite = tuple(
            vnode for vnode in oracle.kernels.updated if self._not_finite == (vnode, task.step) or NAN in after[vnode]
        )
        return t.ModelUpdated(
            update=t.Sliced(slices=()) if not_finite else self._write_slices("update", changes, task.slices),
            version="" if not_finite else _version(self.step, self._weights),
            grad_scale=scale,
            metrics=(),
            not_finite=not_finite,
            seconds=0.0,
        )


def _version(step: int, weights: Mapping[VNodeId, Digest]) -> str:
    return _digest([step, sorted(weights.items())])


def _digest(content: Any) -> Sha256:
    return sha256_of(json_bytes(content))


def _signed(shard: Mapping[str, Any]) -> Sha256:
    """Returns the digest of a gradient shard that its contributor signs."""
    return _digest([shard["content"], shard["kernels"]] if shard.get("kernels") else shard["content"])


def _slice(digests: Mapping[Any, Digest], index: int, slices: int) -> dict[Any, Digest]:
    return {key: digests[key] for key in sorted(digests)[index::slices]}
