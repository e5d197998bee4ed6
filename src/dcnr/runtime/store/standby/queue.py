"""Delivers a standby's queue (:mod:`dcnr.protocol.session.standby`) to the store, which applies each entry once, however often it arrives."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator

from dcnr.errors import DCNRError, NoCapacity, Refused
from dcnr.protocol import messages as m
from dcnr.protocol.session.standby import ASIDE_QUEUE, FINDING, QUEUE, queue_key
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.store.replication.objects import read
from dcnr.runtime.store.standby.remote import Call

_BATCH_ENTRIES = 100
"""Most queue entries in one call to the store."""
_BATCH_BYTES = 256 << 10
"""Size from which a call to the store takes no further queue entry: two seconds at 1 Mbit/s."""


def in_batches(entries: Iterable[bytes]) -> Iterator[tuple[bytes, ...]]:
    batch: list[bytes] = []
    for entry in entries:
        batch.append(entry)
        if len(batch) >= _BATCH_ENTRIES or sum(map(len, batch)) >= _BATCH_BYTES:
            yield tuple(batch)
            batch.clear()
    if batch:
        yield tuple(batch)


async def of_people(mirror: Store) -> list[str]:
    """Returns the keys of the queued withdrawals and submissions, in the order of their delivery."""
    others = queue_key(ASIDE_QUEUE, ""), queue_key(FINDING, "")
    return [key for key in await mirror.list(QUEUE) if not key.startswith(others)]


async def deliver(mirror: Store, call: Call, copied: Callable[[], Awaitable[object]] | None = None) -> None:
    """Delivers the entries that wait now. People's are only deleted after ``copied``, which waits until the mirror has their outcome, so
    they survive the loss of the store too. Findings come last, as the store may refuse one for long. Raises :class:`~dcnr.errors.DCNRError`."""
    refusals: list[DCNRError] = []

    async def send(keys: list[str], request: type[m.DeliverQueue | m.DeliverSetAside]) -> None:
        sent = 0
        try:
            while some := keys[sent : sent + _BATCH_ENTRIES]:
                entries = [await read(mirror, key) for key in some]
                for batch in in_batches(filter(None, entries)):
                    await call(request(entries=batch))
                sent += len(some)
        except (Refused, NoCapacity) as error:  # The standby is refused, or too many decisions wait.
            refusals.append(error)
        if sent and copied is not None:
            await copied()
        for key in keys[:sent]:
            await mirror.delete(key)

    await send(await mirror.list(queue_key(ASIDE_QUEUE, "")), m.DeliverSetAside)
    await send(await of_people(mirror), m.DeliverQueue)
    for key in await mirror.list(queue_key(FINDING, "")):
        await call(m.DeliverQueue(entries=(await mirror.get(key),)))
        await mirror.delete(key)
    if refusals:
        raise refusals[0]
