"""How an orchestrator finds its community in the store, or founds it there."""

import asyncio
import json
from collections.abc import Iterator
from contextlib import closing, nullcontext
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import NoReturn

import pytest

import dcnr
from dcnr.community.membership.community import Community, admit
from dcnr.community.membership.discovery import REMEMBERED
from dcnr.community.membership.identity import peer_of
from dcnr.community.membership.invite import Invite, copy_seed
from dcnr.community.trust.charter import Charter, id_of
from dcnr.community.trust.store_keys import charter_key, decision_key
from dcnr.errors import NotAdmitted, Refused, Unreachable, UsageError
from dcnr.pnode.process.main import run_pnode
from dcnr.protocol.messages import Join, Joined
from dcnr.runtime.driver.keys import PrivateKey, open_key
from dcnr.runtime.home.charter_files import seal
from dcnr.runtime.home.home import HomeFolder
from dcnr.runtime.process.joining import Membership, found_or_find
from dcnr.runtime.process.state import copy_home
from dcnr.runtime.store.folder import FolderStore
from tests.community.trust.test_charter import FIRST, after


class Lab:
    """A home, a store and the key of a person."""

    def __init__(self, folder: Path) -> None:
        self.home = HomeFolder(folder / "home")
        self.store = FolderStore(folder / "store")
        self.founder = folder / "key"
        self.person = open_key(self.founder)
        key = self.person.key.hex()
        self.charter = replace(FIRST, keys=(key,), threshold=1, orchestrators=(self.home.key.key.hex(),))

    def find(self, *charters: Charter) -> Community:
        envelopes = [seal(charter.to_bytes(), self.person) for charter in charters]
        return asyncio.run(found_or_find(self.store, self.home, self.founder, envelopes))


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[Lab]:
    found = Lab(tmp_path)
    yield found
    found.home.close()


def test_a_community_is_founded_once(lab: Lab) -> None:
    community = lab.find(lab.charter)
    assert community.id == id_of(lab.charter.to_bytes())
    assert lab.find().id == lab.find(lab.charter).id == community.id
    with pytest.raises(UsageError, match="of another community"):
        lab.find(replace(lab.charter, name="another"))


def test_without_a_charter_the_person_at_the_machine_governs(lab: Lab) -> None:
    charter = lab.find().charter
    assert (charter.keys, charter.threshold, charter.producers) == (lab.charter.keys, 1, lab.charter.keys)


def test_a_wrong_charter_leaves_nothing_in_the_store(lab: Lab) -> None:
    with pytest.raises(Refused, match="needs 1 more signature"):
        lab.find(replace(lab.charter, keys=(*lab.charter.keys, "a" * 64), threshold=2))
    with pytest.raises(UsageError, match="--add-orchestrator"):
        lab.find(replace(lab.charter, orchestrators=()))
    assert lab.find(lab.charter).id == id_of(lab.charter.to_bytes())


def test_a_new_orchestrator_brings_the_charter_that_names_it(lab: Lab) -> None:
    """The one that the store's charter names is lost, so nobody can publish it."""
    lost = replace(lab.charter, orchestrators=("b" * 64,))
    asyncio.run(lab.store.create(charter_key(1), seal(lost.to_bytes(), lab.person)))
    for given in ((), (lost, after(lost, orchestrators=("c" * 64,)))):
        with pytest.raises(UsageError, match="which this one gets with --charter"):
            lab.find(*given)
    assert lab.store.list_now("charter/") == [charter_key(1)]
    named = after(lost, orchestrators=lab.charter.orchestrators)
    assert lab.find(lost, named).charter == lab.find().charter == named


