"""What follows from an audit: evidence, an event, an entry of the ledger, and without whom the session continues."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace

from dcnr.ids import Instance, PeerId, Sha256
from dcnr.machine import Instant
from dcnr.orchestrator.audit.context import Context
from dcnr.orchestrator.audit.evidence import Accusation
from dcnr.orchestrator.audit.pipeline.audit import Audit, Interval, Wrong
from dcnr.orchestrator.steps.commits import RestorePoint
from dcnr.protocol import messages as m
from dcnr.session.log import SessionState
from dcnr.trust.ledger import SettledWork
from dcnr.trust.receipts import Account
from dcnr.trust.verdict import GONE, OBSTACLES, AuditorOutcome, contradicts

TRAINING_FLOPS = 3
"""Forward and backward together, as a multiple of forward."""
DOUBTS_MOST = 2
"""A session continues without a PNode that has so often contradicted another one, or could not show how it had computed something. So a
liar can cost it as many returns to an older state, and one more when it is proven to lie."""
GONE_MOST = 2
"""How often in an hour a session computes steps again because the states from before them were lost. Further such steps are not audited."""


class Findings:
    """See the module's docstring."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._effects = context.effects
        self._auditors = context.auditors
        self.wrong: set[PeerId] = set()
        """PNodes without which the session continues, because their results were wrong, because they fail again and again, or because of
        :data:`DOUBTS_MOST`."""
        self.unproven: dict[PeerId, int] = {}
        """The first step of each host that was not audited."""
        self._doubts: dict[PeerId, set[PeerId | Instance]] = {}
        """Of each host: PNodes that it has contradicted, and placements in which it could not show what it had computed."""
        self._gone = 0
        """Times in the last hour for :data:`GONE_MOST`."""

    # --- what others get to know ----------------------------------------------------------------------------

    def accuse(
        self, audit: Audit, peer: PeerId, step: int, receipts: Sequence[m.Signed], outcomes: Sequence[AuditorOutcome]
    ) -> None:
        """Store the evidence against a PNode. ``receipts``: its own of the interval."""
        interval, number = audit.interval, step - audit.interval.first
        known = [interval.before[peer]] if peer in interval.before else []
        claimed = Account.from_bytes(receipts[number].body).result
        accusation = Accusation(
            state=interval.state,
            host=audit.host.peer,
            definition=self._context.written.definition,
            receipts=[*known, *receipts[: number + 1]][-2:],
            later=receipts[number + 1 :],
            others=[
                o.receipts[number] for o in outcomes if o.accounts[number:] and o.accounts[number].result != claimed
            ],
            record=self._context.session.record,
            draws=audit.draws,
        )
        interval.evidence[peer] = self._auditors.archive.keep(accusation, outcomes)

    def accuse_of_storing(
        self, interval: Interval, peer: PeerId, receipt: m.Signed, statement: Sequence[m.Signed]
    ) -> None:
        """Store the evidence that a host has stored another state than the one in its receipt."""
        accusation = Accusation(
            state=interval.state,
            host=peer,
            definition=self._context.written.definition,
            record=self._context.session.record,
            receipts=[receipt],
            stored=statement,
        )
        interval.evidence[peer] = self._auditors.archive.keep(accusation, ())

    def report(
        self,
        interval: Interval,
        peer: PeerId,
        result: str,
        auditors: Sequence[PeerId] = (),
        outcomes: Sequence[AuditorOutcome] = (),
    ) -> None:
        data = {
            "peer": peer,
            "first": interval.first,
            "last": interval.kept.step,
            "result": result,
            "auditors": list(auditors),
            "reason": next((outcome.reason for outcome in reversed(outcomes) if outcome.reason), "")
            or OBSTACLES.get(interval.obstacles.get(peer, ""), ""),
            "evidence": interval.evidence.get(peer, ""),
        }
        self._effects.emit("audited", self._context.id, data)

    def work(
        self, interval: Interval, host: PeerId, peer: PeerId, result: str, auditors: tuple[PeerId, ...] = ()
    ) -> SettledWork:
        """``peer`` has computed the part of ``host``. What it cannot show, or not in time, earns nothing."""
        shown = peer not in interval.not_shown and not self._auditors.hands_over_slowly(peer)
        vnodes = [v for v, spot in interval.state.placement.items() if spot.peer == host and shown]
        rows = self._context.record().recipe.batch_size * len(interval.steps)
        return SettledWork(
            peer=peer,
            session=self._context.id,
            instance=interval.instance,
            first=interval.first,
            last=interval.kept.step,
            flops=TRAINING_FLOPS * rows * sum(self._context.network.vnodes[v].flops_per_row for v in vnodes),
            result=result,
            auditors=auditors,
            evidence=interval.evidence.get(peer, Sha256("")),
            obstacle=interval.obstacles.get(peer, ""),
        )

    # --- who is wrong ---------------------------------------------------------------------------------------

    def leave_out(self, peer: PeerId) -> bool:
        """Continue without a PNode that fails again and again, if others are here."""
        left_out = {peer, *self.wrong}
        if not any(n.available and p not in left_out for p, n in self._effects.nodes.items()):
            return False
        self.wrong.add(peer)
        return True

    def proven(self, interval: Interval, peer: PeerId, step: int, reason: str) -> Wrong:
        """The session continues without the PNode."""
        self.wrong.add(peer)
        return Wrong(
            instance=interval.instance,
            step=step,
            base=interval.base,
            reason=reason,
            peer=peer,
            unproven=self.unproven.get(peer, 0),
            evidence=interval.evidence.get(peer, Sha256("")),
        )

    def not_shown(self, interval: Interval, peer: PeerId) -> Wrong:
        """What a PNode cannot show counts as not computed. Otherwise it could restart whenever it is audited."""
        interval.not_shown.add(peer)
        first = interval.first
        reason = f"PNode {peer[:12]} cannot show how it has computed step {first}"
        self.doubt(peer, interval.instance)
        self._auditors.suspect(peer)
        return Wrong(instance=interval.instance, step=first, base=interval.base, reason=reason)

    def undecided(self, audit: Audit, step: int) -> Wrong | None:
        """Whether the session computes an interval again because its audit has ended without a result. Either a trusted auditor has found
        another result than a stranger from ``step`` on: then it continues without the stranger, whom nobody accuses. Or the states from
        before the interval were lost: then it begins from a checkpoint, which auditors can read as well."""
        interval, peer, is_trusted = audit.interval, audit.host.peer, self._auditors.is_trusted
        if not is_trusted(peer) and (by := contradicts(audit.accounts, audit.outcomes, is_trusted)):
            reason = f"PNode {by[:12]}, which is trusted, got another result than PNode {peer[:12]}, and no other one can decide"
            return replace(self.proven(interval, peer, step, reason), peer=PeerId(""))
        without = [outcome.auditor for outcome in audit.outcomes if outcome.gone]
        if audit.obstacle != GONE or self._gone >= GONE_MOST or not self._auditors.may_blame(peer, without):
            return None

        def over() -> None:
            self._gone -= 1

        self._gone += 1
        self._effects.after(self._effects.limits.quarantine_first_s, over)
        reason = f"the states from before it were lost, so nobody can check what PNode {peer[:12]} has computed"
        base, first = RestorePoint(step=interval.base.step, states={}), interval.first
        return Wrong(instance=interval.instance, step=first, base=base, reason=reason, unproven=first)

    def contradiction(self, interval: Interval, step: int, found: Iterable[tuple[PeerId, PeerId, int]]) -> Wrong:
        """PNodes contradict each other about what one has sent to the other. See :func:`dcnr.trust.intervals.contradictions`."""
        reasons = []
        for sender, receiver, edge in found:
            data = {"sender": sender, "receiver": receiver, "edge": edge, "step": step}
            self._effects.emit("receipts_differ", self._context.id, data)
            reasons.append(
                f"PNodes {sender[:12]} and {receiver[:12]} contradict each other about what one has sent to the other"
            )
            self.blame(interval.state, sender, receiver)
        return Wrong(instance=interval.instance, step=step, base=interval.base, reason=reasons[0])

    def blame(self, state: SessionState, sender: PeerId, receiver: PeerId) -> None:
        """One of the two lies, unless the sender has taken the place of a lost PNode, which may have sent something else."""
        if self._context.record().recipe.redundancy == 1 or sender in state.twins:
            self.part(sender, receiver)
        else:
            self._auditors.suspect(sender, receiver)

    def part(self, one: PeerId, other: PeerId) -> None:
        """Nobody can say which of the two is wrong, so they do not work together for some time, and both are audited."""
        until = Instant(self._effects.now + self._effects.limits.pair_memory_s)
        self._effects.nodes.parted[frozenset({one, other})] = until
        self._auditors.suspect(one, other)
        for peer, partner in ((one, other), (other, one)):
            self.doubt(peer, partner)

    def doubt(self, peer: PeerId, about: PeerId | Instance) -> None:
        self._doubts.setdefault(peer, set()).add(about)
        if len(self._doubts[peer]) >= DOUBTS_MOST:
            self.wrong.add(peer)
