"""Delivers a standby's queue (:mod:`dcnr.session.standby`) to the store, which applies each entry once, however often it arrives."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from dcnr.protocol import messages as m
from dcnr.runtime.ports import Store
from dcnr.session.standby import QUEUE
from dcnr.store.mirror.objects import read
from dcnr.store.standby.remote import Call

_ENTRIES, _BYTES = 100, 256 << 10
"""Size from which a delivery takes no further entry: two seconds at 1 Mbit/s."""


async def deliver(mirror: Store, call: Call, copied: Callable[[], Awaitable[bool]] | None = None) -> None:
    """Delivers all entries. They are only deleted when ``copied`` says that the mirror has their outcome, so they survive the loss of the
    store too. Raises :class:`~dcnr.errors.DCNRError`."""
    while keys := (await mirror.list(QUEUE))[:_ENTRIES]:
        entries: dict[str, bytes] = {}
        for key in keys:
            if sum(map(len, entries.values())) < _BYTES and (data := await read(mirror, key)) is not None:
                entries[key] = data
        await call(m.DeliverQueue(entries=tuple(entries.values())))
        if copied is not None and not await copied():
            return
        for key in entries:
            await mirror.delete(key)
