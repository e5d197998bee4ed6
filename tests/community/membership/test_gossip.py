"""Conversations of single peers. What whole communities do is in tests/devtools/sim/test_membership.py."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, replace

import pytest

from dcnr.base.limits import LIMITS
from dcnr.community.membership.community import Community
from dcnr.community.membership.discovery import DialTarget, PeerSource, remembered_bytes
from dcnr.community.membership.gossip import Gossip, Presence
from dcnr.community.membership.identity import RECORD, PeerRecord, peer_of, sign
from dcnr.devtools.sim.membership import InviteAddresses, founded
from dcnr.ids import Incarnation, PeerId, Sha256
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Close, Dial, Effect, Emit, Instant, LinkDown, LinkUp, Received, Send
from dcnr.runtime.driver.keys import PrivateKey, verify

START = Instant(1000.0)
ROUND_S = LIMITS.gossip_interval_s


@dataclass(slots=True)
class Somebody:
    """A peer that signs what the test wants."""

    number: int
    role: str = "pnode"
    peer: str = ""

    @property
    def key(self) -> PrivateKey:
        return PrivateKey(bytes([self.number]) * 32)

    @property
    def id(self) -> PeerId:
        return PeerId(self.peer) or peer_of(self.key.key)

    def record(self, sequence: int = 1, boot: int = 1, nonce: str = "a", **changes: object) -> PeerRecord:
        record = PeerRecord(
            peer=self.id,
            incarnation=Incarnation(boot=boot, nonce=nonce * 32),
            sequence=sequence,
            role=self.role,
            addresses=(f"192.0.{self.number}.1:50051",),
            certificate=Sha256("0" * 64),
            community=COMMUNITY.id,
            version_min=1,
            version_max=1,
        )
        return replace(record, **changes)  # type: ignore[arg-type]

    def signs(self, record: PeerRecord, age_s: int = 0) -> m.AgedRecord:
        return m.AgedRecord(record=sign(self.key, RECORD, record.to_bytes()), age_s=age_s)


ORCHESTRATOR, OTHER = Somebody(1, "orchestrator"), Somebody(2, "orchestrator")
PNODE, SECOND, THIRD = Somebody(3), Somebody(4), Somebody(5)
COMMUNITY = founded((ORCHESTRATOR.key, OTHER.key), verify)


def received(who: Somebody, message: m.Message) -> Received:
    return Received(peer=who.id, incarnation=who.record().incarnation, message=message)


class Talk:
    """The gossip of one peer, with the test in the place of all others."""

    def __init__(
        self,
        who: Somebody,
        *,
        sources: tuple[PeerSource, ...] = (),
        nonce: str = "a",
        remembered: bytes = b"damaged",
        community: Community = COMMUNITY,
    ) -> None:
        self.out: list[Effect] = []
        self.now = START
        self.registered: tuple[str, ...] = ()
        self.gossip = Gossip(
            presence=Presence(record=who.signs(who.record(nonce=nonce)).record, signer=who.key, remembered=remembered),
            community=community,
            sources=sources,
            registered=lambda peer: self.registered,
            in_use=lambda peer: False,
            emit=lambda kind, data: self.out.append(Emit(kind=kind, data=data)),
            limits=LIMITS,
            seed=1,
            out=self.out,
        )
        self.gossip.time_passed(self.now)

    def taken(self) -> list[Effect]:
        out, self.out[:] = list(self.out), []
        return out

    def link(self, who: Somebody, *, introduced: bool = True) -> None:
        incarnation = who.record().incarnation
        address = who.record().addresses[0]
        self.gossip.handle(self.now, LinkUp(peer=who.id, incarnation=incarnation, role=who.role, address=address))
        if introduced:
            self.hears(who, m.PeerRecords(records=(who.signs(who.record()),)))
        self.taken()

    def hears(self, who: Somebody, message: m.Message) -> list[Effect]:
        self.taken()
        self.gossip.handle(self.now, received(who, message))
        return self.taken()

    def rounds(self, count: int, *, answers: tuple[Somebody, ...] = ()) -> list[Effect]:
        """Let time pass, in which only these peers answer probes."""
        found: list[Effect] = []
        for _ in range(count):
            self.now = Instant(self.now + ROUND_S)
            for who in answers:
                self.gossip.handle(self.now, received(who, m.ProbeAnswer()))
            self.gossip.time_passed(self.now)
            found += self.taken()
        return found

    def counts_as_alive(self, who: Somebody) -> bool:
        return who.id in {record.peer for record in self.gossip.living()}


def sent[T: m.Message](effects: list[Effect], to: Somebody, kind: type[T]) -> list[T]:
    return [e.message for e in effects if isinstance(e, Send) and e.peer == to.id and isinstance(e.message, kind)]


def test_an_orchestrator_confirms_a_record_and_a_peer_repeats_it_until_then() -> None:
    pnode = Talk(PNODE)
    pnode.gossip.handle(
        pnode.now,
        LinkUp(peer=ORCHESTRATOR.id, incarnation=Incarnation(boot=1, nonce=""), role="orchestrator", address="x"),
    )
    (first,) = sent(pnode.taken(), ORCHESTRATOR, m.PeerRecords)
    assert len(sent(pnode.rounds(3), ORCHESTRATOR, m.PeerRecords)) == 2
    orchestrator = Talk(ORCHESTRATOR)
    orchestrator.link(PNODE, introduced=False)
    (answer,) = sent(orchestrator.hears(PNODE, first), PNODE, m.PeerVersions)
    pnode.hears(ORCHESTRATOR, answer)
    assert orchestrator.counts_as_alive(PNODE)
    assert not sent(pnode.rounds(20), ORCHESTRATOR, m.PeerRecords)


def silenced(orchestrator: Talk) -> list[Effect]:
    """The PNode's link closes, and nobody reaches it."""
    orchestrator.gossip.handle(orchestrator.now, LinkDown(peer=PNODE.id, reason="silent"))
    return orchestrator.rounds(8, answers=(SECOND, THIRD))


