import asyncio
import socket
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import grpc
import numpy as np
import pytest

from dcnr.base.limits import LIMITS
from dcnr.community.membership.community import admit
from dcnr.community.membership.identity import peer_of
from dcnr.community.membership.invite import Invite
from dcnr.community.membership.rate_limit import TokenBuckets
from dcnr.community.trust.charter import id_of
from dcnr.community.trust.readers import Reader
from dcnr.errors import Refused, Unreachable
from dcnr.ids import Incarnation, PeerId, Sha256
from dcnr.protocol.messages import (
    CreateInvite,
    Descriptor,
    GetStatus,
    InviteCreated,
    Join,
    ListPersonalKeys,
    Message,
    SessionList,
    SessionQuery,
    StandbyState,
    Status,
)
from dcnr.runtime.driver.keys import PrivateKey, open_certificate
from dcnr.runtime.home.charter_files import seal
from dcnr.runtime.process.joining import client_security
from dcnr.runtime.transport.grpc import forwarding
from dcnr.runtime.transport.grpc.client import OrchestratorClient
from dcnr.runtime.transport.grpc.credentials import Security, _certificate_at
from dcnr.runtime.transport.grpc.data_client import DataClient
from dcnr.runtime.transport.grpc.server import serve
from dcnr.runtime.transport.grpc.status import from_rpc_error
from tests.portable import second_loopback
from tests.runtime.transport.community import CHARTER, GOVERNOR, ORCHESTRATOR, PRODUCER, STRANGER, Member, community
from tests.runtime.transport.peers import Peer, beat, frame_of

pytestmark = pytest.mark.portable


ANN, BOB = PrivateKey(b"a" * 32), PrivateKey(b"b" * 32)


async def test_members_exchange_messages_and_tensors_over_tls(tmp_path: Path) -> None:
    async with Member(tmp_path, ANN) as ann, Member(tmp_path, BOB) as bob:
        await ann.linked(bob)
        ann.hub.send(bob.id, beat(7))
        value = np.arange(300_000, dtype=np.float32)
        ann.send_tensor(bob, frame_of(value), value)
        await bob.events.count("received", 2)
        assert bob.events.messages()[0] == beat(7)
        assert np.array_equal(bob.value(bob.events.messages()[1]), value)


async def test_a_stranger_gets_no_link_and_gives_none(tmp_path: Path) -> None:
    async with Member(tmp_path, ANN) as ann, Member(tmp_path, STRANGER, admitted=False) as stranger:
        assert "this machine is not a member of the community" in await stranger.refused(ann)
        assert "is not in the charter" in await ann.refused(stranger)
        assert not ann.events.kinds("up")


async def test_a_blocked_member_is_refused_and_admitted_again(tmp_path: Path) -> None:
    async with Member(tmp_path, ANN) as ann, Member(tmp_path, BOB) as bob:
        ann.community.blocked = frozenset({bob.id})
        ann.community.changes += 1
        assert "was excluded" in await bob.refused(ann)
        ann.community.blocked = frozenset()
        ann.community.changes += 1
        await bob.linked(ann)


async def test_the_members_of_a_revoked_invite_are_refused(tmp_path: Path) -> None:
    async with Member(tmp_path, ANN) as ann, Member(tmp_path, BOB) as bob:
        ann.community.revoked = frozenset({"invite"})
        assert "was excluded with the invite" in await bob.refused(ann)


@pytest.mark.parametrize("who", ["dialled", "was dialled"])
async def test_an_excluded_peer_loses_its_link(who: str, tmp_path: Path) -> None:
    async with Member(tmp_path, ANN) as ann, Member(tmp_path, BOB) as bob:
        await (bob.linked(ann) if who == "dialled" else ann.linked(bob))
        ann.community.revoked = frozenset({"another"})
        ann.community.changes += 1
        ann.hub.send(bob.id, beat(1))
        await bob.events.count("received", 1)
        ann.community.revoked = frozenset({"invite"})
        ann.community.changes += 1
        ann.hub.send(bob.id, beat(2))
        await ann.events.count("down", 1)
        await bob.events.count("down", 1)


async def test_nobody_can_claim_to_be_an_orchestrator(tmp_path: Path) -> None:
    async with Member(tmp_path, ANN) as ann, Member(tmp_path, BOB, role="orchestrator") as bob:
        assert "does not name orchestrator" in await bob.refused(ann)
        assert "is not in the charter" in await ann.refused(bob)


