"""Runs the tasks of data-parallel training (:mod:`dcnr.pnode.data_parallel.tasks`) on a whole model, whose weights all threads share.

A microbatch's gradient joins this PNode's sum only when the owner says so (``Credit``): if others computed it too, it must enter only one
sum. Any grouping of microbatches gives the same total (:mod:`dcnr.compute.training.quantization`). This module tracks which gradient is where. The
tensors are in partitions (``partition.py``), one per machine of a group, and ``shard_io.py`` reads, writes and reduces their shards.
"""

from __future__ import annotations

import itertools
import math
import sys
import threading
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, Final, cast

from dcnr.base.platform import allocator
from dcnr.compute.training import environment
from dcnr.compute.training.engine import Engines, no_engines
from dcnr.compute.training.state import VNodeState
from dcnr.compute.training.tensors import Tensor
from dcnr.compute.training.whole_model import HERE, Outputs
from dcnr.errors import ComputeError
from dcnr.ids import Sha256, VNodeId, sha256_of
from dcnr.model.model import Segment
from dcnr.pnode.data_parallel import tasks as t
from dcnr.pnode.workers.data_parallel.partition import ModelPartition
from dcnr.pnode.workers.data_parallel.remote_partition import RemotePartition, whole_model
from dcnr.pnode.workers.data_parallel.shard_io import ShardIO, expect_new, label_of, put
from dcnr.pnode.workers.data_parallel.shards import labels
from dcnr.runtime.driver.ports import MemberCalls, Objects, TensorTable

if TYPE_CHECKING:
    from dcnr.pnode.workers.gpu.offload import Gpu, Offload

_NOTHING: Final = t.Sliced(slices=())
Connect = Callable[[str], MemberCalls]
"""Function that connects to the group machine at an address."""


@dataclass(slots=True, kw_only=True)
class _StepAccounting:
    """Records which microbatches of an unfinished step are running, computed but not yet summed, in a sum, or in the total gradient."""

    running: int = 0
    """Number of microbatches that are being computed."""
    over: bool = False
    """Whether the step accepts no more microbatches: its update has begun, or the weights were given up."""
    waiting: dict[int, tuple[int, bool]] = field(default_factory=dict)
    """Per computed microbatch whose gradient is in no sum yet: the id under which the partitions keep it, and whether it is finite."""
    summed: dict[int, bool] = field(default_factory=dict)
    """The microbatches in the gradient sum that this contributor is accumulating, and whether each one's gradient is finite."""
    written: list[frozenset[int]] = field(default_factory=list)
    """The microbatches of each gradient sum that this contributor has written as shards. They must not be added a second time."""
    gathered: list[set[int]] = field(default_factory=list)
    """For each shard, the microbatches that have been added to the updater's total gradient."""
    finite: bool = True
    """Whether all gradient sums that the updater has added to the step's total gradient are finite."""
    added: set[t.AddSum] = field(default_factory=set)


