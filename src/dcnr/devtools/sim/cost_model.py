"""A data-parallel worker process that computes nothing, but knows the duration of each task and the size of each object.

An object is a line of text that begins with its kind and says what it stands for.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from statistics import fmean
from typing import Any

from dcnr.devtools.sim.compute import columns_read
from dcnr.devtools.sim.process import Process
from dcnr.devtools.sim.worker import KernelError
from dcnr.ids import SessionId, Sha256, sha256_of
from dcnr.model.model import Model
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.recipe.rows import microbatch_rows
from dcnr.orchestrator.placement.data_parallel import ModelCosts
from dcnr.orchestrator.placement.problem import offer_for
from dcnr.pnode.data_parallel import tasks as t
from dcnr.protocol.session.memory import stored_state_bytes

SUM, UPDATE, WEIGHTS, STATE, BASE = "sum", "update", "weights", "state", "base"
"""Kinds of simulated objects: a gradient sum, a weight update, full weights, a VNode's state, and frozen weights of a release."""
GPU_BATCH = 4
"""Assumed number of LoRA microbatches that keep a GPU busy."""


def kind_of(data: bytes) -> str:
    return data.partition(b" ")[0].decode()


def _version(step: int) -> str:
    return f"{step:064x}"


class CostModel:
    """Compute costs and object sizes of one session, shared by all its simulated workers."""

    def __init__(self, model: Model, recipe: Recipe, costs: ModelCosts, lengths: Sequence[int] = ()) -> None:
        """``lengths``: the tokens of each example of a chat dataset."""
        self.model, self.costs, self._recipe, self._lengths = model, costs, recipe, lengths
        self.microbatches, self.delay = recipe.microbatches, recipe.delay
        self.columns = columns_read(model)
        self.losses = (1.0,) * len(model.definition.costs)
        self.weights_bytes = (1 + recipe.delay) * sum(
            info.parameter_bytes for vnode, info in model.vnodes.items() if vnode not in model.frozen
        )
        self.state_bytes = {vnode: stored_state_bytes(model, recipe, [vnode]) for vnode in model.vnodes}

    def size(self, step: int, microbatch: int) -> float:
        """Returns the tokens of a microbatch as a multiple of the mean."""
        recipe, lengths = self._recipe, self._lengths
        if not lengths:
            return 1.0
        rows = microbatch_rows(
            step=step,
            microbatch=microbatch,
            batch_size=recipe.batch_size,
            rows=recipe.rows,
            total=len(lengths),
            seed=recipe.seed,
        )
        return fmean(lengths[row] for row in rows) / fmean(lengths)