async def test_a_member_cannot_take_the_id_of_another_one(tmp_path: Path) -> None:
    async with Member(tmp_path, ANN) as ann, Member(tmp_path, BOB) as bob:
        bob.hub.descriptor = replace(bob.hub.descriptor, peer=peer_of(PRODUCER.key))
        assert f"peer {bob.id} claims to be" in await bob.refused(ann)
        for claimed in ("", "0" * 40):
            bob.security.peer = PeerId(claimed)
            bob.security.admission = (admit(ORCHESTRATOR, ann.community.id, bob.security.peer, BOB.key, "invite"),)
            assert "has the id of another peer" in await bob.refused(ann)


def test_a_person_cannot_take_the_random_id_of_an_old_pnode() -> None:
    old = PeerId("0" * 32)
    assert community().roles(old, PRODUCER.key, ()) == frozenset()
    assert "member" in community().roles(old, ORCHESTRATOR.key, ())


async def test_another_program_with_the_record_of_a_member_is_recognised(tmp_path: Path) -> None:
    """It has no key for the certificate that the record names."""
    async with Member(tmp_path, ANN) as ann, Member(tmp_path, BOB) as bob, Member(tmp_path, STRANGER) as stranger:
        stranger.security.record = bob.security.record
        stranger.security.admission = bob.security.admission
        assert "another program answers in place of" in await ann.refused(stranger)


async def test_a_new_program_at_a_known_address_is_looked_at_again(tmp_path: Path) -> None:
    async with Member(tmp_path, ANN) as ann:
        async with Member(tmp_path, BOB) as bob:
            await ann.linked(bob)
            address = bob.address
        await ann.events.count("down", 1)
        other = Member(tmp_path, PrivateKey(b"c" * 32))
        other.server = await serve(address, other.hub, None, None)
        other.security.record = None
        assert "CERTIFICATE_VERIFY_FAILED" in await ann.refused(other)
        assert "still starting" in await ann.refused(other)
        await other.hub.stop()


async def test_members_and_programs_without_a_community_do_not_mix(tmp_path: Path) -> None:
    async with Member(tmp_path, ANN) as ann, Peer("p") as plain:
        assert "does not speak TLS" in await ann.refused(plain)
        plain.dial(ann)
        await plain.events.count("down", 1)
        assert not ann.events.kinds("up")


async def test_dialing_a_frozen_server_times_out() -> None:
    """The system of a frozen process accepts connections, but no TLS handshake ends."""
    security = Security(
        signer=ANN, peer=peer_of(ANN.key), community=community(), limits=replace(LIMITS, dial_timeout_s=0.05)
    )
    with socket.create_server(("127.0.0.1", 0)) as frozen, pytest.raises(Unreachable, match="does not answer"):
        async with asyncio.timeout(20):
            await security.open_channel(f"127.0.0.1:{frozen.getsockname()[1]}", 1000)


PUBLIC_STATUS = Status(
    descriptor=Descriptor(
        peer="o", incarnation=Incarnation(boot=1, nonce="n"), role="orchestrator", addresses=("o:1",)
    ),
    uptime_s=1.0,
    nodes=1,
    sessions_running=0,
    sessions=0,
    store="",
    resident_bytes=0,
    standbys=(StandbyState(peer="s", addresses=("s:1",)),),
    expiry_warnings=("for an operator, who may have no other role",),
)
STATUS = replace(
    PUBLIC_STATUS,
    store="file:///home/ann/store",
    unconfirmed_people=2,
    keeps_governor_key=True,
    standbys=(replace(PUBLIC_STATUS.standbys[0], waiting=3),),
)


class Calls:
    """The machine of an orchestrator that grants everything."""

    async def call(self, message: Message, *, local: bool = False) -> Message:
        if isinstance(message, CreateInvite):
            return InviteCreated(invite="i", join_key="k", community="c", addresses=())
        return STATUS if isinstance(message, GetStatus) else SessionList(sessions=())


class Orchestrator(Member):
    def services(self) -> tuple[Any, Any]:
        self.community.standing = lambda peer, invite: Reader()
        return Calls(), None