def watched() -> Talk:
    orchestrator = Talk(ORCHESTRATOR)
    for who in (PNODE, SECOND, THIRD):
        orchestrator.link(who)
    return orchestrator


def test_a_lost_peer_counts_as_dead_after_others_could_not_reach_it() -> None:
    orchestrator = watched()
    effects = silenced(orchestrator)
    asked = sent(effects, SECOND, m.Probe) + sent(effects, THIRD, m.Probe)
    assert any(probe.peer == PNODE.id and probe.addresses == PNODE.record().addresses for probe in asked)
    assert not orchestrator.counts_as_alive(PNODE)
    assert orchestrator.counts_as_alive(SECOND)


def test_without_any_other_link_nobody_is_judged() -> None:
    orchestrator = Talk(ORCHESTRATOR)
    orchestrator.link(PNODE)
    silenced(orchestrator)
    orchestrator.rounds(50)
    assert orchestrator.counts_as_alive(PNODE)


def test_a_suspected_peer_refutes_with_a_newer_record() -> None:
    pnode = Talk(PNODE)
    pnode.link(SECOND)
    (answer,) = sent(pnode.hears(SECOND, m.Probe(boot=1, sequence=1)), SECOND, m.PeerRecords)
    orchestrator = watched()
    orchestrator.gossip.handle(orchestrator.now, LinkDown(peer=PNODE.id, reason="silent"))
    orchestrator.rounds(2, answers=(SECOND, THIRD))
    orchestrator.hears(SECOND, answer)
    orchestrator.rounds(8, answers=(SECOND, THIRD))
    assert orchestrator.counts_as_alive(PNODE)


