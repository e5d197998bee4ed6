"""How a process keeps itself reachable, with real relays. What others find when they connect back is given."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from dcnr.base.limits import LIMITS
from dcnr.community.membership.reachability import (
    REACHABLE,
    DialBackResult,
    PortMapping,
    ReachabilityVerdict,
    relayed_address,
)
from dcnr.errors import NoCapacity, Unreachable
from dcnr.ids import PeerId
from dcnr.runtime.transport.grpc import reach as module
from dcnr.runtime.transport.grpc.reach import Reach
from tests.runtime.transport.community import ORCHESTRATOR, STRANGER, Member
from tests.runtime.transport.peers import Peer

OUTSIDE, INSIDE = "198.51.100.2", "192.168.7.2"
QUICK = replace(
    LIMITS, reach_interval_s=0.05, reach_look_s=0.02, port_mapping_interval_s=0.05, relay_retry_first_s=0.02
)


class World:
    """What others find. ``open_ports``: those at which they reach the peer."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.open_ports: set[int] = set()
        self.volunteers: tuple[str, ...] = ()
        self.silent = False
        self.names: dict[str, str] = {}
        """Who answers, if one peer has several addresses."""
        self.asked: list[str] = []
        self.verdicts: list[ReachabilityVerdict] = []
        self.announced: list[tuple[str, ...]] = []
        self.changed = asyncio.Event()
        monkeypatch.setattr(module, "ask", self.ask)

    async def ask(self, _channels: Any, address: str, _peer: str, ports: Sequence[int], _limits: Any) -> DialBackResult:
        self.asked.append(address)
        self.changed.set()
        if self.silent:
            raise Unreachable("no answer")
        reasons = {port: "" if port in self.open_ports else "connection refused" for port in ports}
        return DialBackResult(
            by=address,
            peer=PeerId(self.names.get(address, address)),
            seen=OUTSIDE,
            near=INSIDE,
            ports=reasons,
            relays=self.volunteers,
        )

    @contextlib.asynccontextmanager
    async def reaching(self, peer: Peer, orchestrator: Peer, *more: str, **options: Any) -> AsyncIterator[Reach]:
        def announce() -> None:
            self.announced.append(peer.hub.descriptor.addresses)
            self.changed.set()

        reach = Reach(
            hub=peer.hub,
            server=peer.address,
            orchestrators=lambda: [orchestrator.address, *more],
            report=self.verdicts.append,
            announce=announce,
            only_confirmed=True,
            **options,
        )
        running = asyncio.create_task(reach.run())
        try:
            await reach.ready(orchestrator.address)
            yield reach
        finally:
            running.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await running

    async def until_announced(self, *addresses: str) -> None:
        """``addresses`` without those in the local network."""
        while not self.announced or tuple(a for a in self.announced[-1] if "near/" not in a) != addresses:
            self.changed.clear()
            await self.changed.wait()


def port_of(peer: Peer) -> int:
    return int(peer.address.rpartition(":")[2])


async def test_a_lost_relay_is_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(monkeypatch)
    async with Peer("a", limits=QUICK) as a, Peer("o", relay=True) as orchestrator:
        at_orchestrator = relayed_address(orchestrator.address, a.id)
        async with Peer("r", relay=True) as relay:
            world.volunteers = (relay.address,)
            async with world.reaching(a, orchestrator):
                first = a.hub.descriptor.addresses
                assert first[1:] == (relayed_address(relay.address, a.id), at_orchestrator)
                await relay.hub.stop()
                await world.until_announced(at_orchestrator)
                assert world.verdicts[-1].state == f"reachable through relay {orchestrator.address}"
                async with Peer("s", relay=True) as another:
                    world.volunteers = (another.address,)
                    await world.until_announced(relayed_address(another.address, a.id), at_orchestrator)


