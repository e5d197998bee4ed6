"""Has auditors recompute a host's stage of an interval, one after another, until it is known whose result is right."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from math import isfinite

from dcnr.community.trust.draws import Draw
from dcnr.community.trust.intervals import first_difference
from dcnr.community.trust.receipts import DirectedEdge, StepReceipt
from dcnr.community.trust.tolerance import tolerance
from dcnr.community.trust.verdict import (
    BUSY,
    GONE,
    OBSTACLES,
    UNAUDITED,
    UNDECIDED,
    UNREACHABLE,
    UNTRUSTED,
    AuditorOutcome,
    verdict,
)
from dcnr.ids import PeerId
from dcnr.orchestrator.audit.auditors import LATE_MOST, AuditorQuery
from dcnr.orchestrator.audit.context import AuditContext
from dcnr.orchestrator.audit.pipeline.audit import Audit, Interval, TensorReceiver
from dcnr.orchestrator.steps.tickets import tickets
from dcnr.protocol import messages as m
from dcnr.protocol.messages import Direction
from dcnr.protocol.session.log import Base

AUDITORS_MOST = 4
"""Maximum number of auditors per audit. If they all disagree, it ends without a result."""


class Verdicts:
    """Runs single audits of a session to their verdicts."""

    def __init__(self, context: AuditContext, ended: Callable[[], bool]) -> None:
        """``ended`` tells whether the session has ended."""
        self._context = context
        self._auditors = context.auditors
        self._ended = ended

    def audit(
        self,
        interval: Interval,
        host: m.Neighbour,
        claims: tuple[StepReceipt, ...],
        receipts: Sequence[m.Signed],
        draws: Sequence[Draw],
    ) -> Audit:
        """Builds the audit of a host, with everything that auditors need to recompute its stage."""
        context, base = self._context, interval.base
        held = {}
        for vnode, keepers in base.keepers.items():
            # The last keeper is the replica holder. It keeps states until it is told, but the host may delete its own earlier. The audited
            # PNode is asked if nobody else has them. Whoever reads them checks their hashes.
            others = [keeper for keeper in reversed(keepers) if keeper.peer != host.peer]
            own = [keeper for keeper in keepers if keeper.peer == host.peer]
            held[vnode] = tuple(keeper for keeper in (*others, *own) if keeper.addresses), context.peer_snapshots.token
        state, record = replace(interval.state, base=Base(step=base.step)), context.record()
        return Audit(
            interval=interval,
            host=host,
            claims=claims,
            receipts=receipts,
            ticket=tickets(context.effects, context.id, record, context.written, state, host.peer, base.states, held),
            memory_bytes=context.auditor_bytes(state, host.peer),
            segments=sum(segment.host == host.peer for segment in context.segments(state)),
            microbatches=record.recipe.microbatches,
            token=context.peer_snapshots.token,
            took_s=interval.step_s * len(claims),
            draws=draws,
        )

    async def of_host(self, audit: Audit) -> str:
        """The result of the audit of a host (:func:`dcnr.community.trust.verdict.verdict`)."""
        auditors, outcomes, peer = self._auditors, audit.outcomes, audit.host.peer
        while not (result := verdict(audit.claims, outcomes, auditors.is_trusted)):
            disagree = any(outcome.claims for outcome in outcomes)
            # Only trusted PNodes can decide whether a host lies or withholds.
            decides = disagree or any(outcome.lacks_inputs for outcome in outcomes)
            query = self.query(audit, trusted=decides or not auditors.is_proven(peer), decides=decides)
            attempts = sum(not outcome.no_room for outcome in outcomes)
            if attempts >= AUDITORS_MOST or sum(outcome.late or outcome.gone for outcome in outcomes) >= LATE_MOST:
                return self._undecided(audit, query)
            doubted = max((first_difference(audit.claims, outcome.claims) for outcome in outcomes), default=0)
            if await auditors.ask(audit, query, self._context.microbatches, doubted, self._ended):
                continue
            if self._ended():
                return UNAUDITED
            # With an int8 base, only PNodes without the native kernels have another numeric class.
            exhausted = disagree or audit.across is not None or self._context.model.int8_base
            if exhausted:
                return self._undecided(audit, query)
            receivers = self._receivers_of(audit.interval, peer)
            if not receivers:
                return self._undecided(audit, query)
            audit.across = receivers
        return result

    async def of_twins(
        self, audit: Audit, host: AuditorOutcome, twin: AuditorOutcome, is_pointless: Callable[[], bool]
    ) -> tuple[PeerId, PeerId]:
        """Breaks the tie between a host and its twin: others recompute the step of ``audit`` until one agrees with either of them. Returns
        the PNode that is wrong and the auditor that found it, or two empty ids if nobody could decide."""
        doubted = audit.interval.kept.step
        while await self._auditors.ask(
            audit, self.query(audit, twin.auditor, trusted=True), self._context.microbatches, doubted, is_pointless
        ):
            third = audit.outcomes[-1]
            if is_pointless():
                break
            for right, wrong in ((host, twin), (twin, host)):
                if third.claims and not first_difference(right.claims, third.claims):
                    return wrong.auditor, third.auditor
        return PeerId(""), PeerId("")

    def query(self, audit: Audit, *twin: PeerId, trusted: bool, decides: bool = False) -> AuditorQuery:
        peer = audit.host.peer
        return AuditorQuery(
            session=self._context.id,
            model=self._context.model,
            privacy=self._context.access.standing.privacy,
            numeric_class=next(s.numeric_class for s in audit.interval.state.placement.values() if s.peer == peer),
            draw=audit.draws[0],
            excluded=(peer, *twin, *(outcome.auditor for outcome in audit.outcomes if not outcome.no_room)),
            memory_bytes=audit.memory_bytes,
            full=[outcome.auditor for outcome in audit.outcomes if outcome.no_room],
            facts=self._context.log.state.audits,
            trusted=trusted,
            decides=decides,
            across=audit.across is not None,
        )

    def _undecided(self, audit: Audit, query: AuditorQuery) -> str:
        """Ends an audit without a result, because no further auditor is available, and records the obstacle."""
        peer, outcomes = audit.host.peer, [outcome for outcome in audit.outcomes if not outcome.no_room]
        computed = [outcome.auditor for outcome in outcomes if outcome.claims]
        untrusted = bool(computed) and not any(map(self._auditors.is_trusted, computed))
        if computed:
            self._auditors.suspect(peer)
            reason = OBSTACLES[UNTRUSTED] if untrusted else "they disagree, and no other PNode can decide"
            self._warn(peer, outcomes, reason)
        if untrusted:
            audit.obstacle = UNTRUSTED
        elif any(outcome.gone for outcome in outcomes):
            audit.obstacle = GONE
        elif outcomes and all(outcome.unreachable for outcome in outcomes):
            audit.obstacle = UNREACHABLE
            self._warn(peer, outcomes, "they could not connect to it")
        elif outcomes:
            audit.obstacle = UNDECIDED
        else:
            audit.obstacle = BUSY if self._auditors.has(query) else self._auditors.shortage(query)
        return UNAUDITED

    def _warn(self, peer: PeerId, outcomes: Sequence[AuditorOutcome], reason: str) -> None:
        data = {"peer": peer, "auditors": [outcome.auditor for outcome in outcomes], "reason": reason}
        self._context.effects.emit("audit_undecided", self._context.id, data)

    def _receivers_of(self, interval: Interval, peer: PeerId) -> dict[DirectedEdge, TensorReceiver]:
        """The receivers of a host's output tensors, for those tensors that can be compared across numeric classes."""
        segments = self._context.segments(interval.state)
        ends = {(edge, Direction.FORWARD): segment.host for segment in segments for edge in segment.in_edges}
        ends |= {(edge, Direction.BACKWARD): segment.host for segment in segments for edge in segment.out_edges}
        receivers = {}
        for segment in (segment for segment in segments if segment.host == peer):
            sent = [(edge, Direction.FORWARD) for edge in segment.out_edges]
            sent += [(edge, Direction.BACKWARD) for edge in segment.grads_out]
            for directed_edge in sent:
                limit = partial(tolerance, self._context.model, segment, directed_edge[1])
                if ends[directed_edge] != peer and isfinite(limit(1.0)):
                    receivers[directed_edge] = TensorReceiver(
                        host=interval.hosts[PeerId(ends[directed_edge])], tolerance=limit
                    )
        return receivers
