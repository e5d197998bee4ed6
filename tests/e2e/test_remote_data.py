"""A table on a web server, from `dcnr data add` to the steps of a session."""

from __future__ import annotations

import io
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow
import pytest
from pyarrow import parquet
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.protocol.session.events import StepDone, Suspended
from dcnr.runtime.local.supervisor import LocalNetwork, OrchestratorSetup
from tests.compute.datasets.remote.web_server import WebServer, web_server

pytestmark = pytest.mark.trial


RNG = np.random.default_rng(0)
X = RNG.normal(size=(300, 8)).astype(np.float32)
Y = (X.sum(axis=1) > 0).astype(np.int64)
WIDE = RNG.normal(size=(300, 1400))
"""A column of 1.7 MB in each of two row groups, so that its neighbours are in different blocks. When a dataset is added, only
the first row group of most columns is read."""


def table(**columns: Any) -> bytes:
    out = io.BytesIO()
    values = pyarrow.table({k: list(v) for k, v in columns.items()})
    parquet.write_table(values, out, row_group_size=150, compression="none")
    return out.getvalue()


def classifier() -> dcnr.Graph:
    g = dcnr.Graph("classifier")
    g.cost("ce_logits", g.linear(g.input("x", [8], "float32"), out_dim=2), target="y")
    return g


@pytest.fixture(scope="module")
def server() -> Iterator[WebServer]:
    with web_server(points_parquet=table(x=X, y=Y), wide_parquet=table(x=X, one=WIDE, y=Y, other=WIDE)) as web:
        yield web


@pytest.fixture(scope="module")
def network(server: WebServer, tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalNetwork]:
    with LocalNetwork(
        tmp_path_factory.mktemp("network"), 1, 1, orchestrator_setup=OrchestratorSetup(data_from=server.host)
    ) as local:
        yield local


def test_a_table_stays_on_its_server_and_trains_like_a_copy(
    server: WebServer, network: LocalNetwork, tmp_path: Path
) -> None:
    (tmp_path / "points.parquet").write_bytes(server.files["/points.parquet"])
    (tmp_path / "net.yaml").write_text(classifier().to_yaml())

    def run(*arguments: object) -> list[dict[str, Any]]:
        result = CliRunner().invoke(app, [str(a) for a in arguments], env={"DCNR_NETWORK": network.address})
        assert result.exit_code == 0, result.output
        return [json.loads(line) for line in result.stdout.splitlines()]

    losses = []
    allowed = ["--data-from", server.host]
    for data in (["--data", server.url("/points.parquet"), *allowed], ["--data", tmp_path / "points.parquet"]):
        events = run("train", tmp_path / "net.yaml", *data, "--steps", 4, "--json")
        losses.append([event["loss"] for event in events if event.get("event") == "step_done"])
    assert losses[0] == losses[1]
    assert len(losses[0]) == 4
    assert list((network.home / "pnode-0" / "tables").iterdir()), "the PNode has read the rows itself"
    there, here = run("data", "list", "--json")
    assert (there["from"], here.get("from")) == ([server.url("/points.parquet")], None)
    assert there["stored_bytes"] < 100 < here["stored_bytes"]


def test_a_session_stops_with_the_reason_and_goes_on_when_the_file_is_back(
    server: WebServer, network: LocalNetwork
) -> None:
    with dcnr.connect(network.address, data_from=[server.host]) as net:
        dataset = net.add_data(server.url("/wide.parquet"))
        content = server.files.pop("/wide.parquet")
        run = net.train(classifier(), data=dataset, steps=3)
        events = []
        for event in run:
            events.append(event)
            if isinstance(event, Suspended):
                break
        assert "/wide.parquet: the server has no such file (404)" in events[-1].reason
        assert not [event for event in events if isinstance(event, StepDone)]
        server.files["/wide.parquet"] = content
        run.resume()
        assert [event.step for event in run if isinstance(event, StepDone)] == [1, 2, 3]
