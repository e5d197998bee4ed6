"""Links over real sockets: what is told, in what order, and what is left behind."""

from __future__ import annotations

import asyncio
import gc
import hashlib
import socket
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import grpc
import numpy as np
import psutil
import pytest

from dcnr.base.limits import LIMITS
from dcnr.errors import AddressInUse, UsageError
from dcnr.protocol.messages import Heartbeat, Leave, TensorFrame
from dcnr.runtime.transport.grpc import links
from dcnr.runtime.transport.grpc import server as server_module
from dcnr.runtime.transport.grpc.generated import link_pb2
from dcnr.runtime.transport.grpc.server import serve
from dcnr.runtime.transport.grpc.transport import Tasks
from tests.coroutines import run
from tests.portable import second_loopback
from tests.runtime.transport.peers import DEADLINE_S, Peer, beat, frame_of

pytestmark = pytest.mark.portable


async def test_messages_arrive_in_order_both_ways() -> None:
    async with Peer("a") as a, Peer("b") as b:
        await a.linked(b)
        for number in range(500):
            a.hub.send(b.id, beat(number))
            b.hub.send(a.id, beat(-number))
        await a.events.count("received", 500)
        await b.events.count("received", 500)
        assert [m.sequence for m in b.events.messages()] == list(range(500))
        assert [m.sequence for m in a.events.messages()] == [-n for n in range(500)]


async def test_messages_that_are_sent_together_cross_together() -> None:
    async with Peer("a") as a, Peer("b") as b:
        await a.linked(b)
        link = a.hub._links[b.id]
        written: list[bytes] = []
        write = link.stream.write

        async def counted(frame: bytes) -> None:
            if not link_pb2.Frame.FromString(frame).HasField("alive"):  # Their number depends on the time.
                written.append(frame)
            await write(frame)

        link.stream = SimpleNamespace(write=counted, read=link.stream.read)
        for number in range(100):
            a.hub.send(b.id, beat(number))
        await b.events.count("received", 100)
        assert [m.sequence for m in b.events.messages()] == list(range(100))
        assert len(written) == 2


@pytest.mark.parametrize(
    ("frames", "reason"),
    [
        ([link_pb2.Frame(chunk=link_pb2.Chunk())], "a frame of kind chunk on an open link"),
        ([link_pb2.Frame(bundle=link_pb2.Bundle())], "a frame of kind bundle on an open link"),
        ([link_pb2.Frame()] * 65, "a bundle of 65 frames, expected 1 to 64"),
        # It would give back what the message itself has taken of the frames that the peer may send.
        ([], "a bundle of 0 frames, expected 1 to 64"),
    ],
)
async def test_only_a_few_control_frames_come_in_a_bundle(frames: list[link_pb2.Frame], reason: str) -> None:
    async with Peer("a") as a, Peer("b") as b:
        await a.linked(b)
        bundle = link_pb2.Bundle(frames=[frame.SerializeToString() for frame in frames])
        await a.hub._links[b.id].stream.write(link_pb2.Frame(bundle=bundle).SerializeToString())
        await a.events.count("down", 1)
        assert f"malformed frame: {reason}" in a.events.kinds("down")[0][2]


@pytest.mark.parametrize("shape", [(), (0, 3), (5,), (300, 1000), (3, 1 << 20)])
async def test_tensors_arrive_equal_and_nothing_is_held(shape: tuple[int, ...]) -> None:
    async with Peer("a") as a, Peer("b") as b:
        await a.linked(b)
        value = np.asarray(np.random.default_rng(1).standard_normal(shape), dtype=np.float32)
        digest = hashlib.sha256(value.tobytes()).hexdigest()
        a.send_tensor(b, frame_of(value, digest=digest), value)
        await b.events.count("received", 1)
        (frame,) = b.events.messages()
        assert replace(frame, tensor=replace(frame.tensor, handle=0)) == frame_of(value, digest=digest)
        assert np.array_equal(b.value(frame), value)
        b.table.release(frame.tensor.handle)
        a.hub.close(b.id, "done")
        await b.events.count("down", 1)
        assert (a.table.live(), b.table.live()) == (0, 0)


