"""Audits of the gradient sums of one data-parallel step: those of untrusted contributors and, rarely, of trusted ones.

When all sums are signed, a random draw decides whose are recomputed. That overlaps with the reduction, uses the weights that everybody
still has, and the updaters wait for the result. So a sum that fails its audit is never applied. Afterwards, idle trusted PNodes
recompute the other untrusted sums, as long as the session can afford to wait for these *idle audits*.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Protocol

from dcnr.community.trust.sums import GPU_CLASS, SumReceipt, WrongSum
from dcnr.community.trust.tolerance import may_be_rounding
from dcnr.community.trust.verdict import FAILED, PASSED, UNAUDITED
from dcnr.errors import ProtocolError
from dcnr.ids import PeerId, shared
from dcnr.orchestrator.audit.data_parallel.comparison import Finding, SignedSum, agree, fetch, finding, measure, verdict
from dcnr.orchestrator.audit.data_parallel.contributor_trust import ContributorTrust
from dcnr.orchestrator.audit.data_parallel.evidence import evidence_of, with_objects
from dcnr.orchestrator.audit.data_parallel.schedule import SLOWER, DrawnSum, least_rate, schedule
from dcnr.orchestrator.audit.patience import with_pauses
from dcnr.orchestrator.data_parallel.assignment import MicrobatchAssignment, WrittenSum
from dcnr.orchestrator.data_parallel.contributors import Contributor, updaters_class
from dcnr.orchestrator.data_parallel.load_balancing import Throughput
from dcnr.orchestrator.data_parallel.transfers import TransferOrders
from dcnr.orchestrator.session.views import SessionView
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant
from dcnr.protocol.machine.flow import Asked, Flows
from dcnr.protocol.ranges import Ranges
from dcnr.protocol.ranges import microbatches as numbers_in

AUDITORS_MOST = 4
"""Maximum number of auditors that recompute one gradient sum. If they reach no verdict, the sum is discarded."""
UNCOMPARED_MOST = 2
"""Number of auditors that could not compare their sums with the audited one, after which no other is asked."""
_NOT_PASSED = "its sum has not passed an audit"


class AuditedStep(Protocol):
    """The interface of a data-parallel step to its audits."""

    @property
    def version(self) -> str:
        """Version hash of the weights with which the step is computed."""

    def waits_for_audits(self) -> bool:
        """Whether a running audit delays the session, and is not hidden behind the reduction."""

    def speeds(self) -> dict[PeerId, Throughput]:
        """The speed of each contributor that has the step's weights."""

    def contributor(self, peer: PeerId) -> Contributor | None: ...

    def holders(self, microbatches: Ranges) -> Sequence[PeerId] | None:
        """A PNode that has each shard of a sum that is not void; ``None`` = they are on their way."""

    def fail(self, reason: str) -> None:
        """Roll the session back, or end it if this step has failed before."""

    def weights(self) -> tuple[PeerId, m.Weights] | None:
        """An updater and the newest full weights that it has published, for evidence. ``None`` = they had to be requested first."""

    def refuse(self, peer: PeerId, reason: str, *, doubt: bool = True) -> None:
        """Discard all sums of a contributor, and drop it from the step. ``doubt``: the contributor is at fault."""

    def leave_out(self, peer: PeerId, reason: str) -> None: ...


