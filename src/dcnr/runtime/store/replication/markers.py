"""Marker objects that link a store and its mirror, and record a failover ("continuation"). They are never copied.

::

    lineage/mirrors/<20 digits>    in a store: the URL of its mirror; the newest counts, and an empty one means none
    lineage/superseded.json        in a store: it was continued elsewhere
    lineage/source.json            in a mirror: the URL of its store, and the ids of that and of the stores before it
    lineage/copied                 in a mirror: the time at which it was last complete
    lineage/begun.json             in a mirror: it is being continued, or was, so its store must not be written
    lineage/closing/<session>      in a continued mirror: the entry with which a session continues
    lineage/continued.json         in a continued mirror: it is a store, in which these sessions have new ids
"""

from __future__ import annotations

import json
from dataclasses import dataclass

from dcnr.errors import CorruptObject, Refused, UsageError
from dcnr.model.graph import json_bytes
from dcnr.protocol.session.lineage import IDENTITY_KEY
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.store.replication.layout import LASTING
from dcnr.runtime.store.replication.objects import exists, first, listed, read, read_numbered

SOURCE = "lineage/source.json"
COPIED = "lineage/copied"
BEGUN = "lineage/begun.json"
CONTINUED = "lineage/continued.json"


class ContinuedElsewhere(Refused):
    """Raised when a store's mirror has been promoted in its place, so that the old store must not be written any more."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PrimaryStore:
    """The primary store that a mirror copies. ``stores``: its id and its predecessors', as in :class:`~dcnr.protocol.session.lineage.Lineage`."""

    url: str
    stores: tuple[str, ...]


async def source_of(mirror: Store) -> PrimaryStore | None:
    """Returns the primary store of a mirror; ``None`` = it has never been a mirror. Raises :class:`CorruptObject`."""
    data = await read(mirror, SOURCE)
    try:
        value = None if data is None else json.loads(data)
        return value and PrimaryStore(url=str(value["url"]), stores=tuple(map(str, value["stores"])))
    except (ValueError, TypeError, KeyError) as error:
        raise CorruptObject(f"{mirror.url}/{SOURCE} is damaged: {error}") from error


async def stores_of(store: Store) -> tuple[str, ...]:
    """Returns a store's failover chain: the ids of the stores that it has replaced as their mirror, oldest first, and then its own."""
    source = await source_of(store)
    return *(source.stores if source else ()), str(json.loads(await store.get(IDENTITY_KEY))["id"])


async def _mirrors(store: Store) -> list[str]:
    return [url.decode(errors="replace") for url in await read_numbered(store, _mirror_key)]


def closing_key(session: str) -> str:
    return f"lineage/closing/{session}"


def _mirror_key(number: int) -> str:
    return f"lineage/mirrors/{number:020d}"


async def mirror_of(store: Store) -> str:
    """Returns the URL of the store's mirror; '' = it has none."""
    return "".join((await _mirrors(store))[-1:])


async def remember(store: Store, url: str) -> None:
    """Record the URL of its mirror in the store."""
    while "".join((known := await _mirrors(store))[-1:]) != url:
        await first(store, _mirror_key(len(known) + 1), url.encode())


async def is_copy(mirror: Store, stores: tuple[str, ...]) -> bool:
    """Whether ``mirror`` mirrors the store with these ids. Raises :class:`ContinuedElsewhere` if it did and was promoted."""
    source = await source_of(mirror)
    if source is None or source.stores != stores:
        return False
    await still_a_mirror(mirror)
    return True


async def is_mirror(store: Store) -> bool:
    """Whether a store is the mirror of another, and has not been promoted."""
    return await exists(store, SOURCE) and not await exists(store, BEGUN)


async def still_a_mirror(mirror: Store) -> None:
    """Raise :class:`ContinuedElsewhere` if the mirror has been promoted to a store, or is being promoted."""
    if await exists(mirror, BEGUN):
        raise ContinuedElsewhere(f"{mirror.url} was continued as a store")


async def claim(mirror: Store, source: PrimaryStore) -> None:
    """Mark an empty store as the mirror of ``source``, unless it is already. Raises :class:`UsageError` and :class:`ContinuedElsewhere`."""
    if (await stores_of(mirror))[-1] == source.stores[-1]:
        raise UsageError(f"--mirror {mirror.url} is the store itself, or a backup of it: give an empty place")
    if await source_of(mirror) is None:
        used = await listed(mirror, (*LASTING, "lineage/"))
        # Another orchestrator of the same store may have been faster.
        if used and await source_of(mirror) is None:
            raise UsageError(f"--mirror {mirror.url} is a store with contents of its own: give an empty place")
        await first(mirror, SOURCE, json_bytes({"url": source.url, "stores": list(source.stores)}))
    if not await is_copy(mirror, source.stores):
        raise UsageError(
            f"--mirror {mirror.url} has the copy of another store. If that one is lost, continue it with --store {mirror.url} "
            "and a new mirror. Otherwise give an empty place"
        )
