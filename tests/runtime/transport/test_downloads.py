"""Downloads over lines that are slow or break. On slow lines everything is five times faster than in the names."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import replace
from typing import Any

import pytest

from dcnr.base.limits import LIMITS, Limits
from dcnr.errors import WireError
from dcnr.ids import DatasetId, PeerId, SessionId, Sha256
from dcnr.protocol.messages import RowsRef
from dcnr.runtime.data_service.pacer import Pacer
from dcnr.runtime.driver.ports import ColumnData
from dcnr.runtime.driver.tensors import CountedTable, NumpyBackend
from dcnr.runtime.local.switch import Switch
from dcnr.runtime.transport.grpc import server as server_module
from dcnr.runtime.transport.grpc.data_client import DataClient
from dcnr.runtime.transport.grpc.server import serve
from tests.coroutines import run
from tests.proxy import Fault, Proxy
from tests.runtime.transport.peers import Peer
from tests.runtime.transport.test_lines import MEGABIT, QUICK, noise
from tests.runtime.transport.test_services import Data

FASTER = 5
FIFTH = replace(
    LIMITS,
    heartbeat_interval_s=LIMITS.heartbeat_interval_s / FASTER,
    red_after_s=LIMITS.red_after_s / FASTER,
    red_most_s=LIMITS.red_most_s / FASTER,
)
REF = RowsRef(dataset=DatasetId("d"), split="train", context=4, rows=(0, 1), columns=("x",), token="right")


@contextmanager
def slow_line(megabits: float) -> Iterator[str]:
    """A proxy with this speed and 100 ms in each direction, both five times faster."""
    switch = Switch(FASTER * megabits * MEGABIT, 0.1 / FASTER)
    switch.start()
    try:
        yield f"http://b@{switch.address}"
    finally:
        switch.stop()


@asynccontextmanager
async def serving(data: Data, limits: Limits = LIMITS, *, as_pnode: bool = False) -> AsyncIterator[str]:
    hub = Peer("a", limits=limits).hub
    services = (None, data) if as_pnode else (data,)
    server = await serve("127.0.0.1:0", hub, None, *services)
    try:
        yield server.address
    finally:
        await hub.stop()


def add(data: Data, value: bytes) -> Sha256:
    digest = Sha256(hashlib.sha256(value).hexdigest())
    data.objects[f"sessions/s/objects/{digest}.safetensors"] = value
    return digest


def column(size: int) -> ColumnData:
    value = noise(size)
    return ColumnData(name="x", shape=(2, size // 2), dtype="uint8", data=value.tobytes())


# --- slow lines --------------------------------------------------------------------------------------------


@pytest.mark.trial
@pytest.mark.parametrize(
    ("megabits", "count", "size"),
    [pytest.param(1.0, 5, 300_000, marks=pytest.mark.trial(long=True)), (1.0, 20, 80_000), (0.2, 1, 256 << 10)],
)
def test_states_cross_a_slow_line_side_by_side(megabits: float, count: int, size: int) -> None:
    async def work(proxy: str) -> None:
        data = Data()
        states = [noise(size + number).tobytes() for number in range(count)]
        digests = [add(data, state) for state in states]
        async with serving(data, FIFTH) as address, DataClient(address, limits=FIFTH, http_proxy=proxy) as client:
            asked = [client.get_object(PeerId("p"), SessionId("s"), digest, "token") for digest in digests]
            assert await asyncio.gather(*asked) == states

    with slow_line(megabits) as proxy:
        run(work(proxy))


def test_a_column_of_1_mib_crosses_a_slow_line() -> None:
    async def work(proxy: str) -> None:
        data = Data(columns=[column(1 << 20)])
        table = CountedTable(NumpyBackend())
        limits = replace(FIFTH, transfer_timeout_s=5.0)
        async with serving(data, FIFTH) as address, DataClient(address, table, limits, http_proxy=proxy) as client:
            (found,) = await client.rows(PeerId("p"), REF)
        assert table.get(found.handle).tobytes() == data.columns[0].data

    with slow_line(1.0) as proxy:
        run(work(proxy))


# --- lines that break --------------------------------------------------------------------------------------


class Paced(Data):
    """Sends 4 MiB in a second. ``starts``: where each call began."""

    def __init__(self, **details: Any) -> None:
        super().__init__(**details)
        self.starts: list[int] = []
        self.pacer = Pacer(4 << 20)

    async def _chunks(self, data: bytes, begin: int) -> AsyncGenerator[bytes]:
        self.starts.append(begin)
        for start in range(begin, len(data), 1 << 16):
            await self.pacer.take(1 << 16)
            yield data[start : start + (1 << 16)]


@pytest.mark.trial
@pytest.mark.parametrize("given", [False, True])
def test_a_download_continues_after_its_time(given: bool) -> None:
    """``given``: from a PNode whose address is given."""

    async def work() -> None:
        data = Paced()
        state = noise(8 << 20).tobytes()
        digest = add(data, state)
        limits = replace(QUICK, transfer_timeout_s=1.0)
        async with (
            serving(data, as_pnode=given) as address,
            Proxy(int(address.rpartition(":")[2]), [Fault(down=6 << 20)]) as proxy,
            DataClient(f"127.0.0.1:{proxy.port}", limits=limits) as client,
        ):
            at = f"127.0.0.1:{proxy.port}" if given else ""
            assert await client.get_object(PeerId("p"), SessionId("s"), digest, "token", at) == state
        first, second = data.starts
        assert first == 0
        assert 5 << 20 < second < 6 << 20

    run(work())


def test_rows_are_read_again_after_their_time() -> None:
    async def work() -> None:
        data = Data(columns=[column(1 << 20)])
        table = CountedTable(NumpyBackend())
        limits = replace(FIFTH, transfer_timeout_s=1.0)
        async with (
            serving(data, FIFTH) as address,
            Proxy(int(address.rpartition(":")[2]), [Fault(down=900_000)]) as proxy,
            DataClient(f"127.0.0.1:{proxy.port}", table, limits, http_proxy=line) as client,
        ):
            (found,) = await client.rows(PeerId("p"), REF)
        assert table.get(found.handle).tobytes() == data.columns[0].data

    with slow_line(1.0) as line:
        run(work())


async def test_a_download_that_does_not_continue_where_it_was_asked_to_is_refused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    methods = server_module._object_methods

    def from_the_start(*details: Any) -> dict[str, Any]:
        made = methods(*details)

        def get_object(request: Any, context: Any) -> Any:
            request.ClearField("start")
            return made["GetObject"](request, context)

        return made | {"GetObject": get_object}

    monkeypatch.setattr(server_module, "_object_methods", from_the_start)
    data = Data()
    digest = add(data, noise(2 << 20).tobytes())
    limits = replace(QUICK, transfer_timeout_s=1.0)
    faults = iter(lambda: Fault(down=1 << 20), None)
    async with (
        serving(data) as address,
        Proxy(int(address.rpartition(":")[2]), faults) as proxy,
        DataClient(f"127.0.0.1:{proxy.port}", limits=limits) as client,
    ):
        with pytest.raises(WireError, match="found those from 0"):
            await client.get_object(PeerId("p"), SessionId("s"), digest, "token")


@pytest.mark.parametrize("start", [-1, 3])
async def test_a_download_that_starts_outside_of_its_object_is_refused(start: int) -> None:
    data = Data()
    digest = add(data, b"xy")
    async with serving(data) as address, DataClient(address) as client:
        request = server_module.services_pb2.GetObject(key=f"sessions/s/objects/{digest}.safetensors", start=start)
        with pytest.raises(WireError, match=f"{start}"):
            async for _ in client._streamed(address, "GetObject", request):
                pass