async def test_control_overtakes_chunks() -> None:
    async with Peer("a") as a, Peer("b") as b:
        await a.linked(b)
        value = np.zeros(64 << 20, np.uint8)
        a.send_tensor(b, frame_of(value), value)
        a.hub.send(b.id, beat(1))
        await b.events.count("received", 2)
        assert isinstance(b.events.messages()[0], Heartbeat)
        assert isinstance(b.events.messages()[1], TensorFrame)


async def test_a_broken_link_is_told_once_and_can_be_dialled_again() -> None:
    async with Peer("a") as a, Peer("b") as b:
        await a.linked(b)
        await a.hub.stop()
        await b.events.count("down", 1)
        assert a.events.kinds("down") == []
        async with Peer("a") as again:
            await again.linked(b)
            assert [kind for kind, *_ in b.events.told] == ["up", "down", "up"]
            b.hub.close(again.id, "enough")
            await again.events.count("down", 1)
            assert "enough" in again.events.kinds("down")[0][2]
            again.hub.send(b.id, beat(1))
            await again.linked(b)
            assert len(b.events.kinds("down")) == 1, "a link that we close ourselves is not told"


async def test_a_close_flushes_control_frames() -> None:
    async with Peer("a") as a, Peer("b") as b:
        await a.linked(b)
        for number in range(200):
            a.hub.send(b.id, beat(number))
        a.hub.send(b.id, Leave(reason="SIGTERM"))
        await a.hub.stop()
        await b.events.count("down", 1)
        assert b.events.messages()[-1] == Leave(reason="SIGTERM")
        assert len(b.events.messages()) == 201


@pytest.mark.parametrize("round_", range(20))
async def test_crossing_dials_make_one_link(round_: int) -> None:
    async with Peer("a") as a, Peer("b") as b:
        first, second = (a, b) if round_ % 2 else (b, a)
        first.dial(second)
        for _ in range(round_ % 7):
            await asyncio.sleep(0)
        second.dial(first)
        await a.events.count("up", 1)
        await b.events.count("up", 1)
        a.hub.send(b.id, beat(1))
        b.hub.send(a.id, beat(2))
        await a.events.count("received", 1)
        await b.events.count("received", 1)
        assert [kind for kind, *_ in a.events.told] == ["up", "received"]
        assert [kind for kind, *_ in b.events.told] == ["up", "received"]


async def test_the_lower_peer_answers_a_crossing_dial_when_its_own_fails() -> None:
    async with Peer("a") as a, Peer("b") as b:
        with socket.create_server(("127.0.0.1", 0)) as silent:
            a.hub.dial(b.id, (f"127.0.0.1:{silent.getsockname()[1]}",))
            b.dial(a)
            await a.events.count("up", 1)
            await b.events.count("up", 1)
            assert [kind for kind, *_ in a.events.told] == ["up"]


async def test_addresses_are_tried_in_turn_and_a_failed_dial_is_told() -> None:
    async with Peer("a") as a, Peer("b") as b, Peer("c") as c:
        a.hub.dial(b.id, ("127.0.0.1:1", c.address, b.address))
        await a.events.count("up", 1)
        a.hub.dial(c.id, ("127.0.0.1:1", b.address))
        await a.events.count("down", 1)
        (_, peer, reason) = a.events.kinds("down")[0]
        assert peer == c.id
        assert "127.0.0.1:1: " in reason
        assert f"this is pnode {b.id}" in reason
        assert c.events.told == []


async def test_a_new_start_replaces_the_old_one_and_an_old_one_is_refused() -> None:
    async with Peer("b") as b, Peer("a", boot=5) as old, Peer("a", boot=6) as new, Peer("a", boot=4) as stale:
        await old.linked(b)
        new.dial(b)
        await new.events.count("up", 1)
        await old.events.count("down", 1)
        assert [what[0] for what in b.events.told] == ["up", "down", "up"]
        assert b.events.told[-1][2].boot == 6
        for refused in (old, stale):
            downs = len(refused.events.kinds("down"))
            refused.dial(b)
            await refused.events.count("down", downs + 1)
            assert "is old: start 6 is known" in refused.events.told[-1][2]
        assert len(b.events.told) == 3


