"""LAN discovery: orchestrators announce their community by multicast DNS (the optional ``zeroconf``), and `dcnr join --lan` finds it.
Announcements are not trusted: an orchestrator has to prove that the community's charter names it."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Iterable, Sequence
from dataclasses import dataclass

from dcnr.base.installation import extra_command
from dcnr.community.membership.invite import Invite
from dcnr.community.membership.reachability import is_ip, join_address
from dcnr.community.trust.charter import NAME_BYTES
from dcnr.errors import UsageError

logger = logging.getLogger(__name__)

_TYPE = "_dcnr._tcp.local."
_ANSWER_MS = 2000


@dataclass(frozen=True, slots=True, kw_only=True)
class AnnouncedCommunity:
    """A community that was announced by multicast DNS. Its name is not verified."""

    name: str
    invite: Invite


@contextlib.asynccontextmanager
async def announced(
    community: str, name: str, addresses: Iterable[str], interfaces: Sequence[str] = ()
) -> AsyncIterator[None]:
    """Announce a community while the block runs; does nothing without the library or an IP address. ``addresses``: this orchestrator's, as
    ``HOST:PORT``. ``interfaces``: addresses of the interfaces to use; () = all."""
    hosts = {host: int(port) for host, port in map(_split, addresses) if is_ip(host)}
    shortened = name.encode()[:NAME_BYTES].decode(errors="ignore")  # Older communities may have longer names.
    try:
        from zeroconf import InterfaceChoice, NonUniqueNameException, ServiceInfo
        from zeroconf.asyncio import AsyncZeroconf
    except ImportError:
        logger.info("machines on the local network do not find this community: `%s` lets them", extra_command("lan"))
        hosts = {}
    if not hosts:
        yield
        return
    port = next(iter(hosts.values()))
    info = ServiceInfo(
        _TYPE,
        f"{community[:12]}-{port}.{_TYPE}",
        port=port,
        parsed_addresses=[host for host, host_port in hosts.items() if host_port == port],
        properties={"community": community, "name": shortened},
    )
    try:
        zeroconf = AsyncZeroconf(interfaces=list(interfaces) or InterfaceChoice.All)
        await zeroconf.async_register_service(info, allow_name_change=True)
    except (OSError, NonUniqueNameException) as error:
        logger.info("this community is not announced on the local network: %s", error)
        yield
        return
    try:
        yield
    finally:
        await zeroconf.async_close()


async def find(seconds: float, interfaces: Sequence[str] = ()) -> tuple[AnnouncedCommunity, ...]:
    """Browse the LAN for communities, each with all addresses of its orchestrators. Raises :class:`UsageError` if the library is missing."""
    try:
        from zeroconf import InterfaceChoice, ServiceStateChange
        from zeroconf.asyncio import AsyncServiceBrowser, AsyncServiceInfo, AsyncZeroconf
    except ImportError as error:
        raise UsageError(f"--lan needs the library zeroconf: {extra_command('lan')}") from error
    names: list[str] = []

    def changed(*, name: str, state_change: ServiceStateChange, **_: object) -> None:
        if state_change is ServiceStateChange.Added:
            names.append(name)

    communities: dict[str, AnnouncedCommunity] = {}
    zeroconf = AsyncZeroconf(interfaces=list(interfaces) or InterfaceChoice.All)
    try:
        browser = AsyncServiceBrowser(zeroconf.zeroconf, _TYPE, handlers=[changed])
        await asyncio.sleep(seconds)
        await browser.async_cancel()
        for name in names:
            info = AsyncServiceInfo(_TYPE, name)
            if not await info.async_request(zeroconf.zeroconf, _ANSWER_MS) or info.port is None:
                continue
            properties = {
                key.decode(errors="replace"): (value or b"").decode(errors="replace")
                for key, value in info.properties.items()
            }
            community = properties.get("community", "")
            addresses = tuple(join_address(a, info.port) for a in info.parsed_addresses())
            known = communities.get(community)
            every = (*(known.invite.addresses if known else ()), *addresses)
            communities[community] = AnnouncedCommunity(
                name=properties.get("name", ""), invite=Invite(community=community, addresses=every)
            )
    finally:
        await zeroconf.async_close()
    return tuple(communities.values())


def _split(address: str) -> tuple[str, str]:
    host, _, port = address.rpartition(":")
    return host.strip("[]"), port
