"""Which ports nobody listens at."""

from __future__ import annotations

import asyncio
import socket

import pytest

from dcnr.base.platform.machine_name import alias
from dcnr.runtime.transport.grpc.transport import refuses

HERE = socket.gethostname()


def test_a_port_refuses_once_nobody_listens() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_server(("127.0.0.1", 0)) as other:
        first, second = (f"127.0.0.1:{each.getsockname()[1]}" for each in (server, other))
        assert not asyncio.run(refuses((first,), HERE))
        server.close()
        assert asyncio.run(refuses((first,), HERE))
        assert asyncio.run(refuses((first,), alias())), "PNodes of a community do not say their host name"
        assert not asyncio.run(refuses((first, second), HERE)), "it listens at one of them"
        assert not asyncio.run(refuses((first,), "another")), "there it is another port"


@pytest.mark.parametrize("address", ["", "127.0.0.1", "127.0.0.1:x", "127.0.0.1:99999999", "..:1"])
def test_a_text_that_is_no_address_refuses_nothing(address: str) -> None:
    assert not asyncio.run(refuses((address,), HERE))
    assert not asyncio.run(refuses((), HERE))