async def test_only_the_newest_of_the_peers_that_have_left_are_remembered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(links, "_PEERS_KEPT", 3)
    async with Peer("a") as a, Peer("b") as staying:
        await staying.linked(a)
        for left, name in enumerate("cdce", 1):
            async with Peer(name) as visitor:
                await visitor.linked(a)
            await a.events.count("down", left)
        assert {peer[0] for peer in (*a.hub._incarnations, *a.hub._previous)} == {"b", "c", "e"}


async def test_two_processes_of_one_home_are_noticed() -> None:
    async with Peer("b") as b, Peer("a") as a, Peer("a") as copy:
        descriptor = copy.hub.descriptor
        copy.hub.descriptor = replace(descriptor, incarnation=replace(descriptor.incarnation, nonce="other"))
        await a.linked(b)
        copy.dial(b)
        await copy.events.count("down", 1)
        assert "two processes" in copy.events.told[-1][2]
        assert len(b.events.told) == 1


async def test_a_redial_replaces_a_link_whose_break_was_not_noticed() -> None:
    async with Peer("a") as a, Peer("b") as b:
        await a.linked(b)
        # What b would do after a break that a has not seen: forget its end, and dial.
        link = b.hub._links.pop(a.id)
        b.dial(a)
        await b.events.count("up", 2)
        assert [kind for kind, *_ in a.events.told] == ["up", "down", "up"]
        link.end("forgotten", tell=False, bye=False)


async def test_a_peer_that_does_not_read_costs_its_link_and_not_our_memory() -> None:
    async with Peer("a", limits=replace(LIMITS, link_queue=10)) as a, Peer("b") as b:
        await a.linked(b)
        value = np.zeros(4, np.uint8)
        for number in range(11):
            a.send_tensor(b, frame_of(value, microbatch=number), value)
        assert [kind for kind, *_ in a.events.told] == ["up", "down"]
        assert "does not read: 10 frames" in a.events.told[-1][2]
        assert a.table.live() == 0
        await b.events.count("down", 1)


async def test_a_frame_that_is_too_large_is_not_sent() -> None:
    async with Peer("a") as a, Peer("b") as b:
        await a.linked(b)
        a.hub.send(b.id, Leave(reason="x" * (6 << 20)))
        await b.events.count("down", 1)
        assert "Leave of 6291466 bytes" in b.events.told[-1][2]


