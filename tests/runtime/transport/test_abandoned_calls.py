"""A call that its caller has abandoned leaves no handler on the server, although the connection stays open."""

import asyncio
import gc
import itertools
from contextlib import asynccontextmanager, contextmanager
from dataclasses import replace

import pytest

from dcnr.base.limits import LIMITS
from dcnr.protocol import messages as m
from dcnr.runtime.transport.grpc.client import OrchestratorClient
from dcnr.runtime.transport.grpc.codec import to_proto
from dcnr.runtime.transport.grpc.data_client import DataClient
from dcnr.runtime.transport.grpc.server import serve
from tests.runtime.transport.peers import DEADLINE_S, Peer
from tests.runtime.transport.test_relay import attached
from tests.waiting import until

pytestmark = pytest.mark.portable

CALLS = 20
SHA256 = "0" * 64
ASK = m.Ask(serving="", token="", prompt=(1,), max_tokens=1, sampling=m.Sampling())
ROWS = m.RowsRef(dataset="d", split="train", context=0, rows=(0,), columns=("x",), token="")


class Endless:
    """Services that never finish, and count their running handlers. ``floods``: streams write without a pause."""

    def __init__(self, floods):
        self.running, self._floods, self._changed = 0, floods, asyncio.Event()

    async def authorize(self, caller, key):
        return True

    async def until_running(self, count):
        async with asyncio.timeout(DEADLINE_S):
            while self.running != count:
                self._changed.clear()
                await self._changed.wait()

    @contextmanager
    def _counted(self):
        self.running += 1
        self._changed.set()
        try:
            yield
        finally:
            self.running -= 1
            self._changed.set()

    async def _replies(self, reply):
        with self._counted():
            for each in itertools.repeat(reply) if self._floods else [reply]:
                yield each
            await asyncio.Event().wait()

    async def call(self, *_request, **_options):
        with self._counted():
            await asyncio.Event().wait()

    rows = get_dataset = list_datasets = put_object = call

    def stream(self, _message):
        return self._replies(m.EventRecord(sequence=1, unix_s=0.0, kind="k", session="", data="{}"))

    def ask(self, _ask, _data):
        return self._replies(to_proto(m.Answered(tokens=(1,))).SerializeToString())

    async def get_object(self, *_request):
        return 1 << 20, self._replies(b"x")


@asynccontextmanager
async def connected(*, floods=False, pnode=False):
    """Yields the services and their clients. Without the garbage collector, which might end a call by chance."""
    # An upload is kept for a retry that long.
    limits = replace(LIMITS, begun_kept_s=0.01, interrupted_kept_s=0.01)
    services, peer = Endless(floods), Peer("a", limits=limits)
    data, objects = (None, services) if pnode else (services, None)
    server = await serve("127.0.0.1:0", peer.hub, services, data, objects, answers=services)
    gc.disable()
    try:
        async with OrchestratorClient(server.address) as calls, DataClient(server.address, peer.table) as transfers:
            yield services, calls, transfers
    finally:
        gc.enable()
        await peer.hub.stop()


async def read_all(stream):
    async for _ in stream:
        pass


REQUESTS = {
    "a request": lambda calls, _: calls.call(m.GetStatus()),
    "events": lambda calls, _: read_all(calls.stream(m.FollowEvents())),
    "a dataset": lambda _, data: data.get_dataset("name"),
    "datasets": lambda _, data: data.list_datasets(),
    "examples": lambda _, data: data.rows("a", ROWS),
    "a download": lambda _, data: data.get_dataset_object(f"datasets/shards/{SHA256}.bin"),
    "an upload": lambda _, data: data.put_dataset_object(f"datasets/shards/{SHA256}.bin", b"x"),
    "an answer of a PNode": lambda calls, data: read_all(data.answer([calls.address], ASK)),
    "a download from a PNode": lambda calls, data: data.get_object("a", "s", SHA256, "", calls.address),
    "an upload to a PNode": lambda calls, data: data.put_object("a", "s", SHA256, "", b"x", calls.address),
}
STREAMS = {
    "events": lambda calls, _: calls.stream(m.FollowEvents()),
    "an answer": lambda calls, data: data.answer([calls.address], ASK),
}


@pytest.mark.parametrize("name", REQUESTS)
async def test_no_handler_outlives_a_canceled_caller(name):
    async with connected(pnode="PNode" in name) as (services, *clients):
        callers = [asyncio.create_task(REQUESTS[name](*clients)) for _ in range(CALLS)]
        await services.until_running(CALLS)
        for caller in callers:
            caller.cancel()
        await asyncio.wait(callers)
        await services.until_running(0)


@pytest.mark.parametrize("name", STREAMS)
@pytest.mark.parametrize("floods", [False, True], ids=["waiting", "writing"])
@pytest.mark.parametrize("closes", [True, False], ids=["closed", "dropped"])
async def test_no_handler_outlives_a_stream_that_is_not_read_to_its_end(name, floods, closes):
    async with connected(floods=floods) as (services, *clients):
        streams = [STREAMS[name](*clients) for _ in range(CALLS)]
        await asyncio.gather(*map(anext, streams))
        assert services.running == CALLS
        if closes:
            await asyncio.gather(*(stream.aclose() for stream in streams))
        else:
            streams.clear()
        await services.until_running(0)


async def test_a_relay_keeps_no_connection_of_a_caller_that_is_canceled_while_it_opens_its_socket(monkeypatch):
    async with (
        Peer("a") as caller,
        Peer("b") as target,
        Peer("c", relay=True) as relay,
        attached(target, relay) as address,
    ):
        opening = Endless(floods=False)
        monkeypatch.setattr(caller.hub.tunnels, "_listen", opening.call)
        dial = asyncio.create_task(caller.hub.tunnels.target(address))
        await opening.until_running(1)
        await asyncio.to_thread(until, lambda: relay._relay._open)
        [connection] = relay._relay._open
        dial.cancel()
        await asyncio.wait_for(connection.over.wait(), DEADLINE_S)
