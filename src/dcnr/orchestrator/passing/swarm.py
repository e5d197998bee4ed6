"""Decides which PNode downloads which piece of a release from whom, as in BitTorrent but with one scheduler.

Every PNode that has a piece passes it on, the rarest first. The *origin* (the orchestrator's data service or the bucket) sends only pieces
that no PNode can pass to the recipient, and one further copy if PNodes are slow. A report only changes what its own sender gets or
offers, so a lie costs any other PNode one deadline at most.

Pieces are numbered, and a set of pieces is a bit mask, so that a search among a thousand PNodes is one AND for each.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import islice

from dcnr.base.limits import Limits
from dcnr.community.membership.reachability import is_direct, networks_of
from dcnr.ids import PeerId
from dcnr.protocol.machine import Instant

ORIGIN = PeerId("")
_INTERNET, _MACHINE = "", "/"
"""The zones of directly reachable PNodes, and of those on the orchestrator's machine. Every other zone is a local network."""
_SLOTS_MOST = 16
"""Most concurrent uploads of one source."""
_DOWNLOADS = 4
"""Concurrent downloads of one PNode: more than a source's usual uploads, so that a free source finds a recipient."""
_CANDIDATES = 16
"""Number of pieces among which the rarest is chosen. The newest are looked at, which the origin has sent last."""
_FAILURES = 3
"""Consecutive failed downloads after which a PNode gets its next piece from the origin, because its own connection may be the cause."""
_CROWD = 8
"""Concurrent uploads of the origin beyond which their deadlines grow in proportion, because they share its uplink."""
_COPIES = 2
"""Copies of a piece that the origin sends at most while a PNode can pass it on."""
_PIECE_QUICK_S = 5.0
"""Time below which a piece shows that its source can upload more at once. Beyond twice as long, it uploads fewer
again."""
_PIECE_SLOW_S = 60.0
"""Time for a piece from another PNode beyond which the orchestrator helps with its second copy, and a download's last
pieces move."""
_PIECE_SOURCE_AVOIDED_S = 600.0
"""Time for which a PNode is not sent to a source again from which a piece has failed."""


@dataclass(frozen=True, slots=True)
class Route:
    """The zones in which a PNode can be a source, and those from which it downloads."""

    serves: frozenset[str] = frozenset()
    reads: frozenset[str] = frozenset()

    @staticmethod
    def of(addresses: Sequence[str], *, local: bool, shares: bool) -> Route:
        """``local``: the PNode runs on the orchestrator's machine. It then serves no other machine, because it has the origin's uplink.
        Nor does one behind a relay, which is usually that machine. ``shares``: whether it may be asked for uploads."""
        reads = frozenset({_MACHINE} if local else {_INTERNET, *networks_of(addresses)})
        serves = reads if is_direct(addresses) else reads - {_INTERNET, _MACHINE}
        return Route(serves if shares else frozenset(), reads)

    @property
    def direct(self) -> bool:
        """Whether the PNode can serve everybody who shares a copy from the origin with it."""
        return _INTERNET in self.serves or _MACHINE in self.serves


@dataclass(slots=True, kw_only=True, eq=False)
class _Source:
    peer: PeerId
    slots: int
    """Limit of concurrent uploads. It grows while pieces arrive quickly, so that a fast uplink is used."""
    sending: int = 0


@dataclass(slots=True, kw_only=True, eq=False)
class _Origin(_Source):
    sent: Counter[int]
    """Number of downloads that were ordered from the origin, by piece."""


@dataclass(slots=True, kw_only=True, eq=False)
class _Order:
    source: _Source
    at: Instant
    timeout_s: float
    overdue: bool = False
    """Whether a download from the origin has missed its deadline. It goes on, but nobody else waits for it."""


@dataclass(slots=True, kw_only=True, eq=False)
class _Member(_Source):
    route: Route
    has: int = 0
    wants: int = 0
    lacks: int = 0
    """The wanted pieces that the PNode neither has nor is downloading."""
    coming: int = 0
    """The pieces that the PNode is downloading, unless they are overdue."""
    orders: dict[int, _Order] = field(default_factory=dict)
    avoided: dict[PeerId, Instant] = field(default_factory=dict)
    """Sources from which a download of this PNode has failed, each with the time until which it gets no order for them."""
    failures: int = 0
    """Number of this PNode's recent failed downloads. It then gets one at a time, so that it cannot occupy many sources."""

    def can_read(self, source: _Member) -> bool:
        reaches = not source.route.serves.isdisjoint(self.route.reads)
        return reaches and source.peer not in self.avoided and self.failures < _FAILURES


