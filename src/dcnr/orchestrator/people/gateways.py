"""The addresses of a community's gateways. A *server* is the machine of an orchestrator, and counts while the charter names that."""

from __future__ import annotations

from dcnr.community.membership.identity import peer_of
from dcnr.community.people.directory import Directory
from dcnr.community.people.log import Entry
from dcnr.orchestrator.effects import Effects
from dcnr.protocol import messages as m


def announcement(effects: Effects, directory: Directory, message: m.AnnounceGateway) -> Entry | None:
    """Returns the log entry for a gateway's address, if that is new."""
    servers = _servers(effects)
    is_one_of_several = len(servers) > 1 or message.server in directory.servers
    if message.public and message.server in servers and is_one_of_several:
        return directory.announce_server(message.server, message.url)
    return directory.announce(message.url, message.public)


def server_urls(effects: Effects, directory: Directory) -> tuple[str, ...]:
    """Returns the addresses of the servers' gateways, in the charter's order."""
    urls = (directory.servers[server] for server in _servers(effects) if server in directory.servers)
    return tuple(dict.fromkeys(urls))


def link_url(effects: Effects, directory: Directory) -> str:
    """Returns the address with which people's links begin; '' = no gateway has announced one."""
    return next(iter(server_urls(effects, directory)), directory.url)


def _servers(effects: Effects) -> list[str]:
    keys = () if effects.community is None else effects.community.charter.orchestrators
    return [peer_of(bytes.fromhex(key)) for key in keys]
