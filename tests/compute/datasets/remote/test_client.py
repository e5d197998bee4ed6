"""What the client uploads for a table on a web server."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from dataclasses import replace
from functools import partial

import numpy as np
import pytest

from dcnr.client import wiring as wiring
from dcnr.client.connect import AsyncClient
from dcnr.client.ports import Toolkit
from dcnr.errors import DCNRError, Refused, Unavailable
from dcnr.model.recipe.dataset import Manifest
from tests.client.fake import FakeNetwork
from tests.compute.datasets.remote.test_tables import table
from tests.compute.datasets.remote.web_server import WebServer, web_server


class Network(FakeNetwork):
    """Refuses tables elsewhere with ``error``, if there is one."""

    def __init__(self, server: WebServer, error: DCNRError | None) -> None:
        super().__init__()
        self.server = server
        self.error = error

    async def create_dataset(self, manifest: bytes) -> str:
        if self.error is not None and Manifest.from_bytes(manifest).origin is not None:
            raise self.error
        return await super().create_dataset(manifest)

    def toolkit(self) -> Toolkit:
        return replace(super().toolkit(), prepare=partial(wiring._prepare, data_from=[self.server.host]))


@pytest.fixture
def server() -> Iterator[WebServer]:
    with web_server(x_parquet=table({"x": np.arange(100)})) as web:
        yield web


async def added(network: Network, copy: bool = False) -> Manifest:
    async with AsyncClient("here", network.toolkit()) as net:
        await net.add_data(network.server.url("/x.parquet"), split=0.0, copy=copy)
    (manifest,) = network.datasets.values()
    return Manifest.from_bytes(manifest)


def test_the_rows_stay_where_they_are(server: WebServer) -> None:
    network = Network(server, None)
    manifest = asyncio.run(added(network))
    assert manifest.origin is not None
    assert manifest.origin.train[0].uri == server.url("/x.parquet")
    assert network.objects == {}


def test_the_rows_are_copied_on_request(server: WebServer, caplog: pytest.LogCaptureFixture) -> None:
    network = Network(server, None)
    assert asyncio.run(added(network, copy=True)).origin is None
    assert sum(map(len, network.objects.values())) == 100 * 8
    assert not caplog.records


@pytest.mark.parametrize("error", [Refused("not from here"), Unavailable("no answer")])
def test_the_rows_are_copied_with_a_warning_if_they_cannot_be_read_there(
    server: WebServer, error: DCNRError, caplog: pytest.LogCaptureFixture
) -> None:
    network = Network(server, error)
    manifest = asyncio.run(added(network))
    assert manifest.origin is None
    assert sum(map(len, network.objects.values())) == 100 * 8
    assert [record.getMessage() for record in caplog.records] == [
        "the rows are copied into the store, because the orchestrator, which has its own --data-from, cannot read them "
        f"where they are: {error}"
    ]