class ModelExecutor:
    """Runs the tasks of the data-parallel worker process. Unless the model has an int8 base, which needs no torch, call
    :func:`~dcnr.compute.training.environment.prepare` first, with one thread.

    Any threads may run ``Microbatch`` tasks concurrently; one thread runs all others. Every task may raise ``ComputeError``; then nothing
    has changed, or the session must be opened again.
    """

    def __init__(
        self,
        table: TensorTable,
        objects: Objects,
        connect: Connect | None = None,
        gpu: Gpu | None = None,
        engines: Engines = no_engines,
        disk_bytes: float = math.inf,
    ) -> None:
        """``disk_bytes``: the size up to which packed weights may be written."""
        self._gpu, self._engines, self._disk_bytes = gpu, engines, disk_bytes
        self._offload: Offload | None = None
        self._table, self._objects, self._connect = table, objects, connect
        self._model: _OpenModel | None = None

    def execute(self, task: Any) -> Any:
        """Runs a task, and returns the result dataclass of its type."""
        if isinstance(task, t.Measure):
            name, facts, gflops = environment.measure_kernels(1, task.portable)
            return t.Measured(numeric_class=name, class_facts=facts, gflops=gflops)
        frozen: Mapping[VNodeId, VNodeState] = {}
        if isinstance(task, t.Open | t.Close):
            if self._model is not None:
                self._model.end()
                frozen = self._model.reusable(task) if isinstance(task, t.Open) else {}
            self._model = None
            if self._offload is not None:
                self._release_gpu(task, self._offload)
            allocator.return_freed_memory()
        if isinstance(task, t.Close):
            return t.Closed()
        if isinstance(task, t.Open):
            begun = time.perf_counter()
            self._model = _OpenModel(task, self._objects, self._connect, self._engines, frozen, self._disk_bytes)
            if (
                self._gpu is not None
                and self._offload is None
                and not (task.shares or self._model.whole.model.int8_base)
            ):
                from dcnr.pnode.workers.gpu.offload import Offload

                self._offload = Offload(self._gpu, task)
            allocator.return_freed_memory()
            version = self._model.version()
            earlier = self._model.version(self._model.delay) if self._model.delay else version
            seconds = time.perf_counter() - begun
            return t.Opened(columns=self._model.whole.columns, version=version, earlier=earlier, seconds=seconds)
        if self._model is None:
            raise ComputeError("no session is open here")
        if isinstance(task, t.Microbatch):
            return self._model.compute(task, [self._table.get(column.handle) for column in task.columns], self._offload)
        return self._model.execute(task)

    def _release_gpu(self, task: t.Open | t.Close, offload: Offload) -> None:
        """Ends the GPU's process unless its session is opened again. A group uses no GPU."""
        if isinstance(task, t.Open) and not task.shares and task.session == offload.session:
            offload.forget_weights()
        else:
            offload.close()
            self._offload = None


