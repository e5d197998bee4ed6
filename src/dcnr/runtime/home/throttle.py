"""Measures the processor time of a PNode and its worker processes, and limits it.

A token bucket decides. While it is empty, the worker processes are suspended, and the compute thread begins no task. The event
loop always runs, so heartbeats are never late. A pause for inference requests does the same to training alone.
"""

from __future__ import annotations

import asyncio
import math
import os
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from queue import SimpleQueue
from typing import TYPE_CHECKING

import psutil

from dcnr.base.platform import processes

if TYPE_CHECKING:
    from dcnr.base.platform.children import AsyncChild, ChildProcess

_TICK_S = 0.1
"""Interval of the throttle's decisions: too short for a fan to follow, and ten times the resolution of processor times."""
_STOPPED_MOST_S = 4.0
"""Time after which stopped worker processes run for one tick, also if a long task of the compute thread has emptied the bucket."""
_COMPUTE_LEAST = 0.5
"""Part of the budget that is left for computing, however much the event loop uses."""


@dataclass(slots=True, kw_only=True)
class _Worker:
    process: psutil.Process
    pausable: Callable[[], bool]
    """Whether a pause of training applies to what the worker process computes at the moment."""
    suspendable: bool = True
    times: tuple[float, float] = (0.0, 0.0)
    """User and system time of the worker process at the last measurement."""
    stopped: bool = False
    pipe: list[int] = field(default_factory=list)
    """The ends of a pipe that continues the worker process if this process is killed."""


class Throttle:
    """Limits a PNode's processor time to :attr:`budget`. Call it on the event loop's thread, except for :meth:`track` and :meth:`measure`."""

    def __init__(self) -> None:
        self.gate = threading.Event()
        """Set while the compute thread may begin tasks."""
        self.gate.set()
        self.budget = math.inf
        """Number of cores that the PNode may keep busy on average."""
        self.training_paused = False
        self._holds_thread = self._holds_workers = False
        """Whether the budget keeps the compute thread, and the worker processes, from running."""
        self._started: SimpleQueue[_Worker] = SimpleQueue()
        self._workers: list[_Worker] = []
        self._limited = asyncio.Event()
        self._user_s = self._system_s = 0.0
        """Processor time of the worker processes, including those that have ended."""

    def track[Child: (ChildProcess, AsyncChild)](
        self, child: Child, pausable: Callable[[], bool] = lambda: False
    ) -> Child:
        """Measures and limits the processor time of a new worker process, and returns that process."""
        with suppress(psutil.Error):  # It has ended already.
            self._started.put(_Worker(process=psutil.Process(child.pid), pausable=pausable))
        return child

    def measure(self, pid: int) -> None:
        """Counts the processor time of a worker's child, which need not be suspended because it only computes for that worker."""
        with suppress(psutil.Error):
            self._started.put(_Worker(process=psutil.Process(pid), pausable=lambda: False, suspendable=False))

    def limit(self, budget: float) -> None:
        self.budget = budget
        if budget < math.inf:
            self._limited.set()

    def pause_training(self, paused: bool) -> None:
        """Stops or continues the compute thread and the pausable workers. Repeat it during a pause, because the workers change."""
        if paused or self.training_paused:
            self.training_paused = paused
            self._add_started()
            self._apply()

    def _add_started(self) -> None:
        while not self._started.empty():
            self._workers.append(self._started.get())

    def pids(self) -> list[int]:
        """Returns the ids of this process and its workers."""
        return [os.getpid(), *(worker.process.pid for worker in self._workers)]

    def processor_time(self) -> tuple[float, float]:
        """Returns the user and system time of this process and its workers so far, in seconds."""
        self._add_started()
        for worker in list(self._workers):
            try:
                user_s, system_s, *_ = worker.process.cpu_times()
            except psutil.Error:
                self._workers.remove(worker)
                for end in worker.pipe:
                    os.close(end)
                continue
            self._user_s += max(user_s - worker.times[0], 0.0)
            self._system_s += max(system_s - worker.times[1], 0.0)
            worker.times = user_s, system_s
        own = os.times()
        return own.user + self._user_s, own.system + self._system_s

    async def run(self) -> None:
        """Applies the budget until the task is canceled. Without a budget it costs nothing."""
        while await self._limited.wait():
            try:
                await self._apply_budget()
            finally:
                self._limited.clear()
                self._hold(False, False)

    async def _apply_budget(self) -> None:
        balance_s, before = 0.0, self._clocks()
        ran_at = before[0]
        while self.budget < math.inf:
            await asyncio.sleep(_TICK_S)
            now = self._clocks()
            elapsed_s, used_s, loop_s = (new - old for new, old in zip(now, before, strict=True))
            earned_s, before = self.budget * elapsed_s, now
            used_s -= max(loop_s - (1 - _COMPUTE_LEAST) * earned_s, 0.0)
            balance_s = min(balance_s + earned_s - used_s, 2 * earned_s)
            stop = balance_s < 0 and now[0] - ran_at < _STOPPED_MOST_S
            ran_at = ran_at if stop else now[0]
            self._hold(balance_s < 0, stop)

    def _clocks(self) -> tuple[float, float, float]:
        """Returns the monotonic time, the PNode's processor time, and the event loop's part of it."""
        return time.monotonic(), sum(self.processor_time()), time.thread_time()

    def _hold(self, thread: bool, workers: bool) -> None:
        self._holds_thread, self._holds_workers = thread, workers
        self._apply()

    def _apply(self) -> None:
        """Lets run what neither the budget nor a pause holds. Windows counts suspensions, so each process gets at most one."""
        (self.gate.clear if self._holds_thread or self.training_paused else self.gate.set)()
        for worker in self._workers:
            stop = self._holds_workers or (self.training_paused and worker.pausable())
            if worker.suspendable and worker.stopped != stop:
                with suppress(psutil.Error, OSError):  # It has ended.
                    worker.pipe = worker.pipe or processes.resume_at_exit(worker.process.pid)
                    (worker.process.suspend if stop else worker.process.resume)()
                    worker.stopped = stop
