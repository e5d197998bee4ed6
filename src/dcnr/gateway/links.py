"""The addresses of personal links, join links and invites, which commands and pages hand out."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING
from urllib.parse import urlencode, urlsplit

from dcnr.community.membership.reachability import host_of, join_address
from dcnr.runtime.home.addresses import is_loopback

if TYPE_CHECKING:
    from dcnr.protocol.messages import Status

JOIN = "#join="


def personal_links(key: str, base: str, gateways: Sequence[str]) -> list[str]:
    """Returns a person's link at the address ``base``, which names the community's other ``gateways``, and then one at each of those."""
    others = [url for url in dict.fromkeys(gateways) if url != base]
    fragment = urlencode([("key", key), *(("standby", url) for url in others)], safe=":/")
    return [f"{base}/#{fragment}", *(f"{url}/#key={key}" for url in others)]


def join_links(secret: str, base: str, servers: Sequence[str]) -> list[str]:
    """Returns a join link at the address ``base``, and then one at each other server."""
    return [f"{url}/{JOIN}{secret}" for url in dict.fromkeys((base, *servers))]


def invite_addresses(
    own: Sequence[str], status: Status, servers: Sequence[str], given: Sequence[str] = ()
) -> tuple[str, ...]:
    """Returns the addresses for an invite: the ``given`` ones or else an orchestrator's ``own``, and then those of the standbys.

    The gateways' domain names come before the own ones, so that an invite survives a move to another server. ``servers``: the URLs of
    all servers, also of one that is off.
    """
    names: list[str] = []
    if own and not any(is_loopback(host_of(address)) for address in own):
        hosts = *(urlsplit(url).hostname or "" for url in servers), *(domain.name for domain in status.domains)
        names = [join_address(host, int(own[0].rpartition(":")[2])) for host in hosts]
    standbys = (address for standby in status.standbys for address in standby.direct)
    return tuple(dict.fromkeys((*(given or (*names, *own)), *standbys)))