class _OpenModel:
    """The loaded model of one session: runs its tasks on the local and remote partitions, and tracks each step's microbatches."""

    def __init__(
        self,
        task: t.Open,
        objects: Objects,
        connect: Connect | None,
        engines: Engines,
        frozen: Mapping[VNodeId, VNodeState],
        disk_bytes: float,
    ) -> None:
        """``frozen``: states of frozen VNodes that this process has loaded already."""
        self.whole, self._opened = whole_model(task, engines), task
        self._base = {vnode: sha256 for vnode, sha256 in task.states if vnode in self.whole.model.frozen}
        """Hash of the release's object of each frozen VNode."""
        if missing := sorted(self.whole.model.frozen.intersection(self.whole.holders) - self._base.keys()):
            raise ComputeError(f"the frozen weights of VNode {missing[0]} are not named", missing[0])
        self._session, self._objects, self._recipe = task.session, objects, self.whole.recipe
        self._partitions: dict[str, ModelPartition] = {}
        self._remotes: dict[str, RemotePartition] = {}
        for share in task.shares or [t.Share(address=HERE, vnodes=(), threads=sys.maxsize)]:
            if share.address == HERE:
                self._partitions[HERE] = ModelPartition(self.whole, HERE, updates=task.updates, threads=share.threads)
                self._partitions[HERE].frozen.update(frozen)
            else:
                assert connect is not None
                self._remotes[share.address] = RemotePartition(connect(share.address))
                self._partitions[share.address] = cast(ModelPartition, self._remotes[share.address])
        self._shard_io = ShardIO(task.session, objects, self.whole, self._partitions)
        self._updates = task.updates
        self._step = task.step
        self.delay = self._recipe.delay
        self._condition = threading.Condition()
        """Lock and signal for each step's count of running microbatches and its ``over`` flag, so that an update can wait for them."""
        self._broken = False
        """Whether a failed sum or update has invalidated the weights."""
        self._runs = itertools.count()
        self._steps: dict[int, _StepAccounting] = {}
        """Bookkeeping of the steps for which microbatches can be computed: the next one and, with the one-step delay, the one after."""
        try:
            self._load(task, frozen, disk_bytes)
        except BaseException:
            self.end()
            raise

    def _load(self, task: t.Open, loaded: Collection[VNodeId], disk_bytes: float) -> None:
        for address, remote in self._remotes.items():
            remote.open(task, address)
        given = {vnode: sha256 for vnode, sha256 in task.states if sha256}
        if self.whole.model.int8_base and not loaded:
            loaded = self._map_base(disk_bytes)
        for vnode in self._base if task.weights else self.whole.holders:
            if vnode not in loaded:
                source = self._objects.read(self._session, given[vnode]) if vnode in given else None
                self._partition(vnode).load(vnode, source, task.begin)
        if task.weights:
            self._each(lambda part: part.allocate())
            self._shard_io.read_weights(task.step, task.weights)
        for ahead in range(1 + self.delay):
            self._begin(ahead)

    def _map_base(self, disk_bytes: float) -> Collection[VNodeId]:
        """Maps the int8 weights of this machine's frozen VNodes, if the weight cache has all their objects. Returns the mapped VNodes."""
        whole = self.whole
        files = {v: self._objects.cached(sha256) for v, sha256 in self._base.items() if whole.hosts[v] == HERE}
        if not files or not all(files.values()):
            return ()
        packed = whole.engines().mapped(whole.model, files, disk_bytes)
        self._partitions[HERE].frozen = {v: VNodeState(whole.model, self._recipe, v, {}, packed) for v in files}
        return files

    def reusable(self, task: t.Open) -> Mapping[VNodeId, VNodeState]:
        """Returns the states of this machine's frozen VNodes if ``task`` needs the same, as when a contributor has fallen behind."""
        same = (task.session, task.shares) == (self._opened.session, self._opened.shares)
        here = same and HERE in self._partitions and self._base.items() <= set(task.states)
        return self._partitions[HERE].frozen if here else {}

    def _begin(self, ahead: int) -> None:
        step = self._step + 1 + ahead
        self._each(lambda part: part.begin(step, ahead))
        self._steps[step] = _StepAccounting()

    def _partition(self, vnode: VNodeId) -> ModelPartition:
        return self._partitions[self.whole.hosts[vnode]]

    def _each[T](self, call: Callable[[ModelPartition], T]) -> list[T]:
        """Calls ``call`` on all partitions concurrently, and returns the results."""
        if len(self._partitions) == 1:
            return [call(part) for part in self._partitions.values()]
        with ThreadPoolExecutor(len(self._partitions)) as pool:
            return list(pool.map(call, self._partitions.values()))

    def _merged[T](self, call: Callable[[ModelPartition], Mapping[VNodeId, T]]) -> dict[VNodeId, T]:
        return {vnode: value for part in self._each(call) for vnode, value in part.items()}

    # --- microbatches ------------------------------------------------------------------------------------------

    def compute(self, task: t.Microbatch, columns: list[Tensor], offload: Offload | None) -> t.MicrobatchDone:
        with self._condition:
            accounting = self._steps.get(task.step)
            if accounting is None or accounting.over or self._broken:
                raise ComputeError(f"the weights are not those for step {task.step}")
            accounting.running += 1
            run = next(self._runs)
        try:
            named = dict(zip(self.whole.columns, columns, strict=True))
            on_cpu = partial(self._on_cpu, task, named, run)
            if offload is None:
                done = on_cpu()
            else:
                done = offload.compute(task, named, self.whole, self._partitions[HERE].steps[task.step], run, on_cpu)
            # Another run has the same result.
            if accounting.waiting.setdefault(task.microbatch, (run, done.finite))[0] != run:
                self._each(lambda part: part.drop(task.step, [run], False))
        finally:
            with self._condition:
                accounting.running -= 1
                self._condition.notify_all()
        return done

    def _on_cpu(self, task: t.Microbatch, columns: Mapping[str, Tensor], run: int) -> t.MicrobatchDone:
        """Computes a microbatch. The partitions keep its gradient under the id ``run``."""
        begun, finite = time.perf_counter(), True
        if HERE in self._partitions:
            self._partitions[HERE].spare_bytes = task.spare_bytes

        def forward(segment: Segment, inputs: Sequence[Tensor], valid: Sequence[int]) -> Outputs:
            return self._partitions[segment.host].forward(task.step, run, task.microbatch, segment.index, inputs, valid)

        def backward(segment: Segment, grads: Sequence[Tensor]) -> Sequence[Tensor]:
            nonlocal finite
            sent, good = self._partitions[segment.host].backward(task.step, run, task.microbatch, segment.index, grads)
            finite &= good
            return sent

        passed = self.whole.forward_by(forward, columns, task.valid_targets)
        self.whole.backward_by(backward)
        seconds = time.perf_counter() - begun
        return t.MicrobatchDone(losses=passed.losses, squares=passed.squares, finite=finite, seconds=seconds)

    def _end(self, step: int) -> None:
        """Aborts the running microbatches of a step, and waits until they have stopped."""
        accounting = self._steps[step]
        with self._condition:
            accounting.over = True
        for part in self._partitions.values() if accounting.running else ():
            with suppress(ComputeError):  # Then its microbatches fail, too.
                part.stop(step)
        with self._condition:
            self._condition.wait_for(lambda: accounting.running == 0)

    def _advance(self) -> None:
        """Closes the step whose update the partitions have applied, and opens the next one."""
        self._step += 1
        del self._steps[self._step]
        self._begin(self.delay)

    def end(self) -> None:
        for step in self._steps:
            self._end(step)
        for remote in self._remotes.values():
            remote.close()

    # --- sums --------------------------------------------------------------------------------------------------

    def execute(self, task: Any) -> Any:
        if isinstance(task, t.AddSlices):  # It does not depend on the weights.
            return self._shard_io.reduce_shards(task)
        if self._broken:
            raise ComputeError("an update or a sum has failed: open the session again")
        match task:
            # The PNode had not heard yet that the step is over.
            case t.Credit(step=step) | t.Forget(step=step) if step <= self._step:
                return t.Credited(missing=())
            case t.WriteSum(step=step) if step <= self._step:
                return _NOTHING
            case t.Credit():
                return self._credit(task)
            case t.Forget():
                return self._forget(task)
            case t.WriteSum():
                return self._write_sum(task)
            case t.CompareSums():
                self._expect(task.step)
                return self._shard_io.compare_sums(task)
            case t.AddSum():
                return self._add_sum(task)
            case t.UpdateModel():
                return self._update(task)
            case t.ApplyUpdate():
                return self._apply(task)
            case t.WriteStates(vnodes=vnodes):
                return t.StatesWritten(states=tuple(map(self._write_state, vnodes)))
            case t.WriteWeights(slices=count):
                return self._shard_io.write_weights(labels("weights", self._step, count))
            case _:
                raise AssertionError(f"not a task for a model: {task!r}")

    def _expect(self, step: int, *, next: bool = False) -> _StepAccounting:
        """Returns the bookkeeping of a step that accepts gradients, or raises ``ComputeError``. With ``next``, it must be the oldest."""
        if step not in self._steps or (next and step != self._step + 1):
            raise ComputeError(f"the weights are those after step {self._step}, not for step {step}")
        return self._steps[step]

    @contextmanager
    def _all_or_broken(self) -> Iterator[None]:
        """Context for changing a sum or the weights. A failure, such as lack of memory, leaves them half changed and unusable."""
        try:
            yield
        except BaseException:
            self._broken = True
            raise

    def _credit(self, task: t.Credit) -> t.Credited:
        accounting, runs, missing = self._expect(task.step), [], []
        for microbatch in task.microbatches:
            if any(microbatch in batches for batches in (accounting.summed, *accounting.written)):
                continue
            if microbatch in accounting.waiting:
                run, accounting.summed[microbatch] = accounting.waiting.pop(microbatch)
                runs.append(run)
            else:
                missing.append(microbatch)
        if runs:
            with self._all_or_broken():
                self._each(lambda part: part.credit(task.step, runs))
        self._drop(task.step, task.dropped, summed=False)
        return t.Credited(missing=tuple(missing))

    def _forget(self, task: t.Forget) -> t.Credited:
        accounting = self._expect(task.step)
        accounting.written = [batches for batches in accounting.written if batches.isdisjoint(task.microbatches)]
        self._drop(task.step, task.microbatches, summed=not accounting.summed.keys().isdisjoint(task.microbatches))
        return t.Credited(missing=())

    def _drop(self, step: int, microbatches: Iterable[int], *, summed: bool) -> None:
        """Discards these microbatches' gradients that are in no sum yet and, with ``summed``, the sum that is being accumulated."""
        accounting = self._steps[step]
        runs = [
            accounting.waiting.pop(microbatch)[0] for microbatch in microbatches if microbatch in accounting.waiting
        ]
        if summed:
            accounting.summed = {}
        if runs or summed:
            with self._all_or_broken():
                self._each(lambda part: part.drop(step, runs, summed))

    def _write_sum(self, task: t.WriteSum) -> t.Sliced:
        accounting = self._expect(task.step)
        if not accounting.summed:
            return _NOTHING
        written = self._shard_io.write_sum(
            task, tuple(sorted(accounting.summed)), finite=all(accounting.summed.values())
        )
        accounting.written.append(frozenset(accounting.summed))
        self._drop(task.step, (), summed=True)
        return written

    def _add_sum(self, task: t.AddSum) -> t.Gathered:
        accounting, label = self._expect(task.step, next=True), label_of(task, task.microbatches)
        if not self._updates:
            raise ComputeError("this PNode does not update the model")
        gathered = accounting.gathered or [set() for _ in range(task.slices)]
        if len(gathered) != task.slices:
            raise ComputeError(f"found a sum in {task.slices} shards, expected {len(gathered)} as in those before")
        if task not in accounting.added:
            expect_new(task.microbatches, gathered[task.slice])
            *arrays, finite = self._shard_io.read_sum(label, task.sha256)
            with self._all_or_broken():
                self._shard_io.add_sum(label, arrays)
            accounting.finite &= bool(finite[0])
            gathered[task.slice].update(task.microbatches)
            accounting.gathered = gathered
            accounting.added.add(task)
        return t.Gathered(microbatches=len(gathered[task.slice]))

    # --- updates -----------------------------------------------------------------------------------------------

    def _update(self, task: t.UpdateModel) -> t.ModelUpdated:
        """Runs the optimizer step and writes the quantized update. With a delay, the next step's microbatches keep running."""
        begun, step = time.perf_counter(), task.step
        shards, accounting = labels("update", step, task.slices), self._expect(step, next=True)
        for index, gathered in enumerate(accounting.gathered or [set()]):
            if wrong := gathered ^ set(range(self._recipe.microbatches)):
                how = "have the unknown" if min(wrong) in gathered else "lack"
                raise ComputeError(f"the sums {how} microbatch {min(wrong)} in shard {index}")
        self._end(step)
        with self._all_or_broken():
            squares = self._merged(lambda part: part.squares(step, accounting.finite))
            stepped = self.whole.update_by(
                lambda clip_factors: self._merged(lambda part: part.update(step, clip_factors)), squares
            )
            if stepped.not_finite:
                self._broken = True  # Nobody can go on from these weights.
                update, version = _NOTHING, ""
            else:
                update = self._shard_io.write_update(shards)
                self._advance()
                version = self.version()
        return t.ModelUpdated(
            update=update,
            version=version,
            grad_scale=stepped.grad_scale,
            metrics=stepped.metrics,
            not_finite=stepped.not_finite,
            seconds=time.perf_counter() - begun,
        )

    def _apply(self, task: t.ApplyUpdate) -> t.Applied:
        begun = time.perf_counter()
        self._expect(task.step, next=True)
        if self._updates:
            raise ComputeError("this PNode updates the model itself")
        self._shard_io.read_update(task.step, task.slices)
        self._end(task.step)
        with self._all_or_broken():
            self._each(lambda part: part.apply(task.step))
            self._advance()
        return t.Applied(seconds=time.perf_counter() - begun)

    # --- weights -----------------------------------------------------------------------------------------------

    def version(self, back: int = 0) -> str:
        """Returns the version hash of the weights and scales as they were ``back`` updates ago. Frozen weights count by their names."""
        hashes = sorted((self._merged(lambda part: part.hashes(back)) | self._base).items())
        lines = (f"{max(self._step - back, 0)}\n", *(f"{vnode} {sha256}\n" for vnode, sha256 in hashes))
        return sha256_of("".join(lines).encode())

    def _write_state(self, vnode: VNodeId) -> tuple[VNodeId, Sha256, int]:
        state = self._partition(vnode).state(vnode)
        return vnode, put(self._objects, self._session, state), len(state)
