"""Who may join a community, decided by orchestrators that share a store."""

from __future__ import annotations

import hashlib
import json
from dataclasses import replace
from typing import Any

import pytest

from dcnr.base.limits import Limits
from dcnr.community.membership.identity import peer_of
from dcnr.community.trust.charter import id_of
from dcnr.community.trust.store_keys import charter_key
from dcnr.ids import Incarnation, PeerId
from dcnr.orchestrator.community.admissions import Admissions
from dcnr.orchestrator.effects import Effects
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Emit, Exit, Instant, Respond
from dcnr.protocol.session.log import Author
from dcnr.runtime.driver.keys import PrivateKey
from dcnr.runtime.home.charter_files import seal
from tests.orchestrator.shelf import Shelf
from tests.runtime.transport.community import CHARTER, GOVERNOR, ORCHESTRATOR, community

ADDRESSES = ("example.org:50050",)


class Office:
    """The admissions of one orchestrator."""

    def __init__(self, objects: dict[str, bytes], *, charter: Any = CHARTER) -> None:
        objects.setdefault(charter_key(1), seal(charter.to_bytes(), GOVERNOR))
        author = Author(peer=peer_of(ORCHESTRATOR.key), incarnation=Incarnation(boot=1, nonce=str(id(self))))
        self.community = community(charter)
        self.clock_s = 1e9
        self.effects = Effects(
            author=author,
            secret=str(id(self)).encode().rjust(32),
            limits=Limits(),
            wall_clock=lambda now: self.clock_s + now,
            community=self.community,
            signer=ORCHESTRATOR,
        )
        self.admissions = Admissions(self.effects, self.community, lambda: ADDRESSES)
        self.store = Shelf(self.effects, objects)
        self.look()

    def look(self) -> None:
        """Read what others have decided."""
        self.admissions.begin()
        self.store.settle()

    def answer(self, message: m.Message) -> Any:
        work: Any = {
            m.Join: self.admissions.join,
            m.CreateInvite: self.admissions.create,
            m.CreateCopyInvite: self.admissions.create_for_copy,
            m.RevokeInvite: self.admissions.revoke,
            m.ListInvites: lambda message: self.admissions.list_invites(message.invite),
            m.BlockPeer: self.admissions.block,
            m.PublishCharter: self.admissions.publish,
            m.PublishAuditCharter: self.admissions.publish,
        }[type(message)]
        self.effects.respond_with(1, work(message))
        self.store.settle()
        (answer,) = [effect.message for effect in self.store.others if isinstance(effect, Respond)]
        self.store.others = [effect for effect in self.store.others if not isinstance(effect, Respond)]
        return answer

    def invite(self, uses: int = 1, valid_s: float = 60.0) -> m.InviteCreated:
        created = self.answer(m.CreateInvite(uses=uses, valid_s=valid_s))
        assert isinstance(created, m.InviteCreated)
        return created

    def join(self, number: int, join_key: str, *, peer: str = "") -> Any:
        key = PrivateKey(bytes([number]) * 32).key
        return self.answer(m.Join(join_key=join_key, peer=PeerId(peer) if peer else peer_of(key), key=key))


def roles(office: Office, number: int, joined: m.Joined) -> frozenset[str]:
    key = PrivateKey(bytes([number]) * 32).key
    return office.community.roles(peer_of(key), key, (joined.admission,))


def test_an_invite_admits_as_many_machines_as_it_says_whoever_is_asked() -> None:
    objects: dict[str, bytes] = {}
    one, other = Office(objects), Office(objects)
    created = one.invite(uses=3)
    assert created.addresses == ADDRESSES
    answers = [(one, other)[number % 2].join(number, created.join_key) for number in range(10, 16)]
    assert [type(answer) for answer in answers] == [m.Joined] * 3 + [m.Refusal] * 3
    assert "this invite is used up (number of machines: 3): ask for a new one" in answers[-1].reason
    assert roles(other, 10, answers[0]) == {"member"}
    assert roles(other, 11, answers[0]) == frozenset(), "an admission is for one key"


