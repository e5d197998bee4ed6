"""The pool of auditors: chooses the PNodes that recompute the steps of others, each for one audit at a time."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial

from dcnr.community.trust.draws import Draw
from dcnr.community.trust.ledger import SettledWork
from dcnr.community.trust.readers import Privacy
from dcnr.community.trust.verdict import MEMORY, NOBODY, AuditorOutcome
from dcnr.ids import PeerId, SessionId
from dcnr.model.model import Model
from dcnr.orchestrator.audit.draws import AuditDraws
from dcnr.orchestrator.audit.evidence import EvidenceArchive
from dcnr.orchestrator.audit.pipeline.audit import Audit
from dcnr.orchestrator.audit.pipeline.recomputing import Recomputation
from dcnr.orchestrator.audit.pipeline.tolerance_check import ToleranceCheck
from dcnr.orchestrator.community.distrust import Distrust
from dcnr.orchestrator.community.ledger import StoredLedger
from dcnr.orchestrator.community.rules import may_audit, reads
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.placement.problem import offer_for
from dcnr.orchestrator.steps.microbatches import OpenMicrobatches
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant
from dcnr.protocol.machine.flow import Asked
from dcnr.protocol.messages.auditing import PREEMPTED
from dcnr.protocol.session.audit_facts import AuditFacts
from dcnr.protocol.session.light_pnodes import lacks_torch

LATE_MOST = 2
"""Number of timed-out audits that is no accident: of different PNodes by one auditor, or of one PNode by different auditors."""
EXCUSES_MOST = 6
"""Number of times per hour that a pause excuses a PNode's undelivered data. Without a bound, a liar could pause whenever it is audited."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AuditorRequirements:
    """What a PNode needs to audit a pipeline stage."""

    model: Model
    privacy: Privacy
    """The privacy of the audited session."""
    numeric_class: str
    """Numeric class of the audited PNode."""
    excluded: Sequence[PeerId]
    """PNodes that may not audit, nor may others of their operators unless there is only one: first the audited one, then those that have computed the same."""
    across: bool = False
    """Whether the auditor must be of another numeric class than the audited PNode."""
    memory_bytes: int = 0
    full: Sequence[PeerId] = ()
    """PNodes that have refused this audit for lack of free memory. Others of their operators may still audit."""
    facts: AuditFacts | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class AuditorQuery(AuditorRequirements):
    """The requirements for the next auditor of an audit, and the preferences among the PNodes that meet them."""

    session: SessionId
    draw: Draw
    trusted: bool
    """Whether to prefer a trusted PNode as the auditor, because two untrusted ones may belong to the same person."""
    decides: bool = False
    """Whether to wait for a trusted auditor even if others are free, because only a trusted one can break a tie."""


@dataclass(slots=True, kw_only=True, eq=False)
class _Search:
    query: AuditorQuery
    until: Instant
    then: Callable[[PeerId | None], None]


