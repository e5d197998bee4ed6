"""A replaced store's last task: it delivers what only it has to its successor, and deletes the texts and labels that were deleted there."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from itertools import batched

from dcnr.community.people import log as people
from dcnr.ids import sha256_of
from dcnr.model.graph import json_bytes
from dcnr.protocol import messages as m
from dcnr.protocol.session.standby import QUEUE
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.store.replication.objects import listed
from dcnr.runtime.store.standby import queue, set_aside
from dcnr.runtime.store.standby.changes import feed_of
from dcnr.runtime.store.standby.remote import Call


def is_handed_over(key: str) -> bool:
    """Whether a replaced store compares the object with this key: a decision, or the addition or deletion of a dataset."""
    return bool(feed_of(key)) or (key.startswith("datasets/") and set_aside.is_compared(key))


async def hand_over(store: Store, call: Call) -> int:
    """Returns the number of delivered entries. ``call`` reaches the successor. Raises :class:`~dcnr.errors.DCNRError`."""

    async def compare(hashes: Mapping[str, str]) -> Collection[str]:
        reply: m.StoreDifferences = await call(m.CompareStore(keys=tuple(hashes), sha256s=tuple(hashes.values())))
        return reply.keys

    await compare({})  # Nothing is read for an address at which another program answers.
    keys = await listed(store)
    lacked = await set_aside.lacking(store, [key for key in keys if is_handed_over(key)], compare)
    entries = list(map(json_bytes, await set_aside.entries_for(store, lacked)))
    # A standby whose takeover has lost may never have applied its queue.
    entries += [await store.get(key) for key in await store.list(QUEUE)]
    for batch in queue.in_batches(entries):
        await call(m.DeliverSetAside(entries=batch))
    texts = sorted(key for key in keys if key.startswith((*people.TEXT_PREFIXES, people.LABELS)))
    for text_keys in batched(texts, set_aside.COMPARED_KEYS, strict=False):
        tombstones = {key: people.tombstone_key(people.submission_of(key)) for key in text_keys}
        missing = set(await compare(dict.fromkeys(tombstones.values(), sha256_of(people.TOMBSTONE))))
        for key, tombstone in tombstones.items():
            if tombstone not in missing:
                await store.delete(key)
    for key in await store.list(QUEUE):
        await store.delete(key)
    return len(entries)