def test_every_orchestrator_lists_all_invites_and_who_has_joined() -> None:
    objects: dict[str, bytes] = {}
    one, other = Office(objects), Office(objects)
    assert one.answer(m.ListInvites()) == m.InviteList(unix_s=1e9, invites=())
    used, revoked = one.invite(uses=3), other.invite(valid_s=86400.0)
    for number in (10, 11):
        one.join(number, used.join_key)
    other.answer(m.RevokeInvite(invite=revoked.invite, members=False))
    one.look()
    objects["community/invites/0123456789ab.json"] = b"damaged"
    for office in (one, other):
        listed = {info.invite: info for info in office.answer(m.ListInvites()).invites}
        assert listed == {
            used.invite: m.InviteInfo(invite=used.invite, until_unix_s=1_000_000_060, uses=3, joined=2, revoked=False),
            revoked.invite: m.InviteInfo(
                invite=revoked.invite, until_unix_s=1_000_086_400, uses=1, joined=0, revoked=True
            ),
        }
        (info,) = office.answer(m.ListInvites(invite=used.invite[:8])).invites
        assert info.machines == tuple(peer_of(PrivateKey(bytes([number]) * 32).key) for number in (10, 11))
        assert office.answer(m.ListInvites(invite=revoked.invite)).invites[0].machines == ()
        assert "is damaged" in office.answer(m.ListInvites(invite="0123456789ab")).reason
        assert "expected the id of an invite" in office.answer(m.ListInvites(invite="x")).reason


def test_a_machine_that_asks_again_takes_no_second_place() -> None:
    objects: dict[str, bytes] = {}
    created = Office(objects).invite(uses=2)
    for _ in range(4):
        assert isinstance(Office(objects).join(10, created.join_key), m.Joined)
    assert isinstance(Office(objects).join(11, created.join_key), m.Joined)


def test_a_member_gets_a_new_admission_without_an_invite() -> None:
    objects: dict[str, bytes] = {}
    office = Office(objects)
    created = office.invite(valid_s=60.0)
    assert isinstance(office.join(10, created.join_key), m.Joined)
    office.effects.now = Instant(61.0)
    for join_key in ("", created.join_key):
        assert roles(office, 10, office.join(10, join_key)) == {"member"}
        assert isinstance(office.join(11, join_key), m.Refusal)
    office.answer(m.RevokeInvite(invite=created.invite, members=True))
    assert "admits machines by invite only" in office.join(10, "").reason


def test_a_member_whose_invite_was_revoked_joins_again_by_another_one_and_stays() -> None:
    objects: dict[str, bytes] = {}
    office = Office(objects)
    for _ in range(3):
        created = office.invite()
        assert "admits machines by invite only" in office.join(10, "").reason
        for join_key in (created.join_key, "", ""):
            assert roles(office, 10, office.join(10, join_key)) == {"member"}
            assert roles(office, 10, Office(objects).join(10, "")) == {"member"}
        office.answer(m.RevokeInvite(invite=created.invite, members=True))
    assert "was revoked" in office.join(10, created.join_key).reason


def test_expired_and_unknown_invites_are_refused() -> None:
    office = Office({})
    created = office.invite(valid_s=60.0)
    assert "does not know the invite's join key" in office.join(10, "0" * 32).reason
    assert "admits machines by invite only" in office.join(10, "").reason
    office.effects.now = Instant(61.0)
    assert "has expired" in office.join(10, created.join_key).reason


@pytest.mark.parametrize("jump_s", [-10 * 86400.0, 10 * 86400.0])
def test_the_validity_of_an_invite_follows_the_clock(jump_s: float) -> None:
    office = Office({})
    office.clock_s += jump_s
    created = office.invite(uses=2, valid_s=60.0)
    (listed,) = office.answer(m.ListInvites()).invites
    assert listed.until_unix_s == 1e9 + jump_s + 60
    office.clock_s += 61.0  # The machine sleeps, so that its monotonic clock stands still.
    assert "has expired" in office.join(10, created.join_key).reason
    office.clock_s -= 2.0
    assert isinstance(office.join(10, created.join_key), m.Joined)


def test_a_revoked_invite_admits_nobody_and_its_members_stay_unless_they_are_excluded() -> None:
    objects: dict[str, bytes] = {}
    one, other = Office(objects), Office(objects)
    created = one.invite(uses=5)
    joined = one.join(10, created.join_key)
    assert one.answer(m.RevokeInvite(invite=created.invite, members=False)) == m.InviteRevoked(invite=created.invite)
    other.look()
    for office in (one, other):
        assert "was revoked" in office.join(11, created.join_key).reason
        assert roles(office, 10, joined) == {"member"}
        assert not office.community.has_excluded(PeerId("p"), created.invite)
    other.answer(m.RevokeInvite(invite=created.invite, members=True))
    one.look()
    assert one.community.has_excluded(PeerId("p"), created.invite)
    assert not one.community.has_excluded(PeerId("p"), "another")
    assert roles(one, 10, joined) == roles(other, 10, joined) == frozenset()
    peer = peer_of(PrivateKey(bytes([10]) * 32).key)
    refused = one.answer(m.BlockPeer(peer=peer, undo=True)).reason
    assert f"excluded with all that had joined by invite {created.invite}" in refused
    assert isinstance(one.join(10, one.invite().join_key), m.Joined)
    assert one.answer(m.BlockPeer(peer=peer, undo=True)) == m.PeerBlocked(peer=peer, undo=True)
    assert "unknown invite" in one.answer(m.RevokeInvite(invite="0" * 12, members=False)).reason
    assert "expected the id of an invite" in one.answer(m.RevokeInvite(invite="../x", members=False)).reason


