"""The data-parallel worker process's side of a GPU: decides which microbatches it computes, batches them, and quantizes their gradients.

A session's first microbatch, and one now and then, is also computed on the CPU, whose result counts. After any failure or difference the GPU's
process is ended, and the CPU computes the rest of the session, beginning with the microbatches that were in flight.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Protocol

import numpy as np
import torch
from torch import Tensor

from dcnr.base.limits import LIMITS, Limits
from dcnr.community.trust.tolerance import SUM_TOLERANCE, loss_distance
from dcnr.compute.training.published_weights import PublishedWeights
from dcnr.compute.training.quantization import QuantizedGradients
from dcnr.compute.training.whole_model import WholeModel
from dcnr.errors import ComputeError
from dcnr.ids import VNodeId
from dcnr.model.memory import contributor_bytes
from dcnr.model.node_type import compute_dtype
from dcnr.pnode.data_parallel import tasks as t
from dcnr.pnode.workers.data_parallel.parcels import packed, unpacked
from dcnr.pnode.workers.data_parallel.partition import StepTensors
from dcnr.pnode.workers.data_parallel.sum_distance import SumDistance
from dcnr.protocol.session.shards import trained_values
from dcnr.runtime.driver.ports import Parcel

MARGIN = 0.5
"""Share of the audits' tolerance within which the GPU must agree with this PNode's CPU. The rest is left for the auditor's CPU."""
BATCH_MOST, _BATCH_GAIN = 32, 1.1
"""The number of microbatches per batch doubles, up to the first number, while that makes the GPU faster by the second."""
RECHECK_FACTOR = 50
"""Time between two microbatches that both the GPU and the CPU compute, to compare them, as a multiple of the CPU's time for one."""
_DEADLINE_FACTOR, _LONGER_EXAMPLES = 10, 3
_PUT_BYTES = 64 << 20
"""Size from which the weights of several VNodes are sent to the GPU's process in separate calls."""

_Sums = dict[VNodeId, QuantizedGradients]


class Gpu(Protocol):
    """A PNode's GPU, as the data-parallel worker process sees it."""

    def start(self) -> None:
        """Starts a process for the GPU, and waits for its self-test. Raises :class:`ComputeError`."""

    def call(self, parcel: Parcel, deadline_s: float) -> Parcel:
        """Calls a method of :class:`~dcnr.pnode.workers.gpu.server.GpuServer`. Raises :class:`ComputeError`."""

    def end(self, failure: str = "", reason_code: str = "") -> None:
        """Ends the GPU's process. A ``failure`` is shown to the volunteer."""


@dataclass(slots=True, kw_only=True, eq=False)
class _Job:
    """A microbatch for the GPU, and its result."""

    task: t.Microbatch
    columns: Mapping[str, Tensor]
    tensors: StepTensors
    losses: tuple[float, ...] = ()
    squares: tuple[tuple[str, float], ...] = ()
    gradients: Sequence[tuple[VNodeId, VNodeId, str, Tensor]] = ()
    """(holder, use, name, gradient) of each trained parameter; empty until the GPU has computed them."""