@pytest.mark.parametrize("seed", range(12))
async def test_whatever_is_dialled_closed_and_broken_ups_and_downs_alternate(seed: int) -> None:
    """Dials of both sides, closes and broken calls in any order; then one more link, which must work."""
    random = np.random.default_rng(seed)
    async with Peer("a") as a, Peer("b") as b:
        for _ in range(25):
            me, other = (a, b) if random.integers(2) else (b, a)
            link = me.hub._links.get(other.id)
            match random.integers(4):
                case 0 | 1:
                    me.dial(other)
                case 2:
                    me.hub.close(other.id, "at random")
                    if link is not None:
                        me.events.told.append(("down", other.id, "closed here"))
                case 3 if link is not None and link.dialled:
                    link.stream.cancel()  # type: ignore[attr-defined]
            for _ in range(random.choice([0, 1, 3, 10, 50])):
                await asyncio.sleep(0)
        for me, other in ((a, b), (b, a)):
            if me.hub._links.get(other.id) is not None:
                me.events.told.append(("down", other.id, "closed here"))
            me.hub.close(other.id, "to begin anew")
        while a.hub._tasks | b.hub._tasks:
            await asyncio.wait(a.hub._tasks | b.hub._tasks)
        for peer in (a, b):
            states = [kind for kind, *_ in peer.events.told]
            assert states == ["up", "down"] * (len(states) // 2) + ["up"] * (len(states) % 2)
        await a.linked(b)
        a.hub.send(b.id, beat(1))
        await b.events.count("received", 1)


@pytest.mark.trial
async def test_links_that_were_closed_leave_no_calls_behind() -> None:
    async with Peer("a") as a, Peer("b") as b:
        for number in range(1, 21):
            await a.linked(b)
            closer, other = (a, b) if number % 2 else (b, a)
            downs = len(other.events.kinds("down"))
            closer.hub.close(other.id, "again")
            await other.events.count("down", downs + 1)
        async with asyncio.timeout(DEADLINE_S):
            while a.hub._tasks | b.hub._tasks:
                await asyncio.wait(a.hub._tasks | b.hub._tasks)
        gc.collect()
        calls = [thing for thing in gc.get_objects() if issubclass(type(thing), grpc.aio.Call) and not thing.done()]
        assert calls == []


# --- tensors that are wrong --------------------------------------------------------------------------------


async def test_a_corrupted_tensor_closes_the_link_and_is_not_delivered() -> None:
    async with Peer("a") as a, Peer("b") as b:
        await a.linked(b)
        link = b.hub._links[a.id]
        value = np.ones(1 << 20, np.float32)
        a.send_tensor(b, frame_of(value, digest="0" * 64), value)
        await b.events.count("down", 1)
        await a.events.count("down", 1)
        assert "have hash" in b.events.kinds("down")[0][2]
        assert "have hash" in a.events.kinds("down")[0][2]
        assert link.wire_errors == 1
        assert b.events.messages() == []
        assert (a.table.live(), b.table.live()) == (0, 0)


async def test_only_the_header_of_a_refused_tensor_is_handed_on() -> None:
    async with Peer("a") as a, Peer("b") as b:
        await a.linked(b)
        b.events.refuse = "edge 3 carries float64"
        value = np.ones(1 << 20, np.float32)
        a.send_tensor(b, frame_of(value, microbatch=4), value)
        await b.events.count("received", 1)
        assert b.events.messages() == [frame_of(value, microbatch=4)]
        b.events.refuse = None
        a.send_tensor(b, frame_of(value, microbatch=5), value)
        await b.events.count("received", 2)
        frame = b.events.messages()[1]
        assert (frame.microbatch, b.table.live()) == (5, 1)
        assert np.array_equal(b.value(frame), value)


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"dtype": "complex64"}, "dtype 'complex64'"),
        ({"shape": (5,)}, "is 20 bytes"),
        ({"shape": (1 << 40, 1 << 40)}, "are announced"),
    ],
)
async def test_a_header_that_does_not_fit_its_bytes_closes_the_link(change: dict[str, Any], reason: str) -> None:
    async with Peer("a") as a, Peer("b") as b:
        await a.linked(b)
        value = np.ones(4, np.float32)
        frame = frame_of(value)
        a.send_tensor(b, replace(frame, tensor=replace(frame.tensor, **change)), value)
        await b.events.count("down", 1)
        assert reason in b.events.kinds("down")[0][2]


async def test_a_tensor_that_dies_with_its_link_leaves_nothing() -> None:
    async with Peer("a") as a, Peer("b") as b:
        await a.linked(b)
        value = np.ones(64 << 20, np.uint8)
        a.send_tensor(b, frame_of(value), value)
        b.events.refuse = None
        started = asyncio.Event()
        b.events.check_frame = lambda peer, frame: started.set()  # type: ignore[method-assign]
        async with asyncio.timeout(DEADLINE_S):
            await started.wait()
        a.hub.close(b.id, "changed my mind")
        await b.events.count("down", 1)
        assert b.events.messages() == []
        assert (a.table.live(), b.table.live()) == (0, 0)
        await a.linked(b)


# --- what strangers send -----------------------------------------------------------------------------------


async def _stranger(address: str, *messages: bytes) -> tuple[grpc.StatusCode, str]:
    """Send raw bytes as frames; how the call ended."""
    async with grpc.aio.insecure_channel(address, [("grpc.enable_http_proxy", 0)]) as channel:
        call = channel.stream_stream("/dcnr.v1.PNode/Link")()
        try:
            for message in messages:
                await call.write(message)
            while await call.read() is not grpc.aio.EOF:
                pass
        except (grpc.aio.AioRpcError, asyncio.InvalidStateError):
            pass
        finally:
            call.cancel()
        return await call.code(), await call.details()


@pytest.mark.parametrize("garbage", [b"", b"\xff" * 100, b"\x0a\x03abc", beat.__name__.encode()])
async def test_garbage_instead_of_a_hello_ends_only_that_call(garbage: bytes) -> None:
    async with Peer("a") as a, Peer("b") as b:
        await a.linked(b)
        code, _ = await _stranger(b.address, garbage)
        assert code is grpc.StatusCode.INVALID_ARGUMENT
        a.hub.send(b.id, beat(1))
        await b.events.count("received", 1)
        assert len(b.events.told) == 2


