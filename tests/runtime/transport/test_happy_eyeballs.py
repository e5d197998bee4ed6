"""Connections to a host with several addresses."""

import asyncio
import socket
from unittest.mock import AsyncMock

import pytest

from dcnr.runtime.transport.grpc import happy_eyeballs


@pytest.mark.parametrize("addresses", [1, 3])
async def test_no_socket_stays_open_whenever_the_caller_is_cancelled(addresses, monkeypatch):
    loop, sockets = asyncio.get_running_loop(), []
    sock_connect = loop.sock_connect

    def recording(connection, address):
        sockets.append(connection)
        return sock_connect(connection, address)

    async def connect():
        (await happy_eyeballs.connect("several.invalid", 1)).close()

    monkeypatch.setattr(loop, "sock_connect", recording)
    monkeypatch.setattr(happy_eyeballs, "_NEXT_ADDRESS_S", 0.0)
    with socket.create_server(("127.0.0.1", 0)) as server:
        found = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", server.getsockname())] * addresses
        monkeypatch.setattr(loop, "getaddrinfo", AsyncMock(return_value=found))
        for iterations in range(20):
            caller = asyncio.create_task(connect())
            for iteration in range(40):
                if iteration == iterations:
                    caller.cancel()
                await asyncio.sleep(0)
            assert caller.cancelled() or caller.result() is None
    assert {connection.fileno() for connection in sockets} == {-1}
