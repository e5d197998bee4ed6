"""The consequences of an audit: evidence, an event, a ledger entry, and the exclusion of PNodes from the session."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import partial

from dcnr.community.trust.ledger import SettledWork
from dcnr.community.trust.receipts import StepReceipt
from dcnr.community.trust.verdict import GONE, OBSTACLES, UNAUDITED, AuditorOutcome, contradicts
from dcnr.ids import Instance, PeerId, Sha256
from dcnr.orchestrator.audit.context import AuditContext
from dcnr.orchestrator.audit.evidence import Accusation
from dcnr.orchestrator.audit.pipeline.audit import Audit, Interval
from dcnr.orchestrator.audit.wrong_result import WrongResult
from dcnr.orchestrator.steps.commits import RestorePoint
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant
from dcnr.protocol.session.log import SessionState

TRAINING_FLOPS = 3
"""FLOPs of forward and backward together, as a multiple of forward."""
DOUBTS_MOST = 2
"""Number of doubts (contradicting another PNode, or failing to produce inputs for an audit) after which a session excludes a PNode. So a
liar can cost it as many rollbacks, and one more when it is proven to lie."""
GONE_MOST = 2
"""Maximum rollbacks per hour to repeat steps that nobody could audit, their starting states being lost. Further ones stay unaudited."""


class AuditFindings:
    """Acts on the results of one session's audits, and remembers which PNodes the session avoids."""

    def __init__(self, context: AuditContext) -> None:
        self._context = context
        self._effects = context.effects
        self._auditors = context.auditors
        self.excluded = context.excluded
        self.unproven: dict[PeerId, int] = {}
        """For each host, its first step in this session that no audit has confirmed. If it is caught later, all since then is in doubt."""
        self._doubts: dict[PeerId, set[PeerId | Instance]] = {}
        """Doubts per host: the PNodes that it has contradicted, and the placements in which it failed to produce inputs for an audit."""
        self._paused: dict[PeerId, Instance] = {}
        """For each host, the first placement in which its pause has prevented an audit."""
        self._gone = 0
        """Number of rollbacks in the last hour that repeated steps whose starting states were lost to auditors (:data:`GONE_MOST`)."""

    # --- evidence and reports -------------------------------------------------------------------------------

    def accuse(
        self, audit: Audit, peer: PeerId, step: int, receipts: Sequence[m.Signed], outcomes: Sequence[AuditorOutcome]
    ) -> None:
        """Stores the evidence that a PNode's result of ``step`` is wrong. ``receipts``: that PNode's, for all audited steps."""
        interval, number = audit.interval, step - audit.interval.first
        known = [interval.before[peer]] if peer in interval.before else []
        claimed = StepReceipt.from_bytes(receipts[number].body).result
        accusation = Accusation(
            state=interval.state,
            host=audit.host.peer,
            definition=self._context.written.definition,
            receipts=[*known, *receipts[: number + 1]][-2:],
            later=receipts[number + 1 :],
            others=[o.receipts[number] for o in outcomes if o.claims[number:] and o.claims[number].result != claimed],
            record=self._context.session.record,
            draws=audit.draws,
            frozen=self._context.model.frozen,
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
            "reason": next(
                (outcome.reason for outcome in reversed(outcomes) if outcome.reason and not outcome.no_room), ""
            )
            or OBSTACLES.get(interval.obstacles.get(peer, ""), ""),
            "evidence": interval.evidence.get(peer, ""),
        }
        self._effects.emit("audited", self._context.id, data)

    def settle(self, works: Sequence[SettledWork]) -> None:
        """Gives items to the ledger, once the verdicts behind them are logged."""
        self._context.session.after_verdicts(partial(self._auditors.settle, works))

    def work(
        self, interval: Interval, host: PeerId, peer: PeerId, result: str, auditors: tuple[PeerId, ...] = ()
    ) -> SettledWork:
        """The ledger item for ``peer`` having computed the stage of ``host``: 0 FLOPs if it does not give auditors its inputs in time."""
        shown = peer not in interval.not_shown and not self._auditors.hands_over_slowly(peer)
        vnodes = [v for v, spot in interval.state.placement.items() if spot.peer == host and shown]
        rows = self._context.record().recipe.batch_size * len(interval.steps)
        return SettledWork(
            peer=peer,
            session=self._context.id,
            instance=interval.instance,
            first=interval.first,
            last=interval.kept.step,
            flops=TRAINING_FLOPS * rows * sum(self._context.model.vnodes[v].flops_per_row for v in vnodes),
            result=result,
            auditors=auditors,
            evidence=interval.evidence.get(peer, Sha256("")),
            obstacle=interval.obstacles.get(peer, ""),
        )

    # --- who is wrong ---------------------------------------------------------------------------------------

    def leave_out(self, peer: PeerId) -> bool:
        """Excludes a PNode that fails repeatedly, unless no other is available. Returns whether it was excluded."""
        left_out = {peer, *self.excluded}
        available = (other for other, node in self._effects.nodes.items() if node.available and other not in left_out)
        if not any(map(self._context.access.admits, available)):
            return False
        self.excluded.add(peer)
        return True

    def proven(self, interval: Interval, peer: PeerId, step: int, reason: str) -> WrongResult:
        """Excludes a PNode whose result is proven wrong, and returns the finding that rolls the session back."""
        self.excluded.add(peer)
        return WrongResult(
            instance=interval.instance,
            step=step,
            base=interval.base,
            reason=reason,
            peer=peer,
            suspect=peer,
            unproven=self.unproven.get(peer, 0),
            evidence=interval.evidence.get(peer, Sha256("")),
        )

    def not_shown(self, interval: Interval, peer: PeerId, *, unreachable: bool = False) -> WrongResult:
        """Returns the rollback for a PNode whose inputs auditors did not get. If its work counted, it could dodge audits by restarting, or
        by being ``unreachable`` for them."""
        interval.not_shown.add(peer)
        first = interval.first
        reason = f"PNode {peer[:12]} cannot show how it has computed step {first}"
        if unreachable:
            reason = f"auditors could not connect to PNode {peer[:12]} to check its work from step {first} on"
        self.doubt(peer, interval.instance)
        self._auditors.suspect(peer)
        return WrongResult(instance=interval.instance, step=first, base=interval.base, reason=reason)

    def paused(self, interval: Interval, peer: PeerId) -> WrongResult | None:
        """Returns the rollback for steps that cannot be audited because their host has announced a pause; ``None`` = it is not excused. The
        host keeps its credit, and its next work is audited.

        A paused PNode still serves auditors, so this is rare. If it recurs, the host may pause to dodge audits: the session avoids it, and
        also recomputes its earlier unaudited steps.
        """
        if not self._auditors.excuses(peer):
            return None
        interval.results[peer] = UNAUDITED, ()
        self._auditors.suspect(peer)
        reason = f"PNode {peer[:12]} has paused before its work from step {interval.first} on could be audited"
        repeat = WrongResult(instance=interval.instance, step=interval.first, base=interval.base, reason=reason)
        if self._paused.setdefault(peer, interval.instance) == interval.instance:
            return repeat
        self.leave_out(peer)
        return replace(repeat, unproven=self.unproven.get(peer, 0))

    def undecided(self, audit: Audit, step: int) -> WrongResult | None:
        """Returns the rollback, if any, that repeats steps whose audit had no result. Either a trusted auditor contradicts an untrusted
        host from ``step`` on: then the host is its suspect, but not accused. Or the states before the steps were lost: then the session rolls
        back to a checkpoint, which auditors can read as well."""
        interval, peer, is_trusted = audit.interval, audit.host.peer, self._auditors.is_trusted
        by = contradicts(audit.claims, audit.outcomes, is_trusted)
        if by and not is_trusted(peer):
            reason = f"PNode {by[:12]}, which is trusted, got another result than PNode {peer[:12]}, and no other one can decide"
            return replace(self.proven(interval, peer, step, reason), peer=PeerId(""))
        without = [outcome.auditor for outcome in audit.outcomes if outcome.gone]
        if audit.obstacle != GONE or self._gone >= GONE_MOST or not self._auditors.may_blame(peer, without):
            return None

        def over() -> None:
            self._gone -= 1

        self._gone += 1
        self._effects.after(self._effects.limits.quarantine_first_s, over, self._context.id)
        reason = f"the states from before it were lost, so nobody can check what PNode {peer[:12]} has computed"
        base, first = RestorePoint(step=interval.base.step, states={}), interval.first
        return WrongResult(instance=interval.instance, step=first, base=base, reason=reason, unproven=first)

    def contradiction(self, interval: Interval, step: int, edges: Iterable[tuple[PeerId, PeerId, int]]) -> WrongResult:
        """Blames senders and receivers whose receipts differ about a tensor, and returns the rollback that repeats their steps."""
        reasons = []
        for sender, receiver, edge in edges:
            data = {"sender": sender, "receiver": receiver, "edge": edge, "step": step}
            self._effects.emit("receipts_differ", self._context.id, data)
            reasons.append(
                f"PNodes {sender[:12]} and {receiver[:12]} contradict each other about what one has sent to the other"
            )
            self.blame(interval.state, sender, receiver)
        return WrongResult(instance=interval.instance, step=step, base=interval.base, reason=reasons[0])

    def blame(self, state: SessionState, sender: PeerId, receiver: PeerId) -> None:
        """Handles a sender and a receiver who contradict each other. One lies, unless the sender replaced a lost PNode that sent first."""
        if self._context.record().recipe.redundancy == 1 or sender in state.twins:
            self.part(sender, receiver)
        else:
            self._auditors.suspect(sender, receiver)

    def part(self, one: PeerId, other: PeerId) -> None:
        """Separates two PNodes for some time and audits both more often, because nobody can say which of them is wrong."""
        until = Instant(self._effects.now + self._effects.limits.pair_memory_s)
        self._effects.nodes.parted[frozenset({one, other})] = until
        self._auditors.suspect(one, other)
        for peer, partner in ((one, other), (other, one)):
            self.doubt(peer, partner)

    def doubt(self, peer: PeerId, about: PeerId | Instance) -> None:
        self._doubts.setdefault(peer, set()).add(about)
        if len(self._doubts[peer]) >= DOUBTS_MOST:
            self.excluded.add(peer)
