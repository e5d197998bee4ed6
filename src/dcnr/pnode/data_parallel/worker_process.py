"""The state machine's view of the data-parallel worker process, which holds the model of one session at a time.

The session's contributor and updater share the process, and with it the weights.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any, Protocol

from dcnr.ids import SessionId
from dcnr.model.int8_base import INT8_CLASS
from dcnr.pnode.data_parallel import tasks
from dcnr.pnode.data_parallel.group import GroupPartition, MachineGroup
from dcnr.pnode.jobs import Ids
from dcnr.protocol.machine import Compute, Computed, ComputeFailed, Effect, Member, Release
from dcnr.protocol.machine.flow import Asked

WORKER, PORTABLE_WORKER, INT8_WORKER = 1, 2, 3
"""Indexes, in ``Compute`` effects, of the workers for the PNode's ``contributing_class`` and ``portable_class``, and for an int8 base. One runs at a time."""
Restarted = Callable[[SessionId, str], None]
"""Callback for the restart of a worker process, with the session ('' = none) and the reason."""


class ProcessListener(Protocol):
    """Receives changes of the worker process. The hosts and the contributors implement it."""

    def process_changed(self, process: ModelProcess) -> None:
        """Called when the worker process has new weights."""
        ...

    def process_lost(self, process: ModelProcess, reason: str, reason_code: str) -> None:
        """Called when the worker process has ended and lost its state. ``reason`` is the failure; '' = it was needed for other work."""
        ...


@dataclass(eq=False, repr=False, kw_only=True)
class ModelProcess:
    """The worker process while it is assigned to one session: the version of its weights, and the tasks that it runs."""

    session: SessionId
    updates: bool
    """Whether the process also holds the optimizer state."""
    delay: int
    cut: GroupPartition | None
    """Partition of the model, if a group holds it."""
    worker: int
    processes: ModelProcessManager
    gpu_lanes: int = 0
    """Number of microbatches in flight that keep the GPU busy; 0 = it is not used."""
    gpu_failure: str = ""
    version: str = ""
    """Version hash of the loaded weights; '' = none are loaded."""
    earlier: str = ""
    """Version hash of the weights for the next step's gradients. With the one-step delay, these are older than the newest."""
    step: int = -1
    """The step whose optimizer step produced the loaded weights."""
    columns: tuple[str, ...] = ()
    """Dataset columns that a microbatch needs."""
    ended: bool = False
    computing: int = 0
    """Number of submitted microbatches that have not returned."""
    _changing: float = 0.0
    """While the worker process changes its weights, the last step whose microbatches that aborts (inf = all); otherwise 0."""

    def run(self, task: tasks.Task) -> Asked[Any]:
        """Returns an awaitable for a task's result. A failure ends the process, except that the result of ``AddSlices`` and ``CompareSums`` is then the reason."""
        return Asked(lambda then: self.processes.submit(self, task, then))

    def has_capacity(self, threads: int) -> bool:
        """Whether another microbatch may be submitted. One more than ``threads`` is queued, so that no thread waits for the event loop."""
        return not self.ended and self.computing <= threads

    def computes(self, step: int, version: str) -> bool:
        """Whether the process has the weights ``version`` for ``step``, and is not about to replace them."""
        read = self.earlier if step == self.step + 1 else self.version
        return not self.over(step) and version == read

    async def change(self, task: tasks.Open | tasks.UpdateModel | tasks.ApplyUpdate) -> Any:
        """Runs a task that changes the weights. Microbatches that the new weights make obsolete end without a result."""
        self._changing = math.inf if isinstance(task, tasks.Open) else task.step
        if isinstance(task, tasks.Open) and self.cut is not None:
            task = replace(task, shares=self.cut.shares, window=self.cut.window)
        result = await self.run(task)
        if isinstance(result, tasks.Opened):
            self.columns = result.columns
        return result

    def set_weights(self, version: str, step: int, earlier: str | None = None) -> None:
        """Records the newly loaded weights, and notifies the listeners. ``earlier`` is given after ``Open``."""
        self.earlier = (earlier or self.version) if self.delay else version
        self.version, self.step, self._changing = version, step, 0
        for user in self.processes.users:
            user.process_changed(self)

    def over(self, step: int) -> bool:
        """Whether the worker process lacks the weights for the microbatches of ``step``, or is replacing them."""
        return not max(self.step, self._changing) < step <= self.step + 1 + self.delay


