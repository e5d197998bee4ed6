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
from dcnr.orchestrator.data_parallel.assignment import MicrobatchAssignment, WrittenSum
from dcnr.orchestrator.data_parallel.transfers import TransferOrders
from dcnr.orchestrator.session.views import SessionView
from dcnr.protocol import messages as m
from dcnr.protocol.ranges import Ranges
from dcnr.trust.sums import SumReceipt, WrongSum
from dcnr.trust.verdict import FAILED, PASSED, UNAUDITED, decided

AUDITORS_MOST = 4
"""Maximum number of auditors that recompute one gradient sum. If they reach no verdict, the sum is discarded."""
SLOWER = 2.0
"""Factor by which an untrusted auditor may be slower than the audited PNode or the fastest trusted one. It also scales audit deadlines."""
SLOWEST = 20.0
"""An untrusted auditor may never be more than this many times slower than the fastest trusted PNode."""


class AuditedStep(Protocol):
    """The interface of a data-parallel step to its audits."""

    @property
    def version(self) -> str:
        """Version hash of the weights with which the step is computed."""

    def rates(self) -> dict[PeerId, float]:
        """Microbatches per second of each contributor that has the step's weights."""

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
        self._rates: dict[PeerId, float] = {}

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
        self._rates = self._step.rates()
        waiting, self._waiting = self._waiting, []
        for then in waiting:
            then(None)
        if self._undrawn and self._assignment.complete:
            sums, self._undrawn = self._undrawn, {}
            drawn = self._trust.drawn(dict.fromkeys(each.receipt.peer for each in sums.values()), self._assignment.step)
            audits = {key: _Audit(claimed=each) for key, each in sums.items() if each.receipt.peer in drawn}
            self._audits |= audits
            for audit in audits.values():
                self._flows.start(self._audit(audit))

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
        """Wait for an idle contributor to be the next auditor. It is chosen at random, because two untrusted PNodes may belong to the same
        person. After a difference, a trusted one comes first, and one that is behind gets some time for the weights."""
        peer, trust, effects = audit.claimed.receipt.peer, self._trust, self._session.effects
        until = Instant(effects.awake + effects.limits.summing_patience_s)
        while len(audit.found) < AUDITORS_MOST:
            rates, workloads = self._rates, self._assignment.workloads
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
        """The minimum speed of an untrusted auditor. PNodes can lie about their speed, so none has to be faster than a trusted one."""
        trusted = (rate for peer, rate in self._rates.items() if not self._trust.is_untrusted(peer))
        best = max(trusted, default=math.inf)
        return max(min(best, self._rates.get(audited, math.inf)) / SLOWER, best / SLOWEST)

    async def _compute(self, audit: _Audit, auditor: PeerId) -> None:
        """Let an auditor recompute a sum, and wait until it has signed it, or is lost or too slow."""
        effects, assignment, claimed = self._session.effects, self._assignment, audit.claimed.receipt
        rate = self._rates[auditor]
        if self._trust.is_untrusted(auditor) and math.isfinite(least := self._least_rate(claimed.peer)):
            rate = max(rate, least)
        until = Instant(effects.awake + effects.limits.summing_patience_s + SLOWER * len(claimed.rows) / rate)
        audit.asked.append(auditor)
        known, share = len(audit.found), assignment.audit(auditor, claimed.microbatches)
        while len(audit.found) == known and assignment.audits(auditor, share):
            if effects.reached(until):
                self._step.leave_out(auditor, "it takes too long for an audit")
                break
            await self._changed()
        assignment.end_audit(auditor, share)