def test_gossip_does_not_revive_a_dead_peer() -> None:
    orchestrator = watched()
    silenced(orchestrator)
    orchestrator.hears(SECOND, m.PeerRecords(records=(PNODE.signs(PNODE.record(), age_s=0),)))
    assert not orchestrator.counts_as_alive(PNODE)
    # It had signed this one before it died, and it comes late, also from an orchestrator.
    late = m.PeerRecords(records=(PNODE.signs(PNODE.record(sequence=2), age_s=60),))
    orchestrator.hears(SECOND, late)
    orchestrator.link(OTHER)
    orchestrator.hears(OTHER, late)
    orchestrator.rounds(10, answers=(SECOND, THIRD, OTHER))
    assert not orchestrator.counts_as_alive(PNODE)
    # Now it is back itself. It is told what the orchestrator believes, and answers with a newer record.
    orchestrator.link(PNODE, introduced=False)
    said = orchestrator.hears(PNODE, m.PeerRecords(records=(PNODE.signs(PNODE.record(sequence=2)),)))
    (versions,) = sent(said, PNODE, m.PeerVersions)
    assert versions.versions[0].gone
    pnode = Talk(PNODE)
    pnode.link(ORCHESTRATOR)
    (refutation,) = sent(pnode.hears(ORCHESTRATOR, versions), ORCHESTRATOR, m.PeerRecords)
    orchestrator.hears(PNODE, refutation)
    assert orchestrator.counts_as_alive(PNODE)


def test_a_peer_that_returns_with_a_newer_record_is_not_asked_for_another() -> None:
    orchestrator = watched()
    silenced(orchestrator)
    orchestrator.link(PNODE, introduced=False)
    newer = m.PeerRecords(records=(PNODE.signs(PNODE.record(sequence=2)),))
    (answer,) = sent(orchestrator.hears(PNODE, newer), PNODE, m.PeerVersions)
    assert [version.gone for version in answer.versions] == [False]
    assert orchestrator.counts_as_alive(PNODE)


def test_a_repeated_record_never_gets_younger() -> None:
    pnode = Talk(PNODE)
    pnode.link(SECOND)
    for age_s in (600, 5, 300):
        pnode.hears(SECOND, m.PeerRecords(records=(THIRD.signs(THIRD.record(), age_s=age_s),)))
    pnode.link(ORCHESTRATOR)
    (answer,) = sent(pnode.hears(ORCHESTRATOR, m.WantRecords(peers=(THIRD.id,))), ORCHESTRATOR, m.PeerRecords)
    assert answer.records[0].age_s == 600


def test_an_invented_peer_does_not_count_as_alive() -> None:
    orchestrator = watched()
    invented = [Somebody(number) for number in range(100, 150)]
    for who in invented:
        orchestrator.hears(SECOND, m.PeerRecords(records=(who.signs(who.record()),)))
    effects = orchestrator.rounds(20, answers=(SECOND, THIRD))
    assert not any(orchestrator.counts_as_alive(who) for who in invented)
    examined = {e.message.peer for e in effects if isinstance(e, Send) and isinstance(e.message, m.Probe)} - {""}
    assert 0 < len(examined) < 5, "one peer made the orchestrator look for many others"


def test_a_peer_that_floods_loses_its_link() -> None:
    orchestrator = watched()
    record = PNODE.signs(PNODE.record())
    forged = replace(record, record=replace(record.record, body=record.record.body.replace(b"pnode", b"pnodf")))
    effects = [e for _ in range(10) for e in orchestrator.hears(SECOND, m.PeerRecords(records=(forged,)))]
    assert [e.peer for e in effects if isinstance(e, Close)] == [SECOND.id]
    assert [e.kind for e in effects if isinstance(e, Emit)] == ["peer_floods"]
    up = LinkUp(peer=SECOND.id, incarnation=SECOND.record().incarnation, role="pnode", address="x")
    orchestrator.gossip.handle(orchestrator.now, up)
    assert [e.peer for e in orchestrator.taken() if isinstance(e, Close)] == [SECOND.id]


def test_a_dismissed_orchestrator_loses_its_links() -> None:
    community = founded((ORCHESTRATOR.key, OTHER.key), verify)
    pnode = Talk(PNODE, community=community)
    for who in (ORCHESTRATOR, OTHER, SECOND):
        pnode.link(who)
    first = community.charter
    before = hashlib.sha256(first.to_bytes()).hexdigest()
    second = replace(first, version=2, orchestrators=first.orchestrators[:1], previous=(before,))
    assert community.charters.offer([second.to_bytes()])
    community.changes += 1
    assert [e.peer for e in pnode.rounds(1) if isinstance(e, Close)] == [OTHER.id]


