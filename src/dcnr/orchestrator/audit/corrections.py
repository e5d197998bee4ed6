"""What a session does about wrong results: it returns to a state that they have not influenced, and continues without whoever computed
them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dcnr.ids import PeerId
from dcnr.orchestrator.audit.pipeline.audit import Wrong
from dcnr.orchestrator.session.phase import ONGOING, Phase
from dcnr.orchestrator.steps.commits import RestorePoint
from dcnr.orchestrator.steps.step import StepMachine
from dcnr.session import events
from dcnr.session.record import Record

if TYPE_CHECKING:
    from dcnr.orchestrator.session.owner import Owner


class Corrections:
    """The session as :class:`~dcnr.orchestrator.audit.pipeline.audits.Audits` and :class:`~dcnr.orchestrator.audit.pipeline.twins.Twins` see it."""

    def __init__(self, owner: Owner) -> None:
        self._owner = owner
        self._pending: list[Wrong] = []
        """Wrong results whose steps are not withdrawn in the log yet."""

    @property
    def steps(self) -> StepMachine | None:
        return self._owner.steps

    @property
    def running(self) -> bool:
        return self._owner.running

    @property
    def record(self) -> Record:
        return self._owner.record

    def keeps(self, step: int) -> bool:
        return any(found.base.step == step for found in self._pending) or self._owner.contributors.strangers.keeps(step)

    def rollback_targets(self) -> list[RestorePoint]:
        newest = self._owner.peer_snapshots.newest
        return [*(found.base for found in self._pending), *(() if newest is None else (newest,))]

    def settled(self) -> None:
        """An interval was audited, or nobody was drawn."""
        self._owner.checkpoints.drop_unused()
        self._owner.finish_if_done()

    def advance(self) -> None:
        self._owner.advance()

    def confirmed(self) -> None:
        if self._owner.running:
            self._owner.reports.finish_steps()

    def wrong(self, found: Wrong) -> None:
        """Compute the steps again since the newest commit from before the PNode's first unaudited step or, if that is deleted, since
        the state before the interval."""
        self.use_again_later()
        self._owner.effects.flows.start(self._undo(found))

    def use_again_later(self) -> None:
        """The session continues without a PNode for as long as a first quarantine lasts. If it waits because of that, it tries again
        then, and when PNodes that have contradicted each other may work together again."""
        owner, limits = self._owner, self._owner.effects.limits
        excluded = frozenset(owner.audits.wrong)

        def over() -> None:
            owner.audits.wrong.difference_update(excluded)
            for peer in sorted(excluded):
                owner.contributors.invite(peer)
            owner.place_if_waiting()

        owner.effects.after(limits.quarantine_first_s, over)
        owner.effects.after(limits.pair_memory_s, owner.place_if_waiting)

    async def _undo(self, found: Wrong) -> None:
        """Other intervals are settled and marks are completed while the log is written. The base has to outlast both."""
        self._pending.append(found)
        try:
            await self._withdraw(found)
        finally:
            self._pending.remove(found)

    async def _withdraw(self, found: Wrong) -> None:
        owner = self._owner
        while self._counts(found) and owner.checkpoints.committing:
            await owner.effects.pause(owner.effects.limits.store_retry_s)
        if not self._counts(found):
            return
        clean = [step for step in self.kept(found.step) if step < found.unproven]
        base = RestorePoint(step=clean[-1], states={}) if clean else found.base
        owner.emit(
            events.Corrected(
                peer=found.peer,
                step=found.step,
                first=base.step + 1,
                reason=found.reason,
                evidence=found.evidence,
                unproven=found.unproven if 0 < found.unproven <= base.step else 0,
            )
        )
        owner.become(Phase.RECOVERING)
        owner.interrupt()
        await owner.commits.withdraw(base.step, found.reason)
        if owner.phase in ONGOING:
            owner.peer_snapshots.return_to(base)
            owner.placing.roll_back()

    def _counts(self, found: Wrong) -> bool:
        """Whether no loss has withdrawn the step already."""
        owner = self._owner
        later = found.instance != owner.state.instance
        return owner.phase in ONGOING and not (later and owner.state.base.step < (found.counted or found.step))

    def kept(self, step: int) -> list[int]:
        """Steps of the states to which the session can return. The initial state is one of them as long as the oldest commit is not
        much newer. Otherwise a PNode that is found late could undo all training."""
        commits = [commit.step for commit in self._owner.state.commits]
        oldest = commits[0] if commits else step
        return [0, *commits] if oldest <= self._owner.recipe.checkpoint_every else commits

    def replaced(self, peer: PeerId) -> None:
        self._owner.peer_snapshots.node_lost(peer)
        self._owner.checkpoints.host_lost(peer)
