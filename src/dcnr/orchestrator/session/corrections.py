"""Corrects wrong results: the session rolls back to a state that they have not influenced, and excludes the PNode that computed them."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from dcnr.ids import Instance, PeerId
from dcnr.orchestrator.audit.wrong_result import WrongResult
from dcnr.orchestrator.phase import ONGOING, Phase
from dcnr.orchestrator.session.placing import Placing
from dcnr.orchestrator.session.reports import Reports
from dcnr.orchestrator.session.session import Session
from dcnr.orchestrator.steps.commits import RestorePoint
from dcnr.orchestrator.steps.step import StepMachine
from dcnr.protocol.session import events
from dcnr.protocol.session.audit_facts import AuditFacts, LoggedVerdict, without
from dcnr.protocol.session.log import RESUMING
from dcnr.protocol.session.record import Record


def _rollback_steps(session: Session, step: int) -> list[int]:
    """Steps of the checkpoints to which an audit of ``step`` can roll the session back. The initial state (0) is one of them only while the
    first checkpoint exists. Otherwise a liar that is found late could undo all training."""
    commits = [commit.step for commit in session.state.commits]
    oldest = commits[0] if commits else step
    return [0, *commits] if oldest <= session.recipe.checkpoint_every else commits


def _due_rollback(session: Session) -> LoggedVerdict | None:
    """The furthest rollback that follows from the log if the session's running audits are lost. Unsettled steps that no
    rollback may reach stay in the log, and count as unchecked."""
    facts = session.state.audits
    due = facts.pending
    reachable = without(facts.unsettled, 1, _rollback_steps(session, 0)[0])
    if reachable:
        first = reachable[0][0]
        due.append(LoggedVerdict(step=first, target=first - 1, doubted_from=first, reason="its audit was interrupted"))
    return min(due, key=lambda verdict: verdict.target, default=None)


async def replay_verdicts(session: Session, placing: Placing) -> None:
    """Invalidates the steps that the log condemns, before a session continues under a new owner or is resumed."""
    session.audits.inherit()
    if (due := _due_rollback(session)) is None:
        return
    if session.state.since in RESUMING and due.target >= session.state.newest().step:
        return  # It is placed at that checkpoint anyway.
    session.excluded.update(verdict.suspect for verdict in session.state.audits.pending if verdict.suspect)
    placing.readmit_later()
    target = max((commit.step for commit in session.state.commits if commit.step <= due.target), default=0)
    session.emit(events.Corrected(peer="", step=due.step, first=target + 1, reason=due.reason))
    await session.commits.withdraw(target, due.reason)


class Corrections:
    """Rolls a session back after a failed audit. Implements :class:`~dcnr.orchestrator.audit.context.AuditedSession`."""

    def __init__(self, session: Session, placing: Placing, reports: Reports) -> None:
        self._session, self._placing, self._reports = session, placing, reports
        self._pending: list[WrongResult] = []
        """Findings of failed audits whose rollback is not in the session log yet. The snapshots that they return to must be kept."""
        self._unlogged = 0
        """Number of verdicts whose log entries are being written."""
        self._consequences: list[Callable[[], None]] = []
        self._undone = Instance(0), 0
        """The placement that was last rolled back here, and the step to which."""

    @property
    def busy(self) -> bool:
        """Whether a verdict has yet to be logged or carried out."""
        return bool(self._pending or self._unlogged)

    @property
    def steps(self) -> StepMachine | None:
        return self._session.steps

    @property
    def running(self) -> bool:
        return self._session.running

    @property
    def record(self) -> Record:
        return self._session.record

    def keeps(self, step: int) -> bool:
        session = self._session
        if any(fault.base.step == step for fault in self._pending):
            return True
        if (due := _due_rollback(session)) is not None:
            # A new owner knows no peer snapshots, so it needs the newest checkpoint up to the target.
            later = (commit.step for commit in session.state.commits if commit.step > step)
            if min(later, default=step) > due.target:
                return True
        return any(strategy.keeps(step) for strategy in session.strategies)

    def rollback_targets(self) -> list[RestorePoint]:
        newest = self._session.peer_snapshots.newest
        return [*(fault.base for fault in self._pending), *(() if newest is None else (newest,))]

    def settled(self) -> None:
        self._session.checkpoints.drop_unused()
        self._session.finish_if_done()

    def advance(self) -> None:
        self._session.advance()

    def confirmed(self) -> None:
        if self._session.running:
            self._reports.finish_steps()

    def roll_back(self, fault: WrongResult) -> None:
        self.carry_out(self.log_verdict(fault))

    def log_verdict(self, fault: WrongResult, *, counted: bool = True) -> WrongResult:
        """Logs a verdict, and returns it with its rollback target: the newest checkpoint before the PNode's first unaudited step, or else
        ``fault.base``. ``counted``: whether any doubtful result has entered the weights."""
        session = self._session
        if clean := [step for step in self.kept(fault.step) if step < fault.unproven]:
            base = RestorePoint(step=clean[-1], states={})
            fault = replace(fault, base=base, counted=fault.counted or min(fault.unproven, fault.step))
        pending = counted and not self._is_undone(fault)

        def change(facts: AuditFacts) -> AuditFacts:
            verdict = LoggedVerdict(
                step=fault.step,
                target=fault.base.step if counted else fault.step - 1,
                doubted_from=fault.counted or fault.step,
                reason=fault.reason,
                suspect=fault.suspect,
                index=session.state.last + 1,
                pending=pending and not self._is_placed_before(fault),
            )
            if fault.suspect and fault.unproven:
                facts = facts.with_unchecked(fault.unproven, session.state.surviving(fault.instance, fault.base.step))
            return facts.with_verdict(verdict)

        if session.active and session.phase is not Phase.DELETING and (pending or fault.suspect):
            self._unlogged += 1
            session.effects.flows.start(session.log.update_audits(change), self._logged)
        return fault

    def _logged(self, _: None) -> None:
        self._unlogged -= 1
        while self._consequences and not self._unlogged:
            self._consequences.pop(0)()
        self._session.finish_if_done()

    def after_verdicts(self, consequence: Callable[[], None]) -> None:
        if self._unlogged:
            self._consequences.append(consequence)
        else:
            consequence()

    def carry_out(self, fault: WrongResult) -> None:
        self.readmit_later()
        self._session.effects.flows.start(self._undo(fault))

    def readmit_later(self) -> None:
        self._placing.readmit_later()

    async def _undo(self, fault: WrongResult) -> None:
        """Invalidate the steps that a wrong result has influenced, and keep the snapshot before them from being deleted meanwhile."""
        self._pending.append(fault)
        try:
            await self._withdraw(fault)
        finally:
            self._pending.remove(fault)
        self._session.finish_if_done()

    async def _withdraw(self, fault: WrongResult) -> None:
        session = self._session
        while self._is_in_effect(fault) and session.checkpoints.committing:
            await session.effects.pause(session.effects.limits.store_retry_s)
        if not self._is_in_effect(fault):
            return
        base = fault.base
        self._undone = session.state.instance, base.step
        session.emit(
            events.Corrected(
                peer=fault.peer,
                step=fault.step,
                first=base.step + 1,
                reason=fault.reason,
                evidence=fault.evidence,
                unproven=fault.unproven if 0 < fault.unproven <= base.step else 0,
            )
        )
        session.become(Phase.RECOVERING)
        session.interrupt()
        await session.commits.withdraw(base.step, fault.reason)
        if session.phase in ONGOING:
            session.peer_snapshots.return_to(base)
            self._placing.roll_back()

    def _is_in_effect(self, fault: WrongResult) -> bool:
        """Whether a wrong result is still part of the session, because no rollback has undone its step."""
        return self._session.phase in ONGOING and not self._is_undone(fault)

    def _is_undone(self, fault: WrongResult) -> bool:
        instance, step = self._undone
        return self._is_placed_before(fault) or (instance == self._session.state.instance and step <= fault.base.step)

    def _is_placed_before(self, fault: WrongResult) -> bool:
        state = self._session.state
        return fault.instance != state.instance and state.base.step < (fault.counted or fault.step)

    def kept(self, step: int) -> list[int]:
        return _rollback_steps(self._session, step)

    def replaced(self, peer: PeerId) -> None:
        self._session.peer_snapshots.node_lost(peer)
        self._session.checkpoints.host_lost(peer)
