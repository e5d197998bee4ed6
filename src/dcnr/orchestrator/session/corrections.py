"""Corrects wrong results: the session rolls back to a state that they have not influenced, and excludes the PNode that computed them."""

from __future__ import annotations

from dcnr.ids import PeerId
from dcnr.orchestrator.audit.wrong_result import WrongResult
from dcnr.orchestrator.phase import ONGOING, Phase
from dcnr.orchestrator.session.placing import Placing
from dcnr.orchestrator.session.reports import Reports
from dcnr.orchestrator.session.session import Session
from dcnr.orchestrator.steps.commits import RestorePoint
from dcnr.orchestrator.steps.step import StepMachine
from dcnr.session import events
from dcnr.session.record import Record


class Corrections:
    """Rolls a session back after a failed audit. Implements :class:`~dcnr.orchestrator.audit.context.AuditedSession`."""

    def __init__(self, session: Session, placing: Placing, reports: Reports) -> None:
        self._session, self._placing, self._reports = session, placing, reports
        self._pending: list[WrongResult] = []
        """Findings of failed audits whose rollback is not in the session log yet. The snapshots that they return to must be kept."""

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
        pending = any(fault.base.step == step for fault in self._pending)
        return pending or any(strategy.keeps(step) for strategy in self._session.strategies)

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
        """Roll back after a failed audit: to the newest checkpoint before the PNode's first unaudited step, or else to ``fault.base``."""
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

    async def _withdraw(self, fault: WrongResult) -> None:
        session = self._session
        while self._is_in_effect(fault) and session.checkpoints.committing:
            await session.effects.pause(session.effects.limits.store_retry_s)
        if not self._is_in_effect(fault):
            return
        clean = [step for step in self.kept(fault.step) if step < fault.unproven]
        base = RestorePoint(step=clean[-1], states={}) if clean else fault.base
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
        session = self._session
        later = fault.instance != session.state.instance
        return session.phase in ONGOING and not (later and session.state.base.step < (fault.counted or fault.step))

    def kept(self, step: int) -> list[int]:
        """Steps of the checkpoints to which a failed audit can roll the session back. The initial state (0) is one of them only while the
        first checkpoint exists. Otherwise a liar that is found late could undo all training."""
        commits = [commit.step for commit in self._session.state.commits]
        oldest = commits[0] if commits else step
        return [0, *commits] if oldest <= self._session.recipe.checkpoint_every else commits

    def replaced(self, peer: PeerId) -> None:
        self._session.peer_snapshots.node_lost(peer)
        self._session.checkpoints.host_lost(peer)
