"""Objects between PNodes on home lines: many at the same time, and asked for again after a failure."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncGenerator
from dataclasses import replace
from typing import Any

import pytest

from dcnr.base.limits import LIMITS
from dcnr.errors import Unreachable
from dcnr.ids import PeerId, SessionId, Sha256
from dcnr.runtime.transport.grpc.data_client import DataClient
from dcnr.runtime.transport.grpc.downloads import serve_read
from dcnr.runtime.transport.grpc.generated import services_pb2
from dcnr.runtime.transport.grpc.status import watch_nobody
from dcnr.runtime.transport.grpc.uplink import ConnectionWindow, Uplink
from dcnr.runtime.transport.grpc.uploads import UploadReceiver
from tests.proxy import Fault
from tests.runtime.transport.test_lines import Context, Shelf, noise, put, storing

DATA = noise(2 << 20).tobytes()
ASKED = (PeerId("p"), SessionId("s"), Sha256(hashlib.sha256(DATA).hexdigest()), "token")
HASTY = replace(LIMITS, begun_kept_s=0.0)
"""The first broken connection ends a transfer."""


class Holding(Shelf):
    """Has ``DATA``, and remembers from where it was read."""

    def __init__(self) -> None:
        super().__init__()
        self.starts: list[int] = []

    async def get_object(self, key: str, token: str, start: int = 0) -> tuple[int, AsyncGenerator[bytes]]:
        async def chunks() -> AsyncGenerator[bytes]:
            yield DATA[start:]

        self.starts.append(start)
        return len(DATA), chunks()


async def test_a_failed_upload_continues_when_it_is_repeated() -> None:
    shelf = Shelf()
    async with storing(shelf, HASTY, Fault(up=1 << 20)) as (address, proxy), DataClient("", limits=HASTY) as client:
        with pytest.raises(Unreachable):
            await put(client, DATA, f"127.0.0.1:{proxy.port}")
        await put(client, DATA, address)
        assert (list(shelf.objects.values()), shelf.taken) == ([DATA], len(DATA))
        shelf.objects.clear()
        await put(client, DATA, address)
        assert list(shelf.objects.values()) == [DATA], "what was deleted meanwhile is sent again"


@pytest.mark.parametrize("holder", ["p", "another"])
async def test_a_failed_download_continues_when_it_is_repeated_at_the_same_pnode(holder: str) -> None:
    shelf = Holding()
    async with storing(shelf, HASTY, Fault(down=1 << 20)) as (address, proxy), DataClient("", limits=HASTY) as client:
        with pytest.raises(Unreachable):
            await client.get_object(*ASKED, f"127.0.0.1:{proxy.port}")
        assert await client.get_object(PeerId(holder), *ASKED[1:], address) == DATA
    assert (shelf.starts[-1] > 0) == (holder == "p")


async def test_the_oldest_interrupted_uploads_make_room() -> None:
    receiver = UploadReceiver(Shelf(), replace(LIMITS, interrupted_most=2), patient=True)
    for name in "abc":
        call = Context(services_pb2.PutChunk(key="k", size=2, upload=name))
        call.ended.set()
        await receiver.serve(None, call)
    assert list(receiver._arriving) == ["b", "c"]


async def sending(transit: ConnectionWindow, pieces: asyncio.Queue[tuple[ConnectionWindow, int]]) -> None:
    while True:
        size = transit.piece_bytes()
        await transit.begin(size, last=False)
        pieces.put_nowait((transit, size))


async def test_connections_take_turns_and_share_what_may_be_in_transfer() -> None:
    limits = replace(LIMITS, connection_window_most_bytes=LIMITS.connection_window_least_bytes, uplink_pause_s=1e3)
    uplink, pieces = Uplink(limits), asyncio.Queue[tuple[ConnectionWindow, int]]()
    transits = [ConnectionWindow(limits, uplink) for _ in range(32)]
    tasks = [asyncio.create_task(sending(transit, pieces)) for transit in transits]
    served = set()
    for _ in range(40):
        transit, size = await pieces.get()
        assert (pieces.qsize() + 1) * size <= limits.connection_window_least_bytes
        served.add(transit)
        transit.arrived(size)
    assert served == set(transits)
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)


async def test_a_silent_reader_gets_one_window_and_stops_no_other_one() -> None:
    class Silent(Context):
        written = 0

        async def write(self, message: Any) -> None:
            self.written += len(message.data)
            if self.written >= limits.connection_window_least_bytes:
                full.set()

    limits, full = replace(LIMITS, uplink_pause_s=0.01), asyncio.Event()
    uplink, reader = Uplink(limits), Silent(services_pb2.GetObject(key="k"))  # type: ignore[arg-type]
    serving = asyncio.create_task(serve_read(Holding(), limits, uplink, watch_nobody, None, reader))
    await full.wait()
    assert not uplink.state.has_room()
    await ConnectionWindow(limits, uplink).begin(1, last=False)
    reader.ended.set()
    await serving
    assert reader.written == limits.connection_window_least_bytes
