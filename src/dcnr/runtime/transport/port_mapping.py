"""Port forwarding by UPnP (IGD), which most home routers support. It needs the extra ``lan``."""

from __future__ import annotations

import asyncio
import ipaddress
import logging
import math
import time
from datetime import timedelta
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from dcnr.base.installation import extra_command
from dcnr.community.membership.reachability import PortMapping

if TYPE_CHECKING:
    from async_upnp_client.profiles.igd import IgdDevice

_TARGET = "urn:schemas-upnp-org:device:InternetGatewayDevice:1"
"""SSDP search target for routers. Those of IGD version 2 also answer to it."""
_SEARCH_S = 2
"""Time within which the SSDP search asks routers to answer."""
_CALL_S = 5
_LEASE = timedelta(hours=1)
"""Lease of a port mapping."""
_RENEW_S = _LEASE.total_seconds() / 3
_ONLY_PERMANENT = 725
"""UPnP error code of routers that do not support leases (IGD 1, AddPortMapping)."""
_TAKEN = 718
"""UPnP error code for a port that is already mapped to another machine."""
_PORTS_TRIED = 5
_PROTOCOL = "TCP"

logger = logging.getLogger(__name__)


class _AnyHost(ipaddress.IPv4Address):
    """The wildcard remote host of a mapping. Routers expect an empty text (WANIPConnection, 2.2.15), and take 0.0.0.0 for an ordinary host.
    The library only takes addresses, and sends what this property returns."""

    @property
    def exploded(self) -> str:
        return ""


_ANY = _AnyHost(0)


class PortMapper:
    """Keeps one port of the home router forwarded to this process by UPnP, so that peers outside can connect."""

    def __init__(self) -> None:
        self._router: IgdDevice | None = None
        self._port = 0
        """The router's external port that is mapped; 0 = none."""
        self._outside: str | None = None
        """The router's external address, as it has last reported it."""
        self._added_at = -math.inf

    async def map(self, host: str, port: int) -> PortMapping:
        """Create, check or renew the mapping to ``port`` of ``host``, the address of this machine in the local network. A router that fails
        to answer is taken to keep the mapping until its lease ends."""
        try:
            from async_upnp_client.exceptions import UpnpError
        except ImportError:
            return PortMapping(reason=f"DCNR can do that after `{extra_command('lan')}`")
        if ":" in host:
            return PortMapping(reason="port mapping is only for IPv4")
        try:
            problem = await self._ask_router(host, port)
        except (UpnpError, OSError, TimeoutError) as error:
            self._router, problem = None, f"it refused ({error})"
        if problem and time.monotonic() - self._added_at > _LEASE.total_seconds():
            self._port = 0
            return PortMapping(reason=problem)
        outside = self._outside
        if _is_inner(outside):
            reason = f"it agreed, but is itself behind another router: its outer address is {outside}"
            return PortMapping(port=self._port, reason=reason)
        return PortMapping(
            host=outside or "", port=self._port, reason="" if outside else "it does not say its outer address"
        )

    async def _ask_router(self, host: str, port: int) -> str:
        """Adds the mapping if the router has lost it, or its lease is old. Returns why there is no router, or ''."""
        self._router = router = self._router or await _find(host)
        if router is None:
            return "it does not answer, so UPnP is probably switched off there"
        self._outside = await router.async_get_external_ip_address()
        if self._port and not await _is_ours(router, host, port, self._port):
            self._added_at = -math.inf
        if time.monotonic() - self._added_at > _RENEW_S:
            before, self._port = self._port, await _add(router, host, port, self._port or port)
            self._added_at = time.monotonic()
            if self._port != before:
                logger.info("the router has agreed to pass port %d on to %s:%d", self._port, host, port)
        return ""

    async def close(self) -> None:
        """Delete the mapping at the router."""
        if self._router is None or not self._port:
            return
        from async_upnp_client.exceptions import UpnpError

        try:
            async with asyncio.timeout(_SEARCH_S):
                await self._router.async_delete_port_mapping(_ANY, self._port, _PROTOCOL)
        except (UpnpError, OSError, TimeoutError) as error:
            logger.info("the router keeps port %d for up to an hour: %s", self._port, error)


def _is_inner(address: str | None) -> bool:
    """Whether a router's external address is not public, as behind carrier-grade NAT. Some routers report no address."""
    try:
        return not ipaddress.ip_address(address or "").is_global
    except ValueError:
        return False


async def _find(host: str) -> IgdDevice | None:
    """Discover the router by SSDP, from the interface with this address."""
    from async_upnp_client.aiohttp import AiohttpRequester
    from async_upnp_client.client_factory import UpnpFactory
    from async_upnp_client.profiles.igd import IgdDevice
    from async_upnp_client.search import async_search

    locations: dict[str, None] = {}

    async def answered(headers: Any) -> None:
        # The description must be on the machine that answered: it could otherwise make us call any other one.
        location = str(headers.get("location", ""))
        if urlsplit(location).hostname == headers.get("_host"):
            locations[location] = None

    await async_search(answered, timeout=_SEARCH_S, search_target=_TARGET, source=(host, 0))
    for location in locations:
        device = await UpnpFactory(AiohttpRequester(_CALL_S), non_strict=True).async_create_device(location)
        return IgdDevice(device, None)
    return None


async def _add(router: IgdDevice, host: str, port: int, outside: int) -> int:
    """Map the first port from ``outside`` that is not in use. Returns it. Raises the router's error."""
    from async_upnp_client.exceptions import UpnpActionError

    lease, last = _LEASE, outside + _PORTS_TRIED - 1
    renewed = False
    while True:
        try:
            await router.async_add_port_mapping(
                remote_host=_ANY,
                external_port=outside,
                protocol=_PROTOCOL,
                internal_port=port,
                internal_client=ipaddress.IPv4Address(host),
                enabled=True,
                description="DCNR",
                lease_duration=lease,
            )
        except UpnpActionError as error:
            if error.error_code == _ONLY_PERMANENT and lease:
                lease = timedelta(0)
            elif error.error_code == _TAKEN and not renewed and await _is_ours(router, host, port, outside):
                # Some routers do not renew a mapping, but replace it. Connections that exist stay open.
                renewed = True
                await router.async_delete_port_mapping(_ANY, outside, _PROTOCOL)
            elif error.error_code == _TAKEN and outside < last:
                outside += 1
            else:
                raise
        else:
            return outside


async def _is_ours(router: IgdDevice, host: str, port: int, outside: int) -> bool:
    """Whether a port of the router already leads to this process, or to an earlier one with its port."""
    from async_upnp_client.exceptions import UpnpActionError

    try:
        entry = await router.async_get_specific_port_mapping_entry(_ANY, outside, _PROTOCOL)
    except UpnpActionError:
        return False
    return entry is not None and (str(entry.internal_client), entry.internal_port) == (host, port)
