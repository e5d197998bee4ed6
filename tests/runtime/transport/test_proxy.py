"""Connections through an HTTP proxy: the one that reads a certificate takes the way of gRPC's own."""

from __future__ import annotations

import base64
import os
from pathlib import Path
from urllib.parse import quote

import pytest

from dcnr.runtime.driver.keys import PrivateKey
from dcnr.runtime.transport.grpc.proxy import choose
from tests.proxy import Proxy
from tests.runtime.transport.community import Member

ANN, BOB = PrivateKey(b"a" * 32), PrivateKey(b"b" * 32)
URL = "http://proxy:3128"


@pytest.fixture(autouse=True)
def no_variables(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("no_proxy", "no_grpc_proxy"):
        monkeypatch.delenv(name, raising=False)


async def test_every_connection_has_the_same_login(tmp_path: Path) -> None:
    login = "ann:#1 p@ss/w%rd:ü"
    async with Proxy(0) as proxy, Member(tmp_path, BOB) as bob:
        url = f"http://{quote(login, safe=':')}@127.0.0.1:{proxy.port}"
        async with Member(tmp_path, ANN, http_proxy=url) as ann:
            await ann.linked(bob)
        assert {base64.b64decode(said).decode() for said in proxy.logins} == {login}
        assert len(proxy.logins) == proxy.connections > 1


@pytest.mark.parametrize(
    ("variables", "spared"),
    [
        ({"no_proxy": "example.org, 127.0.0.1"}, True),
        ({"no_proxy": "127.0.0.0/8"}, True),
        ({"no_proxy": "127.0.0.1", "no_grpc_proxy": ""}, False),
        ({"no_proxy": "10.0.0.0/8,*,27.0.0.2"}, False),
    ],
)
async def test_the_environment_spares_some_servers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, variables: dict[str, str], spared: bool
) -> None:
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    async with Proxy(0) as proxy, Member(tmp_path, BOB) as bob:
        url = f"http://127.0.0.1:{proxy.port}"
        async with Member(tmp_path, ANN, http_proxy=url, environment=os.environ) as ann:
            await ann.linked(bob)
        # The certificate, the introduction and the link.
        assert proxy.connections == (0 if spared else 3)


def test_host_names_are_spared_by_their_end() -> None:
    assert choose("a.Example.org:1", "a.Example.org:1", URL, {"no_proxy": ".example.org"}) == ""
    assert choose("[2001:db8::1]:1", "[2001:db8::1]:1", URL, {"no_proxy": "2001:db8::/32"}) == ""
    assert choose("a.example.com:1", "a.example.com:1", URL, {"no_proxy": ".example.org,/,a/8"}) == URL


def test_no_proxy_is_asked_for_what_is_on_this_machine() -> None:
    assert choose("relay/198.51.100.1:50050/b", "127.0.0.1:40000", URL, {}) == ""
