"""Servers raise their limit of file descriptors, and keep their connections within it."""

import asyncio
import resource
import socket
import ssl
import sys
from contextlib import ExitStack
from urllib.parse import urlsplit

import psutil
import pytest

from dcnr.base.limits import LIMITS
from dcnr.base.platform import machine
from dcnr.gateway.web_server import tls_context
from dcnr.runtime.process.descriptors import within_descriptors
from dcnr.runtime.process.lifecycle import process_in
from tests.gateway.proxies import write_certificate
from tests.gateway.serving import Model, served
from tests.runtime.transport.peers import Peer


@pytest.mark.parametrize(
    ("soft", "hard", "kernel", "raised"),
    [
        pytest.param(256, resource.RLIM_INFINITY, 24_576, 10_240, id="launchd"),
        pytest.param(1024, 524_288, 1 << 20, 65_536, id="systemd"),
        pytest.param(256, 16_384, 1 << 20, 16_384, id="low hard limit"),
        pytest.param(1 << 20, 1 << 20, 1 << 20, 1 << 20, id="high already"),
    ],
)
def test_a_server_raises_its_limit(soft, hard, kernel, raised, monkeypatch, tmp_path):
    limits = {resource.RLIMIT_NOFILE: (soft, hard)}

    def set_limit(kind, values):
        if values[0] > kernel:
            raise ValueError("current limit exceeds maximum limit")
        limits[kind] = values

    monkeypatch.setattr(resource, "getrlimit", limits.get)
    monkeypatch.setattr(resource, "setrlimit", set_limit)
    monkeypatch.setattr("dcnr.runtime.home.logs.configure", lambda *arguments, **keywords: None)
    with process_in(tmp_path):
        assert limits[resource.RLIMIT_NOFILE] == (raised, hard)
        assert within_descriptors() == LIMITS


@pytest.mark.parametrize("descriptors", [256, 1024])
def test_the_bounds_leave_descriptors_for_files(descriptors, monkeypatch):
    monkeypatch.setattr(machine, "descriptor_limit", lambda: descriptors)
    limits = within_descriptors()
    requests = limits.http_requests + limits.http_people_requests
    requests += limits.http_visitor_requests + limits.http_join_requests
    assert requests + 2 * limits.http_idle_connections <= descriptors - 80
    assert limits.dashboard_viewers < limits.http_visitor_requests
    assert limits.relay_peers < descriptors / 2


@pytest.mark.parametrize("https", [False, True])
async def test_a_burst_of_silent_connections_stays_within_the_limit(https, monkeypatch, tmp_path):
    machine.raise_descriptor_limit()  # This process also has the clients' ends.
    monkeypatch.setattr(machine, "descriptor_limit", lambda: 256)
    files, process, counts = write_certificate(tmp_path), psutil.Process(), []
    client_tls = {"ssl": ssl.create_default_context(cafile=files[0]), "server_hostname": "localhost"} if https else {}

    async def health():
        reader, writer = await asyncio.open_connection(*place, **client_tls)
        writer.write(b"GET /healthz HTTP/1.0\r\n\r\n")
        response = await reader.read()
        writer.close()
        await writer.wait_closed()
        return response

    async with served(Model(), tls=tls_context(*files) if https else None) as address:
        place = "127.0.0.1", urlsplit(address).port
        await health()
        with ExitStack() as clients:
            for _ in range(270 if sys.platform == "linux" else 120):  # The accept queue of macOS holds 128.
                clients.enter_context(socket.create_connection(place, timeout=10))
            before, request = process.num_fds(), asyncio.create_task(health())
            while not request.done():
                await asyncio.wait([request], timeout=0)
                counts.append(process.num_fds() - before)
    assert b"200 OK" in request.result()
    assert max(counts) <= 64


async def test_a_grpc_server_leaves_a_quarter_of_its_descriptors(monkeypatch):
    monkeypatch.setattr(machine, "descriptor_limit", lambda: 8)
    async with Peer("a") as peer:
        with ExitStack() as clients:
            greeted = []
            for _ in range(8):
                reader, writer = await asyncio.open_connection(*peer.address.split(":"))
                clients.callback(writer.close)
                greeted.append(bool(await reader.read(1)))
    assert greeted == [True] * 6 + [False] * 2
