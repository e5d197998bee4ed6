"""Delivers a standby's queue (:mod:`dcnr.session.standby`) to the store, which applies each entry once, however often it arrives."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from dcnr.protocol import messages as m
from dcnr.runtime.ports import Store
from dcnr.session.standby import FINDING, QUEUE, queue_key
from dcnr.store.mirror.objects import read
from dcnr.store.standby.remote import Call

_BATCH_ENTRIES = 100
"""Most queue entries in one call to the store."""
_BATCH_BYTES = 256 << 10
"""Size from which a call to the store takes no further queue entry: two seconds at 1 Mbit/s."""


async def of_people(mirror: Store) -> list[str]:
    """Returns the keys of the queued withdrawals and submissions, in the order of their delivery."""
    return [key for key in await mirror.list(QUEUE) if not key.startswith(queue_key(FINDING, ""))]


async def deliver(mirror: Store, call: Call, copied: Callable[[], Awaitable[object]] | None = None) -> None:
    """Delivers the entries that wait now. People's are only deleted after ``copied``, which waits until the mirror has their outcome, so
    they survive the loss of the store too. Findings come last, as the store may refuse one for long. Raises :class:`~dcnr.errors.DCNRError`."""
    keys, batch = await of_people(mirror), list[bytes]()
    for key in keys:
        if entry := await read(mirror, key):
            batch.append(entry)
        if key == keys[-1] or len(batch) >= _BATCH_ENTRIES or sum(map(len, batch)) >= _BATCH_BYTES:
            await call(m.DeliverQueue(entries=tuple(batch)))
            batch.clear()
    if keys and copied is not None:
        await copied()
    for key in keys:
        await mirror.delete(key)
    for key in await mirror.list(queue_key(FINDING, "")):
        await call(m.DeliverQueue(entries=(await mirror.get(key),)))
        await mirror.delete(key)
