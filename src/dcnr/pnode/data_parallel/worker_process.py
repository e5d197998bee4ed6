"""The process in which this PNode computes microbatches of a session, and may update its model. It is there for one session at a time. The
contributor (:mod:`dcnr.pnode.data_parallel.contributor`) and the updater (:mod:`dcnr.pnode.data_parallel.updater`) of the session share it, and with it the weights."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import replace
from typing import Any, Protocol

from dcnr.flow import Asked
from dcnr.ids import SessionId
from dcnr.machine import HUNG, Compute, Computed, ComputeFailed, Effect, Member, Release
from dcnr.pnode.data_parallel import tasks
from dcnr.pnode.data_parallel.group import GroupPartition, MachineGroup
from dcnr.pnode.jobs import Ids

WORKER = 1
"""The number of the worker that runs its tasks."""
Restarted = Callable[[SessionId, str], None]
"""Hears that a worker process is replaced: for which session ('' = none), and why."""


class ProcessListener(Protocol):
    """Who uses the process."""

    def process_changed(self, process: ModelProcess) -> None:
        """It has other weights."""
        ...

    def process_lost(self, process: ModelProcess, reason: str) -> None:
        """It has ended, and with it everything that it had. ``reason``: what has failed; '' = somebody else needs it."""
        ...


class ModelProcess:
    """The process, for one session."""

    def __init__(
        self,
        session: SessionId,
        *,
        updates: bool,
        delay: int,
        cut: GroupPartition | None,
        processes: ModelProcessManager,
    ) -> None:
        """``updates``: it also has the optimizer. ``delay``: of the recipe. ``cut``: if a group holds the model."""
        self.cut = cut
        self.session = session
        self.updates = updates
        self.delay = delay
        self.version = ""
        """Of its weights; '' = it has none."""
        self.earlier = ""
        """The version that the next step reads."""
        self.step = -1
        """After which they are."""
        self.columns: tuple[str, ...] = ()
        """Those that a microbatch needs."""
        self.ended = False
        self._processes = processes
        self.computing = 0
        """Number of microbatches that it has."""
        self._changing = 0.0
        """While the weights change: microbatches up to this step end."""

    def run(self, task: tasks.Task) -> Asked[Any]:
        """The result of a task. There is none if it fails, because then the process ends. Only of
        :class:`~dcnr.pnode.data_parallel.tasks.AddSlices`, which changes nothing, it is the reason then."""
        return Asked(lambda then: self._processes.submit(self, task, then))

    def has_capacity(self, threads: int) -> bool:
        """Whether another microbatch may be passed to it, so that ``threads`` compute: one waits, so that none waits for the event loop."""
        return not self.ended and self.computing <= threads

    def computes(self, step: int, version: str) -> bool:
        """Whether it has the weights for a step, and keeps them for the moment."""
        read = self.earlier if step == self.step + 1 else self.version
        return not self.over(step) and version == read

    async def change(self, task: tasks.Open | tasks.UpdateModel | tasks.ApplyUpdate) -> Any:
        """Run a task that changes the weights. Microbatches that are of no use with the new ones end without a result."""
        self._changing = math.inf if isinstance(task, tasks.Open) else task.step
        if isinstance(task, tasks.Open) and self.cut is not None:
            task = replace(task, shares=self.cut.shares, window=self.cut.window)
        result = await self.run(task)
        if isinstance(result, tasks.Opened):
            self.columns = result.columns
        return result

    def set_weights(self, version: str, step: int, earlier: str | None = None) -> None:
        """It has these weights. ``earlier``: if it has opened them."""
        self.earlier = (earlier or self.version) if self.delay else version
        self.version, self.step, self._changing = version, step, 0
        for user in self._processes.users:
            user.process_changed(self)

    def over(self, step: int) -> bool:
        """Whether it has no weights for the microbatches of a step."""
        return not max(self.step, self._changing) < step <= self.step + 1 + self.delay


class ModelProcessManager:
    """Gives the process to one session after the other. Effects are appended to ``out``."""

    def __init__(
        self, threads: int, group: MachineGroup, ids: Ids, out: list[Effect], restarted: Restarted = lambda *_: None
    ) -> None:
        self.group = group
        self._restarted = restarted
        self.threads = threads
        """Number of microbatches that it can compute side by side."""
        self.current: ModelProcess | None = None
        self.users: tuple[ProcessListener, ...] = ()
        self._ids = ids
        self._out = out
        self._tasks: dict[int, tuple[ModelProcess | None, tasks.Task, Callable[[Any], None]]] = {}
        self._tasks_sent = False
        """Since it was closed."""
        self._closing = False
        self._held: list[tuple[ModelProcess, tasks.Task, Callable[[Any], None]]] = []
        """Tasks that wait until it is closed."""

    def begin(
        self, session: SessionId, *, updates: bool, delay: int = 0, cut: GroupPartition | None = None
    ) -> ModelProcess:
        """Give it to a session, whose first task is :class:`~dcnr.pnode.data_parallel.tasks.Open`. Who has it loses everything."""
        before, process = self.current, ModelProcess(session, updates=updates, delay=delay, cut=cut, processes=self)
        self.current = process
        # Microbatches do not wait for other tasks, so one of another session could begin after the model of this one is open.
        if any(each and each.computing and each.session != session for each, _, _ in self._tasks.values()):
            self._close()
        self._lose(before, "")
        return process

    def end(self, reason: str = "") -> None:
        """``reason``: see :meth:`ProcessListener.process_lost`."""
        process, self.current = self.current, None
        if process is not None and reason.startswith((HUNG, tasks.MEMBER_LOST)):
            self._restarted(process.session, reason)
        self._close()
        self._lose(process, reason)

    def regroup(self, members: tuple[Member, ...]) -> None:
        """A member that has come gets a part of the next model that is opened."""
        self.group.members = members
        if self.current is not None and self.current.cut is not None and self.current.cut.needs_others_than(members):
            self.end(tasks.MEMBER_LOST)

    def _close(self) -> None:
        if self._tasks_sent and not self._closing:
            self._closing = True
            self._send(tasks.Close(), None, lambda closed: None)

    def _lose(self, process: ModelProcess | None, reason: str) -> None:
        if process is not None:
            process.ended = True
            for user in self.users:
                user.process_lost(process, reason)

    def submit(self, process: ModelProcess, task: tasks.Task, then: Callable[[Any], None]) -> None:
        """Takes over the references to the rows of a microbatch."""
        if not process.ended:
            process.computing += isinstance(task, tasks.Microbatch)
            if self._closing:
                self._held.append((process, task, then))
            else:
                self._tasks_sent = True
                self._send(task, process, then)

    def _send(self, task: tasks.Task, process: ModelProcess | None, then: Callable[[Any], None]) -> None:
        number = self._ids.next()
        self._tasks[number] = process, task, then
        self._out.append(Compute(task=number, worker=WORKER, what=task))

    def _closed(self) -> None:
        """The process takes no task between the last one and its result."""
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
        hung = event.reason if isinstance(event, ComputeFailed) and event.reason.startswith(HUNG) else ""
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
            then(event.result)
        elif hung:
            self.end(hung)
        elif isinstance(task, tasks.AddSlices):
            then(event.reason or "it has failed")
        elif not over:
            self.end(event.reason)