async def test_a_lost_relay_is_tried_at_once_when_an_orchestrator_is_back(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(monkeypatch)
    patient = replace(QUICK, relay_retry_first_s=600.0, relay_retry_most_s=600.0)
    async with Peer("a", limits=patient) as a, Peer("o", relay=True) as orchestrator:
        attach = a.hub.tunnels.attach

        async def away(*_given: Any) -> None:
            raise Unreachable("it is away")

        monkeypatch.setattr(a.hub.tunnels, "attach", away)
        async with world.reaching(a, orchestrator) as reach:
            monkeypatch.setattr(a.hub.tunnels, "attach", attach)
            await reach.ready(orchestrator.address)
            await world.until_announced(relayed_address(orchestrator.address, a.id))


async def test_a_new_connection_shows_at_once_that_a_forwarded_port_is_gone(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(monkeypatch)
    rarely = replace(QUICK, reach_interval_s=600.0)
    async with Peer("a", limits=rarely) as a, Peer("o", relay=True) as orchestrator:
        world.open_ports = {port_of(a)}
        async with world.reaching(a, orchestrator) as reach:
            while len(world.asked) < 2:
                world.changed.clear()
                await world.changed.wait()
            world.open_ports = set()
            reach.check_again()
            await world.until_announced(relayed_address(orchestrator.address, a.id))


async def test_a_check_that_a_busy_orchestrator_refuses_is_repeated_soon(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(monkeypatch)
    refusals = [NoCapacity("ask again later")] * 3

    async def ask(*arguments: Any) -> DialBackResult:
        if refusals:
            raise refusals.pop()
        return await world.ask(*arguments)

    monkeypatch.setattr(module, "ask", ask)
    rarely = replace(QUICK, reach_interval_s=600.0)
    async with Peer("a", limits=rarely) as a, Peer("o", relay=True) as orchestrator, world.reaching(a, orchestrator):
        await world.until_announced(relayed_address(orchestrator.address, a.id))


async def test_relays_are_left_when_others_can_connect_directly(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(monkeypatch)
    async with (
        Peer("a", limits=QUICK) as a,
        Peer("o", relay=True) as orchestrator,
        world.reaching(a, orchestrator),
    ):
        assert a.hub.tunnels.attached == 1
        world.open_ports = {port_of(a)}
        await world.until_announced(f"{OUTSIDE}:{port_of(a)}")
        assert world.verdicts[-1].state == REACHABLE
        if waiting := {task for task in asyncio.all_tasks() if task.get_name().startswith("relay 127")}:
            await asyncio.wait(waiting)
        assert a.hub.tunnels.attached == 0
        world.open_ports = set()
        await world.until_announced(relayed_address(orchestrator.address, a.id))


async def test_an_orchestrator_with_two_addresses_is_one_relay(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(monkeypatch)
    async with Peer("a", limits=QUICK) as a, Peer("o", relay=True) as orchestrator:
        other = orchestrator.address.replace("127.0.0.1", "localhost")
        world.names = {orchestrator.address: "o", other: "o"}
        async with world.reaching(a, orchestrator, other):
            while len(world.asked) < 6:
                world.changed.clear()
                await world.changed.wait()
        assert {verdict.state for verdict in world.verdicts} == {f"reachable through relay {orchestrator.address}"}
        assert a.hub.descriptor.addresses[-1] == relayed_address("o", a.id)


async def test_the_router_is_asked_for_a_port(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(monkeypatch)
    asked: list[tuple[str, int]] = []

    async def map_port(host: str, port: int) -> PortMapping:
        asked.append((host, port))
        world.open_ports = {40_000}
        return PortMapping(port=40_000)

    async with (
        Peer("a", limits=QUICK) as a,
        Peer("o", relay=True) as orchestrator,
        world.reaching(a, orchestrator, map_port=map_port),
    ):
        await world.until_announced(f"{OUTSIDE}:40000")
        assert asked[0] == (INSIDE, port_of(a))


async def test_a_mapped_port_that_nobody_reaches_is_not_announced(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(monkeypatch)

    async def map_port(_host: str, _port: int) -> PortMapping:
        return PortMapping(host=OUTSIDE, port=40_000)

    async with (
        Peer("a", limits=QUICK) as a,
        Peer("o", relay=True) as orchestrator,
        world.reaching(a, orchestrator, map_port=map_port),
    ):
        while not any("it agreed, but does not do it" in verdict.reason for verdict in world.verdicts):
            world.changed.clear()
            await world.changed.wait()
        assert not any(":40000" in address for told in world.announced for address in told)
        assert ":40000" not in " ".join(a.hub.descriptor.addresses)
        assert "UPnP" not in world.verdicts[-1].advice


async def test_without_an_answer_the_next_orchestrator_is_asked(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(monkeypatch)
    world.silent = True
    async with (
        Peer("a", limits=QUICK) as a,
        Peer("o", relay=True) as orchestrator,
        world.reaching(a, orchestrator) as reach,
    ):
        assert a.hub.descriptor.addresses == (a.address,)
        world.silent, world.open_ports = False, {port_of(a)}
        await reach.ready(orchestrator.address)
        assert a.hub.descriptor.addresses[-1] == f"{OUTSIDE}:{port_of(a)}"


async def test_relayed_connections_never_end_at_the_port_for_commands(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """A standby that listens on a wildcard address takes commands, without TLS or proof, at the same port on loopback."""
    world = World(monkeypatch)
    async with (
        Member(tmp_path, ORCHESTRATOR, role="orchestrator", relay=True) as orchestrator,
        Member(tmp_path, STRANGER, commands="127.0.0.1:0") as standby,
    ):
        standby.server.address = standby.hub.commands.replace("127.0.0.1", "0.0.0.0")
        async with world.reaching(standby, orchestrator):
            orchestrator.hub.dial(standby.id, (relayed_address(orchestrator.address, standby.id),))
            await standby.events.count("up", 1)
