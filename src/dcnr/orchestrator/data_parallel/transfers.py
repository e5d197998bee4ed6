"""Orders to PNodes to send, fetch, reduce or compare shards, which stay open until the PNode reports an outcome or they time out."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field, replace
from itertools import filterfalse
from typing import Protocol

from dcnr.ids import Epoch, PeerId, SessionId, Sha256
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant

OnEnded = Callable[[m.Outcome], None]
LATE = "it was not done in time"
"""The failure text of an order that has timed out, or whose PNode is lost."""
FAILURE_CHARACTERS = 300
"""Maximum length of a PNode's failure text in events."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OrderTimeouts:
    """Seconds after which an order to send, fetch or reduce times out."""

    send_s: float
    get_s: float
    add_s: float


@dataclass(frozen=True, slots=True, kw_only=True)
class OrderId:
    """Identifies a transfer or reduction order that was given to a PNode."""

    peer: PeerId
    number: int


@dataclass(slots=True, kw_only=True)
class _OpenOrders:
    """The unfinished orders of one PNode to send, fetch, reduce or compare shards, with their callbacks and deadlines, by sequence number."""

    send: dict[int, m.Transfer] = field(default_factory=dict)
    get: dict[int, m.Transfer] = field(default_factory=dict)
    add: dict[int, m.Addition] = field(default_factory=dict)
    compare: dict[int, m.Comparison] = field(default_factory=dict)
    ended: dict[int, OnEnded] = field(default_factory=dict)
    until: dict[int, Instant] = field(default_factory=dict)
    unused: list[Sha256] = field(default_factory=list)

    def pop(self, number: int) -> OnEnded | None:
        for orders in (self.send, self.get, self.add, self.compare, self.until):
            orders.pop(number, None)
        return self.ended.pop(number, None)


class ShardGrants(Protocol):
    """Issues the upload grants (:mod:`dcnr.protocol.session.grants`) of gradient shards."""

    def grant(self, sender: PeerId, step: int, what: m.Slice, to: PeerId) -> str:
        """Returns the grant for one shard."""


