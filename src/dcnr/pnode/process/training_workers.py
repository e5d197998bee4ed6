"""A PNode's worker processes for data-parallel training, and the measurement of the numeric classes and the GPU that they offer."""

from __future__ import annotations

import asyncio
import logging
import os
import sys
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from dcnr.base.installation import has_torch
from dcnr.base.limits import LIMITS, Limits
from dcnr.base.platform import children
from dcnr.base.platform.durable import remove
from dcnr.compute.training import environment
from dcnr.model.lora import INT8
from dcnr.model.recipe.recipe import PORTABLE
from dcnr.pnode.data_parallel import tasks
from dcnr.pnode.process import gpu
from dcnr.pnode.process.options import PNodeOptions
from dcnr.protocol.machine import Computed
from dcnr.protocol.messages import Capabilities
from dcnr.runtime.driver.process_worker import PROGRAM, ProcessWorker
from dcnr.runtime.home.throttle import Throttle
from dcnr.runtime.local.forks import FORK_SERVERS, OFFER_PORTABLE

logger = logging.getLogger("dcnr.pnode.process.main")

_INT8_LIMITS = replace(LIMITS, worker_result_s=LIMITS.worker_first_result_s)
"""The timeouts of the worker for an int8 base. One microbatch takes a second, and the next, a long one, many minutes."""


@dataclass(eq=False, repr=False)
class TrainingWorkers:
    """Creates the workers of a PNode's ``contributing_class`` and ``portable_class``, and for an int8 base. Their processes start when a
    session needs them."""

    options: PNodeOptions
    home: Path
    pack: Callable[[Any], bytes]
    """Serializes a task."""
    throttle: Throttle
    disk_bytes: Callable[[], int]
    """Returns what the home's disk limit leaves for packed weights."""
    _device: str = "cpu"
    """The device of the workers; a GPU only after its self-test."""

    def workers(self) -> tuple[ProcessWorker, ProcessWorker, ProcessWorker]:
        """Returns the workers in the order of :mod:`dcnr.pnode.data_parallel.worker_process`."""
        first = self._worker(environment.FIRST_PORTABLE if self.options.portable else "best")
        return first, self._worker(PORTABLE), self._throttled(self._start_int8, _INT8_LIMITS, has_gpu=False)

    def _start_int8(self) -> children.ChildProcess:
        # A new program, because the fork servers have loaded torch.
        arguments = self.options.threads, INT8, self.home, self.disk_bytes()
        return children.start(PROGRAM, arguments, os.environ | environment.variables(1))

    def _worker(self, kernels: str) -> ProcessWorker:
        options, portable = self.options, kernels.startswith(PORTABLE)
        arguments = [str(options.threads), kernels, str(self.home), self._device, str(options.gpu_memory_bytes)]
        process = PROGRAM, arguments, dict(os.environ) | environment.variables(1, portable=portable), sys.stderr
        # The fork server has loaded torch with the PNode's own kernels.
        alike = portable == options.portable
        start = partial(FORK_SERVERS.popen_alike, *process) if alike else partial(FORK_SERVERS.popen, *process, None)
        return self._throttled(start, LIMITS, has_gpu=self._device != "cpu")

    def _throttled(self, start: Callable[[], children.ChildProcess], limits: Limits, *, has_gpu: bool) -> ProcessWorker:
        """Returns a worker whose microbatches pause for inference requests. Its other tasks, such as sums and updates, do not: they are
        short, and other PNodes wait for them. Nor does a worker that drives a GPU or a group, which would lose it."""
        throttle, computes_alone = self.throttle, not (has_gpu or self.options.lead)

        def pausable() -> bool:
            return computes_alone and worker.runs_only(tasks.Microbatch)

        def paused() -> bool:
            return throttle.training_paused and pausable()

        worker = ProcessWorker(lambda: throttle.track(start(), pausable), self.pack, tasks.unpack, limits, paused)
        return worker

    async def offered(self, own: Capabilities) -> Capabilities:
        """Adds to the capabilities of the PNode's process what its workers offer."""
        if not has_torch():  # Only the worker for an int8 base can run, and its class is known.
            return own
        options, (first, second, _) = self.options, self.workers()
        single = tasks.Measured(numeric_class=own.numeric_class, class_facts=(), gflops=own.gflops)

        async def measure(worker: ProcessWorker, *, portable: bool, same: bool) -> tasks.Measured | None:
            return single if same and options.threads == 1 else await _measured(worker, portable)

        wanted = options.portable or (os.environ.get(OFFER_PORTABLE) != "0" and environment.supports_portable())
        native, portable, report = await asyncio.gather(
            measure(first, portable=options.portable, same=not options.portable),
            measure(second, portable=True, same=options.portable) if wanted else asyncio.sleep(0),
            asyncio.to_thread(self._test_gpu),
        )
        own = replace(own, contributing_class=native.numeric_class if native else "")
        if native and portable:
            speed = 1.0 if options.portable else min(portable.gflops / native.gflops, 1.0)
            own = replace(own, portable_class=portable.numeric_class, portable_gflops=speed * own.gflops)
        if options.lead:
            own = _of_leader(own, portable=options.portable or options.invite is not None)
        if report is not None and not report.failure:
            self._device = options.device
            own = replace(
                own, accelerator=report.name, accelerator_gflops=report.gflops, accelerator_bytes=report.memory_bytes
            )
        return own

    def _test_gpu(self) -> gpu.GpuReport | None:
        options = self.options
        remove(self.home / gpu.STATUS)
        if not gpu.may_have_gpu(options.device):
            return None
        report = gpu.examine(options.device, options.gpu_memory_bytes)
        if (options.device == "auto" or options.gpu) and report.reason_code == "no_gpu":
            return None
        report.save(self.home)
        if report.failure:
            tell = options.tell or partial(logger.warning, "GPU: %s")
            tell(f"the GPU is not used, and the CPU computes: {report.failure}. `dcnr doctor` says more")
        else:
            tell = options.tell or partial(logger.info, "GPU: %s")
            tell(f"{report.name} has passed its self-test, and computes in sessions with --exact mixed")
        return report


def _of_leader(own: Capabilities, *, portable: bool) -> Capabilities:
    """Returns the capabilities of a group's leader, which offers only the one numeric class that its group machines must have."""
    if portable and own.portable_class:
        return replace(own, contributing_class=own.portable_class)
    return replace(own, portable_class="", portable_gflops=0.0)


async def _measured(worker: ProcessWorker, portable: bool) -> tasks.Measured | None:
    """Starts a worker's process to measure its numeric class, and ends it. ``None`` = it has failed."""
    loop = asyncio.get_running_loop()
    outcome: asyncio.Future[object] = loop.create_future()
    worker.start(loop, lambda event: None if outcome.done() else outcome.set_result(event))
    worker.submit(1, tasks.Measure(portable=portable))
    event = await outcome
    await asyncio.to_thread(worker.stop, LIMITS.link_grace_s)
    if isinstance(event, Computed) and isinstance(event.result, tasks.Measured):
        return event.result
    kernels = "portable" if portable else "native"
    logger.warning(
        "this machine does not train data-parallel with %s kernels, because their process has failed: %s",
        kernels,
        event,
    )
    return None