def test_the_public_id_of_an_invite_does_not_help_to_find_a_join_key() -> None:
    """12 characters of a hash can be found by trying."""
    objects: dict[str, bytes] = {}
    office = Office(objects)
    created = office.invite()
    other = hashlib.sha256(b"another join key").hexdigest()[:12]
    objects[f"community/invites/{other}.json"] = objects[f"community/invites/{created.invite}.json"]
    assert "does not know the invite's join key" in office.join(10, "another join key").reason


def test_an_id_of_the_first_release_belongs_to_the_first_key_that_joins_with_it() -> None:
    objects: dict[str, bytes] = {}
    created = Office(objects).invite(uses=5)
    old = "0123456789abcdef" * 2
    assert isinstance(Office(objects).join(10, created.join_key, peer=old), m.Joined)
    assert isinstance(Office(objects).join(10, created.join_key, peer=old), m.Joined)
    assert "has joined with another key" in Office(objects).join(11, created.join_key, peer=old).reason


def test_a_blocked_machine_is_no_member_until_that_is_undone() -> None:
    objects: dict[str, bytes] = {}
    one, other = (
        Office(objects, charter=replace(CHARTER, open=True)),
        Office(objects, charter=replace(CHARTER, open=True)),
    )
    joined = one.join(10, "")
    peer = peer_of(PrivateKey(bytes([10]) * 32).key)
    assert one.answer(m.BlockPeer(peer=peer, undo=False)) == m.PeerBlocked(peer=peer, undo=False)
    other.look()
    assert roles(other, 10, joined) == frozenset()
    assert other.answer(m.BlockPeer(peer=PeerId(peer[:8]), undo=True)) == m.PeerBlocked(peer=peer, undo=True)
    one.look()
    assert roles(one, 10, joined) == {"member"}
    assert "expected the id of a PNode" in one.answer(m.BlockPeer(peer=PeerId("f"), undo=False)).reason


def test_a_new_charter_in_the_store_applies_and_ends_an_orchestrator_that_it_leaves_out() -> None:
    objects: dict[str, bytes] = {}
    office = Office(objects)
    first = id_of(CHARTER.to_bytes())
    second = replace(CHARTER, version=2, previous=(first,), open=True)
    objects[charter_key(2)] = seal(second.to_bytes(), GOVERNOR)
    office.look()
    assert isinstance(office.join(10, ""), m.Joined)
    assert not any(isinstance(effect, Exit) for effect in office.store.others)
    third = replace(second, version=3, previous=(id_of(second.to_bytes()),), orchestrators=(GOVERNOR.key.hex(),))
    objects[charter_key(3)] = seal(third.to_bytes(), GOVERNOR)
    office.look()
    (ended,) = [effect for effect in office.store.others if isinstance(effect, Exit)]
    assert ended.reason == "charter 3 of the community does not name this orchestrator any more"


def test_a_published_charter_applies_at_all_orchestrators_and_a_second_one_has_to_follow_it() -> None:
    objects: dict[str, bytes] = {}
    one, other = Office(objects), Office(objects)
    second, rival = (
        replace(CHARTER, version=2, previous=(id_of(CHARTER.to_bytes()),), name=name) for name in ("new", "rival")
    )
    chain = (seal(CHARTER.to_bytes(), GOVERNOR), seal(second.to_bytes(), GOVERNOR))
    assert one.answer(m.PublishCharter(charters=chain)) == m.CharterPublished(version=2)
    assert one.answer(m.PublishCharter(charters=chain)) == m.CharterPublished(version=2)
    refusal = other.answer(m.PublishCharter(charters=(chain[0], seal(rival.to_bytes(), GOVERNOR))))
    assert isinstance(refusal, m.Refusal)
    other.look()
    assert one.community.charter.name == other.community.charter.name == "new"
    assert not other.community.charters.frozen


