"""The order in which a contributor uploads its gradient shards."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from dcnr.ids import Epoch, Incarnation, PeerId, SessionId, Sha256
from dcnr.pnode.data_parallel.exchange import ShardExchange
from dcnr.pnode.jobs import Ids
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Effect, Upload, Uploaded
from dcnr.protocol.machine.flow import Flows

SESSION = SessionId("s")


class Sender:
    def __init__(self) -> None:
        ticket = SimpleNamespace(session=SESSION, epoch=Epoch(1), owner=PeerId("owner"), token="of the session")
        contributor: Any = SimpleNamespace(ticket=ticket)
        self.out: list[Effect] = []
        self.exchange = ShardExchange(contributor, Ids(), self.out, Flows(), 2)

    def order(self, destinations: str, grant: str = "") -> None:
        """One shard for each letter, in this order. The letter names the destination."""
        send = tuple(
            m.Transfer(
                number=number,
                step=1,
                object=m.Slice(sha256=Sha256(f"{number:064x}"), size_bytes=1),
                peer=m.Neighbour(peer=PeerId(name), incarnation=Incarnation(boot=1, nonce=""), addresses=(name,)),
                grant=grant,
            )
            for number, name in enumerate(destinations)
        )
        self.exchange.follow(m.Exchange(session=SESSION, epoch=Epoch(1), number=len(send), send=send))

    def running(self) -> list[Upload]:
        return [each for each in self.out if isinstance(each, Upload) and self.exchange.owns(each.id)]

    def deliver_except_to(self, hanging: str) -> str:
        """Completes all uploads that start, except those to ``hanging``. Returns their destinations."""
        delivered = ""
        while upload := next((each for each in self.running() if each.peer != hanging), None):
            assert len(self.running()) <= 3
            delivered += upload.peer
            self.exchange.transferred(Uploaded(id=upload.id))
        return delivered


def test_a_hanging_destination_does_not_take_both_slots() -> None:
    sender = Sender()
    sender.order("hhabhb")
    assert [upload.peer for upload in sender.running()] == ["h", "a"]
    assert sender.deliver_except_to("h") == "abb"


def test_a_hanging_destination_that_was_the_only_one_does_not_block_later_orders() -> None:
    sender = Sender()
    sender.order("hhh")
    assert [upload.peer for upload in sender.running()] == ["h", "h"]
    sender.order("hhhaba")
    assert sender.deliver_except_to("h") == "aba"


def test_uploads_carry_their_grant() -> None:
    sender = Sender()
    sender.order("a", "granted")
    assert [upload.token for upload in sender.running()] == ["granted"]