def test_a_client_of_a_community_says_how_others_connect_to_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """`dcnr session verify` connects again, in another process."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    place = f"dcnr://{'0123456789abcdef' * 4}@127.0.0.1:1"
    with dcnr.connect(place) as client:
        assert client.address == place
    with dcnr.connect("127.0.0.1:1") as client:
        assert client.address == "127.0.0.1:1"


def test_a_member_asks_again_when_the_charter_drops_who_has_admitted_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    governor, first, second = (PrivateKey(bytes([n]) * 32) for n in (1, 2, 3))
    charter = replace(FIRST, keys=(governor.key.hex(),), threshold=1, orchestrators=(first.key.hex(), second.key.hex()))
    community, asked = id_of(charter.to_bytes()), []

    class Orchestrators:
        """Each address is that of the orchestrator with this key."""

        def __init__(self, address: str, *_others: object, **_options: object) -> None:
            self.signer = {"first": first, "second": second}[address]

        async def __aenter__(self) -> "Orchestrators":
            return self

        async def __aexit__(self, *_details: object) -> None: ...

        async def call(self, message: Join, _timeout_s: float) -> Joined:
            asked.append(message.join_key)
            return Joined(admission=admit(self.signer, community, home.peer, home.key.key, "invite"))

    monkeypatch.setattr("dcnr.runtime.process.joining.OrchestratorClient", Orchestrators)
    home = HomeFolder(tmp_path)
    try:
        member = Membership(home, Invite(community=community, addresses=("first",), join_key="secret"))
        offer = member.community.charters.offer
        offer([seal(charter.to_bytes(), governor)])
        for address in ("first", "second"):
            asyncio.run(member.join(address))
        assert asked == ["secret"]
        offer(
            [
                seal(
                    replace(charter, version=2, orchestrators=(second.key.hex(),), previous=(community,)).to_bytes(),
                    governor,
                )
            ]
        )
        asyncio.run(member.join("second"))
        assert len(asked) == 2
        assert member.community.roles(home.peer, home.key.key, member.security.admission) == {"member"}
    finally:
        home.close()


def test_an_exclusion_holds_from_the_first_moment_after_a_restart(lab: Lab) -> None:
    lab.find(lab.charter)
    peer = "a" * 40
    decisions = ({"peer": peer, "invite": "", "undo": False}, {"peer": "*", "invite": "b", "undo": False})
    for number, decision in enumerate(decisions, 1):
        asyncio.run(lab.store.create(decision_key(number), json.dumps(decision).encode()))
    community = lab.find()
    assert (community.blocked, community.revoked, community.closed) == ({peer}, {"b"}, {"b"})
    assert community.decisions == 2


def test_a_community_that_comes_back_from_its_charter_is_not_founded_again(
    lab: Lab, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO")
    lab.find(lab.charter)
    assert "founded a community" in caplog.text
    caplog.clear()
    lab.home.persist(REMEMBERED, b"{}")
    lab.store = FolderStore(lab.home.path / "new")
    lab.find(lab.charter)
    assert "restored a community" in caplog.text
    assert "founded" not in caplog.text


def test_a_refusal_comes_before_anything_that_takes_long(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    asked = []

    class Orchestrators:
        """The second one refuses."""

        def __init__(self, address: str, *_others: object, **_options: object) -> None:
            self.address = address

        async def __aenter__(self) -> "Orchestrators":
            return self

        async def __aexit__(self, *_details: object) -> None: ...

        async def call(self, _message: Join, _timeout_s: float) -> Joined:
            asked.append(self.address)
            if self.address == "dead:1":
                raise Unreachable("no answer")
            raise NotAdmitted("this invite was revoked: ask for a new one")

    def measured(*_arguments: object) -> NoReturn:
        raise AssertionError("the machine was measured first")

    monkeypatch.setattr("dcnr.runtime.process.joining.OrchestratorClient", Orchestrators)
    monkeypatch.setattr("dcnr.pnode.process.capabilities.measure_kernels", measured)
    monkeypatch.setattr("dcnr.runtime.home.logs.configure", lambda *_, **__: None)
    monkeypatch.delenv("DCNR_LIFELINE", raising=False)
    invite = Invite(community="c" * 64, addresses=("dead:1", "here:1"), join_key="secret")
    with pytest.raises(NotAdmitted, match="revoked"):
        run_pnode(bootstrap=(), invite=invite, home=tmp_path)
    assert asked == ["dead:1", "here:1"]


async def test_a_copy_gets_the_key_of_its_newest_invite_and_is_not_mixed_with_another_communitys(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def call(message: Join, _timeout_s: float) -> Joined:
        return Joined(admission=admit(home.key, "", home.peer, home.key.key, ""), copy_secret="secret")

    def member(community: str, join_key: str = "") -> Membership:
        return Membership(home, Invite(community=community * 64, addresses=("server",), join_key=join_key))

    monkeypatch.setattr(
        "dcnr.runtime.process.joining.OrchestratorClient", lambda *_, **__: nullcontext(SimpleNamespace(call=call))
    )
    copy = copy_home(tmp_path)
    with closing(HomeFolder(tmp_path)) as home:
        for join_key in ("first", "second"):
            await member("a", join_key).join("server")
            assert member("a").copy_peer == peer_of(PrivateKey(copy_seed(join_key, "secret")).key)
        (copy / "store").mkdir()
        (copy / "key").write_bytes(b"damaged")
        assert member("a").copy_peer == ""
        await member("a", "second").join("server")
        assert (member("a").copy_peer != "", member("b").copy_peer) == (True, "")
        await member("b", "third").join("server")
        assert member("b").copy_peer
    [kept] = copy.parent.glob("*/store")
    assert kept.parent.name.startswith("copy-aaaa")
