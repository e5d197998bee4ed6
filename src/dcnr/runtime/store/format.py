"""The format of a store, which keeps older programs from opening it, and the migration to the current one.

Format 2 adds objects and fields whose absence means the safe value, so the migration rewrites nothing but ``store.json``, atomically. A
program reads the format only when it opens the store. So the migration waits while another orchestrator renews its lease there.
"""

from __future__ import annotations

import asyncio
import json
import secrets
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, suppress
from typing import Any

from dcnr.base.limits import STORE_FORMAT, Limits
from dcnr.errors import CorruptObject, NotFound, StoreUnavailable
from dcnr.ids import PeerId
from dcnr.model.graph import json_bytes
from dcnr.protocol.session import leases
from dcnr.protocol.session.lineage import IDENTITY_KEY
from dcnr.runtime.driver.ports import Store

_LEAST_LEASES = 2
"""Least number of lease durations without a renewal. Unlike an early takeover of a session, an early migration is not made safe by a log."""
_POLLS_PER_LEASE = 3


def new_identity() -> bytes:
    return json_bytes({"format": STORE_FORMAT, "id": secrets.token_hex(16)})


async def read_identity(store: Store) -> dict[str, Any]:
    """Returns the content of ``store.json``. Raises :class:`NotFound`, :class:`CorruptObject`, and :class:`StoreUnavailable` for the
    format of a later version."""
    try:
        identity: dict[str, Any] = json.loads(await store.get(IDENTITY_KEY))
        form = identity["format"]
        str(identity["id"])
    except (ValueError, TypeError, KeyError) as error:
        raise CorruptObject(f"{store.url}/{IDENTITY_KEY} is damaged: {error}") from error
    if form not in range(1, STORE_FORMAT + 1):
        raise StoreUnavailable(
            f"{store.url} has storage format {form}; this version reads up to format {STORE_FORMAT}: upgrade DCNR"
        )
    return identity


async def raise_format(store: Store) -> None:
    """Gives the current format to a store that no older program has open, such as a mirror before it gets newer data."""
    identity = await read_identity(store)
    if identity["format"] != STORE_FORMAT:
        await store.put_hint(IDENTITY_KEY, json_bytes(identity | {"format": STORE_FORMAT}))


async def migrate(
    store: Store, peer: PeerId, limits: Limits, waiting: Callable[[str], AbstractAsyncContextManager[object]]
) -> None:
    """Gives a store the current format as soon as no older orchestrator uses it. ``peer``: the starting orchestrator. ``waiting`` gets
    the reason for a wait of more than a few seconds, and its block lasts as long as the wait."""
    if await _is_current(store):
        return
    with suppress(NotFound):  # Two orchestrators that are upgraded together need not outwait each other's last lease.
        await store.put_hint(leases.lease_key(peer), leases.released(await store.get(leases.lease_key(peer))))
    watch, now, has_told = _LeaseWatch(store, limits), asyncio.get_running_loop().time, False
    tell_at = now() + (_LEAST_LEASES + 1) * limits.lease_s
    async with AsyncExitStack() as stack:
        # Another orchestrator of this version may be faster, and then renews its lease too.
        while (holders := await watch.holders()) and not await _is_current(store):
            if not has_told and now() > tell_at:
                await stack.enter_async_context(waiting(_reason(holders)))
                has_told = True
            await asyncio.sleep(limits.lease_s / _POLLS_PER_LEASE)
    await raise_format(store)


async def _is_current(store: Store) -> bool:
    return bool((await read_identity(store))["format"] == STORE_FORMAT)


def _reason(holders: list[leases.HeldLease]) -> str:
    addresses = ", ".join(address for lease in holders for address in lease.addresses)
    return (
        f"this orchestrator waits to upgrade its store to format {STORE_FORMAT}, because an older one ({addresses}) holds a lease there. "
        f"Upgrade that one too, or end it: its lease then expires within {max(lease.duration_s for lease in holders):.0f} s"
    )


class _LeaseWatch:
    """Measures for how long each lease of a store has been unchanged. Clocks of different machines are never compared."""

    def __init__(self, store: Store, limits: Limits) -> None:
        self._store, self._least_s = store, _LEAST_LEASES * limits.lease_s
        self._first_seen_at: dict[bytes, float] = {}

    async def holders(self) -> list[leases.HeldLease]:
        """Returns the leases that have not expired."""
        now, known, held = asyncio.get_running_loop().time, self._first_seen_at, []
        self._first_seen_at = {}
        for key in await self._store.list(leases.PREFIX):
            asked_at, data = now(), await self._store.get(key)
            since = self._first_seen_at[data] = known.get(data, now())
            if (lease := leases.held(data, self._least_s)) is not None and asked_at < since + lease.duration_s:
                held.append(lease)
        return held
