"""Windows lists link-local addresses of unconnected adapters, without a scope. No process announces them in place of a reachable one."""

import socket
from types import SimpleNamespace

import psutil
import pytest

from dcnr.gateway.web_server import reachable_url
from dcnr.runtime.transport.grpc.server import _own_addresses

pytestmark = pytest.mark.portable


def set_adapters(monkeypatch, *addresses):
    entries = [
        SimpleNamespace(family=socket.AF_INET6 if ":" in one else socket.AF_INET, address=one) for one in addresses
    ]
    monkeypatch.setattr(psutil, "net_if_addrs", lambda: {entry.address: [entry] for entry in entries})


@pytest.mark.parametrize(
    ("addresses", "host"),
    [
        (("169.254.7.7", "127.0.0.1", "192.168.1.5"), "192.168.1.5"),
        (("127.0.0.1", "169.254.7.7"), "169.254.7.7"),
        (("172.20.0.1", "192.168.1.5"), "192.168.1.5"),
        (("127.0.0.1",), "127.0.0.1"),
    ],
)
def test_a_gateway_names_a_link_local_address_only_if_it_has_no_other(monkeypatch, addresses, host):
    set_adapters(monkeypatch, *addresses)
    assert reachable_url("http", "0.0.0.0:8000") == f"http://{host}:8000"


def test_a_server_leaves_out_link_local_ipv6_addresses_with_and_without_a_scope(monkeypatch):
    set_adapters(monkeypatch, "fe80::1", "fe80::2%eth0", "2001:db8::1", "192.168.1.5")
    assert _own_addresses("[::]") == ["2001:db8::1", "192.168.1.5"]
