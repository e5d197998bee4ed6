"""Checks the invariants (see docs/design/simulator.md) at process boundaries: events, effects, and durable data.

The sibling modules ``worker`` (VersionRule, UpdateOnce), ``client`` (ClientView) and ``tensors`` (reference counts) check the others.
"""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Collection, Coroutine, Mapping, Sequence
from typing import Any

from dcnr.community.trust.receipts import StepReceipt
from dcnr.devtools.sim import releases
from dcnr.devtools.sim.compute import Oracle
from dcnr.devtools.sim.liveness import LivenessChecker
from dcnr.devtools.sim.process import Process
from dcnr.devtools.sim.prompt_reports import ReportChecker
from dcnr.devtools.sim.questions import QuestionsChecker
from dcnr.devtools.sim.readers import ReadersChecker
from dcnr.devtools.sim.store import Store
from dcnr.devtools.sim.timeline import Timeline
from dcnr.devtools.sim.violation import Violation
from dcnr.errors import ProtocolError
from dcnr.ids import AUDIT, SERVING, SHARED, PeerId, SessionId, Sha256, VNodeId, is_temporary, sha256_of
from dcnr.model.int8_base import INT8_CLASS
from dcnr.model.recipe.recipe import LORA_INT8, Recipe
from dcnr.orchestrator.phase import Phase, allowed
from dcnr.orchestrator.steps.step import done_before
from dcnr.pnode.fence import FENCE
from dcnr.pnode.tasks import Backward, Forward, Task, Update
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Compute, Effect, Emit, Event, Handle, Received, Respond, Send, Shutdown, StoreCreate
from dcnr.protocol.machine.flow import Flow, Sleep
from dcnr.protocol.messages import Direction
from dcnr.protocol.ranges import Ranges
from dcnr.protocol.session.audit_facts import ENDLESS, within
from dcnr.protocol.session.checkpoint import CheckpointManifest
from dcnr.protocol.session.events import KINDS
from dcnr.protocol.session.log import (
    PLACING,
    RESUMING,
    Base,
    Entry,
    Kind,
    SessionState,
    apply_entry,
    manifest_key,
    object_key,
)
from dcnr.protocol.session.notices import NOTICES
from dcnr.protocol.session.record import Record
from dcnr.protocol.session.release import weights_key

OnEntry = Callable[[str, int, str], None]
_ANSWER_US = 1_000_000
"""Quiet time after the last session and fault, until the checker notes what each remaining flow awaits. One that never moves on is stuck."""


