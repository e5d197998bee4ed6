"""The world of a seed: processes that compute with hash chains, and the checkers that observe them.

A process can crash, restart as a new incarnation, be paused (then it receives all events late and at once), or get a signal to end.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from dcnr.devtools.sim.checkers import WorldChecker
from dcnr.devtools.sim.compute import Oracle, State
from dcnr.devtools.sim.data_parallel import ModelExecutor
from dcnr.devtools.sim.driver import Conditions, Driver, Planner
from dcnr.devtools.sim.liveness import LivenessChecker
from dcnr.devtools.sim.misbehaving import MisbehavingExecutor
from dcnr.devtools.sim.process import Process
from dcnr.devtools.sim.replicas import ServingProcesses
from dcnr.devtools.sim.store import Columns, DataService
from dcnr.devtools.sim.trace import brief
from dcnr.devtools.sim.violation import Violation
from dcnr.devtools.sim.worker import Executor, KernelError
from dcnr.ids import SessionId, Sha256, sha256_of
from dcnr.pnode.data_parallel import tasks
from dcnr.protocol import machine as e

STORM = 5_000
"""Number of events of one process within 100 ms above which an endless loop is assumed."""
_STORM_US = 100_000


class World(Driver):
    """The simulated network of one seed, with hash-chain executors and invariant checkers. Build it, add processes, then :meth:`run`."""

    def __init__(
        self,
        conditions: Conditions,
        *,
        seed: int,
        oracles: Sequence[Oracle],
        planner: Planner,
        columns: Columns,
        not_finite: tuple[Any, int] | None = None,
        disks_fail: bool = True,
        patience_us: int = 0,
        move_us: int = 0,
        community: bool = False,
        trace: bool = False,
    ) -> None:
        super().__init__(conditions, seed, planner, trace)
        self.oracles = oracles
        self._compute_us, self._keep_us = conditions.compute_us, conditions.keep_us
        self.not_finite = not_finite
        self._disks_fail = disks_fail
        self.liveness = LivenessChecker(self, patience_us, move_us, community)
        self.checker = WorldChecker(self, self.store, self.liveness, oracles)
        self.data = DataService(self, self.store, self.network, columns, self._snapshot_held)
        self.servings = ServingProcesses(self, self.network)
        self.store.on_created = self._created
        self.store.on_deleted = self.checker.deleted
        self.on_entry: Callable[[str, int, str], None] = lambda session, index, kind: None
        self.on_effect: Callable[[Process, e.Effect], None] = lambda process, effect: None
        self.handled = 0

    # --- lives ---------------------------------------------------------------------------------------------

    def _equip(self, process: Process) -> None:
        if process.misbehave:
            process.executor = MisbehavingExecutor(process.table, self.oracles, process.misbehave)
        else:
            process.executor = Executor(process.table, self.oracles, self.not_finite, all_honest=not self.has_liars)
        process.executor.weight_cache = process.weights
        process.model = ModelExecutor(
            process.table,
            self.oracles,
            process.snapshots,
            process.guarded,
            process.weights,
            self.not_finite,
            all_honest=not self.has_liars,
            misbehave=process.misbehave,
        )
        process.queued_microbatches.clear()
        process.computing_microbatch, process.closed_by = False, 0
        process.queue.clear()
        process.computing = False
        process.retained.clear()
        process.fail_next = 0

    def stop(self, process: Process, reason: str, slow: bool = False, flush: bool = False) -> None:
        if process.machine is None:
            return
        self.line(process, f"ends: {reason}")
        self.liveness.disturb()
        if slow:
            # After a power failure, some of the data without fsync is lost.
            for kept in (process.snapshots, process.guarded):
                for key in [key for key in kept if self.random.random() < 0.5]:
                    del kept[key]
                    process.destroyed.add(key)
        super().stop(process, reason, slow, flush)

    def _died(self, process: Process, slow: bool) -> None:
        self.servings.died(process, slow=slow)

    def pause(self, process: Process) -> None:
        if process.machine is not None:
            self.line(process, "is paused")
            process.paused = True

    def unpause(self, process: Process) -> None:
        """Deliver all delayed events at once, in their order."""
        if process.machine is None or not process.paused:
            return
        self.line(process, "goes on")
        process.paused = False
        backlog, process.backlog = process.backlog, []
        life = process.life
        for act in backlog:
            self.on(process, act, life)

    def shutdown(self, process: Process, reason: str) -> None:
        self.notify(process, e.Shutdown(reason=reason))

    # --- events --------------------------------------------------------------------------------------------

    def deliver(self, process: Process, event: e.Event) -> None:
        """Pass one event to the state machine and perform its effects. Raises :class:`Violation`."""
        if process.machine is None:
            return
        self.handled += 1
        period, count = process.handled_in
        process.handled_in = (self.now_us // _STORM_US, count + 1 if period == self.now_us // _STORM_US else 1)
        if count > STORM:
            raise self.blame(process, Violation("LiveAndCalm", f"a storm of events, the last is {brief(event)}"))
        self.line(process, "<-", event)
        try:
            self.checker.event(process, event)
            try:
                effects = process.machine.handle(e.Instant(self.local_s(process)), event)
            except Violation:
                raise
            except Exception as error:
                # This is a process boundary. The seed has found a bug of the state machine.
                text = f"{type(error).__name__}: {error} while handling {brief(event)}"
                raise Violation("NoException", text) from error
            for effect in effects:
                if process.machine is None:
                    return
                self._perform(process, effect)
        except Violation as violation:
            raise self.blame(process, violation) from violation.__cause__
        if process.machine is not None:
            self._arm(process)

    def blame(self, process: Process | None, violation: Violation) -> Violation:
        """Add the time and the process to a violation's message, unless it already has them, and return the violation."""
        if not str(violation).startswith("t="):
            violation.args = (f"t={self.now_us / 1e6:.6f} {process.name if process else 'world'}: {violation}",)
        return violation

    def _snapshot_held(self, holder: Process, session: SessionId) -> None:
        self.checker.readers.gets(holder, "a state to keep")
        self.liveness.on_snapshot_held(holder, session)

    def _created(self, key: str, data: bytes) -> None:
        if key.startswith("sessions/"):
            self.checker.created(key, data)
            self.checker.notify_entry(key, self.on_entry)

    # --- effects -------------------------------------------------------------------------------------------

    def _perform(self, process: Process, effect: e.Effect) -> None:
        self.line(process, "->", effect)
        self.checker.effect(process, effect)
        self.on_effect(process, effect)
        match effect:
            case e.Compute(task=task, what=what, worker=worker) if worker:
                if isinstance(what, tasks.Open) and process.model is not None:
                    process.model.use_kernels(process.capabilities, worker)
                self._run_model(process, task, what)
            case e.Compute(task=task, what=what):
                for handle in self._executor(process).handles(what):
                    process.table.get(handle)
                process.queue.append((task, what))
                self._compute(process)
            case e.Cancel(task=task):
                self._cancel(process, task)
            case e.Persist(key=key, data=data):
                self._persist(process, key, data)
            case e.Keep(id=id, session=session, handle=handle):
                self._keep(process, id, session, handle)
            case e.Retain(session=session, step=step, tensor=tensor):
                of_step = process.retained.setdefault(session, {}).setdefault(step, {})
                of_step[Sha256(tensor.digest or "")] = process.table.get(tensor.handle)
            case e.Settle(session=session, step=step):
                retained = process.retained.pop(session, {})
                if step is not None:
                    process.retained[session] = {s: tensors for s, tensors in retained.items() if s > step}
            case e.FetchRetained():
                self.data.fetch_retained(process, effect)
            case e.Serve(model=model):
                self.servings.serve(process, model)
            case e.ResizeCaches():
                self.servings.resize(process, effect)
            case e.StopServing(serving=serving, patience_s=patience_s):
                self.servings.stop(process, serving, patience_s)
            case e.Permit(serving=serving, tokens=tokens):
                self.servings.permit(process, serving, tokens)
            case e.DrawAgain():
                self.servings.draw_again(process, effect)
            case _:
                super()._perform(process, effect)

    @staticmethod
    def _executor(process: Process) -> Executor:
        assert process.executor is not None
        return process.executor

    def _compute(self, process: Process) -> None:
        """Start the next task of the process's worker thread, which runs tasks in order, one at a time."""
        if process.computing or not process.queue:
            return
        process.computing = True
        task, what = process.queue.popleft()
        low, high = self._compute_us
        delay = int(self.random.randint(low, high) * process.speed)

        def finish() -> None:
            process.computing = False
            event: e.Event
            executor = self._executor(process)
            try:
                for handle in executor.handles(what):
                    process.table.get(handle)
                if process.fail_next > 0:
                    process.fail_next -= 1
                    raise KernelError("injected failure")
                self.checker.computing(process, what)
                event = e.Computed(task=task, result=executor.execute(what))
            except KernelError as error:
                executor.failed(what)
                event = e.ComputeFailed(task=task, reason=str(error))
            except Violation as violation:
                raise self.blame(process, violation) from None
            self.checker.held(process)
            self._compute(process)
            self.post(self.random.randint(0, 300), process, event)

        self.after(delay, finish, process)

    def _run_model(self, process: Process, task: int, what: Any) -> None:
        """Schedule a data-parallel task. Microbatches run one at a time; other tasks run concurrently with them, in order."""
        if isinstance(what, tasks.Microbatch):
            process.queued_microbatches.append((task, what))
            self._model_microbatch(process)
        else:
            self.after(1, lambda: self._finish_model_task(process, task, what), process)

    def _model_microbatch(self, process: Process) -> None:
        if process.computing_microbatch or not process.queued_microbatches:
            return
        process.computing_microbatch = True
        task, what = process.queued_microbatches.popleft()

        def finish() -> None:
            process.computing_microbatch = False
            self._finish_model_task(process, task, what)
            self._model_microbatch(process)

        self.after(int(self.random.randint(*self._compute_us) * process.speed), finish, process)

    def _finish_model_task(self, process: Process, task: int, what: Any) -> None:
        assert process.model is not None
        event: e.Event
        if isinstance(what, tasks.Close):
            process.closed_by = task
        try:
            if task < process.closed_by:
                raise KernelError("no session is open here")
            if process.fail_next > 0 and isinstance(what, tasks.Microbatch):
                process.fail_next -= 1
                raise KernelError("injected failure")
            event = e.Computed(task=task, result=process.model.execute(what))
            if isinstance(what, tasks.UpdateModel):
                self.checker.updated(process.model.session, what.step)
        except KernelError as error:
            event = e.ComputeFailed(task=task, reason=str(error))
        except Violation as violation:
            raise self.blame(process, violation) from None
        self.post(self.random.randint(0, 300), process, event)

    def _cancel(self, process: Process, task: int) -> None:
        waiting = [entry for entry in process.queue if entry[0] == task]
        if waiting:
            process.queue.remove(waiting[0])
            self.post(0, process, e.ComputeFailed(task=task, reason="cancelled"))

    def _persist(self, process: Process, key: str, data: bytes) -> None:
        """Make a write durable at a random time. A crash before that may lose it."""
        life = process.life
        lands_late = self.random.random() < 0.3
        fails = self.random.random() < 0.002 and self._disks_fail

        def land() -> None:
            if process.life != life:
                if lands_late:
                    process.home[key] = data
                return
            if fails:
                self.checker.causes += 1  # The ticket is refused then.
                self.liveness.disturb()
            else:
                process.home[key] = data
            event = e.PersistFailed(key=key, reason="no space left on device") if fails else e.Persisted(key=key)
            self.post(self.random.randint(0, 2_000), process, event)

        self.at_us(self.now_us + self.random.randint(200, 20_000), land)

    def _keep(self, process: Process, id: int, session: SessionId, handle: Any) -> None:
        state = process.table.get(handle)
        assert isinstance(state, State)
        fails = (self.random.random() < 0.005 and self._disks_fail) or process.full
        data = state.to_bytes()
        sha256 = sha256_of(data)

        def land() -> None:
            process.table.release(handle)
            if fails:
                self.liveness.disturb()
                self.deliver(process, e.TransferFailed(id=id, reason="no space left on device"))
            else:
                process.snapshots[session, sha256] = data
                self.deliver(process, e.Kept(id=id, sha256=sha256, size_bytes=len(data)))

        self.after(self.random.randint(*self._keep_us), land, process)