@pytest.mark.parametrize(
    ("key", "may"),
    [(STRANGER, ""), (ANN, "read"), (PRODUCER, "read govern"), (GOVERNOR, "read govern"), (ORCHESTRATOR, "read")],
)
async def test_the_charter_says_who_may_call_what(tmp_path: Path, key: PrivateKey, may: str) -> None:
    async with Orchestrator(tmp_path, ORCHESTRATOR, role="orchestrator") as orchestrator:
        caller = Member(tmp_path, key, admitted=key is ANN).security
        async with OrchestratorClient(orchestrator.address, security=caller) as client:
            for call, name in ((SessionQuery(session=""), "read"), (CreateInvite(uses=1, valid_s=1.0), "govern")):
                if name in may:
                    assert isinstance(await client.call(call), SessionList | InviteCreated)
                else:
                    with pytest.raises(Refused, match=f"your key is not one of them: {key.key.hex()}"):
                        await client.call(call)


@pytest.mark.parametrize(("reader", "expected"), [(Reader(), PUBLIC_STATUS), (Reader(person="ann"), STATUS)])
async def test_a_guests_status_lacks_what_is_the_communitys(tmp_path: Path, reader: Reader, expected: Status) -> None:
    async with Orchestrator(tmp_path, ORCHESTRATOR, role="orchestrator") as orchestrator:
        orchestrator.community.standing = lambda peer, invite: reader
        async with OrchestratorClient(orchestrator.address, security=Member(tmp_path, ANN).security) as client:
            assert await client.call(GetStatus()) == expected


class Forwarder(Member):
    """A server that passes every call on to ``store``, and whose own directory says that all machines are Ann's."""

    store: OrchestratorClient

    def services(self) -> tuple[Any, Any]:
        self.community.standing = lambda peer, invite: Reader(person="ann")
        return self, None

    async def call(self, message: Message, *, local: bool = False) -> Any:
        return await self.store.call(message)


async def test_the_store_judges_a_forwarded_call_by_what_it_knows_of_the_machine(tmp_path: Path) -> None:
    charter = replace(CHARTER, standbys=(BOB.key.hex(),))
    ann, producer = (Member(tmp_path, key, in_=community(charter)) for key in (ANN, PRODUCER))
    async with (
        Orchestrator(tmp_path, ORCHESTRATOR, role="orchestrator", in_=community(charter)) as store,
        Forwarder(tmp_path, BOB, role="orchestrator", in_=community(charter)) as standby,
        OrchestratorClient(store.address, security=standby.security) as standby.store,
        OrchestratorClient(standby.address, security=ann.security) as machine,
        OrchestratorClient(standby.address, security=producer.security) as command,
    ):
        with pytest.raises(Refused, match="is a guest's"):
            await machine.call(ListPersonalKeys())
        await command.call(ListPersonalKeys())
        await machine.call(SessionQuery())
        store.community.blocked = frozenset({ann.id})
        with pytest.raises(Refused, match="was excluded"):
            await machine.call(SessionQuery())
        async with OrchestratorClient(store.address, security=ann.security) as direct:
            with pytest.raises(Refused, match="can admit it again") as raised:
                await direct.call(SessionQuery())
        assert raised.value.reason_code == "excluded"


async def test_only_a_standby_can_call_for_another_machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(forwarding, "metadata", lambda: ((forwarding._KEY, "bobs/"),))
    async with Orchestrator(tmp_path, ORCHESTRATOR, role="orchestrator") as orchestrator:
        orchestrator.community.standing = lambda peer, invite: Reader(person="bob" if peer == "bobs" else "")
        async with OrchestratorClient(orchestrator.address, security=Member(tmp_path, ANN).security) as client:
            with pytest.raises(Refused, match="is a guest's"):
                await client.call(ListPersonalKeys())


async def test_a_pnode_is_not_taken_for_an_orchestrator(tmp_path: Path) -> None:
    """It could hand out wrong data, and would learn join keys."""
    async with Member(tmp_path, ANN) as ann:
        caller = Member(tmp_path, BOB).security
        async with OrchestratorClient(ann.address, security=caller) as client:
            with pytest.raises(Refused, match="where an orchestrator was expected"):
                await client.call(Join(join_key="secret"))
        async with DataClient(ann.address, channels=caller) as data:
            with pytest.raises(Refused, match="where an orchestrator was expected"):
                await data.get_dataset("d")


async def test_a_client_of_another_community_is_refused(tmp_path: Path) -> None:
    async with Orchestrator(tmp_path, ORCHESTRATOR, role="orchestrator") as orchestrator:
        other = community(replace(CHARTER, name="other"))
        security = Security(signer=PRODUCER, peer=peer_of(PRODUCER.key), community=other)
        async with OrchestratorClient(orchestrator.address, security=security) as client:
            with pytest.raises(Refused, match="belongs to another community"):
                await client.call(GetStatus())


