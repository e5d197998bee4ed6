"""A PNode reads rows from a web server of the test's own, or through the data service."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from threading import Event

import numpy as np
import pytest

from dcnr.base.limits import Limits
from dcnr.client.ports import Prepared
from dcnr.compute.datasets.preparation import PreparedDataset
from dcnr.compute.datasets.remote.addresses import Permission
from dcnr.compute.datasets.remote.files import Sources
from dcnr.ids import DatasetId, PeerId, SessionId, Sha256
from dcnr.model.recipe.dataset import Manifest
from dcnr.protocol.machine import TensorRef
from dcnr.protocol.messages import RowsRef
from dcnr.runtime.data_service.direct import DirectTransfer
from dcnr.runtime.driver.tensors import CountedTable, NumpyBackend
from tests.compute.datasets.remote.test_files import never
from tests.compute.datasets.remote.test_tables import QUICK, in_place, misfits, prepared, table
from tests.compute.datasets.remote.web_server import WebServer, web_server

OWNER = PeerId("owner")
VALUES = np.arange(100) * 7


class FakeService:
    """Has one dataset, and notes what it is asked for."""

    def __init__(self, data: Prepared) -> None:
        self.data = data
        self.asked: list[str] = []

    async def get_dataset(self, name: str, peer: PeerId | None = None) -> tuple[str, bytes]:
        assert peer == OWNER
        self.asked.append("manifest")
        return name, self.data.manifest

    async def get_dataset_object(self, key: str, token: str = "", peer: PeerId | None = None) -> bytes:
        self.asked.append("object")
        return self.data.objects[key]

    async def rows(self, peer: PeerId, ref: RowsRef) -> tuple[TensorRef, ...]:
        self.asked.append("rows")
        return ()

    async def get_object(
        self, peer: PeerId, session: SessionId, sha256: Sha256, token: str, address: str = ""
    ) -> bytes:
        return b"state"

    async def put_object(
        self, peer: PeerId, session: SessionId, sha256: Sha256, token: str, data: bytes, address: str = ""
    ) -> None:
        self.asked.append(address)


@pytest.fixture
def server() -> Iterator[WebServer]:
    with web_server(x_parquet=table({"x": VALUES}, 10)) as web:
        yield web


class PNode:
    def __init__(
        self, folder: Path, service: FakeService, *hosts: str, line: Event | None = None, limits: Limits = QUICK
    ) -> None:
        """Nothing is read before ``line`` is set."""
        self.table = CountedTable(NumpyBackend())
        limits = replace(limits, store_request_timeout_s=0.1)
        permission = Permission(hosts=frozenset(hosts), only=True)
        sources = Sources(permission, never, limits)

        def read(uri: str, size: int, start: int, length: int) -> bytes:
            if line is not None:
                line.wait()
            return sources.read(uri, size, start, length)

        self.transfer = DirectTransfer(service, read, self.table, permission, folder / "tables", limits)
        self.dataset = Manifest.from_bytes(service.data.manifest).id

    async def rows(self, *rows: int, columns: tuple[str, ...] = ("x",)) -> list[list[int]]:
        ref = RowsRef(dataset=DatasetId(self.dataset), split="train", context=0, rows=rows, columns=columns, token="")
        return [self.table.get(tensor.handle).tolist() for tensor in await self.transfer.rows(OWNER, ref)]


def test_rows_come_from_allowed_hosts_without_the_data_service(server: WebServer, tmp_path: Path) -> None:
    data = in_place(prepared(server, "/x.parquet", split=0.2))
    count = Manifest.from_bytes(data.manifest).train.count
    service = FakeService(data)

    async def scenario() -> None:
        pnode = PNode(tmp_path, service, server.host)
        ((first, last),) = await pnode.rows(0, count - 1)
        assert first in VALUES[:50]
        assert last in VALUES[50:]
        ((again,),) = await pnode.rows(0)
        assert again == first

    asyncio.run(scenario())
    assert service.asked == ["manifest", "object"], "the object says which rows are held out"


def test_other_hosts_are_left_to_the_data_service(server: WebServer, tmp_path: Path) -> None:
    service = FakeService(in_place(prepared(server, "/x.parquet")))
    server.requests.clear()
    asyncio.run(PNode(tmp_path, service, "other.example").rows(0))
    assert service.asked == ["manifest", "rows"]
    assert server.requests == []


def test_all_hosts_of_a_dataset_must_be_allowed(server: WebServer, tmp_path: Path) -> None:
    """Also those of the split from which no row was asked for yet."""
    data = in_place(prepared(server, "/x.parquet", split=0.0))
    manifest = Manifest.from_bytes(data.manifest)
    assert manifest.origin is not None
    elsewhere = replace(manifest.origin.train[0], uri="http://other.example/x.parquet")
    both = replace(manifest, validation=manifest.train, origin=replace(manifest.origin, validation=(elsewhere,)))
    service = FakeService(PreparedDataset(id=both.id, manifest=both.to_bytes(), objects=data.objects))
    asyncio.run(PNode(tmp_path, service, server.host).rows(0))
    assert service.asked == ["manifest", "rows"]


def test_rows_that_cannot_be_read_directly_come_from_the_service(server: WebServer, tmp_path: Path) -> None:
    data = in_place(prepared(server, "/x.parquet"))
    service = FakeService(data)
    content = server.files["/x.parquet"]
    server.files["/x.parquet"] = content[:500] + bytes([content[500] ^ 1]) + content[501:]
    server.requests.clear()

    async def scenario() -> None:
        pnode = PNode(tmp_path, service, server.host)
        assert await pnode.rows(0) == []
        tried = len(server.requests)
        assert tried
        assert await pnode.rows(1) == []
        assert len(server.requests) == tried

    asyncio.run(scenario())
    assert [what for what in service.asked if what == "rows"] == ["rows"] * 2


@pytest.mark.parametrize("fault", ["another shape", "a damaged page"])
def test_a_manifest_that_does_not_fit_its_file_is_left_to_the_data_service(
    server: WebServer, tmp_path: Path, fault: str
) -> None:
    service = FakeService(misfits(server)[fault])
    assert asyncio.run(PNode(tmp_path, service, server.host).rows(0, columns=("x", "y"))) == []
    assert service.asked == ["manifest", "rows"]


def test_rows_without_memory_for_all_columns_leave_no_tensor(
    server: WebServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.files["/xy.parquet"] = table({"x": VALUES, "y": VALUES.astype(np.float32)})
    service = FakeService(in_place(prepared(server, "/xy.parquet", split=0.0)))
    pnode = PNode(tmp_path, service, server.host)
    backend = pnode.table.backend

    def empty(shape: tuple[int, ...], dtype: str) -> object:
        if dtype == "float32":
            raise MemoryError("no memory for this tensor")
        return NumpyBackend().empty(shape, dtype)

    monkeypatch.setattr(backend, "empty", empty)
    assert asyncio.run(pnode.rows(0, columns=("x", "y"))) == []
    assert service.asked == ["manifest", "rows"]
    assert pnode.table.live() == 0


def test_rows_that_take_long_come_from_the_data_service_until_their_part_is_here(
    server: WebServer, tmp_path: Path
) -> None:
    service, line = FakeService(in_place(prepared(server, "/x.parquet", split=0.0))), Event()
    server.requests.clear()

    async def scenario() -> None:
        pnode = PNode(tmp_path, service, server.host, line=line, limits=replace(QUICK, direct_timeout_s=0.05))
        try:
            assert await asyncio.wait_for(pnode.rows(3), 30.0) == []
            assert await asyncio.wait_for(pnode.rows(4), 30.0) == []
        finally:
            line.set()
        assert service.asked == ["manifest", "rows", "rows"]
        found: list[list[int]] = []
        while not found:
            await asyncio.sleep(0)
            found = await pnode.rows(5)
        assert found == [[VALUES[5]]]

    asyncio.run(scenario())
    assert len(server.requests) == 1, "the file has one block"


def test_the_marks_of_held_out_rows_are_read_once(server: WebServer, tmp_path: Path) -> None:
    server.files["/xy.parquet"] = table({"x": VALUES, "y": VALUES + 1})
    service = FakeService(in_place(prepared(server, "/xy.parquet", split=0.2)))
    asyncio.run(PNode(tmp_path, service, server.host).rows(0, columns=("x", "y")))
    assert service.asked == ["manifest", "object"]


def test_states_come_from_the_data_service(server: WebServer, tmp_path: Path) -> None:
    service = FakeService(in_place(prepared(server, "/x.parquet")))

    async def scenario() -> None:
        transfer = PNode(tmp_path, service).transfer
        session, sha256 = SessionId("s"), Sha256("0" * 64)
        assert await transfer.get_object(OWNER, session, sha256, "token") == b"state"
        await transfer.put_object(OWNER, session, sha256, "token", b"", "address")

    asyncio.run(scenario())
    assert service.asked == ["address"]