class Swarm:
    """Schedules the downloads of numbered pieces. ``order`` is called with recipient, piece and source (or :data:`ORIGIN`)."""

    def __init__(
        self, limits: Limits, now: Callable[[], Instant], order: Callable[[PeerId, int, PeerId], None]
    ) -> None:
        self._limits, self._now, self._order = limits, now, order
        self._members: dict[PeerId, _Member] = {}
        origin, sent = partial(_Origin, peer=ORIGIN, slots=limits.passed_at_once), Counter[int]()
        self._to_local, self._to_direct, self._to_others = origin(sent=Counter()), origin(sent=sent), origin(sent=sent)
        """The origin's uploads to PNodes of its own machine, which cost no uplink, to directly reachable ones, and to the others."""
        self._hungry: tuple[dict[_Member, None], dict[_Member, None]] = {}, {}
        """The PNodes that could start a download, in round-robin order: those that will pass the piece on, and the others."""
        self._idle: dict[_Member, None] = {}
        """The PNodes that could start an upload, in round-robin order."""
        self._copies: Counter[int] = Counter()
        """Number of downloads that were ordered, by piece, as a measure of rarity."""

    def update(self, peer: PeerId, route: Route, has: int, wants: int) -> None:
        """Sets the pieces that a PNode has and wants. Call :meth:`advance` afterwards."""
        member = self._members.get(peer)
        if member is None:
            member = self._members[peer] = _Member(peer=peer, slots=self._limits.passed_at_once, route=route)
        member.route, member.has, member.wants = route, has, wants
        for piece in [piece for piece in member.orders if not (wants & ~has) >> piece & 1]:
            self._end(member, piece)
        self._file(member)

    def remove(self, peer: PeerId) -> None:
        """Forgets a PNode. Downloads from it go on until they fail, and the next :meth:`check` replaces its own."""
        if peer in self._members:
            self.update(peer, Route(), 0, 0)
            del self._members[peer]

    def forget(self, piece: int) -> None:
        """Forgets a piece that no PNode has or wants any more, so that another one can get its number."""
        for counts in (self._copies, self._to_local.sent, self._to_direct.sent):
            counts.pop(piece, None)

    def fetched(self, peer: PeerId, piece: int, source: PeerId, size_bytes: int, *, failed: bool) -> None:
        """Takes the outcome of a download, which may be one that was replaced or repeated, and orders what has become possible."""
        member = self._members.get(peer)
        if member is None or not member.wants >> piece & 1:
            return
        order = member.orders.get(piece)
        if failed and (order is None or order.source.peer != source):
            return
        if failed:
            self._fail(member, piece)
        else:
            member.has |= 1 << piece
            if order is not None:
                self._adapt(order, size_bytes)
                self._end(member, piece)
                member.failures = max(min(member.failures, _FAILURES) - 1, 0) if source == ORIGIN else 0
            self._file(member)
        self._offer(member)
        if order is not None and isinstance(order.source, _Member):
            self._offer(order.source)
        self._ask(member)
        if failed or source == ORIGIN:
            self._use_origin()

    def check(self) -> None:
        """Replaces the downloads that have missed their deadline, or are slow and the last ones. Lets failed sources be tried again."""
        now, crowd = self._now(), (self._to_direct.sending + self._to_others.sending) / _CROWD
        for member in self._members.values():
            member.avoided = {peer: until for peer, until in member.avoided.items() if until > now}
            ending = not member.lacks and not member.failures
            for piece, order in list(member.orders.items()):
                if order.source.peer == ORIGIN:
                    order.timeout_s = max(order.timeout_s, crowd * self._limits.piece_timeout_s)
                elif ending and self._origin_of(member).sent[piece] < _COPIES:
                    order.timeout_s = _PIECE_SLOW_S
                if order.overdue or now < order.at + order.timeout_s:
                    continue
                if isinstance(order.source, _Member):
                    self._fail(member, piece)
                else:
                    order.overdue = True
                    order.source.sending -= 1
                    member.coming &= ~(1 << piece)
                    member.failures += 1
                    self._file(member)
        self.advance()

    def advance(self) -> None:
        """Orders all downloads that are possible."""
        lacking = 0
        for member in (*self._hungry[0], *self._hungry[1]):
            lacking |= member.lacks
        for source in [source for source in self._idle if source.has & lacking]:
            self._offer(source)
        self._use_origin()

    # --- matching -------------------------------------------------------------------------------------------

    def _offer(self, source: _Member) -> None:
        """Finds recipients for the free upload slots of a PNode."""
        while source in self._idle:
            has = source.has
            able = (each for queue in self._hungry for each in queue if each.lacks & has and each.can_read(source))
            if (member := next(able, None)) is None:
                return
            self._begin(member, self._rarest(member.lacks & has), source)

    def _ask(self, member: _Member) -> None:
        """Finds PNodes for the free download slots of a PNode."""
        while self._is_hungry(member):
            lacks = member.lacks
            if (source := next((one for one in self._idle if one.has & lacks and member.can_read(one)), None)) is None:
                return
            self._begin(member, self._rarest(lacks & source.has), source)

    def _use_origin(self) -> None:
        """Orders from the origin what no PNode can pass on, one piece for each recipient in turn."""
        elsewhere: dict[tuple[Route, tuple[PeerId, ...], int], int] = {}
        waiting = [*self._hungry[0], *self._hungry[1]]
        for member in waiting:
            origin, direct = self._origin_of(member), member.route.direct
            # Few uploads at once finish sooner, and are passed on sooner. A PNode that cannot pass them on always gets one.
            if origin.sending >= origin.slots and (direct or any(o.source is origin for o in member.orders.values())):
                continue
            if not self._is_hungry(member):
                continue
            view = member.route, tuple(member.avoided), member.failures
            if view not in elsewhere:
                elsewhere[view] = self._obtainable(member)
            pieces = member.lacks & ~elsewhere[view]
            piece = (pieces & -pieces).bit_length() - 1
            if not pieces and origin.sending < origin.slots and self._is_slow(member):
                piece = next((each for each in _newest(member.lacks) if origin.sent[each] < _COPIES), -1)
            if piece >= 0:
                origin.sent[piece] += 1
                self._begin(member, piece, origin)
                waiting.append(member)
                if member.route.serves:
                    elsewhere.clear()

    def _origin_of(self, member: _Member) -> _Origin:
        if _MACHINE in member.route.reads:
            return self._to_local
        return self._to_direct if member.route.direct else self._to_others

    def _obtainable(self, member: _Member) -> int:
        """Returns the pieces that a PNode can get from other PNodes, now or after these have downloaded them."""
        pieces = 0
        for source in self._members.values():
            if member.can_read(source):
                pieces |= source.has | source.coming
                if source.route.direct and not member.route.direct and not source.failures:
                    pieces |= source.lacks
        return pieces

    def _is_slow(self, member: _Member) -> bool:
        """Whether a PNode's sources are so slow that it is worth the origin's second copy."""
        since = self._now() - _PIECE_SLOW_S
        return any(order.at < since and order.source.peer != ORIGIN for order in member.orders.values())

    def _rarest(self, pieces: int) -> int:
        return min(islice(_newest(pieces), _CANDIDATES), key=self._copies.__getitem__)

    # --- orders ---------------------------------------------------------------------------------------------

    def _begin(self, member: _Member, piece: int, source: _Source) -> None:
        member.orders[piece] = _Order(source=source, at=self._now(), timeout_s=self._limits.piece_timeout_s)
        member.coming |= 1 << piece
        source.sending += 1
        self._copies[piece] += 1
        self._file(member)
        self._file(source)
        self._order(member.peer, piece, source.peer)

    def _end(self, member: _Member, piece: int) -> None:
        order = member.orders.pop(piece)
        member.coming &= ~(1 << piece)
        order.source.sending -= not order.overdue
        self._file(order.source)

    def _fail(self, member: _Member, piece: int) -> None:
        source = member.orders[piece].source
        if source.peer not in member.avoided:
            member.failures += 1
        if isinstance(source, _Member):
            member.avoided[source.peer] = Instant(self._now() + _PIECE_SOURCE_AVOIDED_S)
            source.slots = self._limits.passed_at_once
        self._end(member, piece)
        self._file(member)

    def _adapt(self, order: _Order, size_bytes: int) -> None:
        """Gives a source another upload slot if it has used all and was quick, and takes one away if it was not."""
        source, took_s, limits = order.source, self._now() - order.at, self._limits
        if took_s < _PIECE_QUICK_S * size_bytes / limits.piece_bytes and source.sending >= source.slots:
            source.slots = min(source.slots + 1, _SLOTS_MOST)
        elif took_s > 2 * _PIECE_QUICK_S:
            source.slots = max(source.slots // 2, limits.passed_at_once)

    def _is_hungry(self, member: _Member) -> bool:
        return member in self._hungry[0] or member in self._hungry[1]

    def _file(self, member: _Source) -> None:
        """Moves a PNode to the end of the queues for which it is ready, after a change."""
        if not isinstance(member, _Member):
            return
        member.lacks = member.wants & ~member.has & ~sum(1 << piece for piece in member.orders)
        for queue in (*self._hungry, self._idle):
            queue.pop(member, None)
        if member.lacks and len(member.orders) < (1 if member.failures else _DOWNLOADS):
            passing_on, others = self._hungry
            queue = passing_on if member.route.direct and not member.failures else others
            queue[member] = None
        if member.has and member.route.serves and member.sending < member.slots:
            self._idle[member] = None


def _newest(pieces: int) -> Iterator[int]:
    """Yields the numbers in a bit mask, the highest first."""
    while pieces:
        piece = pieces.bit_length() - 1
        yield piece
        pieces ^= 1 << piece
