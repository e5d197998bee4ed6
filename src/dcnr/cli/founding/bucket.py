"""The bucket of a community with two servers: checks it, and passes the second orchestrator's key through it.

The first charter names that key, so the second server needs no governor. Whoever can read the bucket has everything anyway, whereas a key
in a printed command would stay valid in terminals and histories.
"""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

from dcnr.base.platform.durable import replacing
from dcnr.cli.identity import open_identity
from dcnr.errors import Refused, UsageError
from dcnr.protocol.session import leases
from dcnr.runtime.driver.keys import PrivateKey
from dcnr.runtime.process.joining import has_charter, stored_community
from dcnr.runtime.process.state import state_folder
from dcnr.runtime.store.opening import examine_store, open_store
from dcnr.runtime.store.replication.layout import HANDOVER, LASTING
from dcnr.runtime.store.replication.objects import first, listed, read

_SEED_BYTES = 32


def parse_url(text: str) -> str:
    if not text.startswith("s3://"):
        raise UsageError(f"--store: expected s3://bucket/prefix, which both servers reach, found {text!r}")
    return text


def check_unused(url: str) -> None:
    """Tests the credentials and the conditional writes. Raises :class:`~dcnr.errors.StoreError`, and :class:`Refused` if it is in use."""

    async def is_used() -> bool:
        _, is_new = await examine_store(url, os.environ)
        return not is_new and bool(await listed(await open_store(url, os.environ), (*LASTING, leases.PREFIX)))

    if asyncio.run(is_used()):
        raise Refused(
            f"{url} has a network already, which is never overwritten: choose another prefix. To serve that network from this "
            "machine too, add --as-server NAME"
        )


def orchestrator_keys(url: str) -> tuple[str, str]:
    """Returns the public keys of this machine's orchestrator and of the second one, whose private key then waits in the bucket."""

    async def leave_seed() -> bytes:
        return await first(await open_store(url, os.environ), HANDOVER, os.urandom(_SEED_BYTES))

    return open_identity(_key_file()).key.hex(), PrivateKey(asyncio.run(leave_seed())).key.hex()


async def take_key(url: str) -> tuple[bytes, ...]:
    """Moves the waiting key to this machine, unless the charter names its own. Returns the charter's versions. Raises :class:`Refused`."""
    _, is_new = await examine_store(url, os.environ)
    if is_new or not await has_charter(store := await open_store(url, os.environ)):
        raise Refused(f"{url} has no community: expected the --store and the AWS_ variables of its first server")
    community, seed = await stored_community(store), await read(store, HANDOVER)
    own, waiting = open_identity(_key_file()).key.hex(), PrivateKey(seed).key.hex() if seed else ""
    if seed and own not in community.orchestrators and waiting in community.orchestrators:
        with replacing(_key_file(), durable=True) as file:
            file.write(seed)
        own = waiting
    if own not in community.orchestrators:
        raise Refused(
            f"no key waits in {url}, and the charter does not name this machine's. A governor admits it with the following, and then "
            f"you run this command again:  dcnr charter propose --add-orchestrator {own}"
        )
    if own == waiting:
        await store.delete(HANDOVER)
    return community.charters.envelopes


def _key_file() -> Path:
    return state_folder() / "orchestrator" / "key"
