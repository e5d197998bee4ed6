"""Audits of the gradient sums that untrusted contributors sign in one data-parallel step.

When all sums are signed, a random draw decides whose are recomputed. That overlaps with the reduction, uses the weights that everybody
still has, and the updaters wait for the result. So a sum that fails its audit is never applied.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Protocol

from dcnr.errors import ProtocolError
from dcnr.flow import Asked, Flows
from dcnr.ids import PeerId, shared
from dcnr.machine import Instant
from dcnr.orchestrator.audit.data_parallel.contributor_trust import ContributorTrust
from dcnr.orchestrator.audit.data_parallel.evidence import evidence_of, with_objects
from dcnr.orchestrator.audit.data_parallel.schedule import SLOWER, DrawnSum, least_rate, schedule
from dcnr.orchestrator.data_parallel.assignment import MicrobatchAssignment, WrittenSum
from dcnr.orchestrator.data_parallel.load_balancing import Throughput
from dcnr.orchestrator.data_parallel.transfers import TransferOrders
from dcnr.orchestrator.session.views import SessionView
from dcnr.protocol import messages as m
from dcnr.protocol.ranges import Ranges
from dcnr.trust.sums import SumReceipt, WrongSum
from dcnr.trust.verdict import FAILED, PASSED, UNAUDITED, decided

AUDITORS_MOST = 4
"""Maximum number of auditors that recompute one gradient sum. If they reach no verdict, the sum is discarded."""


class AuditedStep(Protocol):
    """The interface of a data-parallel step to its audits."""

    @property
    def version(self) -> str:
        """Version hash of the weights with which the step is computed."""

    def speeds(self) -> dict[PeerId, Throughput]:
        """The speed of each contributor that has the step's weights."""

    def weights(self) -> tuple[PeerId, m.Weights] | None:
        """An updater and the newest full weights that it has published, for evidence. ``None`` = they had to be requested first."""

    def refuse(self, peer: PeerId, reason: str, *, doubt: bool = True) -> None:
        """Discard all sums of a contributor, and drop it from the step. ``doubt``: the contributor is at fault."""

    def leave_out(self, peer: PeerId, reason: str) -> None: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class SignedSum:
    """The receipt of a gradient sum, parsed and as signed."""

    receipt: SumReceipt
    signed: m.Signed


@dataclass(slots=True, kw_only=True)
class _Audit:
    claimed: SignedSum
    found: list[SignedSum] = field(default_factory=list)
    asked: list[PeerId] = field(default_factory=list)
    scheduled: PeerId | None = None
    """The PNode that is to be the first auditor."""
    running: bool = False
    """Whether an auditor is computing."""
    void: bool = False
    """Whether the audited gradient sum was lost or discarded. The audit goes on: otherwise a liar could leave whenever it is drawn."""
    wrong: WrongSum | None = None
    """The evidence of a failed audit, while its objects are being uploaded."""


