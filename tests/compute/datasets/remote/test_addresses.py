"""Which addresses are refused. They are only judged: no connection is opened."""

import pytest

from dcnr.compute.datasets.remote.addresses import Permission, special
from dcnr.errors import Refused

PUBLIC = (
    "93.184.215.14",
    "8.8.8.8",
    "168.63.129.17",
    "192.0.1.1",
    "2606:2800:21f:cb07:6820:80da:af6b:8b2c",
    "::ffff:8.8.8.8",
    "64:ff9b::808:808",
)
SPECIAL = {
    "127.0.0.1": "loopback",
    "127.8.9.10": "loopback",
    "::1": "loopback",
    "0.0.0.0": "unspecified",
    "::": "unspecified",
    "10.1.2.3": "private",
    "172.16.0.1": "private",
    "192.168.1.1": "private",
    "fd00::1": "private",
    "169.254.169.254": "link-local",
    "fe80::1": "link-local",
    "fe80::1%eth0": "link-local",
    "100.64.0.1": "reserved",
    "224.0.0.1": "multicast",
    "ff02::1": "multicast",
    "255.255.255.255": "private",
    "fec0::1": "private",
    "feff::1": "private",
    "192.0.0.1": "private",
    "192.0.0.9": "private",
    "192.0.0.10": "private",
    "168.63.129.16": "private",
    "::ffff:168.63.129.16": "private",
    "64:ff9b::a83f:8110": "private",
    "::ffff:127.0.0.1": "loopback",
    "::ffff:169.254.169.254": "link-local",
    "64:ff9b::7f00:1": "loopback",
    "64:ff9b::a9fe:a9fe": "link-local",
    "2002:7f00:1::": "loopback",
    "2002:c0a8:101::1": "private",
}


@pytest.mark.parametrize("address", PUBLIC)
def test_public_addresses_need_no_permission(address: str) -> None:
    assert special(address) == ""
    Permission().check_address("http://a.example/x", "a.example", 80, address)


@pytest.mark.parametrize(("address", "kind"), SPECIAL.items())
def test_special_addresses_are_refused_unless_their_host_was_named(address: str, kind: str) -> None:
    assert kind in special(address)
    with pytest.raises(Refused, match=r"http://a\.example/x: a\.example has the address .*--data-from a\.example"):
        Permission().check_address("http://a.example/x", "a.example", 80, address)
    Permission(hosts=frozenset({"a.example"})).check_address("http://a.example/x", "a.example", 80, address)
    Permission(hosts=frozenset({"a.example:80"})).check_address("http://a.example/x", "a.example", 80, address)


@pytest.mark.parametrize("named", ["b.example", "a.example:81", "example", "10.0.0.1"])
def test_a_permission_is_for_one_host_and_port(named: str) -> None:
    with pytest.raises(Refused):
        Permission(hosts=frozenset({named})).check_address("http://a.example/x", "a.example", 80, "10.0.0.1")


def test_only_named_hosts_are_allowed_where_the_owner_says_so() -> None:
    some = Permission(hosts=frozenset({"a.example"}), only=True)
    some.check_host("http://a.example/x", "a.example", 80)
    with pytest.raises(Refused, match=r"does not allow b\.example"):
        some.check_host("http://b.example/x", "b.example", 80)
    Permission().check_host("http://b.example/x", "b.example", 80)


def test_where_hosts_must_be_named_a_private_address_must_be_named_too() -> None:
    """The owner of the name could otherwise let it lead into the network of the machine's owner."""
    uri = "http://a.example/x"
    with pytest.raises(Refused, match=r"only --data-from 10\.0\.0\.1 allows"):
        Permission(hosts=frozenset({"a.example"}), only=True).check_address(uri, "a.example", 80, "10.0.0.1")
    both = Permission(hosts=frozenset({"a.example", "10.0.0.1"}), only=True)
    both.check_host(uri, "a.example", 80)
    both.check_address(uri, "a.example", 80, "10.0.0.1")


def test_only_named_web_servers_are_read_directly() -> None:
    some = Permission(hosts=frozenset({"a.example", "b.example:8000", "s3://bucket"}), only=True)
    assert all(map(some.allows, ("http://a.example/x", "https://a.example/x", "http://b.example:8000/x")))
    assert not any(map(some.allows, ("http://b.example/x", "http://c.example/x", "s3://bucket/x", "file:///x")))
