"""An orchestrator's tasks around takeovers: it applies the queue that its store had as a copy, and looks for a server that has replaced it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress

from dcnr.config import LIMITS
from dcnr.errors import DCNRError
from dcnr.protocol.messages import DomainState, Message
from dcnr.runtime.ports import Store
from dcnr.store.standby import queue
from dcnr.transport.grpc.client import OrchestratorClient
from dcnr.transport.grpc.credentials import Security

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
