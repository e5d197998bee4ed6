"""The listening socket of the gateway and the volunteer's page."""

import asyncio
import socket

import pytest

from dcnr.gateway.web_server import listening

pytestmark = pytest.mark.portable


async def test_connections_do_not_delay_small_writes():
    accepted = asyncio.Queue()
    with listening("127.0.0.1:0") as listener:
        async with await asyncio.start_server(lambda _, writer: accepted.put_nowait(writer), sock=listener):
            with socket.create_connection(listener.getsockname()):
                writer = await accepted.get()
                undelayed = writer.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
                writer.close()
    assert undelayed
