"""Runs compute tasks in a worker process, whose kernels and thread count may differ from those of this process. The worker starts with the
first task, and exits after the one that it reports as its last."""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from queue import SimpleQueue
from typing import Any

from dcnr.base.limits import LIMITS, Limits
from dcnr.base.platform import processes
from dcnr.base.platform.children import ChildProcess
from dcnr.errors import DCNRError
from dcnr.ids import VNodeId
from dcnr.protocol.machine import Computed, ComputeFailed, Event
from dcnr.runtime.driver import frames
from dcnr.runtime.driver.watchdog import Backoff, Watchdog, cpu_seconds

logger = logging.getLogger(__name__)

PROGRAM = "dcnr.pnode.process.contributing"
"""The module that the worker process runs."""


@dataclass(slots=True, kw_only=True, eq=False)
class _WorkerProcess:
    watchdog: Watchdog
    outbox: SimpleQueue[bytes | None] = field(default_factory=SimpleQueue)
    """Frames to write to the worker's stdin; ``None`` closes it, which ends the worker."""
    pending: dict[int, str] = field(default_factory=dict)
    """The tasks that were sent to the worker process and have no result yet: the name of each one's type, by task id."""
    thread: threading.Thread | None = None
    process: ChildProcess | None = None
    watching: asyncio.Task[None] | None = None


class ProcessWorker:
    """A compute worker in a child process, with the methods of :class:`~dcnr.runtime.driver.worker.ThreadWorker`.

    Call them on the loop's thread, except :meth:`stop`. If the process dies or hangs, all its tasks fail, and the next task starts a fresh
    process.
    """

    def __init__(
        self,
        start: Callable[[], ChildProcess],
        pack: Callable[[Any], bytes],
        unpack: Callable[[bytes], Any],
        limits: Limits = LIMITS,
        paused: Callable[[], bool] = lambda: False,
    ) -> None:
        """Create a worker. ``start`` spawns :data:`PROGRAM` on demand, ``pack`` serializes a task, ``unpack`` deserializes a result.
        ``paused`` returns whether the process is stopped on purpose; that time counts toward no timeout."""
        self._paused = paused
        self._start, self._pack, self._unpack = start, pack, unpack
        self._limits, self._backoff = limits, Backoff()
        self._child: _WorkerProcess | None = None

    def start(self, loop: asyncio.AbstractEventLoop, post: Callable[[Event], None]) -> None:
        """Attach the worker to the event loop, on whose thread ``post`` is called with each outcome."""
        self._loop, self._post = loop, post

    def submit(self, task: int, what: Any) -> None:
        """Serialize and queue a task. Its tensors may be released afterwards."""
        if self._child is None:
            child = self._child = _WorkerProcess(watchdog=Watchdog(self._limits, self._backoff))
            child.thread = threading.Thread(target=self._run, args=(child,), name="computing process", daemon=True)
            child.thread.start()
            child.watching = self._loop.create_task(self._watch(child), name="watchdog")
        self._child.pending[task] = type(what).__name__
        self._child.outbox.put(frames.pack(frames.DATA, task, self._pack(what)))

    def runs_only(self, kind: type) -> bool:
        """Whether the worker has unfinished tasks, and all are of this type."""
        return self._child is not None and set(self._child.pending.values()) == {kind.__name__}

    def cancel(self, task: int) -> None:
        """Cancel a task that has not started. A running or finished one is not affected."""
        if self._child is not None and task in self._child.pending:
            self._child.outbox.put(frames.pack(frames.END, task))

    def stop(self, timeout_s: float) -> bool:
        """End the process, whatever it computes. Returns False if it did not end in time."""
        child, self._child = self._child, None
        if child is None or child.thread is None:
            return True
        child.outbox.put(None)
        child.thread.join(timeout_s)
        if not child.thread.is_alive():
            return True
        if child.process is not None:
            child.process.kill()
        return False

    def abort(self) -> None:
        """Kill the process, if there is one. Its tasks fail."""
        if self._child is not None and self._child.process is not None:
            self._child.process.kill()

    async def _watch(self, child: _WorkerProcess) -> None:
        """Kill the process if it hangs. Its tasks fail at once, because a process that is stuck in the kernel may never end."""
        while child is self._child:
            await asyncio.sleep(self._limits.worker_check_s)
            if (process := child.process) is not None and not self._paused():
                cpu_s = await asyncio.to_thread(cpu_seconds, process.pid)
                if reason := child.watchdog.check(child.pending.values(), cpu_s):
                    process.kill()
                    self._ended(child, reason, reason_code="worker_hung")

    def _run(self, child: _WorkerProcess) -> None:
        """Body of the reader thread: starts the worker process, and reads its frames until it ends."""
        reason = ""
        try:
            child.process = self._start()
            processes.pass_on_priority(child.process.pid)
            writer = threading.Thread(target=_write, args=(child, child.process), daemon=True)
            writer.start()
            with child.process.stdout as stdout, contextlib.suppress(EOFError):
                while True:
                    self._call(self._on_frame, child, *frames.read(stdout))
            child.outbox.put(None)
            writer.join()
            reason = f"the process that computes has ended with code {child.process.wait()}"
        except (DCNRError, OSError) as error:
            reason = f"no process could be started that computes: {error}"
        self._call(self._ended, child, reason)

    def _call(self, function: Callable[..., None], *arguments: Any) -> None:
        try:
            self._loop.call_soon_threadsafe(function, *arguments)
        except RuntimeError:  # The loop is closed, so nobody needs the outcome any more.
            logger.debug("the loop ended before the process")

    def _on_frame(self, child: _WorkerProcess, kind: int, task: int, data: bytes) -> None:
        if kind == frames.ALIVE:
            child.watchdog.blocked()
            return
        if task not in child.pending:  # It has failed already, because the process was killed.
            return
        if kind == frames.STATE:  # The worker exits after this result.
            self._forget(child)
        child.watchdog.finished(child.pending.pop(task))
        if kind == frames.END:
            reason, reason_code, vnode = json.loads(data)
            self._post(ComputeFailed(task=task, reason=reason, reason_code=reason_code, vnode=VNodeId(vnode) or None))
        else:
            self._post(Computed(task=task, result=self._unpack(data)))

    def _ended(self, child: _WorkerProcess, reason: str, reason_code: str = "") -> None:
        self._forget(child)
        failed, child.pending = child.pending, {}
        for task in sorted(failed):
            self._post(ComputeFailed(task=task, reason=reason, reason_code=reason_code))

    def _forget(self, child: _WorkerProcess) -> None:
        if self._child is child:
            self._child = None


def _write(child: _WorkerProcess, process: ChildProcess) -> None:
    with contextlib.suppress(OSError), process.stdin as file:  # The reader thread reports the end.
        while (frame := child.outbox.get()) is not None:
            file.write(frame)
            file.flush()
