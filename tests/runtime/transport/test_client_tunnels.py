"""A client's routes to the PNodes of a community, over real sockets."""

from contextlib import asynccontextmanager
from dataclasses import replace
from types import SimpleNamespace

import pytest

from dcnr.base.limits import LIMITS
from dcnr.community.membership.identity import peer_of
from dcnr.community.membership.reachability import near_address, relayed_address
from dcnr.errors import Unreachable
from dcnr.protocol.messages import Answered, Ask, Sampling
from dcnr.runtime.driver.keys import PrivateKey
from dcnr.runtime.transport.grpc import tunnels
from dcnr.runtime.transport.grpc.client_tunnels import ClientTunnels
from dcnr.runtime.transport.grpc.codec import parse, to_proto
from dcnr.runtime.transport.grpc.credentials import Security
from dcnr.runtime.transport.grpc.data_client import DataClient
from dcnr.runtime.transport.grpc.generated import messages_pb2
from dcnr.runtime.transport.grpc.transport import PlainChannels
from tests.runtime.transport.community import ORCHESTRATOR, PRODUCER, STRANGER, Member, community
from tests.runtime.transport.test_relay import attached

pytestmark = pytest.mark.portable


ASK = Ask(serving="", token="", prompt=(1,), max_tokens=1, sampling=Sampling())
SECOND, VOLUNTEER, NEWCOMER = (PrivateKey(bytes([n]) * 32) for n in (7, 8, 9))


class Replica:
    """Answers with its token."""

    def __init__(self, token):
        self.token = token

    async def ask(self, ask, data):
        yield to_proto(Answered(tokens=(self.token,))).SerializeToString()


def founder(folder):
    return Member(folder, ORCHESTRATOR, role="orchestrator", relay=True, commands="127.0.0.1:0")


@asynccontextmanager
async def client_of(orchestrator, *others, local):
    """A function that returns the token of the replica at some addresses. ``local``: it uses the orchestrator's port without TLS."""
    security = Security(signer=PRODUCER, peer=peer_of(PRODUCER.key), community=community())
    address, channels = (
        (orchestrator.hub.commands, PlainChannels(LIMITS)) if local else (orchestrator.address, security)
    )

    async def status():
        return SimpleNamespace(others=[other.address for other in others], standbys=(), is_standby=False)

    async def token(*addresses, peer=""):
        (part,) = [part async for part in client.answer(addresses, replace(ASK, peer=peer))]
        return part.tokens[0]

    async with DataClient(address, channels=security) as client:
        routes = ClientTunnels(security, LIMITS, address, channels, status)
        yield token
    await routes.close()


async def test_callers_of_a_replica_share_no_prefix_cache_whatever_salt_they_send(tmp_path):
    salts = []

    class Recording(Replica):
        def ask(self, ask, data):
            salts.append(parse(messages_pb2.Ask, data).cache_salt)
            return super().ask(ask, data)

    async with (
        Member(tmp_path, VOLUNTEER, answers=Recording(5)) as pnode,
        Member(tmp_path, PRODUCER) as gateway,
        Member(tmp_path, STRANGER) as guest,
    ):

        async def ask(caller, salt):
            async with DataClient(pnode.address, channels=caller.security) as client:
                assert [part async for part in client.answer([pnode.address], replace(ASK, cache_salt=salt))]

        for caller, salt in (gateway, ""), (gateway, ""), (gateway, "ana"), (guest, ""):
            await ask(caller, salt)
        await ask(guest, salts[0])
    assert [salts.index(salt) for salt in salts] == [0, 0, 2, 3, 4]


async def test_a_request_skips_another_machine_that_has_an_address_of_its_pnode(tmp_path):
    async with (
        founder(tmp_path) as orchestrator,
        Member(tmp_path, VOLUNTEER, answers=Replica(5)) as meant,
        Member(tmp_path, STRANGER, answers=Replica(6)) as other,
        client_of(orchestrator, local=False) as token,
    ):
        assert await token(other.address, peer=other.id) == 6
        with pytest.raises(Unreachable, match="another machine answers"):
            await token(other.address, peer=meant.id)
        assert await token(other.address, meant.address, peer=meant.id) == 5


@pytest.mark.parametrize("local", [True, False])
async def test_a_client_reaches_its_own_lan_directly_and_others_through_the_orchestrator(tmp_path, monkeypatch, local):
    monkeypatch.setattr(tunnels, "is_private", lambda address: address.startswith("127.0.0.1:"))
    async with (
        founder(tmp_path) as orchestrator,
        Member(tmp_path, VOLUNTEER, answers=Replica(5)) as pnode,
        client_of(orchestrator, local=local) as token,
    ):
        assert await token(near_address(orchestrator.id, pnode.address)) == 5
        elsewhere = near_address("198.51.100.9", pnode.address)
        with pytest.raises(Unreachable, match="in another local network"):
            await token(elsewhere)
        async with attached(pnode, orchestrator):
            assert await token(elsewhere, relayed_address(orchestrator.id, pnode.id)) == 5


async def test_a_client_finds_the_relay_of_another_orchestrator_or_of_a_volunteer(tmp_path):
    async with (
        founder(tmp_path) as orchestrator,
        Member(tmp_path, SECOND, relay=True) as other,
        Member(tmp_path, VOLUNTEER, answers=Replica(5)) as pnode,
        attached(pnode, other) as by_address,
        client_of(orchestrator, other, local=True) as token,
    ):
        assert await token(relayed_address(other.id, pnode.id)) == 5
        assert await token(by_address) == 5


async def test_a_client_leaves_an_address_that_has_stopped_working(tmp_path):
    async with (
        founder(tmp_path) as orchestrator,
        Member(tmp_path, VOLUNTEER, answers=Replica(5)) as first,
        Member(tmp_path, NEWCOMER, answers=Replica(6)) as second,
        client_of(orchestrator, local=True) as token,
    ):
        addresses = first.address, second.address
        assert await token(*addresses) == 5
        await first.server.stop(0)
        with pytest.raises(Unreachable):
            await token(*addresses)
        assert await token(*addresses) == 6