async def test_garbage_on_an_open_link_closes_that_link_with_a_reason() -> None:
    async with Peer("a") as a, Peer("b") as b, Peer("c") as c:
        await a.linked(b)
        await c.linked(b)
        await a.hub._links[b.id].stream.write(b"\xff\xff\xff")
        await a.events.count("down", 1)
        assert "malformed frame" in a.events.kinds("down")[0][2]
        c.hub.send(b.id, beat(1))
        await b.events.count("received", 1)


async def test_a_stranger_that_says_nothing_is_dropped_after_the_handshake_deadline() -> None:
    async with Peer("b", limits=replace(LIMITS, dial_timeout_s=0.2)) as b:
        code, details = await _stranger(b.address)
        assert (code, details) == (grpc.StatusCode.INVALID_ARGUMENT, "no Hello")


# --- ports and proxies -------------------------------------------------------------------------------------


async def test_a_taken_port_is_an_error_and_the_first_is_undisturbed() -> None:
    async with Peer("a") as a, Peer("b") as b:
        await a.linked(b)
        with pytest.raises(AddressInUse, match=b.address):
            await serve(b.address, Peer("c").hub, None, None)
        a.hub.send(b.id, beat(1))
        await b.events.count("received", 1)


@pytest.mark.parametrize("taken", ["127.0.0.1", "::1"])
def test_a_port_that_is_taken_at_one_address_of_a_name_is_taken(taken: str, monkeypatch: pytest.MonkeyPatch) -> None:
    family = socket.AF_INET6 if ":" in taken else socket.AF_INET
    found = [(socket.AF_INET6, 1, 6, "", ("::1", 0, 0, 0)), (socket.AF_INET, 1, 6, "", ("127.0.0.1", 0))]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_args, **_options: found)
    try:
        occupied = socket.create_server((taken, 0), family=family)
    except OSError:
        pytest.skip("this machine has no IPv6")

    async def work() -> None:
        listen = f"localhost:{occupied.getsockname()[1]}"
        with pytest.raises(AddressInUse, match=f"another program uses port .* of {taken}"):
            await serve(listen, Peer("c").hub, None, None)

    with occupied:
        run(work())


def test_a_free_port_that_another_program_takes_meanwhile_is_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    found = [(socket.AF_INET, 1, 6, "", (address, 0)) for address in ("127.0.0.1", second_loopback())]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_args, **_options: found)
    bind, taken = server_module._bind, []

    def taken_first(address: str, port: int) -> None:
        if port and not taken:
            taken.append(socket.create_server((address, port)))
        bind(address, port)

    monkeypatch.setattr(server_module, "_bind", taken_first)

    async def work() -> None:
        hub = Peer("c").hub
        server = await serve("localhost:0", hub, None, None)
        port = taken[0].getsockname()[1]
        assert int(server.address.rpartition(":")[2]) not in (0, port)
        socket.create_server(("127.0.0.1", port)).close()  # The first attempt has released it.
        await hub.stop()

    try:
        run(work())
    finally:
        for each in taken:
            each.close()


async def test_all_addresses_of_ipv4_are_none_of_ipv6() -> None:
    hub = Peer("c").hub
    server = await serve("0.0.0.0:0", hub, None, None)
    port = int(server.address.rpartition(":")[2])
    async with Peer("a") as a:
        a.hub.dial(hub.descriptor.peer, (f"127.0.0.1:{port}",))
        await a.events.count("up", 1)
        with pytest.raises(OSError, match=r"refused|assign|not supported"):
            socket.create_connection(("::1", port), DEADLINE_S)
    await hub.stop()