class StepAudit:
    """Draws and runs the audits of one data-parallel step. Call :meth:`advance` after every change."""

    def __init__(
        self,
        session: SessionView,
        step: AuditedStep,
        assignment: MicrobatchAssignment,
        trust: ContributorTrust,
        orders: TransferOrders,
    ) -> None:
        self._session, self._step, self._assignment, self._trust, self._orders = (
            session,
            step,
            assignment,
            trust,
            orders,
        )
        self._undrawn: dict[Ranges, SignedSum] = {}
        self._audits: dict[Ranges, _Audit] = {}
        self.passed: dict[Ranges, Sequence[PeerId]] = {}
        """The auditors of each gradient sum of the step that has passed its audit, by the sum's microbatches."""
        self._flows = Flows(beside=session.effects.flows)
        self._waiting: list[Callable[[None], None]] = []
        self._speeds: dict[PeerId, Throughput] = {}
        self._newcomers: set[PeerId] = set()
        """The audited contributors that have yet to pass their first audits."""

    @property
    def busy(self) -> bool:
        return bool(self._audits or self._undrawn)

    def end(self) -> None:
        """Stop all audits. A failed audit still convicts, without the objects of its evidence, after the step's end has been handled."""
        self._flows.stop()
        for wrong in (audit.wrong for audit in self._audits.values() if audit.wrong is not None):
            self._session.effects.after(0.0, partial(self._convict, wrong, 0))

    # --- sums -----------------------------------------------------------------------------------------------

    def read(self, written: WrittenSum) -> SignedSum:
        """Verify the receipt of a sum. Raises :class:`ProtocolError` unless its contributor has signed what it was told to compute."""
        session, assignment = self._session, self._assignment
        if len(written.receipt) != 1:
            raise ProtocolError("it has not signed its sum")
        receipt = SumReceipt.open(written.receipt[0], session.effects.verify)
        valid = {cost.vnode: cost.count for cost in session.batches.valid_targets(assignment.step)}
        counts = tuple(valid[cost.node_id] for cost in session.network.definition.costs)
        numeric_class = next(iter(session.state.placement.values())).numeric_class
        task = session.id, assignment.step, self._step.version, numeric_class, written.microbatches, counts
        if (receipt.peer, receipt.task, len(receipt.digests)) != (written.peer, task, assignment.shards):
            raise ProtocolError("it has signed another sum than it was to compute")
        measures = sum(metric.type == "activation_rms" for metric in session.network.definition.metrics)
        if not all(len(losses) == len(counts) and all(map(math.isfinite, losses)) for losses in receipt.losses):
            raise ProtocolError("it has not signed a finite loss of each cost")
        if not all(len(each) == measures and all(0 <= one < math.inf for one in each) for each in receipt.squares):
            raise ProtocolError("it has not signed each measure of the activations")
        return SignedSum(receipt=receipt, signed=written.receipt[0])

    def take(self, signed: SignedSum) -> None:
        """Enter an untrusted contributor's sum into the next audit draw."""
        self._undrawn[signed.receipt.microbatches] = signed

    def computed(self, signed: SignedSum) -> None:
        """Record the sum that an auditor has recomputed."""
        audit = self._audits.get(signed.receipt.microbatches)
        if audit is not None and audit.asked[-1:] == [signed.receipt.peer]:
            audit.found.append(signed)

    def void(self, microbatches: Ranges) -> None:
        """Discard a gradient sum. Its microbatches are reassigned when its audit, if it has one, is over."""
        self._undrawn.pop(microbatches, None)
        self.passed.pop(microbatches, None)
        if microbatches in self._audits:
            self._audits[microbatches].void = True
        else:
            self._assignment.void(microbatches)

    def advance(self) -> None:
        """Wake the running audits, and draw new ones once all sums are signed."""
        if not self.busy:
            return
        self._speeds = self._step.speeds()
        waiting, self._waiting = self._waiting, []
        for then in waiting:
            then(None)
        if self._undrawn and self._assignment.complete:
            sums, self._undrawn = self._undrawn, {}
            drawn = self._trust.drawn(dict.fromkeys(each.receipt.peer for each in sums.values()), self._assignment.step)
            audits = {key: _Audit(claimed=each) for key, each in sums.items() if each.receipt.peer in drawn}
            self._audits |= audits
            self._newcomers |= {peer for peer in drawn if not self._trust.auditors.is_proven(peer)}
            for audit in self._schedule(list(audits.values())):
                self._flows.start(self._audit(audit))

    def _schedule(self, audits: list[_Audit]) -> list[_Audit]:
        """Choose the first auditor of each audit. Returns the audits in the order in which they are to begin."""
        trust, effects, workloads = self._trust, self._session.effects, self._assignment.workloads
        speeds = {peer: speed for peer, speed in self._speeds.items() if peer in workloads}
        receipts = ((audit.claimed.receipt, audit.asked) for audit in audits)
        chosen = schedule(
            [DrawnSum(one.peer, len(one.rows), one.peer in self._newcomers, asked) for one, asked in receipts],
            speeds,
            trusted={peer for peer in speeds if not trust.is_untrusted(peer)},
            newcomers=len(self._newcomers),
            busy_s={
                peer: max(each.left_s(len(workloads[peer].unfinished()), effects.now), 0.0)
                for peer, each in speeds.items()
            },
            draw=lambda: int(effects.draw_key(), 16),
        )
        for index, auditor in chosen.items():
            audits[index].scheduled = auditor
        return [audits[index] for index in chosen]

    def _changed(self) -> Asked[None]:
        return Asked(self._waiting.append)

    # --- an audit -------------------------------------------------------------------------------------------

    async def _audit(self, audit: _Audit) -> None:
        claimed, trust, step = audit.claimed.receipt, self._trust, self._assignment.step
        while not (result := self._verdict(audit)) and (auditor := await self._find(audit)) is not None:
            await self._compute(audit, auditor)
        others = [each for each in audit.found if each.receipt.result != claimed.result]
        trusted = next((each for each in others if not trust.is_untrusted(each.receipt.peer)), None)
        auditors = [each.receipt.peer for each in audit.found]
        size_bytes = 0
        if result == FAILED:
            assert trusted is not None
            agreeing = [each.signed for each in others if each.receipt.result == trusted.receipt.result]
            audit.wrong = evidence_of(self._session, audit.claimed.signed, agreeing)
            trust.auditors.archive.expect_sum(shared(self._session.id))
            while (weights := self._step.weights()) is None:
                await self._changed()
            audit.wrong, size_bytes = await with_objects(
                self._session, self._orders, self._flows, audit.wrong, trusted.receipt, weights
            )
        del self._audits[claimed.microbatches]
        if audit.void:
            self._assignment.void(claimed.microbatches)
        if result == PASSED:
            self.passed |= {} if audit.void else {claimed.microbatches: auditors}
            trust.auditors.suspect(*(each.receipt.peer for each in others))
            self._emit(claimed, PASSED, auditors)
            return
        self._step.refuse(claimed.peer, "its sum has not passed an audit", doubt=False)
        if audit.wrong is not None:
            self._convict(audit.wrong, size_bytes)
        elif trusted is not None:
            self._emit(
                claimed, UNAUDITED, auditors, "a trusted PNode got another result, and no other one could decide"
            )
            trust.contradicted(claimed.peer, step, trusted.receipt.peer)
        else:
            self._emit(claimed, UNAUDITED, auditors, "no trusted PNode could compute it, so it does not count")

    def _convict(self, wrong: WrongSum, size_bytes: int) -> None:
        """Archive the evidence of a wrong sum, whose objects have ``size_bytes``, and exclude its contributor."""
        claimed, auditors = wrong.account, [other.peer for other in wrong.others]
        evidence = self._trust.auditors.archive.keep_sum(wrong, shared(self._session.id), size_bytes)
        self._emit(claimed, FAILED, auditors, evidence=evidence)
        self._trust.failed(claimed.peer, claimed.step, auditors, evidence)

    def _emit(
        self, claimed: SumReceipt, result: str, auditors: Sequence[PeerId], reason: str = "", evidence: str = ""
    ) -> None:
        data = {"peer": claimed.peer, "first": claimed.step, "last": claimed.step, "result": result}
        more = {"auditors": list(auditors), "reason": reason, "evidence": evidence}
        self._session.effects.emit("audited", self._session.id, data | more)

    def _verdict(self, audit: _Audit) -> str:
        """The result of an audit so far; '' = undecided. One trusted auditor that finds no difference is enough to pass."""
        claimed = audit.claimed.receipt.result

        def is_trusted(each: SignedSum) -> bool:
            return not self._trust.is_untrusted(each.receipt.peer)

        if any(is_trusted(each) and each.receipt.result == claimed for each in audit.found):
            return PASSED
        result = decided(
            audit.found,
            lambda each: each.receipt.result != claimed,
            lambda one, other: one.receipt.result == other.receipt.result,
            is_trusted,
        )
        # Untrusted PNodes, however many, do not outvote a trusted one.
        return "" if result == PASSED and any(map(is_trusted, audit.found)) else result

    async def _find(self, audit: _Audit) -> PeerId | None:
        """Wait for the next auditor: the scheduled one, or else a random idle one, because two untrusted PNodes may belong to the same
        person. After a difference, a trusted one comes first, and one that is behind gets some time for the weights."""
        peer, trust, effects = audit.claimed.receipt.peer, self._trust, self._session.effects
        workloads = self._assignment.workloads
        while not audit.found and (first := audit.scheduled) is not None:
            if first in audit.asked or first not in self._speeds or first not in workloads:
                # It is lost or was too slow, and other audits may wait for it, too.
                self._schedule([each for each in self._audits.values() if not each.found and not each.running])
            elif workloads[first].free:
                return first
            else:
                await self._changed()
        until = Instant(effects.awake + effects.limits.summing_patience_s)
        while len(audit.found) < AUDITORS_MOST:
            rates = {each: speed.rate for each, speed in self._speeds.items()}
            suitable = [each for each in rates if each != peer and each not in audit.asked and each in workloads]
            trusted = [each for each in suitable if not trust.is_untrusted(each)]
            if trusted and audit.found and all(trust.is_untrusted(each.receipt.peer) for each in audit.found):
                suitable = trusted
            elif not audit.found:
                least = self._least_rate(peer)
                suitable = [each for each in suitable if rates[each] >= least or each in trusted]
            behind = workloads.keys() - {peer, *rates, *audit.asked} if audit.found else ()
            # Nothing is added without a trusted one, either.
            if not suitable and not all(map(trust.is_untrusted, rates)) and (not behind or effects.reached(until)):
                return None
            if free := [each for each in suitable if workloads[each].free]:
                if audit.found or not trust.auditors.is_proven(peer):
                    free = [each for each in free if each in trusted] or free
                return free[int(effects.draw_key(), 16) % len(free)]
            await self._changed()
        return None

    def _least_rate(self, audited: PeerId) -> float:
        trusted = (speed.rate for peer, speed in self._speeds.items() if not self._trust.is_untrusted(peer))
        return least_rate(self._speeds.get(audited), max(trusted, default=math.inf))

    async def _compute(self, audit: _Audit, auditor: PeerId) -> None:
        """Let an auditor recompute a sum, and wait until it has signed it, or is lost or too slow."""
        effects, assignment, claimed = self._session.effects, self._assignment, audit.claimed.receipt
        speed = self._speeds[auditor]
        duration_s = speed.duration_s(len(claimed.rows))
        if self._trust.is_untrusted(auditor) and math.isfinite(least := self._least_rate(claimed.peer)):
            # It cannot gain time by claiming many slow threads.
            trusted = (each for peer, each in self._speeds.items() if not self._trust.is_untrusted(peer))
            one_s = min((each.microbatch_s for each in trusted), default=0.0)
            duration_s = min(duration_s, max(len(claimed.rows) / least, SLOWER * one_s))
        until = Instant(effects.awake + effects.limits.summing_patience_s + SLOWER * duration_s)
        audit.asked.append(auditor)
        audit.running, speed.progress_at = True, effects.now
        known, share = len(audit.found), assignment.audit(auditor, claimed.microbatches)
        while len(audit.found) == known and assignment.audits(auditor, share):
            if effects.reached(until):
                self._step.leave_out(auditor, "it takes too long for an audit")
                break
            await self._changed()
        audit.running = False
        assignment.end_audit(auditor, share)