def test_both_owners_of_one_key_are_told() -> None:
    orchestrator = watched()
    orchestrator.link(OTHER)
    copy = m.PeerRecords(records=(PNODE.signs(PNODE.record(nonce="b", addresses=("198.51.100.1:1",))),))
    effects = orchestrator.hears(OTHER, copy)
    (to_first,), (to_second,) = sent(effects, PNODE, m.PeerRecords), sent(effects, OTHER, m.PeerRecords)
    assert not sent(orchestrator.hears(OTHER, copy), PNODE, m.PeerRecords), "they are told once"
    for nonce, message, address in (("a", to_first, "198.51.100.1:1"), ("b", to_second, "192.0.3.1:50051")):
        pnode = Talk(PNODE, nonce=nonce)
        pnode.link(ORCHESTRATOR)
        (event,) = (e for e in pnode.hears(ORCHESTRATOR, message) if isinstance(e, Emit))
        assert (event.kind, event.data["address"]) == ("home_copied", address)


def test_an_id_of_the_first_release_is_bound_to_its_first_key() -> None:
    old, thief = Somebody(7, peer="ab" * 16), Somebody(8, peer="ab" * 16)
    pnode = Talk(PNODE)
    pnode.link(SECOND)
    pnode.hears(SECOND, m.PeerRecords(records=(old.signs(old.record()),)))
    pnode.hears(SECOND, m.PeerRecords(records=(thief.signs(thief.record(sequence=9)),)))
    known = pnode.gossip.view.get(old.id)
    assert known is not None
    assert known.signed.key == old.key.key


def test_a_new_orchestrator_is_told_to_everybody_at_once() -> None:
    pnode = Talk(PNODE)
    pnode.link(SECOND)
    pnode.link(THIRD)
    message = m.PeerRecords(records=(ORCHESTRATOR.signs(ORCHESTRATOR.record(), age_s=10**6),))
    assert len(sent(pnode.hears(SECOND, message), THIRD, m.PeerRecords)) == 1
    assert not sent(pnode.hears(SECOND, message), THIRD, m.PeerRecords)
    dialled = [e for e in pnode.rounds(1) if isinstance(e, Dial)]
    assert Dial(peer=PeerId(""), addresses=ORCHESTRATOR.record().addresses) in dialled
    stranger = Somebody(9, "orchestrator")
    message = m.PeerRecords(records=(stranger.signs(stranger.record()),))
    assert not sent(pnode.hears(SECOND, message), THIRD, m.PeerRecords)


def test_sources_are_tried_until_there_is_a_link() -> None:
    remembered = remembered_bytes([DialTarget(peer=SECOND.id, role="pnode", addresses=("192.0.2.2:1",))])
    pnode = Talk(PNODE, sources=(InviteAddresses(["192.0.2.1:1"]),), remembered=remembered)
    expected = {Dial(peer=PeerId(""), addresses=("192.0.2.1:1",)), Dial(peer=SECOND.id, addresses=("192.0.2.2:1",))}
    assert {e for e in pnode.taken() if isinstance(e, Dial)} == expected
    assert {e for e in pnode.rounds(3) if isinstance(e, Dial)} == expected
    pnode.link(ORCHESTRATOR)
    assert not [e for e in pnode.rounds(5) if isinstance(e, Dial)]