class WorldChecker:
    """Checks the invariants that span sessions or processes, and owns the checker of each session. Methods raise :class:`Violation`."""

    def __init__(self, world: Timeline, store: Store, liveness: LivenessChecker, oracles: Sequence[Oracle]) -> None:
        self._world = world
        self._liveness = liveness
        self._reports = ReportChecker()
        self.readers = ReadersChecker(world, liveness)
        liveness.may_read = self.readers.may_read
        self.causes = 0
        """Budget of rollbacks per session that the injected faults justify. Losing an owner adds none, because its hosts continue."""
        self._spared: list[tuple[Process, int, float]] = []
        """Faults that justify rollbacks only if a session comes to need their PNode: the PNode, the number of rollbacks, the fault's end."""
        self.wrong = 0
        """Number of tensors, losses and states that differ from the reference run's. They are only tolerated if a PNode lies on purpose."""
        self.wrong_at_end = 0
        """Number of wrong values in the sessions' last committed checkpoints."""
        self.quarantined: dict[str, int] = {}
        """Names of the quarantined PNodes, each with the newest training step that had begun by then, to measure how soon liars are caught."""
        self.certified: set[PeerId] = set()
        """The trusted PNodes."""
        self.questions = QuestionsChecker(world, liveness, self.certified)
        self.corrections = 0
        """Number of rollbacks caused by results that were wrong or could not be audited."""
        self.recomputed = 0
        """Number of states and tensors that auditors have computed again."""
        self.sessions = [SessionChecker(world, store, self, oracle) for oracle in oracles]
        self._by_seed = {oracle.recipe.seed: each for oracle, each in zip(oracles, self.sessions, strict=True)}
        self._by_id: dict[str, SessionChecker] = {}
        self._frames: dict[tuple[str, int, Handle], m.TensorFrame] = {}
        """Tensor messages that PNodes have received and no compute task has consumed yet, by process name, restart counter and handle."""
        self._age: dict[SessionChecker, tuple[float, str]] = {}
        """Sort key of each session by creation time, oldest first."""
        self._waiting: dict[SessionChecker, tuple[str, int]] = {}
        """Sessions that wait for a placement, with the process name and restart counter of their owner."""
        self._overtaken: dict[SessionChecker, SessionChecker] = {}
        """Waiting sessions, each with a younger one that waited too and was placed first, to check that older sessions have priority."""
        self._waited: dict[bytes, frozenset[SessionChecker]] = {}
        """Sessions that were waiting when each log entry was decided, which may be long before it is durable."""
        self._calm_us = -1
        self._awaited: dict[Flow[object], object] = {}
        """The object that each flow was awaiting shortly after all sessions and faults had ended."""

    def report_mismatch(self, text: str, invariant: str = "Oracle") -> None:
        """Report a value that differs from the oracle's: a violation, unless a PNode misbehaves on purpose."""
        if not self._world.has_liars:
            raise Violation(invariant, text)
        self.wrong += 1

    def struck(self, pnode: Process, causes: int, lasts_us: float) -> None:
        """Add ``causes`` to the rollback budget for a PNode's fault. In a contributor, or in one of two updaters, the fault counts only if
        a session comes to depend on the PNode while it lasts."""
        if causes:
            self._spared.append((pnode, causes, self._world.now_us + lasts_us))
            self._charge()

    def _charge(self) -> None:
        self._spared = [spared for spared in self._spared if self._world.now_us < spared[2]]
        affected = {pnode.peer for pnode, _, _ in self._spared}
        needed = {peer for peer in affected if any(each.needs(peer, affected) for each in self.sessions)}
        self.causes += sum(causes for pnode, causes, _ in self._spared if pnode.peer in needed)
        self._spared = [spared for spared in self._spared if spared[0].peer not in needed]

    def of(self, session: str) -> SessionChecker:
        """Return the checker of a session whose record is stored."""
        if session not in self._by_id:
            raise Violation("LogLinear", f"there is no session {session}")
        return self._by_id[session]

    def created(self, key: str, data: bytes) -> None:
        """Check a session's record or log entry that has become durable in the store."""
        if key.endswith("/record.json"):
            session, record = SessionId(key.split("/")[1]), Record.from_bytes(data)
            checker = self._by_seed.get(record.recipe.seed)
            if checker is None or checker in self._age:
                raise Violation("LogLinear", f"a second session {session} has the recipe of seed {record.recipe.seed}")
            self._by_id[session] = checker
            self._age[checker] = record.age
        elif "/log/" in key:
            session = SessionId(key.split("/")[1])
            checker = self.of(session)
            checker.session = session
            checker.created(key, data)
            self._charge()
            self._liveness.entry(session, checker.log[-1], checker.oracle.recipe)
            self._on_waiting_ended(checker, self._waited.pop(data, frozenset()))

    # --- the older first -----------------------------------------------------------------------------------

    def _on_waiting(self, process: Process, checker: SessionChecker) -> None:
        """Check OlderFirst: of two sessions that wait at one orchestrator, the older one is placed first if both could be."""
        other = self._overtaken.pop(checker, None)
        # The owner remembers a refusal for up to 1.5 times this long, by its own clock and from when it arrives.
        refused_us = self._world.limits.recover_wait_s * 1.6e6
        was_refused = self._world.now_us - checker.refused_us <= refused_us
        alike = other is not None and _fits_instead(checker.oracle.recipe, other.oracle.recipe)
        if other is not None and alike and not was_refused and other not in self._waiting:
            raise Violation(
                "OlderFirst", f"session {checker.session} waits while the younger {other.session} is placed"
            )
        self._waiting[checker] = (process.name, process.life)

    def _on_waiting_ended(self, checker: SessionChecker, waited: Collection[SessionChecker]) -> None:
        """Record that a session was placed, has ended, or has a new owner. ``waited``: the sessions that waited when this was decided."""
        where = self._waiting.pop(checker, None)
        self._overtaken.pop(checker, None)
        for other, there in self._waiting.items():
            older = other in waited and self._age[other] < self._age[checker]
            if where == there and checker.log[-1].kind in PLACING and older:
                self._overtaken[other] = checker

    # --- processes -----------------------------------------------------------------------------------------

    def phase(self, session: str, old: Phase, new: Phase) -> None:
        """Check PhaseOrder: a session only makes the phase transitions that the table allows."""
        if not allowed(old, new):
            raise Violation("PhaseOrder", f"session {session} is {new} after {old}")

    def notify_entry(self, key: str, notify: OnEntry) -> None:
        if "/log/" in key:
            session = key.split("/")[1]
            log = self.of(session).log
            notify(session, len(log), log[-1].kind.value)

    def deleted(self, key: str) -> None:
        session = key.split("/")[1] if key.startswith("sessions/") else SERVING
        if not is_temporary(session) and not session.endswith(SHARED):
            self.of(session).deleted(key)

    def event(self, process: Process, event: Event) -> None:
        self._reports.event(process, event)
        self.readers.event(process, event)
        self.questions.event(process, event)
        if not isinstance(event, Received):
            if isinstance(event, Shutdown) and process.role == "pnode":
                self._liveness.on_shutdown(process)
            return
        message = event.message
        if isinstance(message, m.TensorFrame):
            self._frames[process.name, process.life, message.tensor.handle] = message
        elif isinstance(message, m.Done | m.ReportBatch) and process.role == "orchestrator":
            if not is_temporary(message.session):
                for done in (message,) if isinstance(message, m.Done) else message.done:
                    self.of(message.session).done(done)
        elif isinstance(message, m.Receipt) and message.session.startswith(AUDIT):
            claim = StepReceipt.from_bytes(message.receipt.body)
            self.recomputed += len(claim.states) + sum(map(len, claim.sent.values()))
        elif isinstance(message, m.MoveRefused):
            self._liveness.move_refused(process, message.session)
        elif isinstance(message, m.Drain):
            self._liveness.drain(process, on=message.on)

    def effect(self, process: Process, effect: Effect) -> None:
        self.readers.effect(process, effect)
        match effect:
            case Send(message=m.Heartbeat() as beat):
                self._liveness.heartbeat(process, beat)
            case Send(message=m.ServeModel()):
                pass  # The weights of a release belong to no session.
            case Send(message=message):
                session = getattr(message, "session", SERVING)
                if not is_temporary(session):
                    self.of(session).sent(process, message)
                    self._liveness.sent(process, message)
                if isinstance(message, m.Contribution):
                    self._reports.sent(process, message)
            case StoreCreate(key=key, data=entry) if "/log/" in key:
                self._waited.setdefault(entry, frozenset(self._waiting))
            case Compute(what=Forward() | Backward() as task):
                self._consumed(process, task)
            case Emit(kind=kind, data=data) if process.role == "orchestrator" and (wrong := _untyped(kind, data)):
                raise Violation("ClientView", f"event {kind}: {wrong}")
            case Emit(kind="corrected"):
                self.causes += 1  # A PNode has lost what its auditor needs.
                self.corrections += 1
            case Emit(kind="waiting", session=session, data=data) if session is not None:
                if not data["reason"]:
                    raise Violation("ClientView", f"session {session} waits without a reason")
                self._on_waiting(process, self.of(session))
            case Emit(kind="command_refused", data=data) if data["reason"].startswith("it is not an orchestrator"):
                # A failed attempt to connect was reported after the link had been opened from the other end.
                if all(p.peer != data["peer"] for p in self._world.processes if p.role == "orchestrator"):
                    raise Violation("CommandFence", f"{data['peer']} commands {process.name}")
            case Emit(kind="command_refused" | "charter_refused", data=data):
                raise Violation(
                    "CommandFence", f"{process.name} does not obey an orchestrator of the charter: {data['reason']}"
                )
            case Emit(kind="quarantined", data=data) if process.role == "orchestrator":
                self._quarantined(data["peer"], data["reason"])
            case Emit(kind="move_given_up", session=session) if session is not None:
                self._liveness.move_given_up(session)
            case Respond(message=m.EventRecord(kind="step_done") as record):
                self.of(record.session).on_step_reported(process, int(json.loads(record.data)["step"]))

    def _quarantined(self, peer: str, reason: str) -> None:
        """Check Honest: only a PNode that misbehaves is quarantined."""
        accused = next(process for process in self._world.processes if process.peer == peer)
        if not accused.misbehave:
            raise Violation("Honest", f"{accused.name} is in quarantine: {reason}")
        opened = max((checker.opened for checker in self.sessions), default=0)
        self.quarantined.setdefault(accused.name, opened)

    def _consumed(self, process: Process, task: Forward | Backward) -> None:
        """Check FrameFence: every frame that a task consumes was addressed to this session, placement and process incarnation."""
        segment = task.segment
        if isinstance(task, Forward):
            if not task.training:
                return
            refs = dict(zip(segment.in_edges, task.inputs, strict=False))
            direction = Direction.FORWARD
        else:
            refs = dict(zip(segment.grads_in, task.grads, strict=True))
            direction = Direction.BACKWARD
        assert process.executor is not None
        checker = self._by_seed[process.executor.oracle_of(task).recipe.seed]
        current = checker.ticket.get((process.name, process.life), 0)
        for edge, ref in refs.items():
            frame = self._frames.pop((process.name, process.life, ref.handle), None)
            if frame is None:
                continue
            if frame.session != checker.session:
                raise Violation("FrameFence", f"{frame} is consumed in session {checker.session}")
            expected = (edge, direction, task.step, task.microbatch)
            if (frame.edge, frame.direction, frame.step, frame.microbatch) != expected:
                raise Violation("FrameFence", f"{frame} is consumed as {edge} {task.step}/{task.microbatch}")
            if frame.target_incarnation != process.incarnation:
                raise Violation("FrameFence", f"a frame for {frame.target_incarnation} is consumed")
            if frame.target_instance != current or frame.source_instance != current:
                raise Violation(
                    "FrameFence",
                    f"a frame from instance {frame.source_instance} to {frame.target_instance} is consumed in {current}",
                )

    def computing(self, process: Process, task: Task) -> None:
        """Record the weight versions that a successful compute task produces."""
        if isinstance(task, Update):
            versions = self._by_seed[task.recipe.seed].versions
            for vnode, _ in task.states:
                versions[vnode] = max(versions.get(vnode, 0), task.step)

    def updated(self, session: SessionId, step: int) -> None:
        """Record that a data-parallel worker process has applied the optimizer step ``step``."""
        versions = self.of(session).versions
        for vnode in self.of(session).oracle.kernels.updated:
            versions[vnode] = max(versions.get(vnode, 0), step)

    def held(self, process: Process) -> None:
        if process.table.held_bytes > process.capabilities.memory_bytes:
            raise Violation(
                "BoundedConserved", f"{process.table.held_bytes} bytes held of {process.capabilities.memory_bytes}"
            )

    def calm(self, since_us: int) -> None:
        """Record what each flow awaits, to find stuck ones, once all sessions have ended and no fault has occurred since ``since_us``."""
        if since_us != self._calm_us and self._world.now_us >= since_us + _ANSWER_US:
            self._calm_us = since_us
            self._awaited = {flow: _awaited_by(flow) for _, flow in self._flows()}

    def _flows(self) -> list[tuple[Process, Any]]:
        return [(p, flow) for p in self._world.live_processes() for flow in getattr(p.machine, "flows", ())]

    def stuck_flows(self) -> list[tuple[Process, Any]]:
        """Return the flows that have made no progress since :meth:`calm` recorded them. Their reply may still be in flight."""
        return [
            (process, flow)
            for process, flow in self._flows()
            if self._awaited.get(flow) is (awaited := _awaited_by(flow)) and not isinstance(awaited, Sleep)
        ]

    def _check_wrong_result(self, checker: SessionChecker) -> None:
        """Check NoWrongStep for a session with a wrong last checkpoint: a liar was never caught, or the log doubts the wrong step."""
        facts = checker.state.audits
        liars = [process for process in self._world.processes if process.misbehave]
        caught = all(facts.suspects(liar.peer) or liar.name in self.quarantined for liar in liars)
        first, last = checker.went_wrong or (1, checker.state.newest().step)
        if checker.state.status == "finished" and (
            facts.pending or (caught and not within(facts.doubtful(last), first, last))
        ):
            raise Violation("NoWrongStep", f"one of the steps {first} to {last} is wrong, although the log has {facts}")

    def at_end(self) -> None:
        """Run the final checks: the last checkpoints are restorable, and no snapshot, flow or handle has leaked."""
        wrong = self.wrong
        for checker in self.sessions:
            checker.check_marks()
            if checker.state.commits:
                before = self.wrong
                checker.restorable(checker.state.commits[-1])
                if self.wrong > before:
                    self._check_wrong_result(checker)
                self.wrong_at_end = self.wrong - wrong
            kept = [p.name for p in self._world.live_processes() if any(s == checker.session for s, _ in p.guarded)]
            holders_were_told = (
                checker.state.status == "finished"
                and checker.acquires == 1
                and all(p.boot == 1 for p in self._world.processes)
            )
            if kept and holders_were_told:
                raise Violation("ShelfBounded", f"{kept} keep states of session {checker.session}, which is finished")
        for process, flow in self.stuck_flows():
            raise Violation(
                "BoundedConserved", f"{process.name} waits in {flow.__qualname__} for an answer that does not come"
            )
        for process in self._world.live_processes():
            held = process.table.live()
            if held:
                raise Violation("BoundedConserved", f"{process.name} still holds {held[:5]} ({len(held)} in all)")