async def test_a_removed_orchestrator_cannot_show_its_charter_to_a_person_who_knows_a_newer_one(tmp_path: Path) -> None:
    second = replace(CHARTER, version=2, previous=(id_of(CHARTER.to_bytes()),), orchestrators=(ANN.key.hex(),))
    newer = community()
    newer.charters.offer((seal(second.to_bytes(), GOVERNOR),))
    invite = Invite(community=newer.id, addresses=("localhost:1",))

    async def answer_of(server: Member) -> str:
        """Of each command, the refusal."""
        security = client_security(invite, tmp_path / "person" / "key", tmp_path / "joined")
        async with OrchestratorClient(server.address, security=security) as client:
            with pytest.raises(Refused) as refused:
                await client.call(GetStatus())
        return str(refused.value)

    async with (
        Orchestrator(tmp_path, ORCHESTRATOR, role="orchestrator") as removed,
        Orchestrator(tmp_path, ANN, role="orchestrator", in_=newer) as current,
    ):
        for server in (removed, current):
            assert "your key is not one of them" in await answer_of(server)
        assert "is not in the charter" in await answer_of(removed)


async def test_nobody_at_the_address_is_told_as_such(tmp_path: Path) -> None:
    security = Security(signer=PRODUCER, peer=peer_of(PRODUCER.key), community=community())
    reason = ".*refused.*" if sys.platform == "win32" else "Connection refused"
    async with OrchestratorClient("127.0.0.1:1", security=security) as client:
        with pytest.raises(Unreachable, match=rf"^127\.0\.0\.1:1 does not answer \({reason}\)$"):
            await client.call(GetStatus())


@pytest.mark.parametrize("reverse", [False, True])
async def test_a_host_name_may_stand_for_several_orchestrators(
    reverse: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    other = second_loopback()
    order = sorted(("127.0.0.1", other), reverse=reverse)
    both = community(replace(CHARTER, orchestrators=(ORCHESTRATOR.key.hex(), ANN.key.hex())))
    first = Orchestrator(tmp_path, ORCHESTRATOR, role="orchestrator", in_=both)
    async with first, Orchestrator(tmp_path, ANN, role="orchestrator", in_=both) as second:
        port = int(first.address.rpartition(":")[2])
        second.server = await serve(f"{other}:{port}", second.hub, *second.services())
        # gRPC has a resolver of its own, but takes several addresses in place of a name.
        name = "ipv4:" + ",".join(f"{host}:{port}" for host in order)
        found = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (host, port)) for host in order]
        monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", AsyncMock(return_value=found))
        security = Security(signer=PRODUCER, peer=peer_of(PRODUCER.key), community=both)

        async def who() -> PeerId:
            async with OrchestratorClient(name, security=security) as client:
                await client.call(SessionQuery(session=""))
            return security._pins[name].record.peer

        met = await who()
        assert met == (first if order[0] == "127.0.0.1" else second).id
        await (first if met == first.id else second).hub.stop()
        with pytest.raises(Unreachable):
            await who()
        assert await who() == (second if met == first.id else first).id


async def test_a_caller_without_encryption_is_told_how_to_address_a_community(tmp_path: Path) -> None:
    async with (
        Orchestrator(tmp_path, ORCHESTRATOR, role="orchestrator") as orchestrator,
        OrchestratorClient(orchestrator.address) as client,
    ):
        with pytest.raises(Unreachable, match="use its address as dcnr://COMMUNITY@HOST:PORT"):
            await client.call(GetStatus())


@pytest.mark.parametrize(
    "closed",
    [
        "Socket closed",
        "recvmsg:Connection reset by peer (104)",
        "Delayed close due to in-progress write (sendmsg: Broken pipe (32))",
    ],
)
def test_the_advice_on_a_communitys_address_follows_any_closed_connection(closed) -> None:
    details = f"failed to connect to all addresses; last error: UNAVAILABLE: ipv4:10.0.0.2:1: {closed}"
    error = grpc.aio.AioRpcError(grpc.StatusCode.UNAVAILABLE, grpc.aio.Metadata(), grpc.aio.Metadata(), details)
    assert "use its address as dcnr://COMMUNITY@HOST:PORT" in str(from_rpc_error(error, "10.0.0.2:1"))


