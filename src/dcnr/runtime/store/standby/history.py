"""Decides whether a store continues the history of a standby's mirror, and makes the mirror that of a store which does not."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress

from dcnr.community.people.log import SNAPSHOTS, Entry
from dcnr.community.people.set_aside import SetAside
from dcnr.errors import NotFound, ProtocolError
from dcnr.ids import SessionId
from dcnr.model.graph import json_bytes
from dcnr.protocol.session import log as session_log
from dcnr.protocol.session import standby
from dcnr.protocol.session.record import Record
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.store.replication import layout, markers
from dcnr.runtime.store.replication.objects import copy, first, listed, read
from dcnr.runtime.store.standby import set_aside
from dcnr.runtime.store.standby.remote import RemoteStore
from dcnr.runtime.store.standby.served import ServedMirror

LOGS = ("community/excluded/", "people/directory/", "people/submissions/", "people/votes/", "releases/log/")
"""Key prefixes of the logs with a community's decisions."""
_OTHER_LOGS = ("charter/", "community/certificates/", SetAside.prefix())


def has_replaced(stores: tuple[str, ...], copied: tuple[str, ...]) -> bool:
    """Whether the store with the lineage ``stores`` has replaced the one with the lineage ``copied``, as its successor or its sibling."""
    return stores[0] == copied[0] and stores != copied[: len(stores)]


async def is_rolled_back(store: Store, mirror: Store) -> bool:
    """Whether a store lacks the newest entry of one of its mirror's logs, as after a restore of its files. It then reuses the numbers of
    entries that the mirror has, so a standby that just followed it would miss the new ones."""
    for prefix in (*LOGS, *_OTHER_LOGS):
        keys = await mirror.list(prefix)
        if keys and await read(store, keys[-1]) != await mirror.get(keys[-1]):
            return True
    served = ServedMirror(mirror)
    await served.open()  # It may have promotions that the mirror's own release log lacks.
    newest = max(served.release_log, default="")
    return bool(newest) and await read(store, newest) != served.release_log[newest]


async def contradicts(other: Store, mirror: Store) -> bool:
    """Whether another standby's copy and a mirror differ in the newest entry of a log that both have. Then the store was rolled back
    between the two copies, and the other's later entries do not continue the mirror's."""
    for prefix in (*LOGS, *_OTHER_LOGS):
        newest = max(set(await mirror.list(prefix)).intersection(await other.list(prefix)), default="")
        if newest and await other.get(newest) != await mirror.get(newest):
            return True
    served = ServedMirror(mirror)
    await served.open()
    newest = max(served.release_log, default="")
    return bool(newest) and await read(other, newest) not in (None, served.release_log[newest])


async def claim(mirror: Store, url: str, stores: tuple[str, ...]) -> markers.PrimaryStore:
    """Makes a mirror the copy of the store with this lineage. It must have nothing that contradicts that store."""
    await mirror.delete(markers.SOURCE)
    await first(mirror, markers.SOURCE, json_bytes({"url": url, "stores": list(stores)}))
    return markers.PrimaryStore(url=url, stores=stores)


async def rebase(mirror: Store, successor: RemoteStore, stamp: str) -> int:
    """Sets aside what the successor lacks, so that the mirror can follow it: the objects go to a folder named ``stamp``, and the entries
    that deliver them to the queue. What both have stays, and so do texts and weights. It may be repeated after a crash.

    Returns the number of queued entries. Raises :class:`~dcnr.errors.DCNRError`.
    """

    async def compare(hashes: Mapping[str, str]) -> Collection[str]:
        successor.expect(hashes)
        return await set_aside.differing(successor, hashes)

    served, folder = ServedMirror(mirror), f"{standby.ASIDE}{stamp}/"
    await served.open()
    keys = await listed(mirror) | served.release_log.keys()
    lacked = await set_aside.lacking(served, list(filter(set_aside.is_compared, keys)), compare)
    entries, obsolete = await set_aside.entries_for(served, lacked), list[str]()
    for session, own in sorted(layout.sessions_in(keys).items()):
        # The log goes last, by which a repetition recognizes the session.
        ordered = sorted(own, key=lambda key: (not key.startswith(session_log.log_prefix(session)), key))
        newest = max((key for key in own if key.startswith(session_log.log_prefix(session))), default="")
        if not newest:  # Nothing of it was computed, or its copy has only begun.
            obsolete += ordered
            continue
        if not await compare({newest: await mirror.sha256(newest)}):
            continue
        if await _continues(successor, session, newest):
            obsolete += ordered
        else:
            lacked += ordered
            entries.append(await _kept_session(mirror, session, folder))
    for number, entry in enumerate(entries):
        await first(mirror, standby.queue_key(standby.ASIDE_QUEUE, f"{stamp}-{number:09d}"), json_bytes(entry))
        if entry["do"] == standby.REFUSE:
            await first(mirror, f"{standby.BLOCKED}{entry['key_sha256']}", b"")
    for key in (*await mirror.list(SNAPSHOTS), markers.COPIED, *reversed(obsolete)):
        await mirror.delete(key)
    for key in reversed(lacked):  # Each log stays a prefix of itself.
        if key in served.release_log:
            await first(mirror, folder + key, served.release_log[key])
            await served.show(list(served.release_log.values())[:-1])
        else:
            await copy(mirror, key, mirror, folder + key)
        await mirror.delete(key)
    return len(entries)


async def _continues(successor: Store, session: SessionId, newest: str) -> bool:
    """Whether the successor has continued a session under a new id, after the log entry with the key ``newest``."""
    with suppress(NotFound, ProtocolError):
        closing = session_log.Entry.from_bytes(await successor.get(markers.closing_key(session)))
        return newest < session_log.log_key(session, closing.index)
    return False


async def _kept_session(mirror: Store, session: SessionId, folder: str) -> Entry:
    name: str = session[:12]
    with suppress(NotFound, ProtocolError):
        name = Record.from_bytes(await mirror.get(session_log.record_key(session))).name or name
    return set_aside.as_decision({"log": "sessions", "do": "keep", "name": name, "folder": f"store/{folder}"})
