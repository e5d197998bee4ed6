"""Compares a store that was lost and found again with its mirror, which has replaced it meanwhile."""

from __future__ import annotations

from contextlib import suppress

from dcnr.errors import DCNRError
from dcnr.model.recipe import dataset
from dcnr.protocol.session import release
from dcnr.protocol.session.lineage import Lineage
from dcnr.protocol.session.log import record_key
from dcnr.protocol.session.record import Record
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.store.replication import layout, markers
from dcnr.runtime.store.replication.logs import ReplayedLog
from dcnr.runtime.store.replication.objects import listed


async def differences(one: Store, other: Store) -> dict[str, tuple[str, str]]:
    """Returns the items (sessions, datasets, members and so on) that differ, each with its state in both stores; '' = absent."""
    first, second = await _contents(one), await _contents(other)
    pairs = {what: (first.get(what, ""), second.get(what, "")) for what in sorted({*first, *second})}
    return {what: both for what, both in pairs.items() if both[0] != both[1]}


async def _contents(store: Store) -> dict[str, str]:
    """Describes each session, dataset, release, member and charter of a store, for comparison. Sessions go by their pre-failover ids."""
    lineage, items, releases = Lineage(stores=await markers.stores_of(store)), {}, release.Releases()
    keys = sorted(await listed(store))
    for key in keys:
        with suppress(DCNRError):  # `dcnr store check` reports what cannot be read.
            if key.startswith("charter/"):
                items[f"charter {(await store.sha256(key))[:12]}"] = f"number {int(key.rpartition('/')[2])}"
            elif key.startswith("community/members/"):
                items[f"member {key.rpartition('/')[2]}"] = "joined"
            elif key.startswith("community/excluded/"):
                items[f"exclusion {(await store.get(key)).decode(errors='replace')}"] = "decided"
            elif key.endswith("/manifest.json"):
                described = dataset.Manifest.from_bytes(await store.get(key))
                items[f"dataset {described.id[:12]}"] = described.name
            elif key.startswith("releases/log/"):
                releases.take(await store.get(key))
    for id in releases.known:
        with suppress(DCNRError):
            items[f"release {id[:12]}"] = release.Release.from_bytes(await store.get(release.description_key(id))).name
    for session in layout.sessions_in(keys):
        with suppress(DCNRError):
            record, log = Record.from_bytes(await store.get(record_key(session))), ReplayedLog(session)
            await log.read(store)
            first, name = [session, *lineage.former_ids(record)][-1], f" ({record.name})" if record.name else ""
            items[f"session {first[:12]}{name}"] = f"{log.state.status}, checkpoint of step {log.state.newest().step}"
    return items