async def test_calls_that_any_member_may_make_are_made_as_the_pnode_of_the_same_machine(tmp_path: Path) -> None:
    async with Orchestrator(tmp_path, ORCHESTRATOR, role="orchestrator") as orchestrator:
        person = Security(signer=STRANGER, peer=peer_of(STRANGER.key), community=community())
        person.machine = Member(tmp_path, ANN).security
        async with OrchestratorClient(orchestrator.address, security=person) as client:
            await client.call(SessionQuery(session=""))
            with pytest.raises(Refused, match=STRANGER.key.hex()):
                await client.call(CreateInvite(uses=1, valid_s=1.0))


def test_the_certificate_stays_the_same(tmp_path: Path) -> None:
    assert open_certificate(tmp_path / "c.pem") == open_certificate(tmp_path / "c.pem")


async def test_a_member_that_floods_loses_its_link_and_the_others_go_on(tmp_path: Path) -> None:
    async with Member(tmp_path, ANN) as ann, Member(tmp_path, BOB) as bob, Member(tmp_path, PRODUCER) as other:
        ann.hub.limits = replace(ann.hub.limits, frames_per_s=100.0, frames_burst=500.0)
        await bob.linked(ann)
        await other.linked(ann)
        for number in range(5000):
            bob.hub.send(ann.id, beat(number))
        await bob.events.count("down", 1)
        assert "more than 100 frames a second" in bob.events.kinds("down")[0][2]
        assert "has sent too many frames" in await bob.refused(ann)
        assert len(ann.events.kinds("received")) <= 600
        other.hub.send(ann.id, beat(-1))
        await ann.events.until(lambda: beat(-1) in ann.events.messages())
        assert len(ann.events.kinds("down")) == 1


async def test_strangers_share_few_calls_and_members_are_not_affected(tmp_path: Path) -> None:
    async with Orchestrator(tmp_path, ORCHESTRATOR, role="orchestrator") as orchestrator:
        orchestrator.security._non_members = TokenBuckets(0.001, 3.0)
        found = []
        for number in range(5):  # Each with a new key.
            caller = Member(tmp_path, PrivateKey(bytes([100 + number]) * 32), admitted=False).security
            async with OrchestratorClient(orchestrator.address, security=caller) as client:
                with pytest.raises(Refused) as refused:
                    await client.call(SessionQuery(session=""))
                found.append("too many calls" in str(refused.value))
        assert found == [False, False, False, True, True]
        assert not orchestrator.security._callers
        async with OrchestratorClient(orchestrator.address, security=Member(tmp_path, ANN).security) as client:
            await client.call(SessionQuery(session=""))


async def test_an_open_channel_uses_a_new_admission(tmp_path: Path) -> None:
    async with Orchestrator(tmp_path, ORCHESTRATOR, role="orchestrator") as orchestrator:
        caller = Member(tmp_path, ANN).security
        admission, caller.admission = caller.admission, ()
        async with OrchestratorClient(orchestrator.address, security=caller) as client:
            with pytest.raises(Refused):
                await client.call(SessionQuery(session=""))
            caller.admission = admission
            await client.call(SessionQuery(session=""))


async def test_a_caller_that_asks_too_often_is_refused(tmp_path: Path) -> None:
    async with Orchestrator(tmp_path, ORCHESTRATOR, role="orchestrator") as orchestrator:
        orchestrator.security._allowances = TokenBuckets(0.001, 10.0)
        callers = [Member(tmp_path, key).security for key in (ANN, BOB)]
        async with OrchestratorClient(orchestrator.address, security=callers[0]) as client:
            for _ in range(10):
                await client.call(SessionQuery(session=""))
            with pytest.raises(Refused, match="too many calls"):
                await client.call(SessionQuery(session=""))
        async with OrchestratorClient(orchestrator.address, security=callers[1]) as client:
            await client.call(SessionQuery(session=""))


def test_a_caller_signs_once_for_each_server_and_again_after_another_admission(tmp_path: Path) -> None:
    security = Member(tmp_path, ANN).security
    server = Sha256("a" * 64)
    first = security._proof(server)
    assert security._proof(server) is first
    security.admission = ()
    assert security._proof(server) != first
    assert security._proof(Sha256("b" * 64)) != security._proof(server)


async def test_a_host_whose_addresses_all_refuse_gets_one_plain_reason(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.socket() as first, socket.socket() as second:
        for deaf in (first, second):
            deaf.bind(("127.0.0.1", 0))
        found = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", deaf.getsockname()) for deaf in (first, second)]
        monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", AsyncMock(return_value=found))
        with pytest.raises(ConnectionRefusedError):
            await _certificate_at("several.invalid:1", "")
