"""Without TLS, and so without a key, a server on loopback only serves the account that has started it."""

import asyncio

import pytest

from dcnr.errors import Refused
from dcnr.protocol import messages as m
from dcnr.runtime.local.switch import Switch
from dcnr.runtime.transport.grpc.client import OrchestratorClient
from dcnr.runtime.transport.grpc.data_client import DataClient
from dcnr.runtime.transport.grpc.server import serve
from tests.community.membership.test_health import WELL
from tests.other_account import as_other_account
from tests.runtime.transport.community import ORCHESTRATOR, Member
from tests.runtime.transport.peers import Peer
from tests.runtime.transport.test_services import Calls, Data


@pytest.mark.parametrize("has_community", [False, True])
async def test_commands_are_only_for_the_servers_account(has_community, tmp_path):
    hub = (Member(tmp_path, ORCHESTRATOR, role="orchestrator") if has_community else Peer("a")).hub
    calls = Calls()
    calls.answer = lambda _: WELL
    server = await serve("localhost:0", hub, calls, Data(), commands="127.0.0.1:0" if has_community else "")
    address = hub.commands or server.address.replace("localhost", "127.0.0.1")
    try:
        with as_other_account(address) as other:
            async with OrchestratorClient(other) as client, DataClient(other) as data:
                asking = client.call(m.GetStatus()), client.call(m.Introduce()), anext(client.stream(m.FollowEvents()))
                for call in (*asking, data.list_datasets()):
                    with pytest.raises(Refused, match="another account of this machine"):
                        await call
        assert calls.asked == []
        async with OrchestratorClient(address) as client:
            assert await client.call(m.GetStatus()) == WELL
    finally:
        await hub.stop()


async def test_another_account_gets_no_link():
    async with Peer("a") as stranger, Peer("b") as own:
        with as_other_account(own.address) as other:
            stranger.hub.dial(own.id, (other,))
            await stranger.events.count("down", 1)
        assert "another account" in stranger.events.told[0][2]
        assert own.events.told == []


async def test_the_proxy_for_faults_does_not_lend_its_account():
    switch = Switch()
    await asyncio.to_thread(switch.start)
    try:
        async with Peer("b") as own:
            with as_other_account(switch.address) as other:
                for proxy, is_served in ((switch.address, True), (other, False)):
                    reader, writer = await asyncio.open_connection(*proxy.split(":"))
                    writer.write(f"CONNECT {own.address} HTTP/1.1\r\n\r\n".encode())
                    assert (b" 200 " in await reader.readline()) == is_served
                    writer.close()
    finally:
        await asyncio.to_thread(switch.stop)
