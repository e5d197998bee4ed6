"""One session, as seen by its owner, which writes every decision to the log before it acts.

:class:`Owner` joins the parts of the session, knows its phase, opens microbatches, and decides what the loss or return of a PNode means.
After a restart, what is not in the log is rebuilt from hosts' reports.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

from dcnr.flow import Flows
from dcnr.ids import Epoch, Incarnation, PeerId, SessionId, VNodeId
from dcnr.machine import Instant
from dcnr.membership.roster import Node
from dcnr.model.compatibility import required
from dcnr.model.network import Network
from dcnr.model.rewrite import SERVING
from dcnr.orchestrator.audit.auditors import Auditors
from dcnr.orchestrator.audit.context import Context
from dcnr.orchestrator.audit.corrections import Corrections
from dcnr.orchestrator.audit.pipeline.audits import Audits
from dcnr.orchestrator.audit.pipeline.twins import Twins
from dcnr.orchestrator.data_parallel.contributors import Contributors
from dcnr.orchestrator.data_parallel.updaters import Updaters
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.inference.evaluation_schedule import EvaluationSchedule, OnEvaluated
from dcnr.orchestrator.pipeline.microbatches import Opens
from dcnr.orchestrator.placement.planner import Planner
from dcnr.orchestrator.session.adoption import Takeover, acquire
from dcnr.orchestrator.session.control import Control
from dcnr.orchestrator.session.failures import Failures
from dcnr.orchestrator.session.history import History
from dcnr.orchestrator.session.moves import Moves
from dcnr.orchestrator.session.phase import ENDED, ONGOING, Phase
from dcnr.orchestrator.session.placing import Placing
from dcnr.orchestrator.session.recovery import Recovery
from dcnr.orchestrator.session.reports import Reports
from dcnr.orchestrator.session_log import SessionLog
from dcnr.orchestrator.steps.checkpoints import Checkpoints
from dcnr.orchestrator.steps.commits import Commits
from dcnr.orchestrator.steps.hosting import Hosting
from dcnr.orchestrator.steps.peer_snapshots import PeerSnapshots
from dcnr.orchestrator.steps.step import StepMachine
from dcnr.orchestrator.steps.targets import Targets
from dcnr.protocol import messages as m
from dcnr.session import events
from dcnr.session.log import Base, Kind, SessionState, extended
from dcnr.session.recipe import Recipe
from dcnr.session.record import Record

Evaluate = Callable[["Owner", Base, int, OnEvaluated], None]


class Owner:
    """``evaluate`` evaluates a commit on at most a number of rows. ``superseded`` is called when another orchestrator takes over."""

    def __init__(
        self,
        *,
        effects: Effects,
        planner: Planner,
        id: SessionId,
        record: Record,
        network: Network,
        state: SessionState,
        targets: Targets,
        evaluate: Evaluate,
        auditors: Auditors,
        superseded: Callable[[Owner], None],
    ) -> None:
        self.effects = effects
        self.planner = planner
        self.id = id
        self.record = record
        self.written = network
        """The network as in the file; ``network`` is the rewritten one for training, ``served`` the one for outputs."""
        self.network = record.computed(network)
        self.served = record.computed(network, SERVING)
        self.phase = Phase.STARTING
        """Only :meth:`become` changes it."""
        self.reason = ""
        self.history = History(self)
        self.placed: events.Placed | None = None
        """Events of the newest placement, which are repeated for new followers."""
        self.steps: StepMachine | None = None
        self.times: dict[int, m.SegmentTime] = {}
        """Measured seconds per segment since the newest ticket. They remain available when no more steps are computed."""
        self.log = SessionLog(effects=effects, id=id, state=state, superseded=self._step_down)
        self.commits = Commits(
            effects=effects,
            log=self.log,
            id=id,
            network=self.network,
            init=record.init,
            emit=self.emit,
            active=lambda: self.active,
        )
        self.checkpoints = Checkpoints(effects=effects, log=self.log, id=id, commits=self.commits, training=self)
        self.peer_snapshots = PeerSnapshots(
            effects=effects,
            log=self.log,
            id=id,
            network=self.network,
            commits=self.commits,
            checkpoints=self.checkpoints,
            training=self,
        )
        self.placing = Placing(self, required((network, self.network), record.catalogue, record.node_types))
        self.moves = Moves(self)
        self.opens = Opens(effects=effects, id=id, network=self.network, record=record, targets=targets)
        self.evaluations = EvaluationSchedule(
            recipe=lambda: self.recipe,
            compute=lambda base, rows, then: evaluate(self, base, rows, then),
            emit=self.emit,
            over=self.finish_if_done,
        )
        self.control = Control(self)
        self.reports = Reports(self)
        self.failures = Failures(self)
        self.recovery = Recovery(effects, self.emit)
        self.takeover: Takeover | None = None
        self.flows = Flows(beside=effects.flows)
        """What acquires or places the session: one flow at a time."""
        self._superseded = superseded
        self.hosting = Hosting(
            effects=effects,
            log=self.log,
            id=id,
            written=network,
            commits=self.commits,
            peer_snapshots=self.peer_snapshots,
            record=self.extended,
            active=lambda: self.active,
        )
        self.corrections = corrections = Corrections(self)
        context = Context(
            effects=effects,
            auditors=auditors,
            log=self.log,
            id=id,
            written=network,
            network=self.network,
            record=self.extended,
            opens=self.opens,
            peer_snapshots=self.peer_snapshots,
            session=corrections,
        )
        self.audits = Audits(context)
        self.twins = Twins(context, self.audits, self.hosting)
        self.contributors = Contributors(self, auditors)
        self.updaters = Updaters(self)

    # --- properties -----------------------------------------------------------------------------------------

    @property
    def state(self) -> SessionState:
        """The state that follows from the log."""
        return self.log.state

    @property
    def recipe(self) -> Recipe:
        """The recipe in the record, with the steps that were added later."""
        return extended(self.record.recipe, self.state.extensions)

    def extended(self) -> Record:
        """The record as PNodes need it, with that recipe."""
        return replace(self.record.unnamed(), recipe=self.recipe)

    @property
    def epoch(self) -> Epoch:
        return self.state.epoch

    @property
    def running(self) -> bool:
        return self.phase is Phase.RUNNING

    @property
    def active(self) -> bool:
        """Whether the session runs and this orchestrator commands it."""
        return self.phase not in ENDED and self.phase is not Phase.FOLLOWED

    @property
    def status(self) -> str:
        """The phase, as reported to clients."""
        return self.state.status if self.phase is Phase.DELETING else self.phase.reported

    def become(self, phase: Phase) -> None:
        """Change the phase, which :data:`~dcnr.orchestrator.session.phase.CHANGES` must allow."""
        before, self.phase = self.phase, phase
        if phase is not before:
            self.effects.on_phase(self.id, before, phase)

    def hosts(self) -> dict[PeerId, Incarnation]:
        """PNodes of the current placement."""
        return {s.peer: s.incarnation for s in self.state.placement.values()}

    def has(self, peer: PeerId, vnode: VNodeId) -> bool:
        """Whether a PNode hosts a VNode. Only its host may report about it."""
        spot = self.state.placement.get(vnode)
        return spot is not None and spot.peer == peer

    def everybody(self) -> dict[PeerId, Incarnation]:
        """The same, with their twins."""
        return self.hosts() | {s.peer: s.incarnation for s in self.state.standbys.values()}

    def validation(self) -> Mapping[str, Any]:
        """Data of the newest evaluation."""
        return self.evaluations.newest or self.state.validation

    def done_step(self) -> int:
        return self.history.steps[-1].step if self.history.steps else 0

    def emit(self, event: events.SessionEvent) -> None:
        self.effects.emit(event.kind, self.id, event.data())

    # --- acquiring ------------------------------------------------------------------------------------------

    def acquire(self) -> None:
        """Become the owner of the session, and place or continue it."""
        self.become(Phase.ACQUIRING)
        self.flows.start(acquire(self))

    def interrupt(self) -> None:
        """Whatever is being placed or taken over is not wanted any more."""
        self.flows.stop()
        self.placing.ticketed = False
        self.takeover = None

    # --- running --------------------------------------------------------------------------------------------

    def begin_steps(self, base_step: int) -> StepMachine:
        """Compute the steps after ``base_step`` on the current placement."""
        self.steps = StepMachine(
            network=self.network,
            segments=self.network.segments({v: str(peer) for v, peer in self.state.spots().items()}),
            recipe=self.recipe,
            base_step=base_step,
            window=self.state.window,
            twins=self.twins.pairs,
            counts=self.twins.counts,
            audited=self.audits.wanted or self.state.data_parallel,
        )
        self.times = self.steps.times
        return self.steps

    def advance(self) -> None:
        """Open microbatches up to the size of the window."""
        if self.state.data_parallel:
            self.contributors.advance()
            return
        steps = self.steps
        waits = self.twins.waits() or self.failures.waits()
        while steps is not None and self.running and steps.may_open() and not waits:
            if steps.starts_step and not self.may_begin(steps.next_step):
                return
            self.open(*steps.open())

    def may_begin(self, step: int) -> bool:
        """Whether a step may begin. If the state after it is stored, hosts have to know that first."""
        # Request the state once: as a mark or as a commit.
        if self.peer_snapshots.step_in_flight != step and not self.checkpoints.gate(step):
            return False
        return self.peer_snapshots.gate(step)

    def open(self, step: int, microbatch: int) -> None:
        """Let the hosts begin with a microbatch."""
        assert self.steps is not None
        self.opens.open(self.state, step, microbatch, done_step=self.steps.closed_step)

    # --- finishing ------------------------------------------------------------------------------------------

    def finish_if_done(self) -> None:
        last = self.recipe.steps
        if self.running and self.state.newest().step < self.state.base.step == last and not self.checkpoints.busy:
            # The last commit turned out to be damaged after this placement had started from it. No microbatch would be opened,
            # so no host would load it and notice.
            self.placing.roll_back()
            return
        if not self.running or self.state.newest().step != last or self.evaluations.busy or self.checkpoints.busy:
            return
        if not self.audits.busy:
            self.effects.flows.start(self._finish(last))

    async def _finish(self, last: int) -> None:
        self.become(Phase.FINISHING)
        await self.log.written(Kind.FINISH, lambda index: self.evaluations.logged())
        self.end(Phase.FINISHED, "")
        self.emit(events.Finished(step=last, loss=self.commits.losses[last]))

    # --- failures -------------------------------------------------------------------------------------------

    def node_lost(self, peer: PeerId, heard_at: Instant, reason: str) -> None:
        """Handle the loss of a PNode of the placement."""
        self.hosting.lost(peer)
        self.placing.lost(peer)
        self.contributors.lost(peer)
        if self.phase is Phase.ACQUIRING or self.phase not in ONGOING:
            return
        updates = self.state.data_parallel and peer in self.everybody()
        hosted = tuple(v for v, s in self.state.placement.items() if s.peer == peer or updates)
        if self.takeover is not None and self.takeover.goes_on_without(peer):
            return
        if self.updaters.lost(peer, reason) if updates else peer in self.everybody() and self.twins.lost(peer):
            return
        if peer in self.twins.peers():
            self.placing.roll_back()  # The placement has not started yet.
            return
        if not hosted:
            if self.hosting.loads_from(peer):
                self.placing.roll_back()
            else:
                self.placing.start_if_ready()
                self.peer_snapshots.node_lost(peer)
            return
        self.peer_snapshots.lost()
        self.emit(events.PNodeLost(peer=peer, reason=reason, vnodes=hosted))
        self.recovery.begin(heard_at, self.done_step())
        if self.phase is Phase.WAITING and not self.state.instance:
            return
        self.placing.roll_back()

    def place_if_needed(self) -> None:
        if self.phase is Phase.RECOVERING:
            self.placing.place()
        elif self.running and self.checkpoints.held():
            self.suspend(self.state.newest().step, events.REQUESTED)
        elif self.running and self.peer_snapshots.held() and not self.checkpoints.committing:
            self.moves.place()

    def suspend(self, step: int, reason: str) -> None:
        """End the session at its newest commit, so that it can be resumed. ``step`` is the one to which ``reason`` refers."""
        self.effects.flows.start(self._suspend(step, reason))

    async def _suspend(self, step: int, reason: str) -> None:
        self.become(Phase.SUSPENDING)
        await self.log.written(
            Kind.SUSPEND, lambda index: {"step": step, "reason": reason, **self.evaluations.logged()}
        )
        self.end(Phase.SUSPENDED, reason)
        self.emit(events.Suspended(step=self.state.newest().step, reason=reason))

    def _step_down(self, reason: str) -> None:
        self.effects.nodes.cede(self.id)
        self._leave(Phase.FOLLOWED, reason)
        self.effects.emit("stepped_down", self.id, {"reason": reason})
        self._superseded(self)

    def stale_epoch(self, current: Epoch) -> None:
        """A host obeys a newer owner: check the log for it."""
        if self.active and current > self.epoch:
            self.find_successor()

    def find_successor(self) -> None:
        """Check whether another orchestrator has written to the log, and step down if it has."""
        self.effects.flows.start(self.log.find_successor())

    def follow(self, state: SessionState) -> None:
        """Another orchestrator owns the session, or it has ended. ``state`` is the current state of the log."""
        self.log.state = state
        self.become(Phase(state.status) if state.status in ENDED else Phase.FOLLOWED)
        self.reason = state.reason

    def _leave(self, phase: Phase, reason: str) -> None:
        """Stop commanding the session."""
        self.become(phase)
        self.reason = reason
        self.interrupt()
        self.steps = None
        self.checkpoints.end()
        self.peer_snapshots.end()
        self.audits.end()
        self.recovery.end()
        self.opens.clear()
        self.contributors.leave()
        self.hosting.leave()
        self.effects.nodes.release(self.id)

    def end(self, phase: Phase, reason: str) -> None:
        """Release every host, so that nothing of the session keeps running."""
        self.contributors.end()
        self._leave(phase, reason)
        self.hosting.end(finished=phase is Phase.FINISHED)

    # --- clients and links ----------------------------------------------------------------------------------

    def withdrawn(self, peer: PeerId, message: m.Withdrawn) -> None:
        if self.hosting.withdrawn(peer, message):
            self.placing.start_if_ready()
            if not self.contributors.has(peer):
                self.contributors.invite(peer)  # A former updater may still compute microbatches.

    def node_up(self, peer: PeerId, node: Node) -> None:
        """A link was opened: repeat messages that an older one may have lost, and check whether a waiting session can run."""
        if self.phase is Phase.FOLLOWED:
            return  # Its former memory belongs to the new owner.
        if not self.active:
            self.hosting.back_after_end(peer, finished=self.phase is Phase.FINISHED)
            return
        if self.phase is Phase.WAITING:
            self.placing.place()
            return
        if self.takeover is not None:
            self.takeover.link_up(peer)
            return
        hosts = self.everybody()
        if peer in hosts and hosts[peer] != node.descriptor.incarnation:
            return
        self.hosting.link_up(peer)
        self.contributors.link_up(peer)
        if not self.running or self.steps is None or peer not in hosts:
            return
        self.checkpoints.repeat_to(peer)
        self.peer_snapshots.repeat_to(peer)
        self.reports.repeat_to(peer)
        self.opens.repeat_to(peer)

    def reported_by(self, peer: PeerId) -> None:
        """A heartbeat says that a PNode hosts this session. If it should not, repeat the lost ``Withdraw``. If it leaves, move
        the session."""
        if self.phase is Phase.WAITING:
            self.moves.refuse(self.reason)
            if self.hosting.released:
                self.hosting.withdraw(peer)
        self.moves.move_if_needed()
        self.twins.release_leaving()
        self.updaters.look(peer)
        self.checkpoints.renew_token(peer)
        self.moves.part_if_cut_off(peer)
        if self.phase in (Phase.STARTING, Phase.ACQUIRING, Phase.FOLLOWED) or (
            self.active and (peer in self.everybody() or self.contributors.has(peer))
        ):
            return
        if self.active and not self.running:
            return  # A new placement is being made. It will inform the PNodes that are not part of it.
        self.hosting.withdraw(peer, forget=self.phase is Phase.FINISHED)

    def place_if_waiting(self) -> None:
        """Memory was freed or a PNode changed: a waiting session tries again."""
        if self.phase is Phase.WAITING:
            self.placing.place()
