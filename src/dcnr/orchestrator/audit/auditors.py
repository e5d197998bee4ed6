"""The PNodes that compute steps of others again, for one audit each at a time."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import partial

from dcnr.flow import Asked
from dcnr.ids import PeerId, SessionId
from dcnr.machine import Instant
from dcnr.orchestrator.audit.draws import Draws
from dcnr.orchestrator.audit.evidence import Archive
from dcnr.orchestrator.audit.pipeline.audit import Audit
from dcnr.orchestrator.audit.pipeline.recomputing import Recomputation
from dcnr.orchestrator.audit.pipeline.tolerance_check import Comparison
from dcnr.orchestrator.community.ledger import StoredLedger
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.pipeline.microbatches import Opens
from dcnr.protocol import messages as m
from dcnr.trust.draws import Draw
from dcnr.trust.ledger import SettledWork
from dcnr.trust.verdict import AuditorOutcome

LATE_MOST = 2
"""So many audits that took too long are no accident: of different PNodes by one auditor, or of one PNode by different auditors."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Wanted:
    """Which auditor an audit needs."""

    session: SessionId
    numeric_class: str
    """Of the audited PNode."""
    draw: Draw
    not_these: Sequence[PeerId]
    """The audited PNode, and others that have computed the same. Nobody of their operators is asked either."""
    trusted: bool
    """Prefer PNodes that an operator certifies, because two newcomers may belong to the same person."""
    decides: bool = False
    """Others have disagreed, and only such a PNode can decide. So wait for it, although others are free."""
    across: bool = False
    """It is to be of another numeric class."""


@dataclass(slots=True, kw_only=True, eq=False)
class _Search:
    wanted: Wanted
    until: Instant
    then: Callable[[PeerId | None], None]


