"""Remembers in an orchestrator's home a store that has a mirror or was one, so that an empty store does not replace it unnoticed."""

from __future__ import annotations

import json

from dcnr.errors import UsageError
from dcnr.model.graph import json_bytes
from dcnr.protocol.session.lineage import Lineage
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.home.home import HomeFolder
from dcnr.runtime.store.replication import markers
from dcnr.runtime.store.replication.objects import listed

_KEY = "last-store.json"


async def remember(folder: HomeFolder, store: Store, lineage: Lineage) -> None:
    """Records the orchestrator's store in its home if that store has a mirror or was one, and otherwise deletes the record."""
    mirror = await markers.mirror_of(store)
    note = json_bytes({"url": store.url, "id": lineage.stores[-1], "mirror": mirror})
    if mirror or lineage.continued:
        folder.persist(_KEY, note)
    else:
        (folder.path / _KEY).unlink(missing_ok=True)


async def refuse_if_replaced(folder: HomeFolder, store: Store) -> None:
    """Raises :class:`UsageError` if the store is empty and not the one that the home remembers."""
    try:
        last = json.loads(folder.load(_KEY) or b"")
        url, identity, mirror = last["url"], last["id"], last["mirror"]
    except (ValueError, TypeError, KeyError):
        return
    if identity in await markers.stores_of(store) or await listed(store):
        return
    if url != store.url:
        advice = f"this orchestrator last used another one. Go on with --store {url}"
    elif mirror:
        advice = (
            f"the one that was there had a mirror. If it is lost, continue with --store {mirror} and a new --mirror"
        )
    else:
        return
    raise UsageError(f"store {store.url} is empty, but {advice}. To begin with an empty store, add --mirror none")