class ModelProcessManager:
    """Assigns the worker process to one session at a time, and routes its tasks and results. Effects are appended to ``out``."""

    def __init__(
        self,
        threads: int,
        group: MachineGroup,
        ids: Ids,
        out: list[Effect],
        restarted: Restarted = lambda *_: None,
        portable_class: str = "",
    ) -> None:
        self._portable_class = portable_class
        self._gpu_failure: dict[SessionId, str] = {}
        """Why the GPU has failed in the newest session in which it has. That outlasts the worker process."""
        self.int8_failure = ""
        """Why the native kernels cannot train here, once a task has shown that. The PNode then takes no such work until it restarts."""
        self._worker = WORKER
        """The worker that got the newest task."""
        self.group = group
        self._restarted = restarted
        self.threads = threads
        """Number of microbatches that the worker process can compute concurrently."""
        self.current: ModelProcess | None = None
        self.users: tuple[ProcessListener, ...] = ()
        self._ids = ids
        self._out = out
        self._tasks: dict[int, tuple[ModelProcess | None, tasks.Task, Callable[[Any], None]]] = {}
        self._tasks_sent = False
        """Whether the worker process has been sent a task since it was last closed."""
        self._closing = False
        self._held: list[tuple[ModelProcess, tasks.Task, Callable[[Any], None]]] = []
        """Tasks that are held back until the worker process has finished closing."""

    def begin(
        self,
        session: SessionId,
        *,
        updates: bool,
        delay: int = 0,
        cut: GroupPartition | None = None,
        numeric_class: str = "",
    ) -> ModelProcess:
        """Assigns the worker process to a session, whose first task must be ``Open``. The previous session loses its state."""
        before, worker = self.current, self.worker_of(numeric_class)
        process = self.current = ModelProcess(
            session=session, updates=updates, delay=delay, cut=cut, worker=worker, processes=self
        )
        process.gpu_failure = self._gpu_failure.get(session, "")
        # Microbatches do not wait for other tasks, so one of another session could begin after the model of this one is open.
        busy = any(each and each.computing and each.session != session for each, _, _ in self._tasks.values())
        if busy or worker != self._worker:
            self._close()
        self._lose(before)
        return process

    def worker_of(self, numeric_class: str) -> int:
        """Returns the worker that computes in the numeric class that a ticket names."""
        if numeric_class == INT8_CLASS:
            return INT8_WORKER
        return PORTABLE_WORKER if numeric_class and numeric_class == self._portable_class else WORKER

    def end(self, reason: str = "", reason_code: str = "") -> None:
        """Closes the worker process and notifies the listeners. ``reason`` is the failure; '' = there was none."""
        process, self.current = self.current, None
        if process is not None and reason_code in ("worker_hung", "member_lost"):
            self._restarted(process.session, reason)
        self._close()
        self._lose(process, reason, reason_code)

    def regroup(self, members: tuple[Member, ...]) -> None:
        """Updates the group's machines, and ends the process if it used a lost one. A new machine is used from the next ``Open`` on."""
        self.group.members = members
        if self.current is not None and self.current.cut is not None and self.current.cut.needs_others_than(members):
            self.end(tasks.MEMBER_LOST, "member_lost")

    def _close(self) -> None:
        if self._tasks_sent and not self._closing:
            self._closing = True
            self._send(tasks.Close(), None, lambda closed: None)

    def _lose(self, process: ModelProcess | None, reason: str = "", reason_code: str = "") -> None:
        if process is not None:
            process.ended = True
            for user in self.users:
                user.process_lost(process, reason, reason_code)

    def submit(self, process: ModelProcess, task: tasks.Task, then: Callable[[Any], None]) -> None:
        """Sends a task to the worker process, or holds it back during a close. Takes over the references to a microbatch's examples."""
        if not process.ended:
            process.computing += isinstance(task, tasks.Microbatch)
            if self._closing:
                self._held.append((process, task, then))
            else:
                self._tasks_sent, self._worker = True, process.worker
                self._send(task, process, then)

    def _send(self, task: tasks.Task, process: ModelProcess | None, then: Callable[[Any], None]) -> None:
        number = self._ids.next()
        self._tasks[number] = process, task, then
        self._out.append(Compute(task=number, worker=self._worker, what=task))

    def _closed(self) -> None:
        """Submits the held-back tasks. The worker process accepts none between ``Close`` and its result."""
        self._closing = self._tasks_sent = False
        held, self._held = self._held, []
        for process, task, then in held:
            self.submit(process, task, then)

    def owns(self, task: int) -> bool:
        return task in self._tasks

    def returned(self, event: Computed | ComputeFailed) -> None:
        process, task, then = self._tasks.pop(event.task)
        if isinstance(task, tasks.Microbatch):
            self._out.append(Release(handles=tuple(column.handle for column in task.columns)))
        hung = event.reason if isinstance(event, ComputeFailed) and event.reason_code == "worker_hung" else ""
        if process is None:
            if hung:
                self._restarted(SessionId(""), hung)
            self._closed()
            return
        over = False
        if isinstance(task, tasks.Microbatch):
            process.computing -= 1
            over = process.over(task.step)
        if process.ended:
            return
        if isinstance(event, Computed):
            if isinstance(done := event.result, tasks.MicrobatchDone):
                process.gpu_lanes, process.gpu_failure = done.gpu_lanes, done.gpu_failure
                self._gpu_failure = {process.session: done.gpu_failure} if done.gpu_failure else self._gpu_failure
            then(event.result)
        elif hung:
            self.end(hung, "worker_hung")
        elif isinstance(task, tasks.AddSlices | tasks.CompareSums):
            then(event.reason or "it has failed")
        elif not over:
            self.end(event.reason, event.reason_code)
