"""Decides whether a store continues the history of a standby's mirror, and clears a mirror whose store was replaced."""

from __future__ import annotations

from dcnr.model.graph import json_bytes
from dcnr.people.log import SNAPSHOTS
from dcnr.runtime.ports import Store
from dcnr.session import release, standby
from dcnr.store.mirror import layout, markers
from dcnr.store.mirror.objects import first, listed, read

LOGS = ("community/excluded/", "people/directory/", "people/submissions/", "people/votes/", "releases/log/")
"""Key prefixes of the logs with a community's decisions."""
_REUSED = (release.WEIGHTS, "datasets/shards/")
"""Key prefixes of the large objects that every store has under the same keys."""


def has_replaced(stores: tuple[str, ...], copied: tuple[str, ...]) -> bool:
    """Whether the store with the lineage ``stores`` has replaced the one with the lineage ``copied``, as its successor or its sibling."""
    return stores[0] == copied[0] and stores != copied[: len(stores)]


async def lacking(store: Store, stores: tuple[str, ...], mirror: Store, copied: tuple[str, ...]) -> str:
    """Returns how a store has diverged from the mirror, as a phrase that follows "the store"; '' = it has not. A diverged store reuses the
    numbers of log entries that the mirror has, so a standby that followed it would miss the new entries."""
    if stores != copied:
        return "is not the one that this standby has copied"
    for prefix in LOGS:
        keys = await mirror.list(prefix)
        if not keys:
            continue
        newest = keys[-1]
        if await read(store, newest) != await mirror.get(newest):
            return f"lacks {newest}, which this standby has copied, as after a restore from a backup"
    return ""


async def claim(mirror: Store, url: str, stores: tuple[str, ...]) -> markers.PrimaryStore:
    """Makes a cleared mirror the copy of the store with this lineage."""
    await first(mirror, markers.SOURCE, json_bytes({"url": url, "stores": list(stores)}))
    return markers.PrimaryStore(url=url, stores=stores)


async def disown(mirror: Store) -> None:
    """Marks the mirror as the copy of no store, so that :func:`open_mirror` clears it, also after a crash."""
    await mirror.delete(markers.SOURCE)


async def open_mirror(mirror: Store) -> markers.PrimaryStore | None:
    """Returns the store that the mirror copies. If there is none, deletes what a former one has left, except the queue and large objects:
    its successor numbers its log entries anew."""
    if (source := await markers.source_of(mirror)) is None:
        for key in sorted(await listed(mirror, (*layout.LASTING, SNAPSHOTS, standby.RELEASE_LOG, markers.COPIED))):
            if not key.startswith(_REUSED):
                await mirror.delete(key)
    return source
