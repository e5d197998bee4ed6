"""Resolves disagreements between a host and its twin (:mod:`dcnr.orchestrator.audit.pipeline.twins`)."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from dcnr.community.trust.intervals import contradictions, first_difference
from dcnr.community.trust.receipts import StepReceipt, directed_edges
from dcnr.community.trust.verdict import FAILED, WITHHELD, AuditorOutcome, last_receipts
from dcnr.errors import ProtocolError
from dcnr.ids import PeerId
from dcnr.orchestrator.audit.context import AuditContext
from dcnr.orchestrator.audit.findings import AuditFindings
from dcnr.orchestrator.audit.pipeline.audit import Interval
from dcnr.orchestrator.audit.pipeline.intervals import Intervals
from dcnr.orchestrator.audit.pipeline.receipt_checks import ReceiptChecks
from dcnr.orchestrator.audit.pipeline.verdicts import Verdicts
from dcnr.orchestrator.audit.wrong_result import WrongResult
from dcnr.protocol.machine import Instant
from dcnr.protocol.machine.flow import Asked

RETURNS = PeerId("")
"""Result of :meth:`Disagreements.decide` that means: the session rolls back to before the step, or has ended."""


class Disagreements:
    """Finds out whether a host or its twin is wrong, when they have signed different results of a step."""

    def __init__(
        self,
        context: AuditContext,
        checks: ReceiptChecks,
        findings: AuditFindings,
        intervals: Intervals,
        verdicts: Verdicts,
    ) -> None:
        self._context = context
        self._effects = context.effects
        self._auditors = context.auditors
        self._session = context.session
        self._checks = checks
        self._findings = findings
        self._intervals = intervals
        self._verdicts = verdicts
        self._placement = 0
        """Generation counter of placements, by which findings about older ones are ignored."""
        self._wake: Callable[[None], None] = _nothing

    def end(self) -> None:
        """Stops resolving a disagreement between a host and its twin, because their placement has ended."""
        self._placement += 1
        self.wake_up()

    def wake_up(self) -> None:
        """Resumes resolving a host's disagreement with its twin, because a receipt has arrived or the deadline for receipts has passed."""
        wake, self._wake = self._wake, _nothing
        wake(None)

    def _wait(self, then: Callable[[None], None]) -> None:
        self._wake = then

    async def decide(self, host: PeerId, twin: PeerId, step: int, patience_s: float) -> PeerId:
        """Decides a disagreement about ``step``. Returns the twin, if it is wrong and the session continues without it, or :data:`RETURNS`.
        ``patience_s``: how long other hosts may take to sign what they have sent to the two."""
        placement, until = self._placement, Instant(self._effects.awake + patience_s)
        self._effects.after(patience_s, self.wake_up, self._context.id)
        while placement == self._placement:
            decision = await self._decide(host, twin, step, is_last=self._effects.reached(until))
            if decision is not None:
                return decision
            await Asked(self._wait)
        return RETURNS

    async def _decide(self, host: PeerId, twin: PeerId, step: int, *, is_last: bool) -> PeerId | None:
        """One attempt to tell whether a host or its twin is wrong; ``None`` = receipts are missing, which ``is_last`` counts as withheld."""
        interval = self._intervals.up_to(step)
        ours = self._signed(interval, host, host)
        if not isinstance(ours, AuditorOutcome):
            return ours
        theirs = self._signed(interval, twin, host)
        if not isinstance(theirs, AuditorOutcome):
            return theirs
        one, other = ours.claims[-1], theirs.claims[-1]
        if one.received != other.received:
            return await self._ask_senders(interval, {host: one, twin: other}, is_last=is_last)
        if self._intervals.base is None:
            return self._part(interval, host, twin, "the states from before are not known any more")
        return await self._compute_again(interval, ours, theirs)

    async def _compute_again(self, interval: Interval, ours: AuditorOutcome, theirs: AuditorOutcome) -> PeerId:
        """Has other PNodes recompute a step for which a host and its twin had the same inputs."""
        auditors, host, twin, placement = self._auditors, ours.auditor, theirs.auditor, self._placement
        self._context.peer_snapshots.admit(host)
        signed = self._intervals.receipts_of(interval, (host, twin))
        neighbour = self._effects.nodes.neighbour(host)
        audit = self._verdicts.audit(interval, neighbour, ours.claims, ours.receipts, ())
        audit.draws = (await auditors.draws.draw(signed))[:1]

        def is_pointless() -> bool:
            return placement != self._placement

        wrong, by = await self._verdicts.of_twins(audit, ours, theirs, is_pointless)
        auditors.draws.over(signed, last_receipts(audit.outcomes))
        outcomes = [ours, theirs, *audit.outcomes]
        others = tuple(outcome.auditor for outcome in outcomes if outcome.claims and outcome.auditor != wrong)
        convictions = []
        if wrong and any(map(auditors.is_trusted, others)):  # Otherwise the others may lie together.
            self._findings.accuse(audit, wrong, interval.kept.step, signed.receipts[wrong], outcomes)
            self._findings.report(interval, wrong, FAILED, others, outcomes[1:])
            convictions.append(self._findings.work(interval, host, wrong, FAILED, others))
        else:
            auditors.archive.discard(audit.outcomes)
        if is_pointless():
            self._findings.settle(convictions)
            return RETURNS
        if not wrong:
            return self._part(interval, host, twin, "no third PNode can compute the step")
        right = twin if wrong == host else host
        what = f"computed a wrong result, as PNodes {right[:12]} and {by[:12]} have found"
        decision = self._dismiss(interval, wrong, host, what)
        self._findings.settle(convictions)
        return decision

    async def _ask_senders(
        self, interval: Interval, pair: Mapping[PeerId, StepReceipt], *, is_last: bool
    ) -> PeerId | None:
        """Checks the senders' receipts, because a host and its twin have received different tensors and so may both be honest. ``pair``:
        the claims of both for the step, the host's first. The result is as in :meth:`_decide`."""
        state, step, signed = interval.state, interval.kept.step, dict(pair)
        host, twin = pair
        segments = self._context.segments(state)
        different = {
            directed_edge
            for directed_edge, hashes in pair[host].received.items()
            if pair[twin].received[directed_edge] != hashes
        }
        senders = [peer for peer in sorted({*state.spots().values()}) if different & directed_edges(peer, segments)[1]]
        # Senders without a twin cannot be blamed: see :meth:`AuditFindings.blame`.
        paired = {peer: state.twins[peer].peer for peer in senders if peer in state.twins}
        for sender, its_twin in paired.items():
            needed = [peer for peer in (sender, its_twin) if peer not in self._findings.excluded]
            here = [peer for peer in needed if self._intervals.has_signed(interval, peer)]
            if here != needed and not is_last:
                return None
            outcomes = []
            for peer in here:
                outcome = self._signed(interval, peer, sender)
                if not isinstance(outcome, AuditorOutcome):
                    return outcome
                outcomes.append(outcome)
            if len(outcomes) == 2 and (first := _first_difference(*outcomes)):
                return await self._decide(sender, its_twin, first, is_last=is_last)  # This proves who of them is wrong.
            if sender in here:
                signed[sender] = outcomes[0].claims[-1]
        if differences := contradictions(signed, silent={twin}):
            self._session.roll_back(self._findings.contradiction(interval, step, differences))
            return RETURNS
        withheld = [peer for peer in paired if peer not in signed]
        for peer in withheld:
            self._findings.doubt(peer, state.instance)
        self._auditors.suspect(host, twin, *senders)
        names = " and ".join(peer[:12] for peer in withheld or senders)
        reason = f"PNodes {host[:12]} and {twin[:12]} have received different tensors, and it is unknown what {names} has sent"
        self._session.roll_back(WrongResult(instance=state.instance, step=step, base=interval.base, reason=reason))
        return RETURNS

    def _signed(self, interval: Interval, peer: PeerId, host: PeerId) -> AuditorOutcome | PeerId:
        """The checked receipts of a host or its twin. If they are invalid, it is dismissed, and the result is as in :meth:`decide`."""
        state, signed = interval.state, self._intervals.receipts_of(interval, (peer,))
        spots = {spot.peer: spot for spot in (*state.placement.values(), *state.twins.values())}
        try:
            claims = signed.claims(peer, spots[peer].incarnation, self._effects.verify)
            self._checks.check(interval, peer, claims, host, self._context.segments(state))
        except ProtocolError as error:
            self._effects.emit("receipt_refused", self._context.id, {"peer": peer, "reason": str(error)})
            self._auditors.settle([self._findings.work(interval, host, peer, WITHHELD)])
            return self._dismiss(interval, peer, host, "has given an invalid receipt")
        return AuditorOutcome(auditor=peer, claims=tuple(claims), receipts=tuple(signed.receipts[peer]))

    def _dismiss(self, interval: Interval, wrong: PeerId, host: PeerId, what: str) -> PeerId:
        """Excludes a wrong PNode. Only a host causes a rollback, because nobody has used a twin's results."""
        self._findings.excluded.add(wrong)
        if wrong != host:
            self._session.readmit_later()
            return wrong
        reason = f"PNode {wrong[:12]} {what}"
        self._session.roll_back(self._findings.proven(interval, wrong, interval.kept.step, reason))
        return RETURNS

    def _part(self, interval: Interval, host: PeerId, twin: PeerId, why: str) -> PeerId:
        """Separates a host and its twin and rolls back, because nobody can say which of the two is wrong."""
        self._findings.part(host, twin)
        reason = f"PNodes {host[:12]} and {twin[:12]} disagree, and {why}"
        fault = WrongResult(instance=interval.instance, step=interval.kept.step, base=interval.base, reason=reason)
        self._session.roll_back(fault)
        return RETURNS


def _first_difference(one: AuditorOutcome, other: AuditorOutcome) -> int:
    """The first step that a host and its twin have computed from the same tensors with different results; 0 = there is none."""
    step = first_difference(one.claims, other.claims)
    number = step - one.claims[0].step
    return step if step and one.claims[number].received == other.claims[number].received else 0


def _nothing(_: None) -> None: ...