class Auditors:
    """Chooses auditors and tracks their recomputations. Without a ``ledger`` (a network without identities), nothing is audited."""

    def __init__(
        self, effects: Effects, draws: AuditDraws, ledger: StoredLedger | None, distrust: Distrust | None = None
    ) -> None:
        self.draws = draws
        self.archive = EvidenceArchive(effects)
        self._effects = effects
        self._stored = ledger
        self._distrust = distrust
        self._running: dict[SessionId, Recomputation] = {}
        self._unconfirmed: dict[PeerId, m.Withdraw] = {}
        """The withdrawal of each auditor's last recomputation, until it confirms that."""
        self._searches: list[_Search] = []
        """Audits that wait for a free auditor, the oldest first."""
        self._late: dict[tuple[PeerId, PeerId], Instant] = {}
        """Recent timeouts of audits: for each (auditor, audited PNode), the time until which the timeout is held against them."""
        self._excused: list[tuple[PeerId, Instant]] = []

    def rate(self, peer: PeerId) -> float:
        """The probability with which each audit interval (a range of steps) of a PNode's work is recomputed by another PNode."""
        if self._effects.nodes.distrusted_s(peer):
            return 1.0
        return self._ledger.rate(peer, self.is_trusted(peer))

    def suspect(self, *peers: PeerId) -> None:
        """Has all work of these PNodes audited, until each has passed several audits."""
        for peer in peers:
            self._ledger.suspect(peer)

    def distrust(self, peer: PeerId, session: SessionId) -> None:
        """Stores and announces that a trusted PNode has contradicted this one in a session, and that no third one can decide."""
        assert self._distrust is not None
        self._effects.flows.start(self._distrust.begin(peer, session))

    async def wait_for_distrust(self) -> None:
        """Returns when it is known which PNodes were distrusted before this orchestrator started."""
        if self._stored is not None and self._distrust is not None:
            await self._distrust.wait_until_read()

    def settle(self, works: Iterable[SettledWork]) -> None:
        """Records finished work of PNodes in the community's ledger, each with its audit result (which may be ``unaudited``)."""
        self._ledger.settle(works)

    @property
    def _ledger(self) -> StoredLedger:
        assert self._stored is not None
        return self._stored

    def is_proven(self, peer: PeerId) -> bool:
        """Whether a PNode is trusted or has passed enough audits in a row, so that it is not treated as a newcomer."""
        return self.is_trusted(peer) or self._ledger.is_proven(peer)

    def has_failed(self, peer: PeerId, session: SessionId) -> bool:
        """Whether the ledger has a failed audit of a PNode's work in a session."""
        return any(failure.session == session for failure in self._ledger.record(peer).failures)

    def took_part(self, session: SessionId) -> set[PeerId]:
        """The PNodes for which the ledger has recorded work in a session."""
        return set(self._ledger.sessions.get(session, ()))

    def is_trusted(self, peer: PeerId) -> bool:
        return peer in self._effects.nodes and self._effects.nodes[peer].operator != ""

    def may_blame(self, peer: PeerId, auditors: Iterable[PeerId]) -> bool:
        """Whether these auditors' reports may count against a PNode. Untrusted PNodes alone, however many, cannot accuse a trusted one."""
        return not self.is_trusted(peer) or any(map(self.is_trusted, auditors))

    def excuses(self, peer: PeerId) -> bool:
        """Whether a PNode that has failed to deliver something is not blamed, because it has announced a pause. Each call that returns
        ``True`` counts towards :data:`EXCUSES_MOST`."""
        now, window_s = self._effects.now, self._effects.limits.quarantine_first_s
        self._excused = [(each, at) for each, at in self._excused if now - at < window_s]
        if excused := self._is_paused(peer) and sum(each == peer for each, _ in self._excused) < EXCUSES_MOST:
            self._excused.append((peer, now))
        return excused

    def _is_paused(self, peer: PeerId) -> bool:
        return peer in self._effects.nodes and self._effects.nodes[peer].paused

    async def ask(
        self, audit: Audit, query: AuditorQuery, feed: OpenMicrobatches, doubted: int, is_pointless: Callable[[], bool]
    ) -> bool:
        """Has one more auditor recompute the audited stage. ``False`` = nobody is suitable, all suitable ones stayed busy for too long, or
        ``is_pointless``. ``doubted``: the step on which others disagree, whose inputs are stored as evidence; 0 = none."""
        interval, asked_at = audit.interval, self._effects.awake
        auditor = await self.find(query, self._effects.limits.auditor_patience_s - interval.waited_s)
        interval.waited_s += self._effects.awake - asked_at
        if auditor is None or is_pointless():
            return False
        audit.outcomes.append(await self.recompute(audit, auditor, feed, doubted))
        return True

    def find(self, query: AuditorQuery, patience_s: float) -> Asked[PeerId | None]:
        """Wait for a free auditor. ``None`` = nobody is suitable, or all who are have computed other audits for the whole time."""

        def ask(then: Callable[[PeerId | None], None]) -> None:
            search = _Search(query=query, until=Instant(self._effects.awake + patience_s), then=then)
            self._answer_searches()  # The older ones come first.
            if not self._answer(search):
                self._searches.append(search)
                self._effects.after(patience_s, self._answer_searches)

        return Asked(ask)

    def has(self, requirements: AuditorRequirements) -> bool:
        """Whether any PNode, busy or not, meets the requirements for an auditor."""
        return bool(self._suitable(requirements))

    def shortage(self, requirements: AuditorRequirements) -> str:
        """Why no PNode can be the auditor, as a key of ``OBSTACLES``: the suitable ones lack memory, or there are none."""
        of_any_size = replace(requirements, memory_bytes=0, full=())
        return MEMORY if self.has(of_any_size) or self.has(replace(of_any_size, across=False)) else NOBODY

    def _answer_searches(self) -> None:
        """Ends the searches for an auditor that need not wait any longer, oldest first."""
        for search in list(self._searches):
            if search in self._searches:  # Otherwise the answer to another one has led to an answer to this one.
                self._answer(search)

    def _answer(self, search: _Search) -> bool:
        """Ends a search with the best free auditor, or with none; ``False`` = it has to keep waiting."""
        suitable, query = self._suitable(search.query), search.query
        # A series of audits must not keep the memory from work whose turn it is.
        nodes = self._effects.nodes
        taken = nodes.promised_to_others(query.session)
        suitable = [peer for peer in suitable if peer not in taken or query.session in nodes[peer].reserved]
        busy = {running.auditor for running in self._running.values() if not running.audit.idle}
        free = [peer for peer in suitable if peer not in busy]
        useful = free
        if query.decides and any(map(self.is_trusted, suitable)):
            useful = [peer for peer in free if self.is_trusted(peer)]
        if suitable and not useful and not self._effects.reached(search.until):
            return False
        if search in self._searches:
            self._searches.remove(search)
        search.then(min(useful or free, key=partial(self._order, query), default=None))
        return True

    def _suitable(self, query: AuditorRequirements) -> list[PeerId]:
        """The PNodes that could compute an audit, whether or not they are busy."""
        nodes, audited = self._effects.nodes, query.excluded[0]
        operators = {nodes[peer].operator for peer in query.excluded if peer in nodes} - {""}
        # Machines of the only operator check each other: that cannot find a lie, but faulty hardware.
        if len({node.operator for node in nodes.values() if node.available} - {""} | operators) == 1:
            operators = set()
        return [
            peer
            for peer, node in nodes.items()
            if node.available
            and peer not in query.excluded
            and peer not in query.full
            and reads(self._effects, node, query.privacy)
            and may_audit(self._effects, peer, query.facts)
            and node.capabilities.memory_bytes >= query.memory_bytes
            and node.operator not in operators
            and not lacks_torch(query.model, node.capabilities)
            and (offer_for(query.model, node.capabilities).numeric_class != query.numeric_class) == query.across
            and not self._is_slow(peer, audited)
        ]

    def _order(self, query: AuditorQuery, peer: PeerId) -> tuple[bool, bool, float]:
        """Sort key for choosing an auditor: trusted first if required, then idle ones, then by a lottery that nobody can influence."""
        untrusted = query.trusted and not self.is_trusted(peer)
        return untrusted, bool(self._effects.nodes[peer].reserved), query.draw.share(peer, "auditor")

    def hands_over_slowly(self, peer: PeerId) -> bool:
        """Whether several auditors recently timed out fetching a PNode's inputs, by which it could exhaust them and dodge audits."""
        slow = [auditor for auditor, audited in self._recent_timeouts() if audited == peer]
        return len(slow) >= LATE_MOST and self.may_blame(peer, slow)

    def _recent_timeouts(self) -> list[tuple[PeerId, PeerId]]:
        """The (auditor, audited PNode) pairs of the audits that have recently timed out."""
        now = self._effects.now
        self._late = {pair: until for pair, until in self._late.items() if until > now}
        return list(self._late)

    def _is_slow(self, auditor: PeerId, audited: PeerId) -> bool:
        """Whether to avoid an auditor for a PNode after recent timeouts. The audited PNode, which serves the tensors, may be the slow one,
        so the auditor is avoided for other PNodes only after timeouts with two."""
        others = {other for late, other in self._recent_timeouts() if late == auditor}
        return audited in others or len(others) >= LATE_MOST

    def recompute(
        self, audit: Audit, auditor: PeerId, feed: OpenMicrobatches, doubted: int = 0
    ) -> Asked[AuditorOutcome]:
        """Starts one auditor's recomputation; the result is its outcome. ``doubted``: as in :meth:`ask`."""
        return Asked(lambda then: self.start(audit, auditor, feed, then, doubted))

    def start(
        self,
        audit: Audit,
        auditor: PeerId,
        feed: OpenMicrobatches,
        then: Callable[[AuditorOutcome], None],
        doubted: int = 0,
    ) -> None:
        """Like :meth:`recompute`, but passes the outcome to ``then``. The auditor's idle audit, if it has one, is preempted."""

        def over(outcome: AuditorOutcome) -> None:
            del self._running[running.id]
            self._unconfirmed[auditor] = running.withdrawal
            if audit.idle:  # It has blocked no search, and its timeout counts against nobody.
                then(outcome)
                return
            if outcome.late and not self._is_paused(audit.host.peer):
                until = Instant(self._effects.now + self._effects.limits.auditor_rest_s)
                self._late[auditor, audit.host.peer] = until
            then(outcome)
            self._answer_searches()

        for other in [other for other in self._running.values() if other.auditor == auditor and other.audit.idle]:
            other.lost(PREEMPTED, reason_code="audit_preempted")
        kind = Recomputation if audit.across is None else ToleranceCheck
        running = kind(effects=self._effects, audit=audit, auditor=auditor, feed=feed, then=over, doubted=doubted)
        self._running[running.id] = running

    def idle(self, query: AuditorQuery, hosts: Collection[PeerId]) -> list[PeerId]:
        """The trusted PNodes that are suitable, and have no other work than audits. ``hosts``: those of the audited session."""
        nodes = self._effects.nodes
        return [
            peer
            for peer in self._suitable(query)
            if self.is_trusted(peer) and peer not in hosts and nodes[peer].is_idle(but=query.session)
        ]

    def is_free(self, peer: PeerId) -> bool:
        """Whether a PNode recomputes no pipeline stage for this orchestrator."""
        return all(running.auditor != peer for running in self._running.values())

    def recomputation_of(self, audit: Audit) -> Recomputation | None:
        return next((running for running in self._running.values() if running.audit is audit), None)

    def report(self, peer: PeerId, session: SessionId, message: m.Message) -> None:
        """Routes an auditor's message to the recomputation that it runs under the temporary id ``session``."""
        running = self._running.get(session)
        if running is not None and running.auditor == peer:
            running.report(message)
        elif isinstance(message, m.Withdrawn) and (last := self._unconfirmed.get(peer)) and last.session == session:
            del self._unconfirmed[peer]

    def stop(self, session: SessionId) -> None:
        """Cancels the recomputations and searches of a session that has ended, or that another orchestrator owns."""
        for running in [running for running in self._running.values() if running.session == session]:
            running.lost("the session has ended")
        for search in [search for search in self._searches if search.query.session == session]:
            self._searches.remove(search)
            search.then(None)

    def dismiss(self, auditor: PeerId, session: SessionId) -> None:
        """Gives up the recomputations of a PNode that may no longer read their session. Nobody is blamed."""
        for running in list(self._running.values()):
            if (running.auditor, running.session) == (auditor, session):
                running.lost("the auditor may no longer read the session")

    def link_up(self, peer: PeerId) -> None:
        """Gives up a reconnected auditor's recomputations, whose messages may be lost. Others can start over, and nobody is blamed."""
        if peer in self._unconfirmed:
            self._effects.send(peer, self._unconfirmed[peer])
        for running in [running for running in self._running.values() if running.auditor == peer]:
            running.lost("the link to the auditor broke")

    def node_lost(self, peer: PeerId) -> None:
        for running in [running for running in self._running.values() if running.auditor == peer]:
            running.lost("the auditor is lost")
