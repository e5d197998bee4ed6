"""The state and services of one training session that all of its controllers share."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from dataclasses import replace

from dcnr.community.trust.readers import Privacy
from dcnr.ids import Epoch, Incarnation, PeerId, SessionId, VNodeId
from dcnr.model.compatibility import required
from dcnr.model.model import Model
from dcnr.model.recipe.recipe import Recipe
from dcnr.orchestrator.audit.pipeline.audits import Audits
from dcnr.orchestrator.community.access import SessionAccess
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.phase import ENDED, Phase
from dcnr.orchestrator.placement.problem import Placement
from dcnr.orchestrator.session.history import History
from dcnr.orchestrator.session.recovery import RecoveryTimer
from dcnr.orchestrator.session.strategy import Strategy
from dcnr.orchestrator.session.takeover import Takeover
from dcnr.orchestrator.session_log import SessionLog
from dcnr.orchestrator.steps.batches import Batches
from dcnr.orchestrator.steps.checkpoints import Checkpoints
from dcnr.orchestrator.steps.commits import Commits
from dcnr.orchestrator.steps.evaluation_schedule import EvaluationSchedule, OnEvaluated
from dcnr.orchestrator.steps.hosting import Hosting
from dcnr.orchestrator.steps.peer_snapshots import PeerSnapshots
from dcnr.orchestrator.steps.step import StepMachine
from dcnr.orchestrator.steps.targets import Targets
from dcnr.protocol import messages as m
from dcnr.protocol.machine.flow import Flows
from dcnr.protocol.session import events
from dcnr.protocol.session.log import Base, Kind, SessionState, extended
from dcnr.protocol.session.record import Record


class Session(ABC):
    """A training session's log, phase, steps and snapshots, as the strategies and the controllers that change its phase see it.

    Other parts get one of the views in :mod:`~dcnr.orchestrator.session.views`. :class:`~dcnr.orchestrator.owner.Owner` creates the
    controllers, and sets the three attributes below.
    """

    audits: Audits
    """Audits of pipeline stages, which may outlast their placement."""
    pipeline: Strategy
    data_parallel: Strategy

    def __init__(
        self,
        effects: Effects,
        id: SessionId,
        record: Record,
        model: Model,
        state: SessionState,
        targets: Targets,
        evaluate: Callable[[Base, int, OnEvaluated], None],
    ) -> None:
        self.effects, self.id, self.record = effects, id, record
        self.written = model
        """The model as in its file. ``model`` is the model as rewritten for training."""
        self.model = record.computed(model)
        self.node_types = required((model, self.model), record.catalogue, record.node_types)
        """Fingerprints of the node types that a PNode needs for this model."""
        self.phase = Phase.STARTING
        """The session's phase at this orchestrator. Only :meth:`become` changes it."""
        self.reason = ""
        self.excluded: set[PeerId] = set()
        """PNodes that the session does not use for some time, because their results were wrong or they failed repeatedly."""
        self.access = SessionAccess(effects, record)
        self.steps: StepMachine | None = None
        self.times: dict[int, m.SegmentTime] = {}
        """Measured forward and backward times of each segment in the newest placement, for status queries. They outlive the step tracker."""
        self.ticketed = False
        """Whether tickets were sent for the newest placement. Answers to older tickets are ignored."""
        self.takeover: Takeover | None = None
        self.taken_over = False
        """Whether this orchestrator has ever acquired the session while it ran, so that the ledger may lack some of its work."""
        self.yielding: dict[SessionId, Callable[[str], None]] = {}
        """Evaluations and forward passes that use memory beside the session's hosts, each with the function that ends it for a reason."""
        self._holds_steps = False
        self.flows = Flows(beside=effects.flows)
        """Runner of the coroutine that acquires or places the session. At most one runs at a time, and ``interrupt`` cancels it."""
        self.log = log = SessionLog(effects=effects, id=id, state=state, superseded=self._step_down)
        self.commits = commits = Commits(
            log=log, model=self.model, init=record.init, emit=self.emit, active=lambda: self.active
        )
        self.checkpoints = Checkpoints(log=log, commits=commits, owner=self)
        self.peer_snapshots = PeerSnapshots(
            log=log, model=self.model, commits=commits, checkpoints=self.checkpoints, owner=self
        )
        self.hosting = Hosting(
            log=log, written=model, commits=commits, peer_snapshots=self.peer_snapshots, session=self
        )
        self.batches = Batches(self.model, record, targets)
        self.evaluations = EvaluationSchedule(
            recipe=lambda: self.recipe, compute=evaluate, emit=self.emit, over=self.finish_if_done
        )
        self.history = History(log, commits, self.batches, self.evaluations, lambda: self.recipe)
        self.recovery = RecoveryTimer(effects, self.emit)

    # --- the strategy ---------------------------------------------------------------------------------------

    def strategy_of(self, placement: SessionState | Placement) -> Strategy:
        """The strategy that trains on a placement. The placement search decides it: data-parallel training needs quantized gradients and a
        PNode that holds the whole model."""
        return self.data_parallel if placement.data_parallel else self.pipeline

    @property
    def avoided(self) -> set[PeerId]:
        """The PNodes that get no work of the session: ``excluded``, and those that any of its owners has distrusted."""
        return self.excluded.union(self.effects.nodes.contradicted.get(self.id, ()))

    @property
    def strategy(self) -> Strategy:
        """The strategy of the newest placement in the log."""
        return self.strategy_of(self.log.state)

    @property
    def strategies(self) -> tuple[Strategy, ...]:
        return self.data_parallel, self.pipeline

    @property
    def long_steps(self) -> bool:
        return self.strategy.long_steps

    def advance(self) -> None:
        """Start all training work that can start now."""
        self.strategy.advance()

    # --- state ----------------------------------------------------------------------------------------------

    @property
    def state(self) -> SessionState:
        return self.log.state

    @property
    def recipe(self) -> Recipe:
        """The session's recipe, with the training steps by which the session was extended later."""
        return extended(self.record.recipe, self.state.extensions)

    def extended(self) -> Record:
        """The session's record as PNodes get it: without the session's name, and with the steps by which the session was extended."""
        return replace(self.record.unnamed(), recipe=self.recipe)

    @property
    def privacy(self) -> Privacy:
        """The privacy of all that the session computes. For a session that is not active here, refresh ``access`` first."""
        return self.access.standing.privacy

    @property
    def epoch(self) -> Epoch:
        return self.state.epoch

    @property
    def running(self) -> bool:
        return self.phase is Phase.RUNNING

    @property
    def active(self) -> bool:
        """Whether the session has not ended and this orchestrator owns it."""
        return self.phase not in ENDED and self.phase is not Phase.FOLLOWED

    def become(self, phase: Phase) -> None:
        """Change the session's phase. :data:`~dcnr.orchestrator.phase.CHANGES` lists the allowed transitions."""
        before, self.phase = self.phase, phase
        if phase is not before:
            self.effects.on_phase(self.id, before, phase)

    def hosts(self) -> dict[PeerId, Incarnation]:
        """The PNodes that host VNodes in the current placement."""
        return {s.peer: s.incarnation for s in self.state.placement.values()}

    def participants(self) -> dict[PeerId, Incarnation]:
        """The hosts of the current placement and their standbys (twins, or the second updater)."""
        return self.hosts() | {s.peer: s.incarnation for s in self.state.standbys.values()}

    def has(self, peer: PeerId, vnode: VNodeId) -> bool:
        """Whether a PNode hosts a VNode. Only its host may report about it."""
        spot = self.state.placement.get(vnode)
        return spot is not None and spot.peer == peer

    def done_step(self) -> int:
        """The newest step that was reported to clients as done."""
        return self.history.done_step

    def steps_to_replay(self) -> int:
        """Number of the steps that were reported as done, and that the present placement has yet to compute again."""
        return 0 if self.steps is None else max(self.done_step() - self.steps.done_step, 0)

    def emit(self, event: events.SessionEvent) -> None:
        self.effects.emit(event.kind, self.id, event.data())

    # --- steps ----------------------------------------------------------------------------------------------

    def begin_steps(self, base_step: int) -> StepMachine:
        """Start to track the steps after ``base_step`` on the current placement."""
        self.steps = StepMachine(
            model=self.model,
            segments=self.model.segments({v: str(peer) for v, peer in self.state.spots().items()}),
            recipe=self.recipe,
            base_step=base_step,
            window=self.state.window,
            twins=self.state.twins,
            is_confirmed=self.strategy.is_confirmed,
            audited=self.strategy.completes_non_finite,
        )
        self.times = self.steps.times
        return self.steps

    def hold_steps(self, hold: bool) -> None:
        """Pauses or resumes the beginning of steps. A session that is to yield its memory pauses until its audits are over."""
        was_held, self._holds_steps = self._holds_steps, hold
        if was_held and not hold and self.running:
            self.advance()

    def may_begin(self, step: int) -> bool:
        """Whether a step may begin. If a snapshot is due after it, all hosts must have acknowledged that first."""
        if self._holds_steps or self.audits.lagging:
            return False
        # Request the state once: as a peer snapshot or as a checkpoint.
        if self.peer_snapshots.step_in_flight != step and not self.checkpoints.gate(step):
            return False
        return self.peer_snapshots.gate(step)

    def step_done(self, step: int, loss: float, scale: float, metrics: Mapping[str, float]) -> None:
        """Record a finished step for the next checkpoint and for clients. ``scale`` is its gradient clipping factor."""
        self.commits.step_known(step, loss, scale)
        self.strategy.count_flops()
        self.history.add(step, loss, scale, metrics)

    # --- interruptions --------------------------------------------------------------------------------------

    def interrupt(self) -> None:
        """Abort the placement or takeover that is in progress."""
        self.flows.stop()
        self.ticketed, self.takeover = False, None

    def make_room(self) -> None:
        """End the evaluations and forward passes whose memory the session's next placement may need."""
        for end in list(self.yielding.values()):
            end("the session is placed again")

    def suspend(self, step: int, reason: str) -> None:
        """End the session at its newest checkpoint, so that it can be resumed. ``reason`` refers to ``step``."""
        self.effects.flows.start(self._suspend(step, reason))

    async def _suspend(self, step: int, reason: str) -> None:
        self.become(Phase.SUSPENDING)
        await self.log.written(
            Kind.SUSPEND, lambda index: {"step": step, "reason": reason, **self.evaluations.logged()}
        )
        self.end(Phase.SUSPENDED, reason)
        self.emit(events.Suspended(step=self.state.newest().step, reason=reason))

    def end(self, phase: Phase, reason: str) -> None:
        """End the session in ``phase``, and release all of its PNodes, so that nothing of it keeps running."""
        for strategy in self.strategies:
            strategy.release()
        self._leave(phase, reason)
        self.hosting.end(finished=phase is Phase.FINISHED)

    def _leave(self, phase: Phase, reason: str) -> None:
        """Enter ``phase``, stop the session's controllers and free its memory reservations, because it has ended or has another owner."""
        self.become(phase)
        self.reason = reason
        self.interrupt()
        self.steps = None
        self.checkpoints.end()
        self.peer_snapshots.end()
        self.audits.end()
        self.recovery.end()
        for strategy in self.strategies:
            strategy.leave()
        self.hosting.leave()
        self.effects.nodes.release(self.id)

    @abstractmethod
    def _step_down(self, reason: str) -> None:
        """Give up the session, because another orchestrator has written to its log."""

    @abstractmethod
    def place_if_needed(self) -> None:
        """Continue a rollback, suspension or move that was waiting for a snapshot."""

    @abstractmethod
    def finish_if_done(self) -> None:
        """Finish the session if its last step is stored, evaluated and audited."""
