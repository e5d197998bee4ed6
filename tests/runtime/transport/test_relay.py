"""Links through a relay, over real sockets."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import hashlib
import os
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any

import grpc
import numpy as np
import pytest

from dcnr.base.limits import LIMITS
from dcnr.community.membership.reachability import near_address, relayed_address
from dcnr.errors import DCNRError, Unreachable
from dcnr.ids import PeerId
from dcnr.protocol.messages import PartData
from dcnr.runtime.driver.keys import PrivateKey
from dcnr.runtime.transport.grpc import transport, tunnels
from dcnr.runtime.transport.grpc.generated import relay_pb2
from dcnr.runtime.transport.grpc.relay import SERVICE, Relay
from tests.coroutines import run
from tests.runtime.transport.community import Member
from tests.runtime.transport.peers import DEADLINE_S, Peer, beat, frame_of

SOON = replace(LIMITS, dial_timeout_s=0.2)
"""For what must fail."""


@contextlib.asynccontextmanager
async def attached(peer: Peer, relay: Peer, server: str = "") -> AsyncIterator[str]:
    """Keep ``peer`` attached to ``relay``; gives its address there."""
    ready = asyncio.Event()
    work = peer.hub.tunnels.attach(relay.address, peer.id, server or peer.address, ready.set)
    attachment = asyncio.create_task(work)
    try:
        async with asyncio.timeout(DEADLINE_S):
            await ready.wait()
        yield relayed_address(relay.address, peer.id)
    finally:
        attachment.cancel()
        await asyncio.wait({attachment})


async def reason(dialler: Peer, peer: PeerId, address: str) -> str:
    """Why a link cannot be opened."""
    before = len(dialler.events.kinds("down"))
    dialler.hub.dial(peer, (address,))
    await dialler.events.count("down", before + 1)
    found: str = dialler.events.kinds("down")[-1][2]
    return found


@pytest.mark.trial
async def test_tensors_pass_a_relay_both_ways() -> None:
    async with Peer("a") as a, Peer("b") as b, Peer("c", relay=True) as relay, attached(b, relay) as address:
        a.hub.dial(b.id, (address,))
        await a.events.count("up", 1)
        await b.events.count("up", 1)
        value = np.asarray(np.random.default_rng(1).standard_normal((3, 1 << 20)), dtype=np.float32)
        digest = hashlib.sha256(value.tobytes()).hexdigest()
        for sender, receiver in ((a, b), (b, a)):
            sender.send_tensor(receiver, frame_of(value, digest=digest), value)
            await receiver.events.count("received", 1)
            (frame,) = receiver.events.messages()
            assert replace(frame, tensor=replace(frame.tensor, handle=0)) == frame_of(value, digest=digest)
            assert np.array_equal(receiver.value(frame), value)
        a.hub.close(b.id, "enough", "surplus_link")
        await b.events.count("down", 1)
        assert b.events.reason_code == "surplus_link"
        assert b.events.kinds("down") == [("down", a.id, "closed by the peer: enough")]


async def test_queued_batches_of_a_pipeline_stage_pass_a_relay_in_order() -> None:
    sizes = (LIMITS.stage_frame_bytes, 10) * 8
    sent = [PartData(serving="model", part=1, data=bytes([number]) * size) for number, size in enumerate(sizes)]
    async with Peer("a") as a, Peer("b") as b, Peer("c", relay=True) as relay, attached(b, relay) as address:
        a.hub.dial(b.id, (address,))
        await a.events.count("up", 1)
        for message in sent:
            a.hub.send(b.id, message)
        await b.events.count("received", len(sent))
        assert b.events.messages() == sent


async def test_an_attached_peer_can_be_dialled_again_and_by_many() -> None:
    async with (
        Peer("a") as a,
        Peer("b") as b,
        Peer("d") as d,
        Peer("c", relay=True) as relay,
        attached(b, relay) as address,
    ):
        for dialler in (a, d, a):
            dialler.hub.close(b.id, "again")
            ups = len(dialler.events.kinds("up"))
            dialler.hub.dial(b.id, (address,))
            await dialler.events.count("up", ups + 1)
        d.hub.send(b.id, beat(1))
        await b.events.count("received", 1)


async def test_a_failed_connection_names_the_step_that_failed() -> None:
    async with Peer("a", limits=SOON) as a, Peer("b") as b, Peer("c", relay=True, limits=SOON) as relay:
        address = relayed_address(relay.address, b.id)
        assert f"peer {b.id} is not connected to this relay" in await reason(a, b.id, address)
        assert f"{b.address} is not a relay" in await reason(a, a.id, relayed_address(b.address, a.id))
        gone = relayed_address("127.0.0.1:1", b.id)
        assert "relay 127.0.0.1:1 does not answer" in await reason(a, b.id, gone)
        async with attached(b, relay, server="127.0.0.1:1"):  # Its own server does not answer it.
            assert "Socket closed" in await reason(a, b.id, address)
        async with attached(b, relay), Peer("d") as d:
            wrong = await reason(a, d.id, address)
            assert f"this is pnode {b.id}" in wrong


async def test_a_tunnel_that_is_canceled_before_it_starts_closes_its_socket(monkeypatch) -> None:
    async with Peer("a") as a, Peer("b") as b, Peer("c", relay=True) as relay, attached(b, relay) as address:
        target = await a.hub.tunnels.target(address)
        tasks, canceled = a.hub.tunnels._tasks, []

        def spawn_and_cancel(work):
            canceled.append(tasks.own(asyncio.create_task(work)))
            canceled[-1].cancel()
            return canceled[-1]

        monkeypatch.setattr(tasks, "spawn", spawn_and_cancel)
        if target.startswith("unix:"):
            reader, writer = await asyncio.open_unix_connection(target.removeprefix("unix:"))
        else:
            reader, writer = await asyncio.open_connection(*target.split(":"))
        with contextlib.closing(writer):
            async with asyncio.timeout(DEADLINE_S):
                assert await reader.read() == b""
        assert len(canceled) == 1


@pytest.mark.trial
async def test_a_refusal_that_overtakes_the_first_message_keeps_its_status() -> None:
    """The server's status has reached gRPC's core but not yet the event loop, so the write fails."""
    server = grpc.server(ThreadPoolExecutor(1))
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    try:
        async with grpc.aio.insecure_channel(f"127.0.0.1:{port}", transport.channel_options(LIMITS, 1000)) as channel:
            for _ in range(200):
                call = channel.stream_stream("/no/Method")()
                reading = asyncio.create_task(transport.read(call))
                with contextlib.suppress(grpc.aio.AioRpcError):
                    await call.wait_for_connection()
                with grpc.insecure_channel(f"127.0.0.1:{port}") as other, pytest.raises(grpc.RpcError):
                    other.unary_unary("/no/Method")(b"")  # Blocks the event loop for a round trip.
                await transport.write_first(call, b"first")
                with pytest.raises(grpc.aio.AioRpcError) as refusal:
                    await reading
                assert refusal.value.code() is grpc.StatusCode.UNIMPLEMENTED
    finally:
        server.stop(None)


async def test_the_end_of_a_relay_ends_the_links_through_it() -> None:
    async with Peer("a") as a, Peer("b") as b:
        async with Peer("c", relay=True) as relay:
            ready = asyncio.Event()
            attachment = asyncio.create_task(b.hub.tunnels.attach(relay.address, b.id, b.address, ready.set))
            await ready.wait()
            a.hub.dial(b.id, (relayed_address(relay.address, b.id),))
            await b.events.count("up", 1)
        await asyncio.wait({attachment})
        await a.events.count("down", 1)
        await b.events.count("down", 1)


async def test_a_relay_that_hangs_is_left_and_not_tried_again() -> None:
    class Silent(Relay):
        """It answers once, and then nothing."""

        async def _connect(self, peer: PeerId, caller: PeerId, context: Any) -> None:
            await asyncio.Event().wait()

    hasty = replace(SOON, relay_silence_s=0.3)
    async with (
        Peer("a", limits=hasty) as a,
        Peer("b", limits=hasty) as b,
        Peer("c", limits=replace(LIMITS, relay_silence_s=1000.0), relay=Silent(LIMITS)) as relay,
    ):
        with pytest.raises(DCNRError, match=f"relay {relay.address} does not answer"):
            await b.hub.tunnels.attach(relay.address, b.id, b.address, lambda: None)
        address = relayed_address(relay.address, b.id)
        assert f"relay {relay.address} does not answer" in await reason(a, b.id, address)
        assert f"relay {relay.address} did not answer a moment ago" in await reason(a, b.id, address)


def test_another_relay_is_tried_before_one_on_which_a_peer_fell_silent() -> None:
    class Hangs(Relay):
        """It copies nothing after the handshake of one link."""

        connected = 0

        async def _connect(self, peer: PeerId, caller: PeerId, context: Any) -> None:
            self.connected += 1
            await super()._connect(peer, caller, context)

        async def _copy(self, connection: Any, source: Any, target: Any) -> None:
            await super()._copy(connection, Stopped(source), target)

    class Stopped:
        def __init__(self, source: Any) -> None:
            self._source = source

        async def read(self) -> Any:
            data = await self._source.read()
            if stopped.is_set():
                await asyncio.Event().wait()
            return data

    async def work() -> None:
        hasty = replace(LIMITS, heartbeat_interval_s=0.05, red_after_s=0.5)
        hanging = Hangs(LIMITS)
        async with (
            Peer("a", limits=hasty) as a,
            Peer("b", limits=hasty) as b,
            Peer("c", relay=hanging) as first,
            Peer("d", relay=True) as second,
            attached(b, first) as one,
            attached(b, second) as other,
        ):
            a.hub.dial(b.id, (one, other))
            await a.events.count("up", 1)
            stopped.set()
            await a.events.count("down", 1)
            a.hub.dial(b.id, (one, other))
            await a.events.count("up", 2)
            assert hanging.connected == 1

    stopped = asyncio.Event()
    run(work())


async def test_a_waiting_peer_hears_from_its_relay() -> None:
    async with Peer("c", relay=True, limits=replace(LIMITS, relay_silence_s=0.03)) as relay:
        request = relay_pb2.AttachToRelay(peer="b")
        async with transport.open_channel(relay.address, LIMITS, 1 << 20) as channel:
            with channel.call(SERVICE.methods_by_name["Attach"], request) as call:
                for _ in range(4):
                    assert (await transport.read(call)).id == ""


async def test_a_relay_keeps_its_limits() -> None:
    few = replace(LIMITS, relay_peers=1, relay_connections=1)
    async with (
        Peer("a") as a,
        Peer("b") as b,
        Peer("d") as d,
        Peer("c", relay=True, limits=few) as relay,
        attached(b, relay) as address,
    ):
        with pytest.raises(DCNRError, match="already serves 1 peers, which is its limit"):
            await d.hub.tunnels.attach(relay.address, d.id, d.address, lambda: None)
        a.hub.dial(b.id, (address,))
        await a.events.count("up", 1)
        assert "already has 1 connections through this relay" in await reason(d, b.id, address)


@pytest.mark.trial
async def test_one_member_leaves_room_for_the_others(tmp_path: Path) -> None:
    async with (
        Member(tmp_path, PrivateKey(b"a" * 32)) as a,
        Member(tmp_path, PrivateKey(b"b" * 32)) as b,
        Member(tmp_path, PrivateKey(b"d" * 32)) as d,
        Member(tmp_path, PrivateKey(b"c" * 32), relay=True) as relay,
        attached(b, relay) as address,
    ):
        for _ in range(LIMITS.relay_connections_of_one):
            await a.hub.tunnels.target(address)
        with pytest.raises(DCNRError, match="you already have 16 connections to peer"):
            await a.hub.tunnels.target(address)
        d.hub.dial(b.id, (address,))
        await d.events.count("up", 1)


async def test_connections_to_a_peer_that_does_not_accept_them_are_refused() -> None:
    class Unread(asyncio.Queue[str | None]):
        async def get(self) -> str | None:
            await asyncio.Event().wait()
            raise AssertionError

    few = replace(LIMITS, relay_connections=3, dial_timeout_s=0.5)
    async with (
        Peer("a") as a,
        Peer("b") as b,
        Peer("c", relay=True, limits=few) as relay,
        attached(b, relay) as address,
    ):
        assert relay._relay is not None
        # The relay may not wait at its own queue yet, and would then read this one.
        news = relay._relay._attached[b.id].new_connections = Unread()
        attempts = (a.hub.tunnels.target(address) for _ in range(3))
        for error in await asyncio.gather(*attempts, return_exceptions=True):
            assert "did not accept the connection" in str(error)
        assert "does not look at new connections" in await reason(a, b.id, address)
        assert news.qsize() == 3


async def test_an_idle_connection_ends() -> None:
    # Without pings and signs of life, nothing passes.
    silent = replace(LIMITS, keepalive_interval_s=1000.0, heartbeat_interval_s=1000.0)
    hasty = replace(LIMITS, relay_idle_s=0.1)
    async with (
        Peer("a", limits=silent) as a,
        Peer("b", limits=silent) as b,
        Peer("c", relay=True, limits=hasty) as relay,
        attached(b, relay) as address,
    ):
        a.hub.dial(b.id, (address,))
        await a.events.count("up", 1)
        await a.events.count("down", 1)
        await b.events.count("down", 1)


@pytest.mark.parametrize("name", ["sockets", "a #?,%41 home, für Ännchen", "/".join(3 * [100 * "x"])])
async def test_local_sockets_are_in_the_home_whatever_it_is_called(tmp_path: Path, name: str) -> None:
    (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
    async with (
        Member(tmp_path, PrivateKey(b"a" * 32)) as a,
        Member(tmp_path, PrivateKey(b"b" * 32)) as b,
        Member(tmp_path, PrivateKey(b"c" * 32), relay=True) as relay,
        attached(b, relay) as address,
    ):
        a.hub.tunnels.folder = tmp_path / name
        a.hub.dial(b.id, (address,))
        await a.events.count("up", 1)
        assert len(os.listdir(tmp_path / name)) == 1
    assert not (tmp_path / name).exists()


async def test_without_sockets_in_the_file_system_a_port_is_used(monkeypatch: pytest.MonkeyPatch) -> None:
    async def refuse(*_arguments: Any, **_options: Any) -> None:
        raise PermissionError(errno.EPERM, os.strerror(errno.EPERM))

    monkeypatch.setattr(asyncio, "start_unix_server", refuse)
    async with Peer("a") as a, Peer("b") as b, Peer("c", relay=True) as relay, attached(b, relay) as address:
        a.hub.dial(b.id, (address,))
        await a.events.count("up", 1)
        assert a.hub.tunnels._sockets[address].target.startswith("127.0.0.1:")


async def test_a_connection_that_was_not_used_in_time_is_replaced() -> None:
    async with Peer("a") as a, Peer("b") as b, Peer("c", relay=True) as relay, attached(b, relay) as address:
        await a.hub.tunnels.target(address)
        (unused,) = a.hub.tunnels._sockets[address].ready
        unused.opened_at -= LIMITS.relay_idle_s
        a.hub.dial(b.id, (address,))
        await a.events.count("up", 1)
        assert unused.call.cancelled()


# --- better ways ---------------------------------------------------------------------------------------------


async def test_a_direct_connection_replaces_the_one_through_a_relay() -> None:
    async with Peer("a") as a, Peer("b") as b, Peer("c", relay=True) as relay, attached(b, relay) as address:
        a.hub.dial(b.id, (address,))
        await a.events.count("up", 1)
        a.hub.dial(b.id, ("127.0.0.1:1", address))
        await asyncio.wait({task for task in asyncio.all_tasks() if task.get_name() == f"dial {b.id}"}, timeout=0.5)
        assert len(a.events.told) == 1, "an attempt that fails changes nothing"
        a.hub.dial(b.id, (b.address, address))
        await a.events.count("up", 2)
        await b.events.count("up", 2)
        assert not a.hub._links[b.id].relayed
        a.hub.send(b.id, beat(1))
        await b.events.count("received", 1)
        a.hub.dial(b.id, (b.address,))
        assert not a.hub._dials, "there is nothing better than a direct connection"


async def test_peers_behind_one_router_meet_in_their_own_network(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tunnels, "is_private", lambda address: address.startswith("127.0.0.1:"))
    async with Peer("a") as a, Peer("b") as b:
        address = near_address("198.51.100.9", b.address)
        assert await reason(a, b.id, address) == "it has no address that can be reached from here"
        a.hub.tunnels.networks = frozenset({"198.51.100.9"})
        with pytest.raises(DCNRError, match="another local network"):
            await a.hub.tunnels.target(near_address("198.51.100.9", "127.0.0.2:1"))
        assert "does not answer in this local network" in await reason(
            a, b.id, near_address("198.51.100.9", "127.0.0.1:1")
        )
        a.hub.dial(b.id, (address,))
        await a.events.count("up", 1)


async def test_a_relay_may_be_an_orchestrator_that_is_known_elsewhere() -> None:
    async with Peer("a") as a, Peer("b") as b, Peer("c", relay=True) as relay, attached(b, relay):
        address = relayed_address(relay.id, b.id)
        assert f"the address of orchestrator {relay.id}, which is the relay, is not known" in await reason(
            a, b.id, address
        )
        a.hub.tunnels.orchestrator = {relay.id: relay.address}.__getitem__
        a.hub.dial(b.id, (address,))
        await a.events.count("up", 1)


# --- encryption ----------------------------------------------------------------------------------------------


class Tap:
    """What a curious relay reads, and a hostile one changes."""

    def __init__(self, source: Any, seen: list[bytes], flip_at: int) -> None:
        self._source, self._seen, self._flip_at = source, seen, flip_at

    async def read(self) -> Any:
        data = await self._source.read()
        if data is not transport.EOF:
            self._seen.append(data)
            if len(self._seen) == self._flip_at:
                return data[:-1] + bytes([data[-1] ^ 1])
        return data


@pytest.mark.parametrize("flip_at", [0, 40], ids=["reads", "changes"])
async def test_a_relay_can_neither_read_nor_change_anything(
    flip_at: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen: list[bytes] = []
    copy = Relay._copy

    async def tapped(self: Relay, connection: Any, source: Any, target: Any) -> None:
        await copy(self, connection, Tap(source, seen, flip_at), target)

    monkeypatch.setattr(Relay, "_copy", tapped)
    async with (
        Member(tmp_path, PrivateKey(b"a" * 32)) as a,
        Member(tmp_path, PrivateKey(b"b" * 32)) as b,
        Member(tmp_path, PrivateKey(b"c" * 32), relay=True) as relay,
        attached(b, relay) as address,
    ):
        a.hub.dial(b.id, (address,))
        await a.events.count("up", 1)
        value = np.frombuffer(b"in the clear" * (1 << 18), dtype=np.float32).copy()
        a.send_tensor(b, frame_of(value, digest=hashlib.sha256(value.tobytes()).hexdigest()), value)
        if flip_at:
            await b.events.count("down", 1)
            assert not b.events.messages()
        else:
            await b.events.count("received", 1)
            assert np.array_equal(b.value(b.events.messages()[0]), value)
            assert sum(map(len, seen)) > value.nbytes
            assert not any(b"in the clear" in data for data in seen)


async def test_a_member_is_only_placed_where_it_certainly_is(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Who connects through a relay comes from this machine."""
    places: list[str] = []
    async with (
        Member(tmp_path, PrivateKey(b"a" * 32)) as a,
        Member(tmp_path, PrivateKey(b"b" * 32)) as b,
        Member(tmp_path, PrivateKey(b"c" * 32), relay=True) as relay,
    ):
        up = b.events.link_up
        monkeypatch.setattr(b.events, "link_up", lambda *told: (places.append(told[-1]), up(*told)))
        a.dial(b)
        await b.events.count("up", 1)
        a.hub.close(b.id, "again")
        await b.events.count("down", 1)
        async with attached(b, relay) as address:
            a.hub.dial(b.id, (address,))
            await b.events.count("up", 2)
        assert places == [a.address, ""]


async def test_only_members_use_a_relay_and_only_for_themselves(tmp_path: Path) -> None:
    async with (
        Member(tmp_path, PrivateKey(b"a" * 32)) as a,
        Member(tmp_path, PrivateKey(b"s" * 32), admitted=False) as stranger,
        Member(tmp_path, PrivateKey(b"c" * 32), relay=True) as relay,
    ):
        with pytest.raises(DCNRError, match=f"peer {a.id} claims to be peer {relay.id}"):
            await a.hub.tunnels.attach(relay.address, relay.id, a.address, lambda: None)
        with pytest.raises(DCNRError, match="is for members of the community"):
            await stranger.hub.tunnels.attach(relay.address, stranger.id, a.address, lambda: None)
        assert "is for members" in await reason(stranger, a.id, relayed_address(relay.address, a.id))


async def test_two_relays_that_are_only_known_at_each_other_are_unreachable() -> None:
    async with Peer("a") as a:
        north, south = PeerId("1" * 40), PeerId("2" * 40)
        a.hub.tunnels.orchestrator = {north: relayed_address(south, north), south: relayed_address(north, south)}.get
        with pytest.raises(Unreachable, match="itself behind a relay"):
            await a.hub.tunnels.target(relayed_address(north, a.id))
