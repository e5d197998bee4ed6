"""What DCNR asks of routers, and what these say about themselves. A real one is in tests/e2e/test_behind_routers.py."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from functools import partial
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from async_upnp_client.exceptions import UpnpActionError
from async_upnp_client.profiles.igd import IgdDevice

from dcnr.community.membership.reachability import PortMapping
from dcnr.runtime.transport import port_mapping
from dcnr.runtime.transport.port_mapping import PortMapper, _is_inner


class Router(IgdDevice):
    """Takes what the library sends, as the standard says: only a mapping for the remote host '' lets everybody in."""

    def __init__(self, outside: str = "11.0.0.1") -> None:
        self.outside = outside
        self.entries: dict[tuple[str, int], tuple[str, int]] = {}

    def _any_action(self, _services: Any, name: str) -> Any:
        return SimpleNamespace(async_call=partial(self._call, name))

    async def _call(self, name: str, **said: Any) -> dict[str, Any]:
        if name == "GetExternalIPAddress":
            return {"NewExternalIPAddress": self.outside}
        key = said["NewRemoteHost"], said["NewExternalPort"]
        inside = self.entries.get(key)
        if name == "AddPortMapping":
            if inside is not None:  # It does not renew a mapping.
                raise UpnpActionError(error_code=718)
            self.entries[key] = said["NewInternalClient"], said["NewInternalPort"]
            return {}
        if inside is None:
            raise UpnpActionError(error_code=714)
        if name == "DeletePortMapping":
            del self.entries[key]
            return {}
        assert name == "GetSpecificPortMappingEntry"
        names = "NewInternalClient", "NewInternalPort", "NewEnabled", "NewPortMappingDescription"
        return dict(zip(names, (*inside, True, "DCNR"), strict=True))


def test_a_mapping_is_for_everybody_until_it_is_given_back(monkeypatch: pytest.MonkeyPatch) -> None:
    router = Router()

    async def work() -> None:
        mapper = PortMapper()
        for _ in range(2):  # The second time, the mapping is old and is renewed.
            assert await mapper.map("192.168.7.2", 50051) == PortMapping(host="11.0.0.1", port=50051)
            assert router.entries == {("", 50051): ("192.168.7.2", 50051)}
        await mapper.close()
        assert not router.entries

    monkeypatch.setattr(port_mapping, "_find", AsyncMock(return_value=router))
    monkeypatch.setattr(port_mapping, "_RENEW_S", -1)
    asyncio.run(work())


async def test_a_mapping_outlasts_a_silent_router_until_its_lease_ends_and_returns_after_a_restart(monkeypatch):
    router, mapper, mapped = Router(), PortMapper(), PortMapping(host="11.0.0.1", port=50051)
    monkeypatch.setattr(port_mapping, "_find", AsyncMock(return_value=router))
    assert await mapper.map("192.168.7.2", 50051) == mapped
    router.entries.clear()
    assert await mapper.map("192.168.7.2", 50051) == mapped
    assert router.entries
    monkeypatch.setattr(router, "_call", AsyncMock(side_effect=TimeoutError))
    assert await mapper.map("192.168.7.2", 50051) == mapped
    monkeypatch.setattr(port_mapping, "_LEASE", timedelta(seconds=-1))
    assert not (await mapper.map("192.168.7.2", 50051)).host


def test_a_router_without_an_outer_address_is_a_reason(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(port_mapping, "_find", AsyncMock(return_value=Router("")))
    found = asyncio.run(PortMapper().map("192.168.7.2", 50051))
    assert found == PortMapping(port=50051, reason="it does not say its outer address")


@pytest.mark.parametrize(
    ("address", "inner"),
    [
        ("192.168.1.2", True),
        ("100.64.3.4", True),  # Of a provider that shares addresses (RFC 6598).
        ("11.0.0.1", False),
        ("", False),
        ("(null)", False),
        (None, False),
    ],
)
def test_a_router_behind_another_one_is_recognised(address: str | None, inner: bool) -> None:
    assert _is_inner(address) is inner
