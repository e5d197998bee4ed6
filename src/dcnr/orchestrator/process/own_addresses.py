"""Keeps the addresses that an orchestrator announces equal to those of its machine and its router."""

from __future__ import annotations

import asyncio
import contextlib
import importlib.util
import logging
from collections.abc import Callable
from dataclasses import replace

from dcnr.community.membership.reachability import is_private, join_address
from dcnr.protocol.machine import AddressesChanged, Event
from dcnr.runtime.home.addresses import host_of, is_local, is_loopback
from dcnr.runtime.process.joining import record_of
from dcnr.runtime.transport.grpc.credentials import Security
from dcnr.runtime.transport.grpc.links import LinkHub
from dcnr.runtime.transport.port_mapping import PortMapper

logger = logging.getLogger(__name__)


class OwnAddresses:
    """The addresses of a community's orchestrator, which go into invites, its lease, gossip and LAN discovery. ``upnp``: the router is
    asked to forward the port, and its public address is one of them."""

    def __init__(self, hub: LinkHub, security: Security, *, upnp: bool) -> None:
        self._hub, self._security = hub, security
        self._mapper = PortMapper() if upnp else None
        self._outer: tuple[str, ...] = ()
        """The router's public address, if it forwards the port."""
        self._map_at = 0.0
        """Event loop time at which the router is asked again, because a restart makes it forget its mappings."""
        self._problem = ""

    async def update(self) -> bool:
        """Puts the present addresses into the hub's descriptor, and returns whether they have changed."""
        hub, now = self._hub, asyncio.get_running_loop().time()
        assert hub.server is not None
        own = hub.server.announced()
        if self._mapper is not None and now >= self._map_at:
            self._map_at = now + hub.limits.reach_interval_s / 2
            self._outer = await self._map(self._mapper, own)
        addresses = (*own, *self._outer)
        is_offline = all(is_loopback(host_of(address)) for address in own)  # Its addresses will probably return.
        if is_offline or addresses == hub.descriptor.addresses:
            return False
        logger.info("this orchestrator now has the addresses %s", " ".join(addresses))
        hub.descriptor = replace(hub.descriptor, addresses=addresses)
        self._security.record = record_of(self._security, hub.descriptor)
        return True

    async def follow(self, post: Callable[[Event], None]) -> None:
        """Posts each change of the addresses until this is canceled, and then deletes the port mapping."""
        try:
            while True:
                async with self._announced_on_lan():
                    while not await self.update():  # noqa: ASYNC110
                        await asyncio.sleep(self._hub.limits.reach_look_s)
                    post(AddressesChanged(addresses=self._hub.descriptor.addresses))
        finally:
            if self._mapper is not None:
                await self._mapper.close()

    async def _map(self, mapper: PortMapper, own: tuple[str, ...]) -> tuple[str, ...]:
        """Maps the port at the router, and returns the router's public address; nothing if that fails."""
        local = next((address for address in own if is_private(address) and "[" not in address), None)
        if local is None:
            self._report("--upnp has no effect: this machine has no IPv4 address in a local network")
            return ()
        host, _, port = local.rpartition(":")
        mapping = await mapper.map(host, int(port))
        if not mapping.host:
            advice = f"Forward port {port} to {host} in its settings"
            self._report(f"the router does not let others in: {mapping.reason}. {advice}")
            return ()
        self._problem = ""
        # The first machine outside needs this address to join, so nobody can have confirmed it.
        return (join_address(mapping.host, mapping.port),)

    def _report(self, problem: str) -> None:
        if problem != self._problem:
            self._problem = problem
            logger.warning("%s", problem)

    def _announced_on_lan(self) -> contextlib.AbstractAsyncContextManager[None]:
        """Returns a context that announces the community on the local network."""
        community = self._security.community
        # Whoever finds a closed community needs an invite anyway, so its orchestrator does not ask for the library.
        if is_local(self._hub.listen) or not (community.charter.open or importlib.util.find_spec("zeroconf")):
            return contextlib.nullcontext()
        from dcnr.runtime.transport.lan import announced

        return announced(community.id, community.charter.name, self._hub.descriptor.addresses)
