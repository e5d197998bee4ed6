"""Moves a governor's key from a server on the internet to the founder's own machine, so that it never has only one copy.

1. The server's user offers the key to one machine: ``dcnr init`` to that of the founder's invite, or ``dcnr identity move`` to any.
2. That machine fetches it, and overwrites no key of its own.
3. It writes a backup, and says so in a call that it authenticates with the key. Only then the server deletes its file.

Each step can be repeated. The key is never in the store, which standbys and backups copy.
"""

from __future__ import annotations

import asyncio
import json
import logging
import secrets
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from dcnr.base.limits import LIMITS
from dcnr.base.platform import files
from dcnr.base.platform.durable import read_file, remove, replace_durably, sync_folder
from dcnr.community.membership.community import Community
from dcnr.community.membership.invite import Invite
from dcnr.errors import DCNRError, NotFound
from dcnr.orchestrator.community.admissions import slot_key
from dcnr.protocol import messages as m
from dcnr.runtime.driver.keys import PrivateKey, keep_key
from dcnr.runtime.driver.ports import ClientCalls, Store
from dcnr.runtime.home.home import community_of
from dcnr.runtime.process.joining import client_security, machine_security, open_community
from dcnr.runtime.process.state import client_key, joined_home, key_moved, key_offer
from dcnr.runtime.transport.grpc.client import OrchestratorClient
from dcnr.runtime.transport.grpc.credentials import Security

logger = logging.getLogger(__name__)


# --- on the server -------------------------------------------------------------------------------------------


def offer(*, machine: str = "", invite: str = "") -> None:
    """Lets one machine fetch this user's key: that with this id, or the first one that joins with this invite. Raises ``OSError``."""
    replace_durably(key_offer(), json.dumps({"machine": machine, "invite": invite}).encode())


@dataclass(frozen=True, slots=True, kw_only=True)
class WithGovernorKey:
    """Wraps an orchestrator's handler of client calls, to answer those about its user's key."""

    calls: ClientCalls
    store: Store
    community: Community

    def stream(self, message: m.Message) -> AsyncIterator[m.Message]:
        return self.calls.stream(message)

    async def call(self, message: m.Message, *, local: bool = False) -> m.Message:
        match message:
            case m.FetchGovernorKey(machine=machine):
                is_offered = bool(machine) and machine == await self._offered_to()
                return m.GovernorKey(seed=await asyncio.to_thread(self._seed) if is_offered else b"")
            case m.ReleaseGovernorKey():
                may_leave = await self._must_leave(await self.calls.call(m.GetStatus()))
                return m.GovernorKeyReleased(deleted=may_leave and await asyncio.to_thread(self._delete, message))
        reply = await self.calls.call(message, local=local)
        if isinstance(message, m.GetStatus) and message.people and isinstance(reply, m.Status):
            return replace(reply, keeps_governor_key=await self._must_leave(reply))
        return reply

    def _seed(self) -> bytes:
        """Returns the user's private key if it governs this community, and otherwise nothing."""
        with suppress(OSError, ValueError):
            seed = read_file(client_key())
            if PrivateKey(seed).key.hex() in self.community.charter.keys:
                return seed
        return b""

    async def _offered_to(self) -> str:
        with suppress(OSError, ValueError, NotFound):
            offered = json.loads(await asyncio.to_thread(read_file, key_offer()))
            return str(offered["machine"]) or (await self.store.get(slot_key(offered["invite"], 1))).decode()
        return ""

    async def _must_leave(self, status: m.Message) -> bool:
        """Whether a governor's key is here, although this server has a domain name or its user has begun to move the key."""
        has_domain = isinstance(status, m.Status) and bool(status.domains)
        return await asyncio.to_thread(lambda: (has_domain or key_offer().exists()) and bool(self._seed()))

    def _delete(self, request: m.ReleaseGovernorKey) -> bool:
        key, seed = client_key(), self._seed()
        is_same_file = any(file.name == request.witness for file in key.parent.iterdir())
        if not seed or PrivateKey(seed).key.hex() != request.by or is_same_file:
            return False
        replace_durably(key_moved(), request.by.encode())
        # `dcnr identity new --replace` may have kept it under another name too.
        for file in (_kept_path(request.by), key, key_offer()):
            remove(file)
        sync_folder(key.parent)
        logger.info("the governor's key is deleted here, because another machine has it and a backup")
        return True


# --- on the founder's machine --------------------------------------------------------------------------------


def _kept_path(key: str) -> Path:
    return client_key().with_name(f"key-{key[:12]}")


async def fetch(home: Path, http_proxy: str = "") -> Path | None:
    """Copies the key that a server offers to the PNode with this home. Returns its file, which is the user's key file unless that has
    another key; ``None`` = no server that answers offers one. Raises ``OSError``."""
    known = await asyncio.to_thread(community_of, home)
    if known is None:
        return None
    community = open_community(known.community, known.charters)
    security = await asyncio.to_thread(machine_security, home, community, http_proxy)
    for reply in await _ask_all(known.addresses, security, m.FetchGovernorKey()) if security else ():
        if reply.seed:
            return await asyncio.to_thread(_keep, reply.seed)
    return None


def _keep(seed: bytes) -> Path:
    files.make_private_folder(client_key().parent)
    for path in (client_key(), _kept_path(PrivateKey(seed).key.hex())):
        if keep_key(path, seed):
            return path
    raise FileExistsError(f"the governor's key cannot be kept as {path}, because this file exists")


def release() -> bool:
    """Tells the servers of the joined community that the user's key has a backup, if it is a governor's. Returns whether one has deleted
    its copy. Raises ``OSError``."""
    if (known := community_of(joined_home())) is None:
        return False
    security = client_security(
        Invite(community=known.community, addresses=known.addresses), client_key(), joined_home()
    )
    if security.signer.key.hex() not in open_community(known.community, known.charters).charter.keys:
        return False
    witness = client_key().with_name(f".witness-{secrets.token_hex(8)}")
    witness.touch(0o600)
    try:
        replies = asyncio.run(_ask_all(known.addresses, security, m.ReleaseGovernorKey(witness=witness.name)))
    finally:
        remove(witness)
    return any(reply.deleted for reply in replies)


async def _ask_all(addresses: Sequence[str], security: Security, request: m.Message) -> list[Any]:
    """Returns the replies of the servers that answer. Of a community's two servers, only one has the key."""

    async def ask(address: str) -> Any:
        with suppress(DCNRError):
            async with OrchestratorClient(address, LIMITS, security=security) as client:
                return await client.call(request, LIMITS.dial_timeout_s)
        return None

    return [reply for reply in await asyncio.gather(*map(ask, addresses)) if reply is not None]
