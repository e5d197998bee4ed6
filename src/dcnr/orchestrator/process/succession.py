"""An orchestrator's tasks around takeovers: it applies the queue that its store had as a copy, looks for a server that has replaced it, and
hands over to that."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Sequence
from contextlib import suppress
from urllib.parse import urlsplit

from dcnr.base.limits import LIMITS
from dcnr.community.membership.reachability import has_domain
from dcnr.community.people.directory import Directory
from dcnr.errors import DCNRError
from dcnr.protocol.messages import DomainState, Message
from dcnr.protocol.session.lineage import HANDED_OVER, SUPERSEDED, takeover_reason
from dcnr.protocol.session.standby import KNOWN
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.home.home import HomeFolder
from dcnr.runtime.process.joining import stored_community
from dcnr.runtime.store.replication.objects import exists, first, read
from dcnr.runtime.store.standby import queue
from dcnr.runtime.store.standby.hand_over import hand_over
from dcnr.runtime.transport.grpc.client import OrchestratorClient
from dcnr.runtime.transport.grpc.credentials import Security

_RETRY_S = 2.0
"""Pause between two attempts to deliver the queue, and between two looks for a new domain name."""
_DOMAIN_INTERVAL_S = 60.0
"""Interval at which an orchestrator connects to the domain name of each gateway."""


async def deliver_own_queue(store: Store, commands: str) -> None:
    """Delivers the queue of the standby whose copy has become this store, to this process's address for commands."""

    async def call(message: Message) -> object:
        async with OrchestratorClient(commands) as client:
            return await client.call(message)

    while True:
        with suppress(DCNRError):
            return await queue.deliver(store, call)
        await asyncio.sleep(_RETRY_S)


async def watch_domains(security: Security, domains: Callable[[], Sequence[DomainState]], port: str) -> None:
    """Fetches the charter of the server to which each gateway's domain name leads, until this is canceled. If that is a restored server,
    its takeover fences this one. PNodes cannot tell it: they refuse it, and behind NATs it cannot dial them."""
    now, due = asyncio.get_running_loop().time, dict[str, float]()
    while True:
        for domain in domains():
            if due.get(address := f"{domain.name}:{port}", 0.0) <= now():
                due[address] = now() + _DOMAIN_INTERVAL_S
                security.forget(address)
                with suppress(DCNRError, UnicodeError):  # Every server shows the charter before a call.
                    await (await security.open_channel(address, LIMITS.control_bytes)).close()
        await asyncio.sleep(_RETRY_S)


async def hand_over_if_replaced(store: Store, folder: HomeFolder, port: str, tell: Callable[[str], None]) -> None:
    """If a takeover has replaced this store, delivers what only it has to the successor, unless an earlier start has done that."""
    try:
        async with asyncio.timeout(LIMITS.store_open_s):
            if not takeover_reason(await read(store, SUPERSEDED) or b"") or await exists(store, HANDED_OVER):
                return
        security = Security(signer=folder.key, peer=folder.peer, community=await stored_community(store))
        addresses = await _successors(store, port)
    except (DCNRError, TimeoutError):
        return  # The store does not work, which the orchestrator has reported.
    problem = "its address is unknown"
    for address in addresses:
        try:
            async with OrchestratorClient(address, LIMITS, security=security) as client:
                count = await hand_over(store, client.call)
            await first(store, HANDED_OVER, b"{}")
        except DCNRError as error:
            problem = str(error)
        else:
            outcome = "has got what only this one had" if count else "has all decisions and submissions of this one"
            tell(
                f"the new store at {address} {outcome}. Later withdrawals do not reach this store, so delete it when `dcnr status` "
                "there shows no decisions that wait"
            )
            return
    tell(
        f"keep this store: the new one may lack its last changes, which each start tries to deliver. That has failed: {problem}"
    )


async def _successors(store: Store, port: str) -> list[str]:
    """Returns the addresses at which a store may find its successor: those of its standbys, and its gateway's name."""
    addresses: list[str] = []
    for key in await store.list(KNOWN):
        with suppress(ValueError, TypeError, KeyError):
            addresses += [address for address in json.loads(await store.get(key))["addresses"] if "/" not in address]
    named = (f"{urlsplit(url).hostname}:{port}" for url in await gateway_urls(store))
    return [*addresses, *filter(has_domain, named)]


async def gateway_urls(store: Store) -> list[str]:
    """Returns the addresses at which members open the pages of a store's community, the one in their links first."""
    directory = Directory()
    while (entry := await read(store, directory.key(directory.position + 1))) is not None:
        directory.take(entry)
    return list(dict.fromkeys(filter(None, (*directory.servers.values(), directory.url))))
