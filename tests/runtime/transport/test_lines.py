"""Links over lines that are slow, break or fall silent."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from typing import Any

import numpy as np
import pytest

from dcnr.base.limits import LIMITS, Limits
from dcnr.errors import NotFound, StoreFull, Unreachable
from dcnr.ids import DatasetId, PeerId, SessionId, Sha256
from dcnr.protocol.messages import Heartbeat, Leave, LineSpeed, RowsRef
from dcnr.runtime.data_service.pacer import Pacer
from dcnr.runtime.driver.ports import ColumnData
from dcnr.runtime.driver.tensors import CountedTable, NumpyBackend
from dcnr.runtime.local.switch import Switch, cut
from dcnr.runtime.transport.grpc import links
from dcnr.runtime.transport.grpc import server as server_module
from dcnr.runtime.transport.grpc.data_client import DataClient
from dcnr.runtime.transport.grpc.generated import link_pb2, services_pb2
from dcnr.runtime.transport.grpc.server import serve
from dcnr.runtime.transport.grpc.transport import EOF
from dcnr.runtime.transport.grpc.uplink import ConnectionWindow
from dcnr.runtime.transport.grpc.uploads import UploadReceiver
from tests.coroutines import run
from tests.proxy import REFUSE, Fault, Proxy
from tests.runtime.transport.peers import DEADLINE_S, Peer, beat, frame_of
from tests.runtime.transport.test_services import Data
from tests.waiting import until

MEGABIT = 125_000.0
QUICK = replace(LIMITS, heartbeat_interval_s=0.05, red_after_s=0.5, begun_kept_s=2.0, interrupted_kept_s=2.0)


def noise(size: int) -> np.ndarray[Any, Any]:
    return np.random.default_rng(0).integers(0, 256, size, np.uint8)


@pytest.fixture
def slow() -> Iterator[str]:
    """The address of a switch whose lines carry 1 Mbit/s and take 100 ms one way."""
    switch = Switch(MEGABIT, 0.1)
    switch.start()
    yield switch.address
    switch.stop()


@pytest.fixture
def switch() -> Iterator[str]:
    made = Switch()
    made.start()
    yield made.address
    made.stop()


@pytest.mark.trial
async def test_a_tensor_crosses_a_slow_line_and_heartbeats_pass_it(slow: str) -> None:
    async with Peer("a", http_proxy=f"http://a@{slow}") as a, Peer("b") as b:
        await a.linked(b)
        value = noise(1 << 20)
        a.send_tensor(b, frame_of(value), value)
        for number in range(10):
            a.hub.send(b.id, beat(number))
            await b.events.count("received", number + 1)
            line = a.hub._links[b.id].state
            assert line.window_bytes < MEGABIT
        assert all(isinstance(message, Heartbeat) for message in b.events.messages())
        await b.events.count("received", 11)
        assert np.array_equal(b.value(b.events.messages()[-1]), value)
        assert a.events.kinds("down") == b.events.kinds("down") == []


async def test_heartbeats_tell_how_long_a_round_trip_takes(slow: str) -> None:
    async with Peer("a", limits=QUICK, http_proxy=f"http://a@{slow}") as a, Peer("b", limits=QUICK) as b:
        await a.linked(b)
        line = a.hub._links[b.id].state
        await asyncio.to_thread(until, lambda: line.round_trip_s)
        a.hub.send(b.id, beat(1))
        a.hub.send(b.id, beat(20))
        await b.events.count("received", 2)
        assert [message.lines for message in b.events.messages()] == [
            (),
            (LineSpeed(peer=b.id, round_trip_s=line.round_trip_s, bytes_per_s=0.0),),
        ]
        assert line.round_trip_s >= 0.2


@pytest.mark.parametrize("limits", [QUICK, replace(QUICK, red_after_s=1.0)])
async def test_a_line_that_falls_silent_ends_at_both_ends(switch: str, limits: Any) -> None:
    async with Peer("a", limits=limits, http_proxy=f"http://a@{switch}") as a, Peer("b", limits=limits) as b:
        await a.linked(b)
        with await asyncio.to_thread(cut, switch, "a", b.address):
            await a.events.count("down", 1)
            await b.events.count("down", 1)
        assert "silent for" in a.events.kinds("down")[0][2]
        assert "silent for" in b.events.kinds("down")[0][2]
        await a.linked(b)


# --- what had begun to arrive ------------------------------------------------------------------------------


@pytest.mark.parametrize("hashed", [False, True])
async def test_a_tensor_goes_on_where_its_link_broke(hashed: bool) -> None:
    async with Peer("a") as a, Peer("b") as b:
        _, _, port = b.address.rpartition(":")
        async with Proxy(int(port), [Fault(up=6 << 20)]) as proxy:
            a.hub.dial(b.id, (f"127.0.0.1:{proxy.port}",))
            await a.events.count("up", 1)
            value, other = noise(8 << 20), noise(100)
            digest = hashlib.sha256(value.tobytes()).hexdigest() if hashed else None
            a.send_tensor(b, frame_of(value, digest=digest), value)
            await a.events.count("down", 1)
            await b.events.count("down", 1)
            a.hub.dial(b.id, (f"127.0.0.1:{proxy.port}",))
            # The machine hears of the link and says everything again.
            await a.events.count("up", 2)
            a.send_tensor(b, frame_of(other, microbatch=1), other)
            a.send_tensor(b, frame_of(value, digest=digest), value)
            await b.events.count("received", 2)
            first, second = b.events.messages()
            assert (first.microbatch, second.microbatch) == (0, 1)
            assert np.array_equal(b.value(first), value)
            assert np.array_equal(b.value(second), other)
            assert b.hub._links[a.id]._read_bytes < len(value)


async def test_a_message_that_the_first_link_did_not_send_is_dropped() -> None:
    async with Peer("a") as a, Peer("b") as b:
        _, _, port = b.address.rpartition(":")
        async with Proxy(int(port), [Fault(up=2 << 20)]) as proxy:
            a.hub.dial(b.id, (f"127.0.0.1:{proxy.port}",))
            await a.events.count("up", 1)
            value, other = noise(8 << 20), noise(1 << 20)
            a.send_tensor(b, frame_of(value), value)
            await a.events.count("down", 1)
            await b.events.count("down", 1)
            assert b.hub._begun
            await a.linked(b)
            a.send_tensor(b, frame_of(other, microbatch=1), other)
            # Only the first tensor of a link may go on: this one comes anew.
            await b.events.count("received", 1)
            a.send_tensor(b, frame_of(value), value)
            await b.events.count("received", 2)
            assert np.array_equal(b.value(b.events.messages()[1]), value)
            assert (b.hub._begun, b.hub._links[a.id].begun) == ({}, None)


async def test_the_time_of_a_partial_tensor_begins_anew_with_each_break() -> None:
    async with Peer("a") as a, Peer("b") as b:
        _, _, port = b.address.rpartition(":")
        async with Proxy(int(port), [Fault(up=2 << 20), Fault(up=2 << 20)]) as proxy:
            value = noise(8 << 20)
            begun = []
            for number in (1, 2):
                a.hub.dial(b.id, (f"127.0.0.1:{proxy.port}",))
                await a.events.count("up", number)
                assert all(timer.cancelled() for _, timer in begun)
                a.send_tensor(b, frame_of(value), value)
                await a.events.count("down", number)
                await b.events.count("down", number)
                partial = b.hub._begun[a.id]
                assert partial.expiry is not None
                begun.append((partial, partial.expiry))
            assert begun[0][0] is begun[1][0]
            assert not begun[1][1].cancelled()


@pytest.mark.parametrize("offset", [1, 100, -1])
async def test_a_tensor_that_claims_to_go_on_closes_its_link(offset: int) -> None:
    async with Peer("a") as a, Peer("b") as b:
        await a.linked(b)
        chunk = link_pb2.Chunk(frame=1, offset=offset, size=100, last=True)
        chunk.header.CopyFrom(links.to_proto(frame_of(noise(100))))
        await a.hub._links[b.id].stream.write(link_pb2.Frame(chunk=chunk).SerializeToString())
        await a.events.count("down", 1)
        assert "had not come so far" in a.events.kinds("down")[0][2]


@pytest.mark.trial
async def test_the_rest_of_a_refused_tensor_is_not_sent() -> None:
    async with Peer("a") as a, Peer("b") as b:
        await a.linked(b)
        b.events.refuse = "no room"
        value, other = np.ones(256 << 20, np.uint8), noise(1000)
        a.send_tensor(b, frame_of(value), value)
        await b.events.count("received", 1)
        b.events.refuse = None
        a.send_tensor(b, frame_of(other, microbatch=1), other)
        await b.events.count("received", 2)
        assert np.array_equal(b.value(b.events.messages()[1]), other)
        assert b.hub._links[a.id]._read_bytes < len(value)
        # The receiver may have the last chunk before the sender knows that it is written. The link stays open meanwhile.
        async with asyncio.timeout(DEADLINE_S):
            while a.table.live():  # noqa: ASYNC110
                await asyncio.sleep(0)


# --- large control frames ----------------------------------------------------------------------------------


async def test_a_large_control_frame_arrives_whole_and_in_order() -> None:
    async with Peer("a") as a, Peer("b") as b:
        await a.linked(b)
        sent = [beat(1), Leave(reason="x" * (3 << 20)), beat(2), Leave(reason="y" * (1 << 20)), beat(3)]
        for message in sent:
            a.hub.send(b.id, message)
        await b.events.count("received", len(sent))
        assert b.events.messages() == sent


@pytest.mark.parametrize(
    "inside",
    [link_pb2.Frame(piece=link_pb2.Piece(last=True)), link_pb2.Frame(), link_pb2.Frame(chunk=link_pb2.Chunk())],
)
async def test_only_control_frames_come_in_pieces(inside: link_pb2.Frame) -> None:
    async with Peer("a") as a, Peer("b") as b:
        await a.linked(b)
        piece = link_pb2.Piece(last=True, data=inside.SerializeToString())
        await a.hub._links[b.id].stream.write(link_pb2.Frame(piece=piece).SerializeToString())
        await a.events.count("down", 1)
        assert "malformed frame: a frame of kind" in a.events.kinds("down")[0][2]


# --- uploads -----------------------------------------------------------------------------------------------


class Shelf:
    """Takes every object, and counts the bytes of all of them."""

    def __init__(self) -> None:
        self.objects: dict[str, bytes] = {}
        self.taken = 0
        self.began = asyncio.Event()

    async def get_object(self, key: str, token: str, start: int = 0) -> Any:
        raise NotFound(key)

    async def authorize(self, caller: object, key: str) -> bool:
        return True

    async def signed_object(self, key: str, token: str) -> None:
        return None

    async def put_object(self, key: str, token: str, chunks: AsyncIterator[bytes]) -> None:
        content = bytearray()
        async for chunk in chunks:
            self.taken += len(chunk)
            content += chunk
            self.began.set()
        self.objects[key] = bytes(content)


def upload_through(fault: Fault, work: Callable[[Shelf, DataClient, str], Coroutine[Any, Any, None]]) -> None:
    async def served() -> None:
        shelf, hub = Shelf(), Peer("a", limits=QUICK).hub
        server = await serve("127.0.0.1:0", hub, None, None, shelf)
        try:
            async with (
                Proxy(int(server.address.rpartition(":")[2]), [fault]) as proxy,
                DataClient(server.address, limits=QUICK) as client,
            ):
                await work(shelf, client, f"127.0.0.1:{proxy.port}")
        finally:
            await hub.stop()

    run(served())


def test_an_upload_goes_on_where_its_connection_broke() -> None:
    async def work(shelf: Shelf, client: DataClient, address: str) -> None:
        data = noise(8 << 20).tobytes()
        await client.put_object(PeerId("p"), SessionId("s"), Sha256("f" * 64), "token", data, address)
        assert shelf.objects == {f"sessions/s/objects/{'f' * 64}.safetensors": data}
        assert shelf.taken == len(data)

    upload_through(Fault(up=6 << 20), work)


async def test_uploads_on_one_connection_share_what_may_be_in_transfer() -> None:
    transit, sent = ConnectionWindow(LIMITS), 0

    async def upload() -> None:
        nonlocal sent
        while True:
            size = transit.piece_bytes()
            await transit.begin(size, last=False)
            sent += size

    uploads = [asyncio.create_task(upload()) for _ in range(4)]
    await asyncio.wait(uploads, timeout=0.01)
    assert sent == LIMITS.connection_window_least_bytes
    small = transit.piece_bytes()
    transit.arrived(sent)
    assert transit.piece_bytes() > small, "the next upload begins with what is known of the line"
    for task in uploads:
        task.cancel()
    await asyncio.wait(uploads)


@pytest.mark.trial
def test_an_upload_goes_on_where_its_line_fell_silent() -> None:
    """Nothing closes the connection, and the receiver has not noticed when the rest comes."""
    switch = Switch(8e6)
    switch.start()

    async def work() -> None:
        shelf, hub = Shelf(), Peer("a", limits=QUICK).hub
        server = await serve("127.0.0.1:0", hub, None, None, shelf)
        data = noise(8 << 20).tobytes()
        proxy = f"http://b@{switch.address}"
        async with DataClient(server.address, limits=QUICK, http_proxy=proxy) as client:
            sending = asyncio.create_task(client.put_dataset_object("datasets/shards/x", data))
            await shelf.began.wait()
            with await asyncio.to_thread(cut, switch.address, "b", server.address):
                before = client._channels[server.address]
                while client._channels.get(server.address) is before:
                    await asyncio.wait({sending}, timeout=QUICK.heartbeat_interval_s)
            await sending
        assert list(shelf.objects.values()) == [data]
        assert shelf.taken == len(data)
        await hub.stop()

    run(work())
    switch.stop()


def test_an_abandoned_upload_leaves_nothing() -> None:
    async def work(shelf: Shelf, client: DataClient, address: str) -> None:
        data = noise(8 << 20).tobytes()
        sending = asyncio.create_task(
            client.put_object(PeerId("p"), SessionId("s"), Sha256("f" * 64), "token", data, address)
        )
        await shelf.began.wait()
        sending.cancel()
        await asyncio.gather(sending, return_exceptions=True)
        while taking := [task for task in asyncio.all_tasks() if task.get_name().startswith("take ")]:
            await asyncio.wait(taking)
        assert shelf.objects == {}

    upload_through(Fault(up=2 << 20, hold=True), work)


async def test_a_download_from_one_who_falls_silent_is_given_up(switch: str) -> None:
    class Stuck(Shelf):
        async def get_object(self, key: str, token: str, start: int = 0) -> tuple[int, AsyncIterator[bytes]]:
            async def chunks() -> AsyncIterator[bytes]:
                yield b"x"
                self.began.set()
                await asyncio.Event().wait()

            return 2, chunks()

    shelf, hub = Stuck(), Peer("a").hub
    server = await serve("127.0.0.1:0", hub, None, None, shelf)
    async with DataClient(server.address, limits=QUICK, http_proxy=f"http://b@{switch}") as client:
        getting = asyncio.create_task(
            client.get_object(PeerId("p"), SessionId("s"), Sha256("f" * 64), "token", server.address)
        )
        await shelf.began.wait()
        # It takes its time, and lives: that is no silence.
        await asyncio.wait({getting}, timeout=2 * QUICK.red_after_s)
        assert not getting.done()
        with (
            await asyncio.to_thread(cut, switch, "b", server.address),
            pytest.raises(Unreachable, match="silent for"),
        ):
            await getting
    await hub.stop()


@asynccontextmanager
async def storing(shelf: Shelf, limits: Limits, *faults: Fault) -> AsyncIterator[tuple[str, Proxy]]:
    """The address of a peer that stores what arrives, and a proxy before it."""
    hub = Peer("a", limits=limits).hub
    server = await serve("127.0.0.1:0", hub, None, None, shelf)
    async with Proxy(int(server.address.rpartition(":")[2]), [*faults]) as proxy:
        yield server.address, proxy
    await hub.stop()


async def put(client: DataClient, data: bytes, address: str = "") -> None:
    await client.put_object(PeerId("p"), SessionId("s"), Sha256("f" * 64), "token", data, address)


async def test_a_complete_upload_is_stored_however_long_that_takes() -> None:
    limits = replace(QUICK, begun_kept_s=0.5)

    class Slow(Shelf):
        async def put_object(self, key: str, token: str, chunks: AsyncIterator[bytes]) -> None:
            await super().put_object(key, token, chunks)
            content = self.objects.pop(key)
            with suppress(TimeoutError):  # A disk that is slow for longer than a broken upload is kept.
                await asyncio.wait_for(asyncio.Event().wait(), 3 * limits.begun_kept_s)
            self.objects[key] = content

    shelf, data = Slow(), noise(8 << 20).tobytes()
    async with (
        storing(shelf, limits, Fault(up=6 << 20)) as (address, proxy),
        DataClient(address, limits=QUICK) as client,
    ):
        await put(client, data, f"127.0.0.1:{proxy.port}")
    assert list(shelf.objects.values()) == [data]
    assert shelf.taken == len(data)


async def test_an_upload_that_makes_progress_continues_after_its_time() -> None:
    shelf, data = Shelf(), noise(8 << 20).tobytes()
    limits = replace(QUICK, transfer_timeout_s=1.0)
    async with (
        storing(shelf, QUICK, Fault(up=6 << 20)) as (_, proxy),
        DataClient(f"127.0.0.1:{proxy.port}", limits=limits, pacer=Pacer(4 << 20)) as client,
    ):
        await put(client, data)
    assert list(shelf.objects.values()) == [data]
    assert shelf.taken == len(data)


async def test_an_upload_to_a_pnode_continues_after_an_outage() -> None:
    shelf, data = Shelf(), noise(8 << 20).tobytes()
    async with (
        storing(shelf, QUICK, Fault(up=6 << 20), *3 * [REFUSE]) as (address, proxy),
        DataClient(address, limits=QUICK) as client,
    ):
        await put(client, data, f"127.0.0.1:{proxy.port}")
        assert proxy.connections == 5
    assert list(shelf.objects.values()) == [data]
    assert shelf.taken == len(data)


@pytest.mark.trial
async def test_progress_counts_when_the_receiver_has_started_again() -> None:
    shelf, data = Shelf(), noise(8 << 20).tobytes()
    limits = replace(QUICK, transfer_timeout_s=0.5)
    async with (
        storing(shelf, replace(QUICK, interrupted_kept_s=0.0), Fault(up=6 << 20), Fault(up=5 << 20)) as (_, proxy),
        DataClient(f"127.0.0.1:{proxy.port}", limits=limits, pacer=Pacer(8 << 20)) as client,
    ):
        await put(client, data)
    assert list(shelf.objects.values()) == [data]
    assert shelf.taken > 2 * len(data)


async def test_refused_bytes_are_no_progress() -> None:
    """A full disk takes the bytes of every attempt. The reason is reported when the time is over."""

    class Full(Shelf):
        async def put_object(self, key: str, token: str, chunks: AsyncIterator[bytes]) -> None:
            await super().put_object(key, token, chunks)
            raise StoreFull("no space left on device")

    shelf, hub = Full(), Peer("a", limits=QUICK).hub
    server = await serve("127.0.0.1:0", hub, None, None, shelf)
    limits = replace(QUICK, transfer_timeout_s=0.5)
    async with DataClient(server.address, limits=limits) as client:
        with pytest.raises(StoreFull):
            await client.put_object(PeerId("p"), SessionId("s"), Sha256("f" * 64), "token", bytes(1 << 20))
    await hub.stop()


@pytest.mark.trial
@pytest.mark.parametrize("kind", ["object", "rows"])
async def test_a_download_may_take_the_time_of_its_bytes(slow: str, kind: str) -> None:
    value = noise(1 << 19).reshape(2, -1)
    data = Data(columns=[ColumnData(name="x", shape=value.shape, dtype="uint8", data=value.tobytes())])
    digest = Sha256(hashlib.sha256(value.tobytes()).hexdigest())
    data.objects[f"sessions/s/objects/{digest}.safetensors"] = value.tobytes()
    hub = Peer("a", limits=replace(LIMITS, chunk_bytes=1 << 16)).hub
    server = await serve("127.0.0.1:0", hub, None, data)
    table = CountedTable(NumpyBackend())
    limits = replace(LIMITS, transfer_timeout_s=2.5)
    async with DataClient(server.address, table, limits, http_proxy=f"http://b@{slow}") as client:
        if kind == "object":
            got = await client.get_object(PeerId("p"), SessionId("s"), digest, "token")
            assert got == value.tobytes()
        else:
            rows = (0, 1)
            ref = RowsRef(dataset=DatasetId("d"), split="train", context=4, rows=rows, columns=("x",), token="right")
            (column,) = await client.rows(PeerId("p"), ref)
            assert np.array_equal(table.get(column.handle), value)
    await hub.stop()


class Context:
    """A call that brings ``first``, and then nothing until ``ended`` is set."""

    def __init__(self, first: services_pb2.PutChunk) -> None:
        self._first: services_pb2.PutChunk | None = first
        self.ended = asyncio.Event()
        self.read_again = asyncio.Event()

    async def read(self) -> Any:
        if self._first is not None:
            first, self._first = self._first, None
            return first
        self.read_again.set()
        await self.ended.wait()
        return EOF

    async def write(self, message: Any) -> None: ...


async def test_a_call_that_ends_before_it_can_continue_an_upload_does_not_hold_it() -> None:
    receiver = UploadReceiver(Shelf(), replace(QUICK, begun_kept_s=0.1))
    first = services_pb2.PutChunk(key="k", size=2, upload="u")
    one, other = Context(first), Context(first)
    reading = asyncio.create_task(receiver.serve(None, one))
    await one.read_again.wait()
    arriving = receiver._arriving["u"]
    waiting = asyncio.create_task(receiver.serve(None, other))
    while arriving.call is not other:
        await asyncio.wait({waiting}, timeout=0.01)
    waiting.cancel()
    await asyncio.wait({waiting})
    one.ended.set()
    await asyncio.wait({reading, arriving.work})
    assert receiver._arriving == {}


class Waiting(Shelf):
    """Sends the second half of an object when ``go_on`` is set, and takes none before."""

    def __init__(self) -> None:
        super().__init__()
        self.go_on = asyncio.Event()

    async def get_object(self, key: str, token: str, start: int = 0) -> tuple[int, AsyncIterator[bytes]]:
        async def chunks() -> AsyncIterator[bytes]:
            yield b"x"
            self.began.set()
            await self.go_on.wait()
            yield b"y"

        return 2, chunks()

    async def put_object(self, key: str, token: str, chunks: AsyncIterator[bytes]) -> None:
        self.began.set()
        await self.go_on.wait()
        await super().put_object(key, token, chunks)


async def test_a_silent_upload_ends_no_other_transfer_of_its_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    methods = server_module._object_methods

    async def silent(_requests: Any, _context: Any) -> None:
        await asyncio.Event().wait()

    monkeypatch.setattr(server_module, "_object_methods", lambda *details: methods(*details) | {"SendObject": silent})
    shelf, hub = Waiting(), Peer("a").hub
    server = await serve("127.0.0.1:0", hub, None, None, shelf)
    sha256 = Sha256(hashlib.sha256(b"xy").hexdigest())
    asked = (PeerId("p"), SessionId("s"), sha256, "token")
    async with DataClient(server.address, limits=QUICK) as client:
        getting = asyncio.create_task(client.get_object(*asked, server.address))
        await shelf.began.wait()
        with pytest.raises(Unreachable, match="silent for"):
            await client.put_object(*asked, b"xy", server.address)
        assert server.address not in client._channels
        shelf.go_on.set()
        assert await getting == b"xy"
        assert client._given_up == []
    await hub.stop()


@pytest.mark.parametrize("kind", ["get", "put"])
async def test_a_transfer_whose_connection_is_closed_reports_it(kind: str) -> None:
    shelf, hub = Waiting(), Peer("a").hub
    server = await serve("127.0.0.1:0", hub, None, None, shelf)
    asked = (PeerId("p"), SessionId("s"), Sha256("f" * 64), "token")
    async with DataClient(server.address, limits=QUICK) as client:
        transfer = client.get_object(*asked) if kind == "get" else client.put_object(*asked, b"xy")
        running = asyncio.create_task(transfer)
        await shelf.began.wait()
        await client.close()
        # grpc.aio only cancels calls that are being read at this moment. Others end at the next health check.
        with pytest.raises(Unreachable):
            await running
        assert client._channels == {}
    shelf.go_on.set()
    await hub.stop()


@pytest.mark.trial(long=True)
async def test_a_state_of_2_mib_crosses_a_slow_line(slow: str) -> None:
    shelf, hub = Shelf(), Peer("a").hub
    server = await serve("127.0.0.1:0", hub, None, None, shelf)
    data = noise(2 << 20).tobytes()
    async with DataClient(server.address, http_proxy=f"http://b@{slow}") as client:
        await client.put_object(PeerId("p"), SessionId("s"), Sha256("f" * 64), "token", data)
    assert list(shelf.objects.values()) == [data]
    assert shelf.taken == len(data)
    await hub.stop()
