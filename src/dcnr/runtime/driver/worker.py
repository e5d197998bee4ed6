"""The compute thread: one queue, one task at a time, results posted to the loop."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import queue
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Any

from dcnr.base.limits import LIMITS
from dcnr.base.platform import processes
from dcnr.errors import ComputeError
from dcnr.ids import VNodeId
from dcnr.protocol.machine import Computed, ComputeFailed, Event, Throttled, WorkerActive
from dcnr.runtime.driver.ports import Executor

logger = logging.getLogger(__name__)


class ThreadWorker:
    """Runs compute tasks in order on a daemon thread, so that a hanging kernel cannot prevent the end of the process. The queue is
    unbounded, because the state machine limits the number of queued tasks (``Limits.compute_queue``)."""

    def __init__(
        self,
        executor: Executor,
        use_idle_time: Callable[[], bool] = lambda: False,
        gate: threading.Event | None = None,
        child_cpu_s: Callable[[], float] = lambda: 0.0,
        paused: Callable[[], bool] = lambda: False,
    ) -> None:
        """Create a worker. ``use_idle_time`` is called while the queue is empty: it does a small part of a later task's work, returns False
        if there is none, and raises nothing. While ``gate`` is not set, no task begins. ``child_cpu_s`` returns the CPU time of a
        process that computes for the tasks, and ``paused`` whether that process is stopped on purpose."""
        self._executor, self._gate, self._child_cpu_s = executor, gate, child_cpu_s
        self._use_idle_time, self._paused = use_idle_time, paused
        self._order: queue.SimpleQueue[int | None] = queue.SimpleQueue()
        self._waiting: dict[int, Any] = {}
        self._thread: threading.Thread | None = None
        self._current: tuple[int, Callable[[], float]] | None = None
        """The running task, and the CPU clock of its thread."""

    def start(self, loop: asyncio.AbstractEventLoop, post: Callable[[Event], None]) -> None:
        """Start the worker thread. ``post`` is called on the loop's thread with each outcome."""
        self._loop = loop
        self._post = post
        self._begin(yields=False)
        self._check(None, 0.0)

    def _check(self, before: int | None, before_cpu_s: float) -> None:
        """Post :class:`WorkerActive` if the task of the previous check is still computing, or :class:`Throttled` if it is paused."""
        task, cpu_s = None, 0.0
        if (current := self._current) is not None:
            with contextlib.suppress(OSError):  # The thread has just ended.
                task, cpu_s = current[0], current[1]() + self._child_cpu_s()
        if task is not None and task == before:
            if self._paused():
                self._post(Throttled(seconds=LIMITS.worker_check_s))
            elif cpu_s > before_cpu_s:
                self._post(WorkerActive())
        self._loop.call_later(LIMITS.worker_check_s, self._check, task, cpu_s)

    def _begin(self, *, yields: bool) -> None:
        before = self._thread
        self._thread = threading.Thread(target=self._run, args=(before, yields), name="compute", daemon=True)
        self._thread.start()

    def yield_processor(self, on: bool) -> None:
        """Lower or restore the CPU priority, from the next task on. No bit depends on it. A new thread takes over each time, because
        systems do not let a thread raise its priority again."""
        self._order.put(None)
        self._begin(yields=on)

    def submit(self, task: int, what: Any) -> None:
        self._waiting[task] = what
        self._order.put(task)

    def cancel(self, task: int) -> None:
        """Cancel a task that has not started. A running or finished one is not affected."""
        # dict.pop is atomic, so either this call or the thread gets the task.
        if self._waiting.pop(task, None) is not None:
            self._post(ComputeFailed(task=task, reason="cancelled"))

    def stop(self, timeout_s: float) -> bool:
        """Wait for the running task and drop the others. Returns False if it did not end in time."""
        self._waiting.clear()
        self._order.put(None)
        if self._thread is not None:
            self._thread.join(timeout_s)
            return not self._thread.is_alive()
        return True

    def _run(self, before: threading.Thread | None, yields: bool) -> None:
        if before is not None:
            before.join()
        if yields:
            processes.lower_thread_priority()
        clock = _cpu_clock()
        while (task := self._next()) is not None:
            self._wait_at_gate()
            what = self._waiting.pop(task, None)
            if what is None:
                continue
            self._current = task, clock
            done = outcome(self._executor, task, what)
            self._current = None
            # Both may refer to tensors, which must be freed while the thread waits for its next task.
            del what
            try:
                self._loop.call_soon_threadsafe(self._post, done)
            except RuntimeError:  # The loop is closed, so the outcome is not needed any more.
                return
            del done

    def _wait_at_gate(self) -> None:
        """Blocks while the gate is closed, and reports the time, which must not count as that of a hanging task."""
        while self._gate is not None and not self._gate.is_set():
            began = time.monotonic()
            self._gate.wait(LIMITS.worker_check_s)
            with contextlib.suppress(RuntimeError):  # The loop is closed.
                self._loop.call_soon_threadsafe(self._post, Throttled(seconds=time.monotonic() - began))

    def _next(self) -> int | None:
        """Blocks until a task is queued and returns its id; ``None`` = end. Meanwhile it does idle work, such as deferred weight gradients."""
        try:
            while self._order.empty() and self._use_idle_time():
                pass
        except Exception:
            # The border of the compute thread. The task that needs the result meets the same error and reports it.
            logger.exception("work in idle time failed")
        return self._order.get()


def outcome(executor: Executor, task: int, what: Any) -> Computed | ComputeFailed:
    """Run a compute task, and return its result or its failure as an event. Raises nothing."""
    try:
        return Computed(task=task, result=executor.execute(what))
    except ComputeError as error:
        vnode = VNodeId(error.vnode) if error.vnode else None
        return ComputeFailed(task=task, reason=str(error), reason_code=error.reason_code, vnode=vnode)
    except RuntimeError as error:  # Raised by torch.
        return ComputeFailed(task=task, reason=str(error) or type(error).__name__)
    except Exception as error:
        # The border of the compute thread, which catches everything; the state machine decides what a failed task means.
        logger.exception("compute task %d (%s) failed unexpectedly", task, type(what).__name__)
        return ComputeFailed(task=task, reason=f"{type(error).__name__}: {error}")


def _cpu_clock() -> Callable[[], float]:
    """The CPU clock of this thread, which other threads can read. Where there is none, that of the process."""
    if sys.platform != "linux":
        return time.process_time
    return partial(time.clock_gettime, time.pthread_getcpuclockid(threading.get_ident()))