async def test_an_address_that_the_machine_gets_later_is_served(monkeypatch: pytest.MonkeyPatch) -> None:
    later = second_loopback()
    places = [SimpleNamespace(family=socket.AF_INET, address="127.0.0.1")]
    monkeypatch.setattr(psutil, "net_if_addrs", lambda: {"lo": places})
    monkeypatch.setattr(server_module, "_ADDRESSES_INTERVAL_S", 0.05)
    add, added = server_module._add, asyncio.Event()

    def adding(server: Any, listen: str, address: str, port: int, credentials: Any) -> int:
        if address == later:
            added.set()
        return add(server, listen, address, port, credentials)

    monkeypatch.setattr(server_module, "_add", adding)
    hub = Peer("c").hub
    server = await serve("0.0.0.0:0", hub, None, None)
    port = int(server.address.rpartition(":")[2])
    with pytest.raises(OSError, match="refused"):
        socket.create_connection((later, port), DEADLINE_S)
    places.append(SimpleNamespace(family=socket.AF_INET, address=later))
    await asyncio.wait_for(added.wait(), DEADLINE_S)
    async with Peer("a") as a:
        a.hub.dial(hub.descriptor.peer, (f"{later}:{port}",))
        await a.events.count("up", 1)
    await hub.stop()
    with pytest.raises(OSError, match="refused"):
        socket.create_connection((later, port), DEADLINE_S)


def test_an_address_of_another_machine_is_refused_by_name(monkeypatch: pytest.MonkeyPatch) -> None:
    async def work() -> None:
        with pytest.raises(UsageError, match=r"203\.0\.113\.1 is not an address of this machine"):
            await serve("203.0.113.1:50050", Peer("c").hub, None, None)
        monkeypatch.setattr(socket, "getaddrinfo", unknown)
        with pytest.raises(UsageError, match="nowhere is not a known name"):
            await serve("nowhere:50050", Peer("c").hub, None, None)

    def unknown(*_args: Any, **_options: Any) -> Any:
        raise socket.gaierror

    run(work())


@pytest.mark.parametrize("address", ["127.0.0.1:99999", "127.0.0.1", ":50050", "localhost:http", "h:-1"])
async def test_an_address_that_is_none_is_refused(address: str) -> None:
    with pytest.raises(UsageError, match="invalid address"):
        await serve(address, Peer("c").hub, None, None)


async def test_a_dead_proxy_in_the_environment_is_not_used(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("http_proxy", "https_proxy", "grpc_proxy", "HTTP_PROXY", "HTTPS_PROXY"):
        monkeypatch.setenv(name, "http://127.0.0.1:1")
    async with Peer("a") as a, Peer("b") as b:
        await a.linked(b)


@pytest.mark.trial
async def test_a_tensor_of_64_mib_arrives_whole_with_and_without_its_digest() -> None:
    async with Peer("a") as a, Peer("b") as b:
        await a.linked(b)
        value = np.arange(16 << 20, dtype=np.uint32).view(np.float32)  # No two chunks are equal.
        for digest in (None, hashlib.sha256(value).hexdigest()):
            before = len(b.events.messages())
            a.send_tensor(b, frame_of(value, digest=digest), value)
            await b.events.count("received", before + 1)
            assert np.array_equal(b.value(b.events.messages()[before]), value)


@pytest.mark.parametrize("end_of_writing", ["fails", "never returns"])
async def test_a_connection_that_breaks_while_its_link_closes_leaves_no_traceback(
    end_of_writing: str, caplog: pytest.LogCaptureFixture
) -> None:
    """Unlike ``write``, grpc.aio's ``done_writing`` lets the error of its batch through."""

    async def done_writing() -> None:
        if end_of_writing == "fails":
            raise grpc._cython.cygrpc.ExecuteBatchError('Failed "execute_batch"')
        await asyncio.Event().wait()

    async with Peer("a") as a, Peer("b") as b:
        await a.linked(b)
        b.hub._links[a.id]._take = lambda data: asyncio.sleep(0)  # So it does not end the call first.
        a.hub._links[b.id].stream.done_writing = done_writing
        (dialling,) = (task for task in a.hub._tasks if task.get_name().startswith("dial"))
        a.hub.close(b.id, "it is not needed")
        await asyncio.wait_for(dialling, DEADLINE_S)
    assert not [record for record in caplog.records if record.exc_info]


async def test_a_background_task_is_only_logged_if_it_has_a_bug(caplog: pytest.LogCaptureFixture) -> None:
    async def fail(error: Exception) -> None:
        raise error

    tasks = Tasks()
    await asyncio.wait([tasks.own(asyncio.create_task(fail(error))) for error in (grpc.aio.UsageError(), KeyError())])
    assert not tasks
    assert [record.exc_info[0] for record in caplog.records if record.exc_info] == [KeyError]
