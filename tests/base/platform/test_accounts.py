"""Whose connection it is, as the operating system tells."""

import socket
import sys
from contextlib import contextmanager

import pytest

from dcnr.base.platform import sockets
from dcnr.base.platform.accounts import is_own_connection
from tests.other_account import as_other_account
from tests.portable import UNDER_WINE


@pytest.fixture(params=["this system", "as on macOS"])
def listener(request, monkeypatch):
    if UNDER_WINE:
        monkeypatch.setattr(sockets, "is_own", sockets.is_own.__wrapped__)
    if request.param == "as on macOS":
        if sys.platform != "linux":
            pytest.skip("only Linux has two ways")
        monkeypatch.setattr(sockets, "_has_sock_diag", lambda: False)
    with socket.create_server(("127.0.0.1", 0)) as made:
        yield made


@contextmanager
def accepted(listener, host, port):
    """Connects to an address, and yields the client with the two ends of the connection that the listener has got."""
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as client:
        if ":" in host:
            client.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        client.connect((host, port))
        client.send(b"request")  # Only then does Wine know the socket's process.
        connection, source = listener.accept()
        with connection:
            yield client, (source, connection.getsockname())


@pytest.mark.portable
@pytest.mark.parametrize("host", ["127.0.0.1", "::ffff:127.0.0.1"])
def test_a_connection_is_this_accounts_until_its_client_closes_it(listener, host):
    if UNDER_WINE and ":" in host:
        pytest.skip("Wine lists a dual-stack socket without its process")
    with accepted(listener, host, listener.getsockname()[1]) as (client, ends):
        assert is_own_connection(*ends)
        client.close()
        assert not is_own_connection(*ends)


@pytest.mark.portable
def test_a_listener_of_this_account_on_the_clients_port_is_no_connection(listener):
    with socket.create_server(("127.0.0.1", 0)) as other:
        assert not is_own_connection(other.getsockname(), listener.getsockname())


def test_the_connection_of_another_account_is_not_this_ones(listener):
    with (
        as_other_account(f"127.0.0.1:{listener.getsockname()[1]}") as address,
        accepted(listener, "127.0.0.1", int(address.rpartition(":")[2])) as (_, ends),
    ):
        assert not is_own_connection(*ends)