class TransferOrders:
    """The open transfer and reduction orders of a session's PNodes. Nothing is sent before :meth:`messages`."""

    def __init__(
        self,
        neighbour: Callable[[PeerId], m.Neighbour],
        now: Callable[[], Instant],
        patience: OrderTimeouts,
        grants: ShardGrants,
    ) -> None:
        self._neighbour, self._now, self._patience, self._grants = neighbour, now, patience, grants
        self._open: dict[PeerId, _OpenOrders] = {}
        self._changed: dict[PeerId, None] = {}
        self._number = 0
        self._deleted: dict[PeerId, dict[Sha256, Instant]] = {}
        """Shards that each PNode was recently told to delete, and until when that is resent on a new link, since it is never acknowledged."""

    def next_number(self) -> int:
        """A new sequence number for an order or a message."""
        self._number += 1
        return self._number

    def send(self, peer: PeerId, step: int, what: m.Slice, to: PeerId, ended: OnEnded) -> OrderId:
        self._deleted.get(to, {}).pop(what.sha256, None)
        grant = self._grants.grant(peer, step, what, to)
        orders_of, order = self._new(peer, ended, self._patience.send_s)
        orders_of.send[order.number] = m.Transfer(
            number=order.number, step=step, object=what, peer=self._neighbour(to), grant=grant
        )
        return order

    def store(self, peer: PeerId, step: int, what: m.Slice, token: str, ended: OnEnded) -> None:
        """Let a PNode send an object to the store."""
        self._deleted.get(peer, {}).pop(what.sha256, None)
        orders_of, order = self._new(peer, ended, self._patience.send_s)
        orders_of.send[order.number] = m.Transfer(
            number=order.number, step=step, object=what, peer=self._neighbour(peer), token=token
        )

    def get(self, peer: PeerId, step: int, what: m.Slice, source: PeerId, ended: OnEnded) -> OrderId:
        orders_of, order = self._new(peer, ended, self._patience.get_s)
        orders_of.get[order.number] = m.Transfer(
            number=order.number, step=step, object=what, peer=self._neighbour(source)
        )
        return order

    def add(self, peer: PeerId, step: int, shards: int, summands: tuple[m.Summand, ...], ended: OnEnded) -> OrderId:
        orders_of, order = self._new(peer, ended, self._patience.add_s)
        orders_of.add[order.number] = m.Addition(number=order.number, step=step, slices=shards, summands=summands)
        return order

    def compare(self, peer: PeerId, comparison: m.Comparison, ended: OnEnded) -> OrderId:
        orders_of, order = self._new(peer, ended, self._patience.add_s)
        orders_of.compare[order.number] = replace(comparison, number=order.number)
        return order

    def _new(self, peer: PeerId, ended: OnEnded, patience_s: float) -> tuple[_OpenOrders, OrderId]:
        orders_of, order = self._of(peer), OrderId(peer=peer, number=self.next_number())
        orders_of.ended[order.number], orders_of.until[order.number] = ended, Instant(self._now() + patience_s)
        return orders_of, order

    def _of(self, peer: PeerId) -> _OpenOrders:
        self._changed[peer] = None
        return self._open.setdefault(peer, _OpenOrders())

    def cancel(self, order: OrderId) -> None:
        """Cancel a transfer or reduction order without calling its callback. It may have ended already."""
        if order.peer in self._open and self._open[order.peer].pop(order.number) is not None:
            self._changed[order.peer] = None

    def unused(self, peer: PeerId, objects: Iterable[Sha256]) -> None:
        """Let a PNode delete shards that others have sent to it."""
        self._of(peer).unused += objects

    def repeat(self, peer: PeerId) -> None:
        """Resend a PNode's orders on its new link, because the previous one may have lost orders or outcomes."""
        if deleted := self._deleted.pop(peer, None):
            self.unused(peer, deleted)
        if peer in self._open:
            self._changed[peer] = None

    def handle(self, peer: PeerId, message: m.Exchanged) -> None:
        for outcome in message.outcomes:
            if peer in self._open and (ended := self._open[peer].pop(outcome.number)) is not None:
                ended(replace(outcome, failure=outcome.failure[:FAILURE_CHARACTERS]))

    def give_up(self, lost: PeerId | None = None) -> None:
        """Fail the transfer and reduction orders that have timed out, or all those of a ``lost`` PNode."""
        now = self._now()
        if lost is None:
            self._deleted = {
                peer: deleted for peer, deleted in self._deleted.items() if max(deleted.values(), default=now) > now
            }
        for peer in list(self._open) if lost is None else self._open.keys() & {lost}:
            for number in [number for number, until in self._open[peer].until.items() if lost or until <= now]:
                if (ended := self._open[peer].pop(number)) is not None:
                    self._changed[peer] = None
                    ended(m.Outcome(number=number, failure=LATE))

    def messages(
        self, session: SessionId, epoch: Epoch, away: Callable[[PeerId], bool] = lambda peer: False
    ) -> Iterator[tuple[PeerId, m.Exchange]]:
        """The ``Exchange`` message for each PNode whose orders have changed. PNodes that are ``away`` get theirs after :meth:`repeat`."""
        changed, self._changed = self._changed, {}
        for peer in filterfalse(away, changed):
            orders_of = self._open[peer]
            yield (
                peer,
                m.Exchange(
                    session=session,
                    epoch=epoch,
                    number=self.next_number(),
                    send=tuple(orders_of.send.values()),
                    get=tuple(orders_of.get.values()),
                    add=tuple(orders_of.add.values()),
                    compare=tuple(orders_of.compare.values()),
                    unused=tuple(orders_of.unused),
                ),
            )
            if orders_of.unused:
                now = self._now()
                recent = {sha256: until for sha256, until in self._deleted.get(peer, {}).items() if until > now}
                self._deleted[peer] = recent | dict.fromkeys(orders_of.unused, Instant(now + self._patience.add_s))
            orders_of.unused = []
            if not orders_of.ended:
                del self._open[peer]
