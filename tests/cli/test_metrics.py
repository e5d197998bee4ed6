"""The option ``--metrics``: who may scrape, and how it reaches the processes."""

import asyncio
import json
import socket
import subprocess
import sys
from contextlib import contextmanager
from urllib.error import HTTPError

import pytest
from prometheus_client.core import GaugeMetricFamily
from typer.testing import CliRunner

from dcnr.cli.main import app
from dcnr.cli.metrics import KEYS, metrics_of_children, open_metrics
from dcnr.community.membership.community import COMMUNITY
from dcnr.errors import Unavailable
from dcnr.gateway import web_server as web
from tests.orchestrator.process.metrics.scraping import get


async def answers(endpoint, *headers):
    """The HTTP status of a scrape with each set of ``headers``."""

    async def collect():
        return [GaugeMetricFamily("answer", "", 42)]

    def status(sent):
        try:
            assert "answer 42.0" in get(address, **sent)
        except HTTPError as refusal:
            return refusal.code
        return 200

    address = f"127.0.0.1:{endpoint.listener.getsockname()[1]}"
    async with endpoint.serving(collect, community=False):
        return [await asyncio.to_thread(status, sent) for sent in headers]


async def test_on_loopbackno_key_is_needed_but_web_pages_are_refused(tmp_path):
    endpoint = open_metrics("0", tmp_path)
    assert await answers(endpoint, {}, {"Host": "other.test"}, {"Origin": "https://other.test"}) == [200, 403, 403]
    assert not (tmp_path / KEYS).exists()


async def test_an_address_that_others_reach_needs_the_key(tmp_path, monkeypatch, capsys):
    listening = web.listening
    monkeypatch.setattr(web, "listening", contextmanager(lambda _: listening.__wrapped__("127.0.0.1:0")))
    endpoint = open_metrics("0.0.0.0:0", tmp_path)
    key = (tmp_path / KEYS).read_text().strip()
    assert key in capsys.readouterr().err
    right = {"Authorization": f"Bearer {key}", "Host": "machine.test"}
    assert await answers(endpoint, {}, {"Authorization": "Bearer wrong"}, right) == [401, 401, 200]


def test_the_processes_of_a_local_network_get_consecutive_ports_and_one_key(tmp_path, monkeypatch):
    def network(*_, metrics, **__):
        raise Unavailable(" ".join(options[1] for options in metrics))

    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setattr("signal.signal", lambda *_: None)
    monkeypatch.setattr("dcnr.runtime.local.supervisor.LocalNetwork", network)
    result = CliRunner().invoke(app, ["up", "--metrics", "9470"])
    assert "127.0.0.1:9470 127.0.0.1:9471 127.0.0.1:9472" in result.stderr
    assert "expected a first one from 1 to 65533" in CliRunner().invoke(app, ["up", "--metrics", "65534"]).stderr
    shared = ("--metrics-key-file", str(tmp_path / KEYS))
    assert metrics_of_children("[::]:7", tmp_path, 2) == [("--metrics", f"[::]:{port}", *shared) for port in (7, 8)]
    assert (tmp_path / KEYS).read_text()


def test_a_volunteer_keeps_the_option_until_it_is_emptied(tmp_path, monkeypatch):
    (tmp_path / COMMUNITY).write_text(json.dumps({"community": "c" * 64, "addresses": ["h:1"], "charters": []}))
    started = []
    monkeypatch.setattr("dcnr.pnode.process.main.run_pnode", lambda **options: started.append(options["metrics"]))
    for options in ((), ("--metrics", "0"), ("--metrics", "nonsense"), (), ("--metrics", "")):
        CliRunner().invoke(app, ["join", "--home", str(tmp_path), *options])
    assert [endpoint is not None for endpoint in started] == [False, True, True, False]
    for endpoint in filter(None, started):
        endpoint.listener.close()


@pytest.mark.parametrize("role", ["orchestrator", "pnode"])
def test_wrong_options_end_the_start(role, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        for options, message in (
            (("--metrics", str(port)), f"cannot listen at 127.0.0.1:{port}"),
            (("--metrics", "nonsense"), "--metrics takes HOST:PORT"),
            (("--metrics-key-file", "keys"), "--metrics-key-file needs --metrics"),
        ):
            result = CliRunner().invoke(app, [role, "--home", str(tmp_path), *options])
            assert result.exit_code != 0
            assert message in result.stderr


@pytest.mark.trial
def test_without_the_option_nothing_of_it_is_loaded():
    code = "import sys, dcnr.cli.main, dcnr.orchestrator.process.main, dcnr.orchestrator.process.primary, dcnr.pnode.process.main; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()
    assert {"prometheus_client", "uvicorn", "dcnr.gateway.metrics_endpoint"}.isdisjoint(loaded)