def _fits_instead(older: Recipe, younger: Recipe) -> bool:
    """Whether the older of two simulated sessions of one model needs no more memory than the younger."""
    return older.rows == younger.rows and older.delay <= younger.delay


def _awaited_by(flow: Any) -> object:
    """Return the innermost object that a flow is awaiting."""
    while isinstance(flow, Coroutine):
        flow = flow.cr_await  # type: ignore[attr-defined]
    return flow.gi_frame.f_locals["self"]


class SessionChecker:
    """Checks the invariants of one session. Methods raise :class:`Violation`."""

    def __init__(self, world: Timeline, store: Store, parent: WorldChecker, oracle: Oracle) -> None:
        self._world = world
        self._store = store
        self._parent = parent
        self.oracle = self._oracle = oracle
        self.log: list[Entry] = []
        self.state = SessionState()
        self.session: SessionId | None = None
        """The session's id; ``None`` until its first log entry is durable."""
        self.manifests: dict[Sha256, CheckpointManifest] = {}
        self.rollbacks = 0
        self._reported_step = 0
        """The newest step that was reported to clients."""
        self._begun_step = 0
        """The newest step that was begun in the session's current placement, or that of the snapshot from which it starts."""
        self.marks_used = 0
        """Number of rollbacks to a peer snapshot, as opposed to a checkpoint in the store."""
        self._no_room = 0
        """Number of tickets that were refused because another session uses the memory. Each costs a placement, but no step."""
        self.refused_us = -math.inf
        """Time at which a PNode last refused a ticket of the session. The owner then backs off from that PNode."""
        self._acquires: dict[int, Entry] = {}
        self._placements: dict[int, SessionState] = {}
        self._accepted_epoch: dict[str, int] = {}
        self.ticket: dict[tuple[str, int], int] = {}
        """Placement instance of the newest ticket that each PNode has accepted, by process name and restart counter."""
        self._open: dict[tuple[int, int], set[int]] = {}
        self._open_instance = 0
        self._done_before: dict[int, frozenset[int]] = {}
        self.opened = 0
        """The newest pipeline step of the session for which the owner has started a microbatch."""
        self.versions: dict[VNodeId, int] = {}
        self._gathered = 0
        """Instance of the session's newest placement whose updaters were asked to publish weights."""
        self._working = 0
        """Instance of the newest placement in which contributors got microbatches. From then on, only losing all updaters costs a rollback."""
        self.went_wrong: tuple[int, int] | None = None
        """The first and last step between the newest right checkpoint and the wrong one after it, if the session descends from that."""
        self._exposed: Ranges = ()
        """The surviving steps that an untrusted or lying PNode may have computed. The log does not name contributors."""
        self._participants: set[PeerId] = set()
        self._former: set[PeerId] = set()
        """The participants before a takeover or resumption, after which the owner does not know their steps."""

    def needs(self, peer: PeerId, affected: Collection[PeerId]) -> bool:
        """Whether losing ``peer`` may cost a rollback while the PNodes in ``affected`` have faults."""
        state = self.state
        if not state.data_parallel:
            return True
        updaters = {spot.peer for spot in (*state.placement.values(), *state.standbys.values())}
        if self._working != state.instance:
            return peer in updaters or any(peer == keeper.peer for each in state.keepers.values() for keeper in each)
        return peer in updaters and updaters.issubset(affected)

    # --- the log and the store -----------------------------------------------------------------------------

    def created(self, key: str, data: bytes) -> None:
        """Check a log entry that has become durable, and apply it to the session state."""
        number = int(key.rsplit("/", 1)[-1])
        if number != len(self.log) + 1:
            raise Violation("LogLinear", f"entry {number} became durable after entry {len(self.log)}")
        try:
            entry = Entry.from_bytes(data)
            if entry.index != number:
                raise ProtocolError(f"entry {number} says it is {entry.index}")
            after = apply_entry(self.state, entry)
        except ProtocolError as error:
            raise Violation("LogLinear", str(error)) from error
        if entry.kind is not Kind.ACQUIRE:
            newest = self._acquires[max(self._acquires)] if self._acquires else None
            if newest is None or newest.author != entry.author or int(entry.epoch) != int(newest.index):
                raise Violation("LogLinear", f"entry {number} ({entry.kind}) is not by the owner of the newest Acquire")
        self.log.append(entry)
        before, self.state = self.state, after
        if entry.kind in (Kind.ACQUIRE, *RESUMING):
            self._former |= self._participants
        match entry.kind:
            case Kind.ACQUIRE:
                self._acquires[entry.index] = entry
                if before.owner != entry.author:  # It cannot know of steps that an earlier rollback has withdrawn.
                    self._reported_step = min(self._reported_step, self._begun_step)
            case Kind.PLACE | Kind.ROLLBACK | Kind.MOVE:
                self._placed(entry)
            case Kind.COMMIT:
                self._committed(before)
            case Kind.INVALIDATE:  # Clients are told that the later steps are discarded.
                self._reported_step = min(self._reported_step, after.newest().step)

    def _placed(self, entry: Entry) -> None:
        if entry.kind is Kind.ROLLBACK:
            self.rollbacks += 1
            causes = self._parent.causes + self._no_room
            # A PNode that misbehaves may have less memory than it announced, and what it has done is undone when it is found.
            if self.rollbacks > causes and not self._world.has_liars:
                raise Violation("LiveAndCalm", f"rollback {self.rollbacks} after {causes} faults that may cost one")
        # After a wrong result, steps that were already reported are recomputed.
        if entry.kind is Kind.MOVE and self.state.base.step < self._reported_step and not self._world.has_liars:
            raise Violation("LiveAndCalm", f"Move at {entry.index} withdraws steps after {self.state.base.step}")
        missing = [v for v in self._oracle.model.order if v not in self.state.placement]
        if missing:
            raise Violation("LogLinear", f"{entry.kind} at {entry.index} does not place {missing}")
        classes = {spot.numeric_class for spot in (*self.state.placement.values(), *self.state.standbys.values())}
        if self._oracle.recipe.int8_base and classes != {INT8_CLASS}:
            raise Violation("OneClass", f"{entry.kind} at {entry.index} names the numeric classes {sorted(classes)}")
        if self.state.base.manifest is not None and self.state.base.manifest not in self.manifests:
            self._check_peer_snapshot(self.state.base)
        self._placements[entry.index], self._begun_step = self.state, self.state.base.step
        self._track_exposure()

    def _track_exposure(self) -> None:
        """Forget the steps that a new placement discards, and record who may compute its own."""
        state, processes = self.state, self._world.processes
        base = state.base.step
        if self.went_wrong and self.went_wrong[1] > base:
            self.went_wrong = None
        peers = {spot.peer for spot in (*state.placement.values(), *state.standbys.values())}
        if state.data_parallel:
            peers = {process.peer for process in processes if process.role == "pnode"}
        self._participants |= peers
        self._exposed = within(self._exposed, 1, base)
        if not peers <= self._parent.certified - {process.peer for process in processes if process.misbehave}:
            self._exposed += ((base + 1, ENDLESS),)

    def check_marks(self) -> None:
        """Check NoInventedMark: every doubtful range has a step that an untrusted or lying PNode has computed."""
        facts = self.state.audits
        for first, last in facts.doubtful(self.state.newest().step) if not facts.pending else ():
            unknown = first == 1 and any(map(facts.suspects, self._former))
            if not unknown and not within(self._exposed, first, last):
                raise Violation("NoInventedMark", f"trusted PNodes computed the marked steps {first} to {last}")

    def _check_peer_snapshot(self, base: Base) -> None:
        """Check that the peer snapshot that a placement loads is newer than all checkpoints, is held by PNodes, and equals the oracle's."""
        assert self.session is not None
        assert base.manifest is not None
        data = self._store.objects.get(manifest_key(self.session, base.manifest))
        if data is None or base.step <= self.state.newest().step:
            raise Violation("CheckpointAtomic", f"base {base} is no commit and no newer manifest")
        manifest = _parse_manifest(data, base.manifest)
        newest = self.state.newest()
        for vnode in self._oracle.kernels.stateful:
            version = self._oracle.version(vnode, base.step)
            expected = self._oracle.stored(vnode, base.step).to_bytes()
            stored = manifest.states.get(vnode)
            if stored is None:
                if vnode in self._oracle.kernels.updated:
                    raise Violation("CheckpointAtomic", f"base {base} has no state of {vnode}")
                continue
            # A VNode that is never updated may have the object of the release with which the session began.
            released = () if vnode in self._oracle.kernels.updated else (releases.weights(self._oracle)[vnode],)
            if stored.sha256 not in (sha256_of(each) for each in (expected, *released)) or stored.version != version:
                self._parent.report_mismatch(f"state of {vnode} in base {base} is not the oracle's")
            key = (self.session, stored.sha256)
            holders = [p for p in self._world.processes if key in p.snapshots or key in p.guarded]
            # A removal may overtake the entry that names its PNode.
            holders += [p for p in self._world.processes if p.peer in self._parent.readers.doomed]
            keepers = {(keeper.peer, keeper.incarnation) for keeper in self.state.keepers.get(vnode, ())}
            # So may the power failures of all keepers.
            losers = {process.peer for process in self._world.processes if key in process.destroyed}
            destroyed = bool(keepers) and all(peer in losers for peer, _ in keepers)
            if vnode in self._oracle.kernels.updated and not holders and not destroyed:
                raise Violation("CheckpointAtomic", f"nobody keeps the state of {vnode} of base {base}")
            for process in self._world.live_processes():
                if (process.peer, process.incarnation) in keepers and process not in holders:
                    raise Violation(
                        "CheckpointAtomic", f"{process.name} has deleted the state of {vnode} of base {base}"
                    )
        if manifest.losses != tuple((t, self._oracle.loss(t)) for t in range(newest.step + 1, base.step + 1)):
            self._parent.report_mismatch(f"losses of base {base} are {manifest.losses}")
        self.marks_used += 1

    @property
    def acquires(self) -> int:
        """Number of ``Acquire`` entries in the session's log, by each of which an orchestrator became its owner or renewed that."""
        return len(self._acquires)

    def _committed(self, before: SessionState) -> None:
        """Check that all objects of a commit exist, are undamaged, and equal the oracle's."""
        assert self.session is not None
        base = self.state.commits[-1]
        assert base.manifest is not None
        objects = self._store.objects
        data = objects.get(manifest_key(self.session, base.manifest))
        if data is None:
            raise Violation("CheckpointAtomic", f"Commit({base.step}) names a manifest that is not stored")
        manifest = _parse_manifest(data, base.manifest)
        self.manifests[base.manifest] = manifest
        wrong = self._parent.wrong
        self.restorable(base)
        steps_since = self.went_wrong or (before.newest().step + 1, base.step)
        self.went_wrong = steps_since if self._parent.wrong > wrong else None
        for vnode, stored in manifest.states.items():
            moved = vnode in self._oracle.kernels.updated
            if moved and stored.instance != before.instance:
                raise Violation(
                    "CheckpointAtomic",
                    f"{vnode} of Commit({base.step}) is of instance {stored.instance}, not {before.instance}",
                )
        previous = before.newest()
        if manifest.previous is not None and manifest.previous not in self.manifests:
            raise Violation("CheckpointAtomic", f"manifest {base.step} names an unknown previous one")
        steps = [s for s, _ in manifest.losses]
        if manifest.previous == previous.manifest and steps != list(range(previous.step + 1, base.step + 1)):
            raise Violation("CheckpointAtomic", f"manifest {base.step} after {previous.step} has losses of {steps}")
        for step, loss in manifest.losses:
            if loss != self._oracle.loss(step):
                self._parent.report_mismatch(
                    f"loss of step {step} in a manifest is {loss!r}, not {self._oracle.loss(step)!r}"
                )

    def restorable(self, base: Base) -> None:
        """Check that all objects of a commit, except those damaged by a fault, exist and equal the oracle's states."""
        assert self.session is not None
        assert base.manifest is not None
        manifest = self.manifests[base.manifest]
        if sorted(manifest.states) != sorted(self._oracle.kernels.stateful):
            raise Violation("CheckpointAtomic", f"manifest {base.step} has states of {sorted(manifest.states)}")
        for vnode, stored in manifest.states.items():
            key = object_key(self.session, stored.sha256)
            if key in self._store.damaged:
                continue
            frozen = vnode in self._oracle.model.frozen
            if frozen and key in self._store.objects:
                raise Violation("Frozen", f"the session has stored the weights of {vnode} again")
            data = self._store.objects.get(weights_key(stored.sha256) if frozen else key)
            if data is None or sha256_of(data) != stored.sha256:
                raise Violation("CheckpointAtomic", f"state of {vnode} in Commit({base.step}) is missing or damaged")
            version = self._oracle.version(vnode, base.step)
            expected = self._oracle.stored(vnode, base.step).to_bytes()
            if data != expected or stored.version != version:
                self._parent.report_mismatch(f"state of {vnode} in Commit({base.step}) is not the oracle's: {data!r}")

    def deleted(self, key: str) -> None:
        """Check that no object of a valid commit or of the base is deleted, unless the session is."""
        assert self.session is not None
        if self.state.status == "deleted":
            return
        for base in (*self.state.commits, self.state.base):
            if base.manifest is None or base.manifest not in self.manifests:
                continue
            names = {object_key(self.session, s.sha256) for s in self.manifests[base.manifest].states.values()}
            if key in names or key == manifest_key(self.session, base.manifest):
                raise Violation("CheckpointAtomic", f"{key} of Commit({base.step}) is deleted")

    # --- processes -----------------------------------------------------------------------------------------

    def done(self, message: m.Done) -> None:
        """Record a ``Done`` report at the orchestrator, and close its microbatch once all segments are done."""
        if message.instance == self._open_instance:
            done = self._open.get((message.step, message.microbatch))
            if done is not None:
                done |= {message.segment, *self._done_before.get(message.segment, ())}
                if len(done) == len(self._done_before):
                    del self._open[message.step, message.microbatch]

    def on_step_reported(self, orchestrator: Process, step: int) -> None:
        """Check ClientView: a step is only reported to a client after all VNodes have applied its update."""
        # The owner cannot know what a deposed one still reports.
        if self.state.owner is not None and self.state.owner.peer == orchestrator.peer:
            self._reported_step = max(self._reported_step, step)
        behind = [v for v in self._oracle.kernels.updated if self.versions.get(v, 0) < step]
        if behind:
            raise Violation("ClientView", f"StepDone({step}) while {behind} have not updated")

    def sent(self, process: Process, message: Any) -> None:
        for each in message.reports() if isinstance(message, m.ReportBatch) else (message,):
            self._check_references(each)
            self._sent(process, each)

    def _check_references(self, message: Any) -> None:
        """Check that the log entries to which a message refers are durable."""
        epoch = getattr(message, "epoch", None)
        if epoch is not None and epoch not in self._acquires:
            raise Violation("LogLinear", f"{type(message).__name__} names epoch {epoch}, no durable Acquire")
        for name in ("instance", "source_instance", "target_instance"):
            instance = getattr(message, name, None)
            if instance is not None and instance not in self._placements and not isinstance(message, m.Adopted):
                raise Violation("LogLinear", f"{type(message).__name__} names {name} {instance}, not durable")

    def _sent(self, process: Process, message: Any) -> None:
        oracle = self._oracle
        if isinstance(message, m.OpenMicrobatch | m.Work):
            self._begun_step = max(self._begun_step, message.step)
        computes = isinstance(message, m.TicketAnswer | m.Contribution)
        if computes and oracle.recipe.int8_base and LORA_INT8 not in process.capabilities.features:
            raise Violation("OneClass", "a PNode without native kernels was asked to compute")
        match message:
            case m.TensorFrame():
                oracle.state(message.step)
                key = (message.edge, message.direction, message.step, message.microbatch)
                if message.tensor.digest != oracle.tensors[key]:
                    self._parent.report_mismatch(
                        f"frame {key} carries {message.tensor.digest}, not {oracle.tensors[key]}"
                    )
            case m.Loss():
                oracle.state(message.step)
                expected = oracle.losses[message.vnode, message.step, message.microbatch]
                if message.loss != expected:
                    self._parent.report_mismatch(f"{message} is not {expected!r}")
            case m.StepSummaries():
                oracle.state(message.step)
                for s in message.summaries:
                    if s.grad_sq != oracle.grad_squares[s.vnode, message.step]:
                        self._parent.report_mismatch(f"{s} of step {message.step} is not the oracle's")
            case m.StepClose():
                oracle.state(message.step)
                if message.grad_scale != oracle.scales[message.step]:
                    self._parent.report_mismatch(
                        f"StepClose({message.step}) has {message.grad_scale!r}, not {oracle.scales[message.step]!r}"
                    )
            case m.TicketAnswer(accepted=True):
                self._accepted(process, message)
            case m.TicketAnswer(missing_bytes=missing):
                self.refused_us = self._world.now_us
                # Another session may have used the memory meanwhile. With a single session, no PNode may get more than fits.
                no_room = missing > 0 or bool(self._oracle.recipe.gradient_bits)  # It updates one model at a time.
                self._no_room += no_room and len(self._parent.sessions) > 1
            case m.OpenMicrobatch():
                self._opened(message)
            case m.Work(epoch=epoch) if epoch == self.state.epoch and self._gathered == self.state.instance:
                self._working = self.state.instance
            case m.Gather(instance=instance):
                self._gathered = instance
            case m.SnapshotAt(guard=guard) if guard and self.state.two_updaters and message.epoch == self.state.epoch:
                raise Violation("LiveAndCalm", f"a mark of step {message.step} is taken while there are two updaters")

    def _accepted(self, process: Process, answer: m.TicketAnswer) -> None:
        """Check CommandFence: an accepted epoch is already persisted in the PNode's home, and never decreases, even across restarts."""
        highest = self._accepted_epoch.get(process.name, 0)
        if answer.epoch < highest:
            raise Violation("CommandFence", f"epoch {answer.epoch} is accepted after {highest}")
        self._accepted_epoch[process.name] = answer.epoch
        fence = json.loads(process.home.get(FENCE, b"{}")).get(answer.session)
        if fence is None or fence[0] < answer.epoch or fence[2] < answer.instance:
            raise Violation(
                "CommandFence",
                f"epoch {answer.epoch}, instance {answer.instance} acknowledged, but the home has {fence}",
            )
        self.ticket[process.name, process.life] = answer.instance

    def _opened(self, message: m.OpenMicrobatch) -> None:
        """Check BoundedConserved: no more microbatches are in flight than the window allows."""
        if message.instance < self._open_instance:
            return  # A deposed owner's, which must not reset the count of the current placement.
        if message.instance != self._open_instance:
            self._open_instance, self._open = message.instance, {}
            placement = {v: str(s.peer) for v, s in self._placements[message.instance].placement.items()}
            self._done_before = done_before(self._oracle.model.segments(placement))
            self._ever_opened: set[tuple[int, int]] = set()
        key = (message.step, message.microbatch)
        self.opened = max(self.opened, message.step)
        if key not in self._ever_opened:
            self._ever_opened.add(key)
            self._open[key] = set()
        window = self._placements[message.instance].window
        if len(self._open) > window:
            raise Violation("BoundedConserved", f"{len(self._open)} microbatches are open in a window of {window}")


def _parse_manifest(data: bytes, sha256: Sha256) -> CheckpointManifest:
    try:
        return CheckpointManifest.from_bytes(data, sha256)
    except ProtocolError as error:
        raise Violation("CheckpointAtomic", str(error)) from error


def _untyped(kind: str, data: Mapping[str, Any]) -> str:
    """Return how an orchestrator's event violates its schema; '' if it has a class or fits its row in ``NOTICES``."""
    return "" if kind in KINDS else NOTICES[kind].problem(data) if kind in NOTICES else "it is not in the table"