def test_members_tell_a_store_of_the_charters_that_it_lacks() -> None:
    """It was restored from a backup, and meanwhile governors have published another version there."""
    objects: dict[str, bytes] = {}
    office = Office(objects)
    second = replace(CHARTER, version=2, previous=(id_of(CHARTER.to_bytes()),))
    versions = CHARTER, replace(second, name="new"), replace(second, name="rival")
    first, new, rival = (seal(charter.to_bytes(), GOVERNOR) for charter in versions)

    def hear(*charters: bytes) -> None:
        # A member decides nothing about others.
        office.admissions.heard(PeerId("p"), m.CommunityNews(charters=charters, blocked=(PeerId("a"),), revoked=("b",)))
        office.store.settle()

    hear(first, b"nonsense")
    hear(first, new)
    hear(first, new)
    assert (office.community.charter.name, office.community.blocked) == ("new", frozenset())
    hear(first, rival)
    assert [objects.get(charter_key(number)) for number in range(1, 5)] == [first, new, rival, None]
    assert office.community.charter.name == "new"
    assert office.community.charters.frozen
    events = [effect.kind for effect in office.store.others if isinstance(effect, Emit)]
    assert events == ["charter_adopted", "charter_fork"]


def test_a_decision_that_is_read_while_it_is_written_counts_once() -> None:
    objects: dict[str, bytes] = {}
    office = Office(objects)
    office.community.blocked = frozenset({PeerId("a"), PeerId("b")})
    office.admissions.begin()
    office.effects.respond_with(1, office.admissions.block(m.BlockPeer(peer=PeerId("a"), undo=True)))
    office.effects.out.reverse()  # The store writes first, then reads.
    office.store.settle()
    office.effects.respond_with(2, office.admissions.block(m.BlockPeer(peer=PeerId("b"), undo=True)))
    office.store.settle()
    kept = [key for key in sorted(objects) if key.startswith("community/excluded/")]
    assert [int(key[-20:]) for key in kept] == [1, 2]


@pytest.mark.parametrize("uses", [0, 1001])
def test_the_number_of_machines_is_limited(uses: int) -> None:
    assert "1 to 1000 machines" in Office({}).answer(m.CreateInvite(uses=uses, valid_s=1.0)).reason


def test_decisions_are_kept_in_order() -> None:
    objects: dict[str, bytes] = {}
    one, other = Office(objects), Office(objects)
    first, second = one.invite(), other.invite()
    one.answer(m.RevokeInvite(invite=first.invite, members=True))
    other.answer(m.RevokeInvite(invite=second.invite, members=True))  # It finds the place taken, and reads it first.
    kept = [json.loads(objects[key])["invite"] for key in sorted(objects) if key.startswith("community/excluded/")]
    assert kept == [first.invite, second.invite]
    assert other.community.revoked == {first.invite, second.invite}


COPY = m.CreateCopyInvite(valid_s=60.0, join_key="a" * 32, secret="b" * 32, standby=peer_of(bytes(32)))


@pytest.mark.parametrize("is_member", [False, True])
def test_only_the_first_machine_gets_the_secret_of_a_copy_however_often_it_asks(is_member: bool) -> None:
    objects: dict[str, bytes] = {}
    one, other = Office(objects), Office(objects)
    earlier, created = one.invite(uses=2), one.answer(COPY)
    assert other.answer(COPY) == created
    assert one.join(11, earlier.join_key).copy_secret == ""
    before = one.join(10, earlier.join_key) if is_member else None
    joined = one.join(10, COPY.join_key)
    assert joined.copy_secret == COPY.secret
    assert before is None or joined.admission == before.admission, "a member's trust depends on its first invite"
    for number in (11, 12):
        assert "used up" in other.join(number, COPY.join_key).reason
    assert one.join(10, "").copy_secret == ""
    other.clock_s += 2 * COPY.valid_s
    assert other.join(10, COPY.join_key) == joined
    (info,) = one.answer(m.ListInvites(invite=created.invite)).invites
    assert (info.uses, info.joined, info.standby) == (1, 1, COPY.standby)
    assert not any(COPY.join_key.encode() in data for data in objects.values())
    one.answer(m.RevokeInvite(invite=created.invite, members=False))
    assert one.join(10, COPY.join_key) == replace(joined, copy_secret="")


def test_a_member_gets_no_copy_by_an_expired_or_revoked_invite() -> None:
    office = Office({})
    office.join(10, office.invite().join_key)
    created = office.answer(COPY)
    office.clock_s += 2 * COPY.valid_s
    assert "expired" in office.join(10, COPY.join_key).reason
    office.answer(m.RevokeInvite(invite=created.invite, members=False))
    assert "revoked" in office.join(10, COPY.join_key).reason


@pytest.mark.parametrize("change", [{"join_key": "a"}, {"secret": ""}, {"standby": "x"}, {"valid_s": 0.0}])
def test_a_malformed_invite_for_a_copy_is_not_stored(change: dict[str, Any]) -> None:
    office = Office({})
    assert isinstance(office.answer(replace(COPY, **change)), m.Refusal)
    assert not office.answer(m.ListInvites()).invites