class Offload:
    """Computes one session's microbatches on the GPU as long as that is right and faster, and otherwise on the CPU. Threads can share it."""

    def __init__(self, gpu: Gpu, task: t.Open, limits: Limits = LIMITS) -> None:
        self.session = task.session
        self._gpu, self._task, self._limits = gpu, task, limits
        self._batch = 0
        """Most microbatches that the GPU computes together; 0 = it has not passed the session's self-test, or has failed."""
        self._failure = ""
        self._check_at = 0.0
        """Monotonic time from which the next microbatch is compared with the CPU's; infinite during a comparison."""
        self._cpu_s, self._gpu_s = 0.0, 0.0
        """Seconds of the newest compared microbatch on the CPU, and the most per microbatch on the GPU."""
        self._sent: dict[int, Mapping[VNodeId, PublishedWeights]] = {}
        """The trained weights that the GPU has, by step."""
        self._waiting: list[_Job] = []
        self._lock, self._calling = threading.Lock(), threading.Lock()
        """Locks for this object's fields, and for the GPU's process."""
        self._cpu: threading.Semaphore | None = None

    def forget_weights(self) -> None:
        """Called when the session is opened again, possibly with other weights for the same steps."""
        self._sent = {}

    def close(self) -> None:
        self._gpu.end()

    def compute(
        self,
        task: t.Microbatch,
        columns: Mapping[str, Tensor],
        whole: WholeModel,
        tensors: StepTensors,
        run: int,
        on_cpu: Callable[[], t.MicrobatchDone],
    ) -> t.MicrobatchDone:
        """Computes a microbatch, and leaves its quantized gradient in ``tensors.runs[run]``, as ``on_cpu`` does."""
        job, self._whole = _Job(task=task, columns=columns, tensors=tensors), whole
        if task.gpu_failure:
            self._fail(task.gpu_failure)
        with self._lock:
            self._cpu = self._cpu or threading.Semaphore(task.threads)
            wanted = task.gpu and not self._failure
            if check := wanted and time.monotonic() >= self._check_at:
                self._check_at = math.inf
        tried = wanted and self._batch > 0 and not check
        done = self._on_gpu(job, run) if tried else None
        if done is None:
            try:
                with self._cpu:
                    done = on_cpu()
                if tried and done.finite:
                    self._fail("its gradients were not finite, unlike the CPU's")
                if check and done.finite:
                    self._check(job, done, tensors.runs[run])
            finally:
                if check:
                    self._check_at = time.monotonic() + RECHECK_FACTOR * self._cpu_s if self._batch else 0.0
        # Two batches, so that the CPU quantizes one while the GPU computes the other, and one microbatch for each thread that quantizes.
        return replace(done, gpu_lanes=self._batch and max(2 * self._batch, task.threads), gpu_failure=self._failure)

    def _fail(self, reason: str, reason_code: str = "") -> None:
        with self._lock:
            first, self._failure, self._batch = not self._failure, self._failure or reason, 0
        if first:
            self._gpu.end(reason, reason_code)

    # --- microbatches ---------------------------------------------------------------------------------------

    def _on_gpu(self, job: _Job, run: int) -> t.MicrobatchDone | None:
        """Computes a microbatch together with others that wait. ``None`` = the GPU has failed, or the result is not finite."""
        begun = time.perf_counter()
        with self._lock:
            self._waiting.append(job)
        with self._calling:
            while not job.gradients and self._batch and not job.tensors.over:
                with self._lock:
                    others = (each for each in self._waiting if each is not job and each.tensors is job.tensors)
                    batch = [job, *(each for each in others if not each.gradients)][: max(self._batch, 1)]
                try:
                    self._run(batch)
                except ComputeError as error:
                    if len(batch) > 1 and _is_out_of_memory(error):  # Longer examples than in the self-test.
                        self._batch = min(self._batch, len(batch) // 2)
                    else:
                        self._fail(str(error), error.reason_code)
            with self._lock:
                self._waiting.remove(job)
        job.tensors.expect_needed()
        if not job.gradients:
            return None
        assert self._cpu is not None
        with self._cpu:
            sums = self._quantized(job)
        if not all(each.finite for each in sums.values()) or not all(map(math.isfinite, job.losses)):
            return None
        job.tensors.runs[run] = sums
        seconds = time.perf_counter() - begun
        return t.MicrobatchDone(losses=job.losses, squares=job.squares, finite=True, seconds=seconds, gpu=True)

    def _run(self, batch: Sequence[_Job]) -> float:
        """Lets the GPU compute a batch of one step, and returns its seconds, with the copying of gradients. Raises :class:`ComputeError`."""
        task, weights = batch[0].task, batch[0].tensors.weights
        if self._sent.get(task.step) is not weights:
            near = self._sent.items()
            self._sent = {step: each for step, each in near if 0 < abs(step - task.step) <= self._whole.recipe.delay}
            self._call("keep", list(self._sent))
            self._put(task.step, {vnode: weights[vnode] for vnode in self._whole.owned})
            self._sent[task.step] = weights
        columns = {name: torch.cat([job.columns[name] for job in batch]) for name in batch[0].columns}
        arguments = task.step, task.microbatch * self._whole.recipe.rows, len(batch), columns, task.valid_targets
        # An optimizer step waits for running microbatches, so a GPU that hangs must not have as long as a CPU would need.
        expected_s = min(self._cpu_s, _LONGER_EXAMPLES * self._gpu_s) if self._batch else self._cpu_s
        deadline_s = self._limits.gpu_patience_s + _DEADLINE_FACTOR * len(batch) * max(expected_s, self._gpu_s)
        begun = time.perf_counter()
        result = self._call("compute", *arguments, deadline_s=deadline_s)
        seconds = time.perf_counter() - begun
        self._gpu_s = max(self._gpu_s, seconds / len(batch))
        for place, job in enumerate(batch):
            job.losses, job.squares = tuple(each[place] for each in result["losses"]), result["squares"]
            job.gradients = [(holder, use, name, stacked[place]) for holder, use, name, stacked in result["gradients"]]
        return seconds * float(result["clock_rate"])

    def _put(self, step: int, weights: Mapping[VNodeId, PublishedWeights]) -> None:
        piece: dict[VNodeId, Mapping[str, Tensor]] = {}
        size_bytes = 0
        for vnode, each in weights.items():
            piece[vnode] = each.weights
            if (size_bytes := size_bytes + sum(tensor.nbytes for tensor in each.weights.values())) >= _PUT_BYTES:
                self._call("put", step, piece)
                piece, size_bytes = {}, 0
        self._call("put", step, piece)

    def _call(self, *call: Any, deadline_s: float = 0.0) -> Any:
        return unpacked(self._gpu.call(packed(call), deadline_s or self._limits.gpu_start_s))

    def _quantized(self, job: _Job) -> _Sums:
        sums = {vnode: job.tensors.weights[vnode].quantized_gradients(job.task.step) for vnode in self._whole.trained}
        for holder, use, name, gradient in job.gradients:
            sums[holder].keep(job.task.microbatch, use, name, gradient.dtype, gradient, ())
        for each in sums.values():
            each.shrink()
        return sums

    # --- the session's self-test ----------------------------------------------------------------------------

    def _check(self, job: _Job, expected: t.MicrobatchDone, sums: _Sums) -> None:
        """Compares the GPU with the CPU's result for a microbatch. The first time, it also starts the GPU and chooses the batch size."""
        first, self._cpu_s = not self._batch, expected.seconds
        try:
            with self._calling:
                if self._failure:
                    return
                if first:
                    self._start(job.tensors.weights)
                self._run([job])
                if (distance := self._distance(job, expected, sums)) > MARGIN:
                    raise ComputeError(f"a microbatch differs from the CPU's by {distance * SUM_TOLERANCE:.1%}")
                if first:
                    self._gpu_s = 0.0  # The first call loads kernels.
                    self._batch = self._best_batch(job, expected, sums)
        except ComputeError as error:
            self._fail(str(error), error.reason_code)

    def _start(self, weights: Mapping[VNodeId, PublishedWeights]) -> None:
        model = self._whole.model
        if others := {compute_dtype(info.settings) for info in model.vnodes.values()} - {"float32"}:
            raise ComputeError(
                f"the model computes in {min(others)}, and GPUs only in float32", reason_code="gpu_unsuited"
            )
        self._gpu.start()
        self._call("open", t.pack(self._task, lambda ref: memoryview(b"")))
        self._put(0, {vnode: each for vnode, each in weights.items() if vnode in model.frozen})

    def _best_batch(self, job: _Job, expected: t.MicrobatchDone, sums: _Sums) -> int:
        """Returns the batch size that keeps the GPU busy. Raises :class:`ComputeError` if the CPU's threads are faster."""
        size, microbatch_s = 1, self._run([job])
        while 2 * size <= self._batch_most(job.task.threads):
            copies = [replace(job) for _ in range(2 * size)]
            try:
                # The first call with a new shape allocates memory and chooses kernels.
                larger_s = min(self._run(copies) for _ in range(2)) / len(copies)
            except ComputeError as error:
                if not _is_out_of_memory(error):
                    raise
                break
            # Dropout gives the later copies other masks, and so rules batches out.
            same = all(
                _is_close(one[3], other[3]) for one, other in zip(job.gradients, copies[-1].gradients, strict=True)
            )
            if larger_s * _BATCH_GAIN > microbatch_s or not same or self._distance(copies[-1], expected, sums) > MARGIN:
                break
            size, microbatch_s = len(copies), larger_s
        if microbatch_s >= (cpu_s := expected.seconds / job.task.threads):
            raise ComputeError(
                f"it needs {microbatch_s:.3g} s per microbatch, and the CPU's threads {cpu_s:.3g} s",
                reason_code="gpu_unsuited",
            )
        return size

    def _batch_most(self, threads: int) -> int:
        """Returns the largest batch: 1 unless only LoRA adapters are trained, and no more than the CPU's memory for activations holds."""
        model, recipe = self._whole.model, self._whole.recipe
        measured = any(metric.type == "activation_rms" for metric in model.definition.metrics)
        if measured or not set(self._whole.trained) <= model.adapter_vnodes:
            return 1
        one, two = (contributor_bytes(model, rows=recipe.rows, threads=count) for count in (1, 2))
        # Two batches of float32 gradients.
        return min(BATCH_MOST, recipe.microbatches // 2, threads * (two - one) // (8 * trained_values(model)))

    def _distance(self, job: _Job, expected: t.MicrobatchDone, sums: _Sums) -> float:
        """Returns the distance between the GPU's result of a microbatch and the CPU's, as an auditor would measure it."""
        distance, found, count = SumDistance(), self._quantized(job), self._whole.recipe.microbatches
        if not all(each.finite for each in found.values()):
            raise ComputeError("its gradients were not finite, unlike the CPU's")
        for vnode, ours in sums.items():
            for name, numbers in ours.numbers.items():
                scales, theirs = ours.scales[name], found[vnode]
                distance.add_values(numbers.ravel(), theirs.numbers[name].ravel(), np.repeat(scales, numbers.shape[1]))
                distance.add_squares(ours.squares[name], theirs.squares[name], scales)
        reported = [(*each.losses, *(square for _, square in each.squares)) for each in (expected, job)]
        return max(
            distance.in_tolerances(max(map(abs, expected.losses)) * count), loss_distance(*reported, microbatches=count)
        )


def _is_close(one: Tensor, other: Tensor) -> bool:
    return bool((one - other).norm() <= SUM_TOLERANCE / 10 * one.norm())


def _is_out_of_memory(error: ComputeError) -> bool:
    return "out of memory" in str(error)