@pytest.mark.parametrize("who", [ORCHESTRATOR, PNODE], ids=["orchestrator", "pnode"])
def test_nobody_is_told_to_connect_to_a_stranger(who: Somebody) -> None:
    """A linked peer names its own address, then that of somebody else, then one with which it has registered."""
    stranger = "198.51.100.1:443"
    talk = Talk(who)
    talk.link(SECOND)
    talk.link(THIRD)

    def named() -> set[tuple[str, ...]]:
        (found,) = sent(talk.hears(THIRD, m.FindPeers(target=SECOND.id)), THIRD, m.PeerRecords)
        records = [talk.gossip.view.read(talk.now, aged).record for aged in found.records]
        return {record.addresses for record in records if record.peer == SECOND.id}

    own = SECOND.record().addresses
    assert named() == {own}
    renewed = SECOND.signs(SECOND.record(sequence=2))
    talk.hears(SECOND, m.PeerRecords(records=(renewed,)))
    assert named() == {own}
    lie = SECOND.record(sequence=3, addresses=(*own, stranger))
    talk.hears(SECOND, m.PeerRecords(records=(SECOND.signs(lie),)))
    assert named() == set()
    assert not sent(talk.hears(THIRD, m.WantRecords(peers=(SECOND.id,))), THIRD, m.PeerRecords)
    talk.link(OTHER)
    assert len(sent(talk.hears(OTHER, m.WantRecords(peers=(SECOND.id,))), OTHER, m.PeerRecords)) == 1
    talk.registered = (*own, stranger)
    assert named() == {(*own, stranger)}
    for sequence, relay, trusted in ((4, stranger, False), (5, ORCHESTRATOR.id, True)):
        relayed = SECOND.record(sequence=sequence, addresses=(f"relay/{relay}/{SECOND.id}",))
        talk.hears(SECOND, m.PeerRecords(records=(SECOND.signs(relayed),)))
        assert named() == ({relayed.addresses} if trusted else set())


def test_helpers_do_not_dial_a_suspected_peer_at_the_address_of_a_stranger() -> None:
    orchestrator = watched()
    lie = PNODE.record(sequence=2, addresses=("198.51.100.1:443",))
    orchestrator.hears(PNODE, m.PeerRecords(records=(PNODE.signs(lie),)))
    effects = silenced(orchestrator)
    asked = [probe for who in (SECOND, THIRD) for probe in sent(effects, who, m.Probe) if probe.peer == PNODE.id]
    assert asked
    assert {probe.addresses for probe in asked} == {()}


def test_only_an_orchestrator_can_make_a_pnode_dial_an_address() -> None:
    pnode = Talk(PNODE)
    pnode.link(SECOND)
    pnode.link(ORCHESTRATOR)
    probe = m.Probe(peer=THIRD.id, boot=1, sequence=1, addresses=("198.51.100.1:443",))
    assert not [e for e in pnode.hears(SECOND, probe) if isinstance(e, Dial)]
    pnode.hears(SECOND, m.PeerRecords(records=(THIRD.signs(THIRD.record()),)))
    dialled = [*pnode.hears(SECOND, probe), *pnode.rounds(5, answers=(SECOND, ORCHESTRATOR))]
    assert THIRD.id not in [e.peer for e in dialled if isinstance(e, Dial)]
    assert Dial(peer=THIRD.id, addresses=("198.51.100.1:443",)) in pnode.hears(ORCHESTRATOR, probe)


def test_a_peer_that_was_excluded_loses_its_link_and_counts_as_dead() -> None:
    community = founded((ORCHESTRATOR.key, OTHER.key), verify)
    orchestrator = Talk(ORCHESTRATOR, community=community)
    orchestrator.link(PNODE)
    assert orchestrator.counts_as_alive(PNODE)
    community.blocked = frozenset({PNODE.id})
    community.changes += 1
    effects = orchestrator.rounds(1)
    assert [e.peer for e in effects if isinstance(e, Close)] == [PNODE.id]
    assert not orchestrator.counts_as_alive(PNODE)
    orchestrator.link(OTHER)
    orchestrator.hears(OTHER, m.PeerRecords(records=(PNODE.signs(PNODE.record(sequence=9)),)))
    assert not orchestrator.counts_as_alive(PNODE)


def test_a_peer_that_moves_tells_everybody() -> None:
    pnode = Talk(PNODE)
    pnode.link(SECOND)
    pnode.link(ORCHESTRATOR)
    pnode.gossip.move(pnode.now, ("203.0.113.1:50051",))
    effects = pnode.taken()
    for who in (SECOND, ORCHESTRATOR):
        (message,) = sent(effects, who, m.PeerRecords)
        record = COMMUNITY.record(message.records[0].record)
        assert (record.addresses, record.sequence) == (("203.0.113.1:50051",), 2)
    pnode.gossip.move(pnode.now, ("203.0.113.1:50051",))
    assert not pnode.taken()
