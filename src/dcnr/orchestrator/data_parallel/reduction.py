"""How the sums of one step get to the updaters.

An updater that received every sum would need as many times longer as there are contributors. So each slice has a tree of *adders*: a group
of contributors sends it to one adder, who sends the total on. Each contributor sends one sum, and receives about one. Whole numbers have the
same total in any tree, so an adder can be replaced at any time.

Only who has made a piece sends it. If that PNode is lost before the piece has arrived, a total is added again, and the microbatches of a
sum are computed again.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Protocol

from dcnr.config import Limits
from dcnr.ids import PeerId, Sha256
from dcnr.orchestrator.data_parallel.transfers import LATE, Order, Orders
from dcnr.protocol import messages as m
from dcnr.protocol.ranges import Ranges, joined


class Step(Protocol):
    """The step whose sums are added."""

    def updaters(self) -> Sequence[PeerId]: ...

    def adders(self) -> Sequence[PeerId]:
        """The PNodes that can add."""

    def void(self, microbatches: Ranges) -> None:
        """The sum of these is lost."""

    def leave_out(self, peer: PeerId, reason: str) -> None:
        """Go on without a PNode, if that is possible."""

    def refuse(self, peer: PeerId, reason: str) -> None:
        """None of the sums of a contributor counts, and it is left out."""

    def doubt(self, peer: PeerId) -> None:
        """A PNode has held up the step."""

    def later(self, then: Callable[[], None]) -> None:
        """Call a function when what has failed may be tried again."""


@dataclass(slots=True, kw_only=True, eq=False)
class _Piece:
    """A slice of a sum, or the total of an adder."""

    object: m.Slice
    microbatches: Ranges
    digest: Sha256 = Sha256("")
    """That its maker has signed; empty = that one is trusted."""
    maker: PeerId | None
    """``None`` = it is lost."""
    at: set[PeerId]
    """Those that have it."""
    sending: dict[PeerId, Order | None] = field(default_factory=dict)
    """By destination; ``None`` = it has failed, and is tried again later."""
    failures: Counter[PeerId] = field(default_factory=Counter)


@dataclass(slots=True, kw_only=True, eq=False)
class _Junction:
    """Where pieces of one slice meet: at an adder or, without a parent, at the updaters."""

    slice: int
    parent: _Junction | None
    children: list[_Junction] = field(default_factory=list)
    pieces: dict[Ranges, _Piece] = field(default_factory=dict)
    """Slices of sums."""
    adder: PeerId | None = None
    adding: Order | None = None
    total: _Piece | None = None
    sums: int = 0
    """Number of sums here and below."""

    def inputs(self) -> list[_Piece]:
        return [*self.pieces.values(), *(child.total for child in self.children if child.total is not None)]

    def upwards(self) -> Iterator[_Junction]:
        junction: _Junction | None = self
        while junction is not None:
            yield junction
            junction = junction.parent


class Adding:
    """See the module's docstring. Every change is followed by :meth:`advance`."""

    def __init__(self, step: Step, orders: Orders, limits: Limits, *, number: int, slices: int, senders: int) -> None:
        """``number``: of the step. ``senders``: how many contributors are expected."""
        self._step, self._orders, self._limits = step, orders, limits
        self._number = number
        self._roots = [_Junction(slice=slice, parent=None) for slice in range(slices)]
        self._direct = senders <= limits.direct_senders_most
        self._places: list[Sequence[_Junction]] = []
        """For each of the next senders, the junction of each slice."""
        self._expected = senders
        self._place_of: dict[PeerId, Sequence[_Junction]] = {}
        self._involved = set(step.updaters())
        """Those that send, add or update."""
        self._delivered: set[PeerId] = set()
        """Those that have sent something to another PNode."""
        self._reached: set[PeerId] = set()
        """Those that have received something."""
        self._sums: dict[Ranges, tuple[PeerId, Sequence[_Junction]]] = {}
        self._complete = False
        """The sums have all microbatches."""
        self._changed: dict[_Junction, None] = {}
        self._without_adder: dict[_Junction, None] = {}
        self._shunned: set[PeerId] = set()
        """Adders that have failed in this step."""
        self._forgiving = False
        """All have failed, and will be tried again."""
        self._blamed: Counter[PeerId] = Counter()
        """By sender: the number of adders that it could not reach."""
        self._turn = number * slices
        """Adders take turns, also from step to step."""
        self._received: dict[PeerId, list[Sha256]] = {}

    # --- sums ---------------------------------------------------------------------------------------------

    def take(
        self, peer: PeerId, microbatches: Ranges, slices: Sequence[m.Slice], digests: Sequence[Sha256] = ()
    ) -> None:
        """A contributor has written a sum that counts. With ``digests``, it is not trusted, and an adder checks each slice."""
        if peer not in self._place_of:
            few = len(self._place_of) < self._limits.direct_senders_most
            self._place_of[peer] = self._roots if self._direct and few and not digests else self._next_place()
        # A PNode may have lost its certificate.
        junctions = self._next_place() if digests and self._place_of[peer] is self._roots else self._place_of[peer]
        self._involved.add(peer)
        self._sums[microbatches] = peer, junctions
        for junction, each in zip(junctions, slices, strict=True):
            digest = digests[junction.slice] if digests else Sha256("")
            piece = _Piece(object=each, microbatches=microbatches, digest=digest, maker=peer, at={peer})
            junction.pieces[microbatches] = piece
            self._count(junction, 1)

    def _next_place(self) -> Sequence[_Junction]:
        """If more PNodes send than were expected, for example to a new owner, they get another tree, for as many as all before."""
        if not self._places:
            group = self._limits.reducer_fan_in
            senders = max(self._expected, len(self._place_of), group)
            groups = list(zip(*(_grow(root, senders, group) for root in self._roots), strict=True))
            self._places = [*groups] * group
        return self._places.pop()

    def void(self, microbatches: Ranges) -> None:
        """A sum does not count. Nothing happens if that is known."""
        if microbatches in self._sums:
            self._complete = False
            for junction in self._sums.pop(microbatches)[1]:
                self._stop_sending(junction.pieces.pop(microbatches))
                self._count(junction, -1)
            self._step.void(microbatches)

    def makers(self) -> dict[Ranges, PeerId]:
        """The sums that count, with their contributors."""
        return {microbatches: peer for microbatches, (peer, _) in self._sums.items()}

    def _count(self, leaf: _Junction, sums: int) -> None:
        """A sum more or less: the totals above it are not those that are wanted."""
        for junction in leaf.upwards():
            junction.sums += sums
            self._drop_total(junction)

    def complete(self) -> None:
        """The sums have each microbatch, so their totals are wanted."""
        if not self._complete:
            self._complete = True
            self._changed |= dict.fromkeys(_below(self._roots))

    def summands(self) -> tuple[m.Summand, ...] | None:
        """What has each microbatch once for each slice, when all updaters have it. ``None`` = not yet."""
        updaters = self._step.updaters()
        if not self._complete or not all(self._has_all(root, updaters) for root in self._roots):
            return None
        return tuple(summand for root in self._roots for summand in _summands(root))

    def lacking(self, updater: PeerId) -> int:
        """The number of pieces that wait for an updater."""
        return sum(updater not in piece.at for root in self._roots for piece in root.inputs())

    # --- losses -------------------------------------------------------------------------------------------

    def lost(self, peer: PeerId) -> None:
        """A PNode sends and adds nothing any more. Only an updater still has what it has received."""
        if peer not in self._involved:
            return
        stays = peer in self._step.updaters()
        self._changed |= dict.fromkeys(self._roots)  # It may have been an updater.
        for junction in _below(self._roots):
            if junction.adder == peer:
                self._dismiss(junction)
            for piece in junction.inputs():
                if not stays:
                    piece.at.discard(peer)
                if piece.maker == peer:
                    self._stop_sending(piece)
                    piece.maker = None
                    self._changed[junction] = None

    def end(self, needed: Collection[Sha256] = ()) -> None:
        """The step is done, or given up. Nothing is called afterwards. ``needed``: objects that stay, even if a stranger has called them its
        sum."""
        for junction in _below(self._roots):
            self._drop_total(junction)
            for piece in junction.pieces.values():
                self._stop_sending(piece)
        for peer, objects in self._received.items():
            self._orders.unused(peer, (sha256 for sha256 in objects if sha256 not in needed))

    def _dismiss(self, junction: _Junction) -> None:
        """Another adder is chosen if the total is still needed."""
        junction.adder = None
        self._stop_adding(junction)
        for piece in junction.inputs():
            self._stop_sending(piece)

    def _drop_total(self, junction: _Junction) -> None:
        if junction.total is not None:
            self._stop_sending(junction.total)
            junction.total = None
            # Nobody has cared meanwhile whether the pieces below it are still there.
            self._changed |= dict.fromkeys(_below(junction.children))
        self._stop_adding(junction)

    def _stop_adding(self, junction: _Junction) -> None:
        if junction.adding is not None:
            self._orders.cancel(junction.adding)
            junction.adding = None
        self._changed[junction] = None

    def _stop_sending(self, piece: _Piece) -> None:
        for order in piece.sending.values():
            if order is not None:
                self._orders.cancel(order)
        piece.sending = {}

    # --- what is missing ----------------------------------------------------------------------------------

    def advance(self) -> None:
        """Give the orders that follow from what has changed."""
        self._changed |= self._without_adder
        self._without_adder = {}
        adders: list[PeerId] | None = None
        while self._changed:
            changed, self._changed = self._changed, {}
            for junction in changed:
                if not junction.sums or any(above.total is not None for above in junction.upwards()):
                    continue
                if junction.parent is not None and junction.adder is None:
                    adders = self._able() if adders is None else adders
                    if not adders:
                        self._without_adder[junction] = None
                        continue
                    self._turn += 1
                    junction.adder = adders[self._turn % len(adders)]
                    self._involved.add(junction.adder)
                self._advance(junction)

    def _able(self) -> list[PeerId]:
        found = self._step.adders()
        able = [peer for peer in found if peer not in self._shunned]
        if found and not able and not self._forgiving:
            self._forgiving = True
            self._step.later(self._forgive)
        # The lines of the updaters are needed for the totals.
        others = [peer for peer in able if peer not in self._step.updaters()]
        return others if len(others) > self._limits.direct_senders_most else able

    def _forgive(self) -> None:
        self._shunned, self._forgiving = set(), False

    def _advance(self, junction: _Junction) -> None:
        wanted = self._step.updaters() if junction.adder is None else [junction.adder]
        for piece in junction.inputs():
            if not piece.at.issuperset(wanted) or piece.sending:
                self._bring(junction, piece, wanted)
        if junction.adder and junction.adding is None and self._complete and self._has_all(junction, wanted):
            ended = partial(self._added, junction)
            slices = len(self._roots)
            junction.adding = self._orders.add(junction.adder, self._number, slices, _summands(junction), ended)

    @staticmethod
    def _has_all(junction: _Junction, peers: Collection[PeerId]) -> bool:
        added = all(child.total is not None for child in junction.children if child.sums)
        return added and all(piece.at.issuperset(peers) for piece in junction.inputs())

    def _bring(self, junction: _Junction, piece: _Piece, wanted: Sequence[PeerId]) -> None:
        for peer in [peer for peer in piece.sending if peer not in wanted]:  # An updater that is lost.
            if (order := piece.sending.pop(peer)) is not None:
                self._orders.cancel(order)
        for peer in wanted:
            if peer in piece.at or peer in piece.sending:
                continue
            if piece.maker is None:
                self._make_again(junction, piece)
                return
            self._received.setdefault(peer, []).append(piece.object.sha256)
            ended = partial(self._sent, junction, piece, peer)
            piece.sending[peer] = self._orders.send(piece.maker, self._number, piece.object, peer, ended)

    def _make_again(self, junction: _Junction, piece: _Piece) -> None:
        if junction.pieces.get(piece.microbatches) is piece:
            self._step.doubt(self._sums[piece.microbatches][0])
            self.void(piece.microbatches)
        for child in junction.children:
            if child.total is piece:
                self._drop_total(child)

    # --- outcomes -----------------------------------------------------------------------------------------

    def _sent(self, junction: _Junction, piece: _Piece, peer: PeerId, outcome: m.Outcome) -> None:
        if not outcome.failure:
            del piece.sending[peer]
            piece.at.add(peer)
            self._delivered.update([piece.maker] if piece.maker else [])
            self._reached.add(peer)
            self._changed[junction] = None
            return

        def again() -> None:
            if piece.sending.get(peer, True) is None:
                del piece.sending[peer]
                self._changed[junction] = None

        piece.sending[peer] = None
        self._step.later(again)
        piece.failures[peer] += 1
        if piece.maker is not None:
            self._blame(junction, piece, piece.maker, peer, outcome.failure)

    def _blame(self, junction: _Junction, piece: _Piece, sender: PeerId, peer: PeerId, failure: str) -> None:
        """A piece has not arrived at ``peer``. Either of the two may be at fault."""
        limits, failures, guilty = self._limits, piece.failures[peer], failure == LATE
        if junction.adder is None:
            # Updaters are not replaced so soon. One that lacks what the other one has is.
            guilty |= failures * limits.contribution_interval_s >= limits.summing_patience_s
            guilty &= piece.at.isdisjoint(self._step.updaters())
        elif not guilty and failures >= limits.exchange_attempts:
            del piece.failures[peer]
            self._blamed[sender] += peer in self._reached or sender not in self._delivered
            guilty = self._blamed[sender] > limits.exchange_attempts
            if peer in self._reached:
                self._dismiss(junction)
            else:
                self._shun(peer)
        if guilty:
            self._step.leave_out(sender, f"its sum does not arrive: {failure}")

    def _added(self, junction: _Junction, outcome: m.Outcome) -> None:
        adder, junction.adding = junction.adder, None
        assert adder is not None
        assert junction.parent is not None
        for place, summand in enumerate(_summands(junction)):
            if summand.digest and place in outcome.unusable:
                peer, _ = self._sums[summand.microbatches]
                self._step.refuse(peer, f"its sum cannot be used: {outcome.failure}")
                return
        if len(outcome.total) != 1 or not outcome.total[0].is_valid():
            # What it has received may be gone, so it has to be sent again, whoever adds it.
            for piece in junction.inputs():
                if piece.maker != adder:
                    piece.at.discard(adder)
            self._shun(adder)
            return
        microbatches = joined(piece.microbatches for piece in junction.inputs())
        junction.total = _Piece(object=outcome.total[0], microbatches=microbatches, maker=adder, at={adder})
        self._changed[junction.parent] = None

    def _shun(self, adder: PeerId) -> None:
        self._shunned.add(adder)
        for junction in _below(self._roots):
            if junction.adder == adder:
                self._dismiss(junction)


def _grow(parent: _Junction, senders: int, group: int) -> list[_Junction]:
    """Add a tree below a junction, in which no adder receives more than ``group`` pieces. Returns its leaves."""
    junction = _Junction(slice=parent.slice, parent=parent)
    parent.children.append(junction)
    if senders <= group:
        return [junction]
    count = min(-(-senders // group), group)
    return [leaf for _ in range(count) for leaf in _grow(junction, -(-senders // count), group)]


def _below(level: Sequence[_Junction]) -> Iterator[_Junction]:
    """These junctions, and all below them."""
    while level:
        yield from level
        level = [child for junction in level for child in junction.children]


def _summands(junction: _Junction) -> tuple[m.Summand, ...]:
    pieces = sorted(junction.inputs(), key=lambda piece: piece.microbatches)
    return tuple(
        m.Summand(slice=junction.slice, sha256=p.object.sha256, microbatches=p.microbatches, digest=p.digest)
        for p in pieces
    )