class Auditors:
    """All recomputations that this orchestrator has ordered. ``ledger``: ``None`` = a network without identities, where nothing is
    audited."""

    def __init__(self, effects: Effects, draws: Draws, ledger: StoredLedger | None) -> None:
        self.draws = draws
        self.archive = Archive(effects)
        self._effects = effects
        self._stored = ledger
        self._running: dict[SessionId, Recomputation] = {}
        self._searches: list[_Search] = []
        """Audits that wait for a free auditor, the oldest first."""
        self._late: dict[tuple[PeerId, PeerId], Instant] = {}
        """Auditors that took too long, each with the audited PNode, and until when that counts."""

    def rate(self, peer: PeerId) -> float:
        """With which probability an interval of a PNode is audited."""
        return self._ledger.rate(peer, self.is_trusted(peer))

    def suspect(self, *peers: PeerId) -> None:
        """Audit them more often."""
        for peer in peers:
            self._ledger.suspect(peer)

    def settle(self, works: Iterable[SettledWork]) -> None:
        """Remember what PNodes have done, and what audits of it have found."""
        self._ledger.settle(works)

    @property
    def _ledger(self) -> StoredLedger:
        assert self._stored is not None
        return self._stored

    def is_proven(self, peer: PeerId) -> bool:
        """Whether its results count without a check: it is trusted, or has passed enough audits."""
        return self.is_trusted(peer) or self._ledger.is_proven(peer)

    def took_part(self, session: SessionId) -> set[PeerId]:
        """The PNodes of which work in a session was settled."""
        return set(self._ledger.sessions.get(session, ()))

    def is_trusted(self, peer: PeerId) -> bool:
        return peer in self._effects.nodes and self._effects.nodes[peer].operator != ""

    def may_blame(self, peer: PeerId, auditors: Iterable[PeerId]) -> bool:
        """Whether a PNode has to answer for what these auditors report. Strangers alone, however many, take nothing from a trusted one."""
        return not self.is_trusted(peer) or any(map(self.is_trusted, auditors))

    async def ask(
        self, audit: Audit, wanted: Wanted, opens: Opens, doubted: int, is_pointless: Callable[[], bool]
    ) -> bool:
        """Let one more auditor compute the audited part. ``False`` = nobody is suitable, all who are have computed other audits for too
        long, or ``is_pointless``. ``doubted``: see :class:`~dcnr.orchestrator.audit.pipeline.recomputing.Recomputation`."""
        interval, asked_at = audit.interval, self._effects.awake
        auditor = await self.find(wanted, self._effects.limits.auditor_patience_s - interval.waited_s)
        interval.waited_s += self._effects.awake - asked_at
        if auditor is None or is_pointless():
            return False
        audit.outcomes.append(await self.recompute(audit, auditor, opens, doubted))
        return True

    def find(self, wanted: Wanted, patience_s: float) -> Asked[PeerId | None]:
        """Wait for a free auditor. ``None`` = nobody is suitable, or all who are have computed other audits for the whole time."""

        def ask(then: Callable[[PeerId | None], None]) -> None:
            search = _Search(wanted=wanted, until=Instant(self._effects.awake + patience_s), then=then)
            self._answer_searches()  # The older ones come first.
            if not self._answer(search):
                self._searches.append(search)
                self._effects.after(patience_s, self._answer_searches)

        return Asked(ask)

    def has(self, wanted: Wanted) -> bool:
        """Whether somebody could compute an audit, busy or not."""
        return bool(self._suitable(wanted))

    def _answer_searches(self) -> None:
        """Answer those that need not wait any longer, the oldest first."""
        for search in list(self._searches):
            if search in self._searches:  # Otherwise the answer to another one has led to an answer to this one.
                self._answer(search)

    def _answer(self, search: _Search) -> bool:
        """``False`` = it has to wait."""
        suitable, wanted = self._suitable(search.wanted), search.wanted
        busy = {running.auditor for running in self._running.values()}
        free = [peer for peer in suitable if peer not in busy]
        useful = free
        if wanted.decides and any(map(self.is_trusted, suitable)):
            useful = [peer for peer in free if self.is_trusted(peer)]
        if suitable and not useful and not self._effects.reached(search.until):
            return False
        if search in self._searches:
            self._searches.remove(search)
        search.then(min(useful or free, key=partial(self._order, wanted), default=None))
        return True

    def _suitable(self, wanted: Wanted) -> list[PeerId]:
        """The PNodes that could compute an audit, whether or not they are busy."""
        nodes, audited = self._effects.nodes, wanted.not_these[0]
        operators = {nodes[peer].operator for peer in wanted.not_these if peer in nodes} - {""}
        return [
            peer
            for peer, node in nodes.items()
            if node.available
            and peer not in wanted.not_these
            and node.operator not in operators
            and (node.capabilities.numeric_class != wanted.numeric_class) == wanted.across
            and not self._is_slow(peer, audited)
        ]

    def _order(self, wanted: Wanted, peer: PeerId) -> tuple[bool, bool, float]:
        """The smallest is the auditor, whom nobody could choose. One without VNodes has nothing else to do."""
        distrusted = wanted.trusted and not self.is_trusted(peer)
        return distrusted, bool(self._effects.nodes[peer].reserved), wanted.draw.share(peer, "auditor")

    def hands_over_slowly(self, peer: PeerId) -> bool:
        """Whether several auditors took too long lately to get what a PNode had received. They are not asked about it again for some
        time, so it could avoid audits in this way."""
        slow = [auditor for auditor, audited in self._lately() if audited == peer]
        return len(slow) >= LATE_MOST and self.may_blame(peer, slow)

    def _lately(self) -> list[tuple[PeerId, PeerId]]:
        """Auditors that took too long, each with the audited PNode."""
        now = self._effects.now
        self._late = {pair: until for pair, until in self._late.items() if until > now}
        return list(self._late)

    def _is_slow(self, auditor: PeerId, audited: PeerId) -> bool:
        """Whether an audit took too long lately. Either the auditor is slow or the audited PNode, which hands over its tensors. So it is
        only not asked about others if it was too slow for two."""
        others = {other for late, other in self._lately() if late == auditor}
        return audited in others or len(others) >= LATE_MOST

    def recompute(self, audit: Audit, auditor: PeerId, opens: Opens, doubted: int = 0) -> Asked[AuditorOutcome]:
        """See :class:`~dcnr.orchestrator.audit.pipeline.recomputing.Recomputation`."""

        def begin(then: Callable[[AuditorOutcome], None]) -> None:
            def over(outcome: AuditorOutcome) -> None:
                del self._running[running.id]
                if outcome.late:
                    until = Instant(self._effects.now + self._effects.limits.auditor_rest_s)
                    self._late[auditor, audit.host.peer] = until
                then(outcome)
                self._answer_searches()

            kind = Recomputation if audit.across is None else Comparison
            running = kind(effects=self._effects, audit=audit, auditor=auditor, opens=opens, then=over, doubted=doubted)
            self._running[running.id] = running

        return Asked(begin)

    def report(self, peer: PeerId, session: SessionId, message: m.Message) -> None:
        """Handle a message about a recomputation."""
        running = self._running.get(session)
        if running is not None and running.auditor == peer:
            running.report(message)

    def stop(self, session: SessionId) -> None:
        """The session has ended, or another orchestrator owns it."""
        for running in [running for running in self._running.values() if running.session == session]:
            running.lost("the session has ended")
        for search in [search for search in self._searches if search.wanted.session == session]:
            self._searches.remove(search)
            search.then(None)

    def link_up(self, peer: PeerId) -> None:
        """Messages may have been lost with an older link. Other PNodes can begin again, and nobody is blamed."""
        for running in [running for running in self._running.values() if running.auditor == peer]:
            running.lost("the link to the auditor broke")

    def node_lost(self, peer: PeerId) -> None:
        for running in [running for running in self._running.values() if running.auditor == peer]:
            running.lost("the auditor is lost")