class CostModelExecutor:
    """Executor of data-parallel tasks that only tracks which microbatches and objects exist. Each start of a process has its own."""

    def __init__(self, process: Process, sizes: CostModel) -> None:
        self._process = process
        self._model = sizes
        self._session = SessionId("")
        self._open(-1)
        self.portable = False
        """Whether the tasks come from the worker with the portable kernels."""
        self._gpu_lanes = 0
        self._on_gpu: dict[tuple[int, int], bool] = {}
        """Whether the GPU has computed a microbatch, by step and number. The CPU computes those of an audit, in the same step."""

    def gpu_seconds(self, task: Any) -> float:
        """The time that a task needs on the GPU, before :meth:`seconds` on the CPU; 0 = it does not use the GPU."""
        if not (isinstance(task, t.Microbatch) and task.gpu and self._gpu_lanes):
            return 0.0
        costs = self._model.costs
        return (costs.microbatch_gflop - costs.quantizing_gflop) / self._process.capabilities.accelerator_gflops

    def _open(self, step: int) -> None:
        self._waiting: defaultdict[int, set[int]] = defaultdict(set)
        self._sums: defaultdict[int, set[int]] = defaultdict(set)
        self._advance_to(step)

    def _advance_to(self, step: int) -> None:
        self.step = step
        self._gathered: dict[int, set[int]] = {}

    def seconds(self, task: Any, gpu: bool = False) -> float:
        """The duration of a task, which has one of the PNode's threads unless it is a microbatch with an int8 base. ``gpu``: the GPU
        has done its share."""
        costs, offered = self._model.costs, self._process.capabilities
        match task:
            case t.Microbatch() if costs.all_threads:
                size = self._model.size(task.step, task.microbatch)
                return costs.microbatch_s(offered.gflops, offered.threads, task.spare_bytes, size)
            case t.Microbatch():
                gflop = costs.quantizing_gflop if gpu else costs.microbatch_gflop
            case t.WriteSum() | t.ApplyUpdate():
                gflop = costs.coding_gflop
            case t.CompareSums():
                gflop = 2 * costs.coding_gflop + costs.quantizing_gflop
            case t.AddSum(slices=slices):
                gflop = costs.coding_gflop / slices
            case t.AddSlices(slices=slices, parts=parts):
                gflop = costs.coding_gflop * (len(parts) + 1) / slices
            case t.UpdateModel():
                gflop = costs.update_gflop + costs.coding_gflop
            case _:
                gflop = 0.0
        return gflop * offered.threads / (offered.portable_gflops if self.portable else offered.gflops)

    def execute(self, task: Any, gpu_s: float = 0.0) -> Any:
        """Run a task; ``gpu_s``: its whole duration, if it has used the GPU. Raises :class:`KernelError` if the real process would fail."""
        costs = self._model.costs
        match task:
            case t.Open(session=session, step=step, weights=weights):
                self._session = session
                self._read(weights)
                self._open(step)
                earlier = _version(max(step - self._model.delay, 0))
                return t.Opened(columns=self._model.columns, version=_version(step), earlier=earlier, seconds=0.0)
            case t.Close():
                self._open(-1)
                return t.Closed()
            case t.Microbatch(step=step, microbatch=microbatch):
                self._expect(step, self._model.delay)
                self._waiting[step].add(microbatch)
                self._on_gpu[step, microbatch] = bool(gpu_s)
                if task.gpu:  # The first one is the self-test.
                    self._gpu_lanes = max(2 * (GPU_BATCH if costs.batched else 1), task.threads)
                return t.MicrobatchDone(
                    losses=self._model.losses,
                    squares=(),
                    finite=True,
                    seconds=gpu_s or self.seconds(task),
                    gpu=bool(gpu_s),
                    gpu_lanes=self._gpu_lanes,
                )
            case t.CompareSums():
                self._read((*task.own, *task.claimed))
                return t.Compared(distance=0.1)
            case t.Credit(step=step, microbatches=microbatches, dropped=dropped):
                self._sums[step] |= self._waiting[step].intersection(microbatches)
                self._waiting[step].difference_update(microbatches, dropped)
                return t.Credited(missing=())
            case t.Forget(step=step, microbatches=microbatches):
                self._waiting[step].difference_update(microbatches)
                if not self._sums[step].isdisjoint(microbatches):
                    del self._sums[step]
                return t.Credited(missing=())
            case t.WriteSum(step=step, slices=slices):
                added = tuple(sorted(self._sums.pop(step, ())))
                offered = offer_for(self._model.model, self._process.capabilities)
                kernels = offered.portable_class if self.portable else offered.contributing_class
                kernels = self._process.name if any(self._on_gpu[step, each] for each in added) else kernels
                written = tuple(self._write_sum(step, n, slices, added, kernels) for n in range(slices if added else 0))
                digests = tuple(each.sha256 for each in written) if task.digests else ()
                return t.Sliced(slices=written, microbatches=added, digests=digests)
            case t.AddSlices(parts=parts):
                self._read(sha256 for sha256, _ in parts)
                added = tuple(sorted(number for _, numbers in parts for number in numbers))
                return self._write_sum(task.step, task.slice, task.slices, added)
            case t.AddSum():
                self._expect(task.step)
                self._read([task.sha256])
                gathered = self._gathered.setdefault(task.slice, set())
                gathered.update(task.microbatches)
                return t.Gathered(microbatches=len(gathered))
            case t.UpdateModel(step=step, slices=slices):
                self._expect(step)
                if {len(each) for each in self._gathered.values()} != {self._model.microbatches}:
                    raise KernelError(f"microbatches of step {step} are missing")
                self._advance_to(step)
                return t.ModelUpdated(
                    update=self._write_slices(UPDATE, slices, costs.update_bytes),
                    version=_version(step),
                    grad_scale=1.0,
                    metrics=(),
                    not_finite=(),
                    seconds=self.seconds(task),
                )
            case t.ApplyUpdate(step=step, slices=slices):
                self._expect(step)
                self._read(slices)
                self._advance_to(step)
                return t.Applied(seconds=self.seconds(task))
            case t.WriteWeights(slices=slices):
                return self._write_slices(WEIGHTS, slices, self._model.weights_bytes)
            case t.WriteStates(vnodes=vnodes):
                sizes = self._model.state_bytes
                states = ((v, self._write(self._session, f"{STATE} {self.step} {v}"), sizes[v]) for v in vnodes)
                return t.StatesWritten(states=tuple(states))
            case _:
                raise AssertionError(f"not a task for a model: {task!r}")

    def _expect(self, step: int, ahead: int = 0) -> None:
        if not self.step < step <= self.step + 1 + ahead:
            raise KernelError(f"the weights are those after step {self.step}, not for step {step}")

    def _read(self, objects: Iterable[Sha256]) -> None:
        for sha256 in objects:
            key = t.shared(self._session), sha256
            if key not in self._process.snapshots and key not in self._process.guarded:
                raise KernelError(f"{sha256[:12]} is not in the home")

    def _write(self, session: SessionId, text: str) -> Sha256:
        data = text.encode()
        sha256 = sha256_of(data)
        self._process.snapshots[session, sha256] = data
        return sha256

    def _write_slice(self, text: str, slices: int, whole_bytes: int) -> t.Written:
        return t.Written(sha256=self._write(t.shared(self._session), text), size_bytes=-(-whole_bytes // slices))

    def _write_sum(self, step: int, index: int, slices: int, added: t.Microbatches, kernels: str = "") -> t.Written:
        size_bytes = self._model.costs.sum_bytes(len(added))
        return self._write_slice(f"{SUM} {step} {index}/{slices} {added} {kernels}", slices, size_bytes)

    def _write_slices(self, kind: str, slices: int, whole_bytes: int) -> t.Sliced:
        names = (f"{kind} {self.step} {index}/{slices}" for index in range(slices))
        return t.Sliced(slices=tuple(self._write_slice(name, slices, whole_bytes) for name in names))