@dataclass(slots=True, kw_only=True)
class _Audit:
    claimed: SignedSum
    found: list[Finding] = field(default_factory=list)
    computed: SignedSum | None = None
    """The sum of the current auditor, once it has signed it."""
    uncompared: int = 0
    idle: bool = False
    """Whether the draw has not selected this audit and it has found no difference so far, so that it may be dropped."""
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
        self._session, self._step, self._assignment, self._trust = session, step, assignment, trust
        self._orders = orders
        self._trusted_sums: dict[Ranges, WrittenSum] = {}
        """Sums of trusted contributors before the draw. Only the receipts of those that are drawn are verified."""
        self._undrawn: dict[Ranges, SignedSum] = {}
        self._backlog: dict[Ranges, SignedSum] = {}
        """The untrusted sums that the draw has not selected, in the order in which they get idle audits."""
        self._began_at = session.effects.awake
        self._delayed_since: Instant | None = None
        """The time from which the step's wait for idle audits has yet to be charged; ``None`` = it does not wait for them."""
        self._audits: dict[Ranges, _Audit] = {}
        self.passed: dict[Ranges, Sequence[PeerId]] = {}
        """The auditors of each gradient sum of the step that has passed its audit, by the sum's microbatches."""
        self._flows = Flows(beside=session.effects.flows)
        self._waiting: list[Callable[[None], None]] = []
        self._speeds: dict[PeerId, Throughput] = {}
        """The speed of each contributor that has the step's weights and may audit."""
        self._newcomers: set[PeerId] = set()
        """The audited contributors that have yet to pass their first audits."""

    @property
    def busy(self) -> bool:
        return bool(self._audits or self._backlog or self._undrawn or self._trusted_sums)

    def end(self) -> None:
        """Stop all audits. A failed audit still convicts, without the objects of its evidence, after the step's end has been handled."""
        self._flows.stop()
        effects = self._session.effects
        step_s = (effects.awake - self._began_at) / (1 + self._session.recipe.delay)
        self._trust.idle_wait_s += effects.limits.idle_audit_wait_share * step_s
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
        counts = tuple(valid[cost.node_id] for cost in session.model.definition.costs)
        task = session.id, assignment.step, self._step.version, written.microbatches, counts
        admitted = session.recipe.mixed or receipt.numeric_class == updaters_class(session)
        signed = receipt.peer, receipt.task, len(receipt.digests)
        if not admitted or signed != (written.peer, task, assignment.shards):
            raise ProtocolError("it has signed another sum than it was to compute")
        measures = sum(metric.type == "activation_rms" for metric in session.model.definition.metrics)
        if not all(len(losses) == len(counts) and all(map(math.isfinite, losses)) for losses in receipt.losses):
            raise ProtocolError("it has not signed a finite loss of each cost")
        if not all(len(each) == measures and all(0 <= one < math.inf for one in each) for each in receipt.squares):
            raise ProtocolError("it has not signed each measure of the activations")
        return SignedSum(receipt=receipt, signed=written.receipt[0], shards=written.shards)

    def take(self, signed: SignedSum) -> None:
        """Enter an untrusted contributor's sum into the next audit draw."""
        self._undrawn[signed.receipt.microbatches] = signed

    def take_trusted(self, written: WrittenSum) -> None:
        """Enter a trusted contributor's sum into the next audit draw, if it is signed, as in a community."""
        if written.receipt:
            self._trusted_sums[written.microbatches] = written

    def computed(self, signed: SignedSum) -> None:
        """Record the sum that an auditor has recomputed."""
        audit = self._audits.get(signed.receipt.microbatches)
        if audit is not None and audit.asked[-1:] == [signed.receipt.peer]:
            audit.computed = signed

    def void(self, microbatches: Ranges) -> None:
        """Discard a gradient sum. Its microbatches are reassigned when its audit, if it has one, is over."""
        self._undrawn.pop(microbatches, None)
        self._backlog.pop(microbatches, None)
        self._trusted_sums.pop(microbatches, None)
        self.passed.pop(microbatches, None)
        if microbatches in self._audits:
            self._audits[microbatches].void = True
        else:
            self._assignment.void(microbatches)

    def advance(self) -> None:
        """Wake the running audits, and draw new ones once all sums are signed."""
        if not self.busy:
            return
        self._speeds = {peer: speed for peer, speed in self._step.speeds().items() if self._trust.may_audit(peer)}
        effects = self._session.effects
        if self._delayed_since is not None:
            self._trust.idle_wait_s -= effects.awake - self._delayed_since
        waiting, self._waiting = self._waiting, []
        for then in waiting:
            then(None)
        if (self._undrawn or self._trusted_sums) and self._assignment.complete:
            sums, trusted, self._undrawn, self._trusted_sums = self._undrawn, self._trusted_sums, {}, {}
            peers = dict.fromkeys(each.receipt.peer for each in sums.values())
            drawn = self._trust.drawn(
                peers, self._checkable({each.peer for each in trusted.values()}), self._assignment.step
            )
            if not self._trust.has_auditor(self._speeds):
                drawn.update(peers)  # Their audits wait for a trusted contributor, or discard the sums.
            for key, written in trusted.items():
                if written.peer in drawn:
                    with suppress(ProtocolError):
                        sums[key] = self.read(written)
            audits = {key: _Audit(claimed=each) for key, each in sums.items() if each.receipt.peer in drawn}
            self._audits |= audits
            self._newcomers |= {peer for peer in drawn if not self._trust.auditors.is_proven(peer)}
            for audit in self._schedule(list(audits.values())):
                self._flows.start(self._audit(audit))
            self._queue_idle_audits([each for key, each in sums.items() if key not in audits])
        self._start_idle_audits()
        delayed = self._audits and self._only_idle_work() and self._step.waits_for_audits()
        self._delayed_since = effects.awake if delayed else None

    def _queue_idle_audits(self, sums: Sequence[SignedSum]) -> None:
        """Add sums to the backlog in a random order of their contributors, if a trusted contributor is idle."""
        if any(map(self._trust.is_idle, self._speeds)):
            peers = dict.fromkeys(each.receipt.peer for each in sums)
            ranks = {peer: self._session.effects.draw_key() for peer in peers}
            for each in sorted(sums, key=lambda each: ranks[each.receipt.peer]):
                self._backlog[each.receipt.microbatches] = each

    def _only_idle_work(self) -> bool:
        """Whether the step has no microbatches and no drawn audits left."""
        return self._assignment.complete and all(audit.idle for audit in self._audits.values())

    def _must_yield(self, auditor: PeerId) -> bool:
        """Whether an idle audit has to end, because the session cannot wait any longer, or the step or the auditor has other work."""
        return self._trust.idle_wait_s <= 0 or not self._only_idle_work() or not self._trust.is_idle(auditor)

    def _start_idle_audits(self) -> None:
        """Give each idle trusted contributor a sum from the backlog. The rest is dropped when no audit is running."""
        if not self._backlog or not self._only_idle_work():
            return
        asked, workloads = {peer for audit in self._audits.values() for peer in audit.asked}, self._assignment.workloads
        free = (peer for peer in self._speeds if peer not in asked and peer in workloads and workloads[peer].free)
        for auditor in sorted(filter(self._trust.is_idle, free), key=lambda peer: -self._speeds[peer].rate):
            if key := next((key for key, each in self._backlog.items() if self._suits(auditor, each.receipt)), None):
                audit = self._audits[key] = _Audit(claimed=self._backlog.pop(key), idle=True)
                self._flows.start(self._idle_audit(audit, auditor))
        if not self._audits:
            self._backlog.clear()

    def _suits(self, auditor: PeerId, claimed: SumReceipt) -> bool:
        """Whether an idle auditor can compare a sum's bits, and should finish well within the time that the session may still wait."""
        own = self._step.contributor(claimed.peer)
        hidden_s = 0.0 if own is None or self._step.waits_for_audits() else own.speed.upload_s
        delay_s = max(SLOWER * self._speeds[auditor].duration_s(self._size(claimed)) - hidden_s, 0.0)
        return delay_s < self._trust.idle_wait_s and self._has_class(claimed.numeric_class, auditor)

    def _checkable(self, peers: Collection[PeerId]) -> dict[PeerId, float]:
        """Returns an audit rate factor for each trusted contributor in ``peers`` that has a trusted auditor: the auditor's speed relative
        to the contributor's, at most 1. Fast contributors are drawn less often, because the step waits for their audits."""
        trusted = (peer for peer in self._speeds if not self._trust.is_untrusted(peer))
        fastest = heapq.nlargest(2, trusted, key=lambda peer: self._speeds[peer].rate)
        factors = {}
        for peer in peers:
            own = self._step.contributor(peer)
            auditor = next((each for each in fastest if each != peer), None)
            if own and auditor:
                factors[peer] = min(self._speeds[auditor].rate / own.speed.rate, 1.0)
        return factors

    def _barred(self, audit: _Audit) -> list[PeerId]:
        """The contributors that cannot be the first auditor of a sum. That of a trusted PNode is trusted, and of another operator if
        there is one."""
        peer, nodes = audit.claimed.receipt.peer, self._session.effects.nodes
        if self._trust.is_untrusted(peer):
            return audit.asked
        operators = {
            each: nodes[each].operator if each in nodes else "" for each in self._speeds if each not in audit.asked
        }
        barred = {"", nodes[peer].operator} if set(operators.values()) - {"", nodes[peer].operator} else {""}
        return [*audit.asked, *(each for each, operator in operators.items() if operator in barred)]

    def _schedule(self, audits: list[_Audit]) -> list[_Audit]:
        """Choose the first auditor of each audit. Returns the audits in the order in which they are to begin."""
        trust, effects, workloads = self._trust, self._session.effects, self._assignment.workloads
        speeds = {peer: speed for peer, speed in self._speeds.items() if peer in workloads}
        receipts = ((audit.claimed.receipt, self._barred(audit)) for audit in audits)
        chosen = schedule(
            [DrawnSum(one.peer, self._size(one), one.peer in self._newcomers, asked) for one, asked in receipts],
            speeds,
            trusted={peer for peer in speeds if not trust.is_untrusted(peer)},
            newcomers=len(self._newcomers),
            busy_s={
                peer: max(each.left_s(self._assignment.size_of(workloads[peer].unfinished()), effects.now), 0.0)
                for peer, each in speeds.items()
            },
            draw=lambda: int(effects.draw_key(), 16),
        )
        for index, auditor in chosen.items():
            audits[index].scheduled = auditor
        return [audits[index] for index in chosen]

    def _size(self, claimed: SumReceipt) -> float:
        return self._assignment.size_of(numbers_in(claimed.microbatches, self._assignment.count) or ())

    def _changed(self) -> Asked[None]:
        return Asked(self._waiting.append)

    # --- an audit -------------------------------------------------------------------------------------------

    async def _idle_audit(self, audit: _Audit, auditor: PeerId) -> None:
        """Let an idle auditor recompute a sum. Its result counts like that of a drawn audit, but without one, nothing follows."""
        await self._ask(audit, auditor)
        if audit.found:
            audit.idle = False
            await self._audit(audit)
        else:
            self._close(audit)

    def _close(self, audit: _Audit) -> None:
        del self._audits[audit.claimed.receipt.microbatches]
        if audit.void:
            self._assignment.void(audit.claimed.receipt.microbatches)

    async def _audit(self, audit: _Audit) -> None:
        claimed, trust = audit.claimed.receipt, self._trust
        while not (result := verdict(claimed.peer, audit.found, trust.is_untrusted)):
            auditor = await self._find(audit)
            if not auditor:
                break
            await self._ask(audit, auditor)
        others = [each for each in audit.found if each.differs]
        trusted = [each for each in others if not trust.is_untrusted(each.receipt.peer)]
        auditors = [each.receipt.peer for each in audit.found]
        size_bytes = 0
        excused = all(self._may_be_rounding(claimed, each) for each in others)
        if result == FAILED and not excused:
            trust.log_conviction(claimed.peer, claimed.step)
            witness = max(trusted, key=lambda one: (sum(agree(one, other) for other in others), one.has_claimed))
            size_bytes = await self._collect(audit, witness, [each.signed for each in others if agree(witness, each)])
        self._close(audit)
        if result == PASSED:
            self.passed |= {} if audit.void else {claimed.microbatches: auditors}
            trust.auditors.suspect(*(each.receipt.peer for each in others))
            self._emit(claimed, PASSED, auditors)
        elif audit.wrong is not None:
            self._step.refuse(claimed.peer, _NOT_PASSED, doubt=False)
            self._convict(audit.wrong, size_bytes)
        elif trusted:
            self._contradicted(claimed, trusted[0].receipt.peer, auditors, excused=excused)
        elif trust.is_untrusted(claimed.peer):
            self._step.refuse(claimed.peer, _NOT_PASSED, doubt=False)
            if audit.uncompared:
                trust.auditors.suspect(claimed.peer)
            self._emit(claimed, UNAUDITED, auditors, "no trusted PNode could compute it, so it does not count")

    def _may_be_rounding(self, claimed: SumReceipt, found: Finding) -> bool:
        reported = found.receipt.reported_distance(claimed, self._assignment.count)
        return not found.receipt.shares_bits(claimed) and may_be_rounding(
            self._session.model, gpu=claimed.numeric_class == GPU_CLASS, reported=reported, measured=found.distance
        )

    async def _ask(self, audit: _Audit, auditor: PeerId) -> None:
        """Let an auditor recompute a sum, and record what it finds. In a mixed session, it measures the distance if the bits differ."""
        claimed, count, distance = audit.claimed.receipt, self._assignment.count, None
        fetched: list[bool] = []
        # An auditor of another numeric class downloads the sum while it computes.
        if early := self._session.recipe.mixed and not self._has_class(claimed.numeric_class, auditor):
            self._flows.start(self._fetch(audit, auditor), fetched.append)
        if (own := await self._compute(audit, auditor)) is None:
            return
        if self._session.recipe.mixed and own.receipt.result != claimed.result:
            while early and not fetched:
                await self._changed()
            if (fetched[0] if early else await self._fetch(audit, auditor)) and auditor in self._speeds:
                distance = await measure(self._orders, audit.claimed, own, count)
        if own.receipt.numeric_class == GPU_CLASS or (found := finding(claimed, own, distance, count)) is None:
            audit.uncompared += 1
        else:
            audit.found.append(found)

    async def _fetch(self, audit: _Audit, auditor: PeerId) -> bool:
        """Let an auditor download the audited sum from its contributor, or else from its reducers, so that a liar cannot withhold it when
        it is drawn. Returns whether it has."""
        claimed, effects = audit.claimed, self._session.effects
        upload_s = (
            effects.nodes.upload_s(claimed.receipt.peer, sum(each.size_bytes for each in claimed.shards))
            if claimed.receipt.peer in effects.nodes
            else 0.0
        )

        async def fetched(holders: Sequence[PeerId]) -> bool:
            known = all(peer in effects.nodes for peer in (auditor, *holders))
            return known and await fetch(self._orders, self._flows, auditor, claimed, holders)

        if await fetched([claimed.receipt.peer] * len(claimed.shards)):
            return True
        until = Instant(effects.awake + effects.limits.summing_patience_s + SLOWER * upload_s)
        while not audit.void and not effects.reached(until):
            if holders := self._step.holders(claimed.receipt.microbatches):
                return await fetched(holders)
            await self._changed()
        return False

    async def _collect(self, audit: _Audit, witness: Finding, agreeing: Sequence[m.Signed]) -> int:
        """Build the evidence of a failed audit, whose objects the trusted ``witness`` and an updater upload. Returns their size."""
        audit.wrong = evidence_of(self._session, audit.claimed.signed, agreeing)
        self._trust.auditors.archive.expect_sum(shared(self._session.id))
        while (weights := self._step.weights()) is None:
            await self._changed()
        shards = audit.claimed.shards if witness.has_claimed else ()
        audit.wrong, size_bytes = await with_objects(
            self._session, self._orders, self._flows, audit.wrong, witness.receipt, weights, shards
        )
        return size_bytes

    def _contradicted(self, claimed: SumReceipt, by: PeerId, auditors: Sequence[PeerId], *, excused: bool) -> None:
        """Discard a sum that a trusted auditor has contradicted, although nobody is accused. ``excused``: rounding may explain it."""
        trust, peer = self._trust, claimed.peer
        self._step.refuse(peer, _NOT_PASSED, doubt=False)
        if claimed.numeric_class == GPU_CLASS:
            self._emit(claimed, UNAUDITED, auditors, "its GPU's sum exceeds the tolerance, so its CPU takes over")
            trust.gpu_differs(peer, claimed.step)
            return
        if excused and trust.forgives(peer):
            self._emit(claimed, UNAUDITED, auditors, "its sum exceeds the tolerance, as it rarely does by rounding")
            return
        self._emit(claimed, UNAUDITED, auditors, "a trusted PNode got another result, and no other one could decide")
        if trust.is_untrusted(peer):
            reason = "a trusted PNode got another sum, so the session continues without it"
            warning = {"peer": peer, "auditors": list(auditors), "reason": reason}
            self._session.effects.emit("audit_undecided", self._session.id, warning)
            trust.contradicted(peer, claimed.step, by, excused=excused)
            return
        trust.auditors.suspect(peer, by)
        self._step.fail(
            f"the trusted PNodes {peer[:8]} and {by[:8]} computed different gradients, and no third one could decide: run "
            "`dcnr doctor --compute` on both"
        )

    def _convict(self, wrong: WrongSum, size_bytes: int) -> None:
        """Archive the evidence of a wrong sum, whose objects have ``size_bytes``, and exclude its contributor."""
        claimed, auditors = wrong.claim, [other.peer for other in wrong.others]
        evidence = self._trust.auditors.archive.keep_sum(wrong, shared(self._session.id), size_bytes)
        self._emit(claimed, FAILED, auditors, evidence=evidence)
        self._trust.failed(claimed.peer, claimed.step, auditors, evidence)

    def _emit(
        self, claimed: SumReceipt, result: str, auditors: Sequence[PeerId], reason: str = "", evidence: str = ""
    ) -> None:
        data = {"peer": claimed.peer, "first": claimed.step, "last": claimed.step, "result": result}
        more = {"auditors": list(auditors), "reason": reason, "evidence": evidence}
        self._session.effects.emit("audited", self._session.id, data | more)

    async def _find(self, audit: _Audit) -> PeerId | None:
        """Wait for the next auditor: the scheduled one, or else a random idle one, because two untrusted PNodes may belong to the same
        person. After a difference, a trusted one comes first, and one that is behind gets some time for the weights."""
        peer, trust, effects = audit.claimed.receipt.peer, self._trust, self._session.effects
        workloads = self._assignment.workloads
        while not audit.found and not audit.uncompared and (first := audit.scheduled) is not None:
            if first in audit.asked or first not in self._speeds or first not in workloads:
                # It is lost or was too slow, and other audits may wait for it, too.
                self._schedule([each for each in self._audits.values() if not each.found and not each.running])
            elif workloads[first].free:
                return first
            else:
                await self._changed()
        until = Instant(effects.awake + effects.limits.summing_patience_s)
        while len(audit.found) < AUDITORS_MOST and audit.uncompared < UNCOMPARED_MOST:
            rates = {each: speed.rate for each, speed in self._speeds.items()}
            suitable = [each for each in rates if each != peer and each not in audit.asked and each in workloads]
            trusted = [each for each in suitable if not trust.is_untrusted(each)]
            doubted = audit.found or audit.uncompared
            if (trusted and doubted and all(trust.is_untrusted(each.receipt.peer) for each in audit.found)) or (
                not audit.found and not trust.is_untrusted(peer)
            ):
                suitable = trusted
            elif not audit.found:
                least = self._least_rate(peer)
                suitable = [each for each in suitable if rates[each] >= least or each in trusted]
            if any(each.differs and each.receipt.shares_bits(audit.claimed.receipt) for each in audit.found):
                # Another numeric class could not confirm a difference within the tolerance.
                suitable = (
                    list(filter(partial(self._has_class, audit.claimed.receipt.numeric_class), suitable)) or suitable
                )
            behind = audit.found and any(map(trust.may_audit, workloads.keys() - {peer, *rates, *audit.asked}))
            # Nothing is added without a trusted one, either.
            if (
                not suitable
                and not all(map(trust.is_untrusted, self._step.speeds()))
                and (not behind or effects.reached(until))
            ):
                return None
            if free := [each for each in suitable if workloads[each].free]:
                if audit.found or not trust.auditors.is_proven(peer):
                    free = [each for each in free if each in trusted] or free
                return free[int(effects.draw_key(), 16) % len(free)]
            await self._changed()
        return None

    def _is_indispensable(self, auditor: PeerId) -> bool:
        """Whether an auditor is the only trusted one. Its audit has no deadline, because the step cannot go on without it."""
        return [peer for peer in self._speeds if not self._trust.is_untrusted(peer)] == [auditor]

    def _has_class(self, numeric_class: str, peer: PeerId) -> bool:
        contributor = self._step.contributor(peer)
        return contributor is not None and contributor.numeric_class == numeric_class

    def _least_rate(self, audited: PeerId) -> float:
        trusted = (speed.rate for peer, speed in self._speeds.items() if not self._trust.is_untrusted(peer))
        return least_rate(self._speeds.get(audited), max(trusted, default=math.inf))

    async def _compute(self, audit: _Audit, auditor: PeerId) -> SignedSum | None:
        """Let an auditor recompute a sum. Returns it as signed; ``None`` = the auditor is lost or too slow, or an idle audit yields."""
        effects, assignment, claimed = self._session.effects, self._assignment, audit.claimed.receipt
        speed, size = self._speeds[auditor], self._size(claimed)
        duration_s = speed.duration_s(size)
        if self._trust.is_untrusted(auditor) and math.isfinite(least := self._least_rate(claimed.peer)):
            # It cannot gain time by claiming many slow threads.
            trusted = (each for peer, each in self._speeds.items() if not self._trust.is_untrusted(peer))
            one_s = min((each.microbatch_s for each in trusted), default=0.0)
            duration_s = min(duration_s, max(size / least, SLOWER * one_s))
        began_at, patience_s = effects.awake, effects.limits.summing_patience_s + SLOWER * duration_s
        audit.asked.append(auditor)
        audit.running, speed.progress_at = True, effects.now
        audit.computed, share = None, assignment.audit(auditor, claimed.microbatches)
        while audit.computed is None and assignment.audits(auditor, share):
            if audit.idle and self._must_yield(auditor):
                break
            late = effects.reached(Instant(began_at + with_pauses(effects, auditor, patience_s)))
            if late and (audit.idle or not self._is_indispensable(auditor)):
                if audit.idle:  # The auditor may hang, and would delay the step again with each further sum.
                    self._backlog.clear()
                else:
                    self._step.leave_out(auditor, "it takes too long for an audit")
                break
            await self._changed()
        audit.running = False
        assignment.end_audit(auditor, share)
        return audit.computed
