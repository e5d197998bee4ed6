"""Connecting back to peers: what is found, and what is refused."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest

from dcnr.base.limits import LIMITS
from dcnr.errors import DCNRError, NoCapacity, Refused, UsageError
from dcnr.ids import PeerId
from dcnr.runtime.transport.grpc.dial_back import ask
from dcnr.runtime.transport.grpc.generated import reachability_pb2
from tests.runtime.transport.peers import Peer
from tests.tcp_server import start_tcp_server

SEEN = "198.51.100.9"
OUTSIDE = SimpleNamespace(peer=lambda: f"ipv4:{SEEN}:4711")
"""A call from another machine. These tests name no port, so nobody connects there."""


def port_of(peer: Peer) -> int:
    return int(peer.address.rpartition(":")[2])


async def test_each_obstacle_has_a_reason() -> None:
    async def silent(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.close()

    async with Peer("a") as a, Peer("b") as b:
        other = await start_tcp_server(silent)
        port = other.sockets[0].getsockname()[1]
        dial_back = a.hub.dial_back
        assert await dial_back.connect("127.0.0.1", port_of(b), b.id) == ""
        assert await dial_back.connect("127.0.0.1", port_of(b), a.id) == f"peer {b.id} answers there"
        assert await dial_back.connect("127.0.0.1", 1, b.id) == "connection refused"
        assert "but not as a peer" in await dial_back.connect("127.0.0.1", port, b.id)
        other.close()


async def test_nobody_connects_back_to_a_loopback_address() -> None:
    """A caller through a relay comes from one, too: it could look for open ports of this machine."""
    async with Peer("a") as a, Peer("b") as b:
        a.hub.dial_back.relays = lambda: ("r:1",)
        answer = await ask(b.hub.channels, a.address, b.id, [port_of(b), 22], LIMITS)
        assert (answer.seen, answer.ports, answer.relays) == ("", {}, ("r:1",))


async def test_only_few_ports_and_requests_are_accepted() -> None:
    async with Peer("a", limits=replace(LIMITS, dial_backs_per_minute=2)) as a, Peer("b") as b:
        for ports in (range(1, 6), [0], [65536], [-1]):
            with pytest.raises(UsageError, match="up to 4 ports from 1 to 65535"):
                await ask(b.hub.channels, a.address, b.id, list(ports), LIMITS)
        request = reachability_pb2.DialBackRequest(peer=b.id)
        for _ in range(2):
            assert (await a.hub.dial_back._dial_back(request, OUTSIDE)).seen == "198.51.100.9"
        with pytest.raises(Refused, match="asked 2 times within a minute"):
            await a.hub.dial_back._dial_back(request, OUTSIDE)
        for number in range(2):
            await a.hub.dial_back._dial_back(request, SimpleNamespace(peer=lambda n=number: f"ipv6:[2001:db8::{n}]:5"))
        with pytest.raises(Refused, match="2001:db8::/64 has asked 2 times"):
            await a.hub.dial_back._dial_back(request, SimpleNamespace(peer=lambda: "ipv6:[2001:db8::a]:5"))
        a.hub.dial_back._running = LIMITS.dial_backs_at_once
        with pytest.raises(NoCapacity, match="ask again later"):
            await a.hub.dial_back._dial_back(request, OUTSIDE)


async def test_only_own_addresses_are_passed_on() -> None:
    async with Peer("a") as a:
        dial_back, peer = a.hub.dial_back, PeerId("b" * 40)
        stranger, own, ipv6 = "203.0.113.5:80", "198.51.100.9:50051", "[2001:db8::9]:50051"
        assert dial_back.confirmed(peer, (stranger, own, ipv6), OUTSIDE) == (own,)
        dial_back._remember(peer, 6, [ipv6])
        dial_back._remember(peer, 4, [own])
        assert dial_back.confirmed(peer, (stranger, own, ipv6), OUTSIDE) == (own, ipv6)
        assert dial_back.confirmed(PeerId("c" * 40), (ipv6,), OUTSIDE) == ()
        dial_back.relays = lambda: ("198.51.100.7:1",)
        good = (f"near/{SEEN}/192.168.7.2:1", f"relay/198.51.100.7:1/{peer}", f"relay/{'f' * 40}/{peer}")
        bad = (f"near/{SEEN}/{stranger}", f"relay/{stranger}/{peer}", f"relay/198.51.100.7:1/{'c' * 40}")
        bad += ("near/203.0.113.5/192.168.7.2:1", f"near/{a.id}/192.168.7.2:1")
        assert dial_back.confirmed(peer, (*good, *bad), OUTSIDE) == good


async def test_a_silent_address_cannot_be_asked() -> None:
    async with Peer("a") as a:
        with pytest.raises(DCNRError, match="no orchestrator answers"):
            await ask(a.hub.channels, "127.0.0.1:1", a.id, [5], LIMITS)
