"""Hang detection for worker processes that does not mistake a slow machine for a hang.

A worker hangs if it has tasks and uses next to no CPU time (it is stopped or deadlocked), or if it returns no result for far longer than it
ever has (it spins). Both timeouts double with every replacement, so a worker that is merely slow gets enough time in the end.
"""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Any

from dcnr.base.limits import Limits
from dcnr.protocol.machine import HUNG
from dcnr.runtime.driver.ports import Executor


@dataclass(slots=True)
class Backoff:
    """The factor on the timeouts, which the watchdog of a worker shares with those of its replacements."""

    factor: int = 1


class Watchdog:
    """Decides whether one worker process hangs. It reads no clock: each :meth:`check` counts as ``worker_check_s``, so the time for which
    the machine sleeps does not count."""

    def __init__(self, limits: Limits, backoff: Backoff) -> None:
        self._limits, self._backoff = limits, backoff
        self._finished: set[str] = set()
        """Kinds of tasks that the watched worker has finished at least once. The first task of a kind gets a much longer timeout."""
        self._age_s = self._waited_s = self._longest_s = self._idle_s = 0.0
        self._cpu_s = 0.0
        """CPU time of the worker at the start of its current idle period. A worker that adds too little to it counts as hanging."""

    def finished(self, kind: str) -> None:
        """Record that a task has returned."""
        self._finished.add(kind)
        self._longest_s = max(self._longest_s, self._waited_s)
        self._waited_s = self._idle_s = 0.0
        if self._age_s >= self._limits.worker_proven_s * self._backoff.factor:
            self._backoff.factor = 1

    def blocked(self) -> None:
        """Record that the worker waits for another machine, and therefore needs no CPU time."""
        self._idle_s = 0.0

    def check(self, pending: Collection[str], cpu_s: float) -> str:
        """Returns why the worker must be replaced, or ''. ``pending``: the kinds of its unfinished tasks. ``cpu_s``: its CPU time so far."""
        limits, factor = self._limits, self._backoff.factor
        self._age_s += limits.worker_check_s
        if not pending:
            return ""
        if not self._idle_s or cpu_s - self._cpu_s >= limits.worker_idle_cpu_s:
            self._cpu_s, self._idle_s = cpu_s, 0.0
        self._idle_s += limits.worker_check_s
        self._waited_s += limits.worker_check_s
        least_s = limits.worker_result_s if self._finished.issuperset(pending) else limits.worker_first_result_s
        if self._idle_s >= factor * limits.worker_idle_s:
            reason = f"it used no CPU time for {self._idle_s:.0f} s"
        elif self._waited_s >= factor * max(least_s, limits.worker_result_factor * self._longest_s):
            reason = f"it returned no result for {self._waited_s:.0f} s"
        else:
            return ""
        self._backoff.factor *= 2
        return f"{HUNG}: {reason}"


def cpu_seconds(pid: int) -> float:
    """The CPU time of all threads of a process; 0 if it has ended."""
    import psutil

    try:
        return float(sum(psutil.Process(pid).cpu_times()[:2]))
    except psutil.Error:
        return 0.0


class WatchedExecutor:
    """An :class:`~dcnr.runtime.driver.ports.Executor` that passes tasks from any thread to another one in this process, and notices its hangs."""

    def __init__(self, executor: Executor, kind_of: Callable[[Any], str], limits: Limits, backoff: Backoff) -> None:
        self._executor, self._kind_of, self._limits, self._backoff = executor, kind_of, limits, backoff
        self._lock = threading.Lock()
        self._pending: Counter[str] = Counter()
        self.reset()

    def reset(self) -> None:
        """Forget how long tasks have taken, because those of another model follow."""
        self._watchdog = Watchdog(self._limits, self._backoff)

    def execute(self, task: Any) -> Any:
        kind = self._kind_of(task)
        with self._lock:
            self._pending[kind] += 1
        try:
            return self._executor.execute(task)
        finally:
            with self._lock:
                self._pending[kind] -= 1
                self._watchdog.finished(kind)

    def wait_for_hang(self) -> str:
        """Block until the executor hangs, and return the reason."""
        while True:
            threading.Event().wait(self._limits.worker_check_s)
            with self._lock:
                if reason := self._watchdog.check(+self._pending, time.process_time()):
                    return reason
