"""Finds missing and damaged objects of a store, and repairs them from another store with the same objects."""

from __future__ import annotations

import json
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from dcnr.errors import NotFound, ProtocolError
from dcnr.ids import SessionId, Sha256, sha256_of
from dcnr.protocol.session import release
from dcnr.protocol.session.log import log_prefix, manifest_key, record_key
from dcnr.protocol.session.record import Record
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.store.replication import layout, markers
from dcnr.runtime.store.replication.logs import ReplayedLog, states
from dcnr.runtime.store.replication.objects import copy, exists, listed, read

MISSING, DAMAGED, DIFFERENT = "missing", "damaged", "different from its copy"


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """A missing, damaged or diverged object of a store. ``has_copy``: the other store has an undamaged copy."""

    key: str
    problem: str
    has_copy: bool = False
    part_of: str = ""
    """If the object belongs to the base of an adapter release: both, in words."""


async def check(
    store: Store, other: Store | None, *, hashes: bool = True, skip: Collection[SessionId] = ()
) -> list[Finding]:
    """Find the missing and damaged objects of a store, which may be in use. ``other``: its mirror, or the store that it mirrors.
    ``hashes``: verify all bytes. ``skip``: sessions to ignore."""
    sound: set[str] = set()
    suspects = await _Walk(store, other, sound, hashes).run(skip)
    # What was deleted on purpose meanwhile is not needed any more in a second walk.
    again = await _Walk(store, other, sound, hashes).run(skip) if suspects else {}
    return [finding for key, finding in again.items() if key in suspects]


async def repair(store: Store, other: Store, findings: Sequence[Finding]) -> None:
    """Restore the objects of which the other store has a copy. Raises :class:`~dcnr.errors.StoreError`."""
    for finding in findings:
        if finding.has_copy:
            if finding.problem == DAMAGED:
                await store.delete(finding.key)
            await copy(other, finding.key, store)


class _Walk:
    """One integrity scan of all objects that a store should have. ``sound``: keys of large objects that an earlier scan found intact."""

    def __init__(self, store: Store, other: Store | None, sound: set[str], hashes: bool) -> None:
        self._store = store
        self._other = other
        self._sound = sound
        self._hashes = hashes
        self._seen: set[str] = set()
        self._findings: dict[str, Finding] = {}

    async def run(self, skip: Collection[SessionId]) -> dict[str, Finding]:
        keys = await listed(self._store)
        if self._other is not None and not await markers.is_mirror(self._store):
            deleted = layout.deleted_datasets(keys)
            keys |= {key for key in await listed(self._other) - deleted if not key.startswith(layout.TRIMMED)}
        keys -= layout.withdrawn_texts(keys)
        releases = release.Releases()
        for key in layout.roots(keys):
            earlier = key
            while (earlier := layout.before(earlier)) and earlier not in self._seen:
                await self._object(earlier)
            if (data := await self._object(key)) is not None and key.startswith("releases/log/"):
                with suppress(ProtocolError):
                    releases.take(data)
        for id in releases.known:
            await self._object(release.description_key(id))
        for id in releases.known if self._findings else ():
            await self._name_base(id)
        for session, own in sorted(layout.sessions_in(keys).items()):
            if session not in skip:
                await self._session(session, own)
        return self._findings

    async def _name_base(self, id: str) -> None:
        """If release ``id`` is an adapter, says so in the findings about its base's description and weights."""
        with suppress(ProtocolError):
            adapter = release.Release.from_bytes(await read(self._store, release.description_key(id)) or b"")
            shared = (one for vnode, one in adapter.weights.items() if vnode not in adapter.adapters)
            keys = {release.description_key(adapter.base_id), *(release.weights_key(one.sha256) for one in shared)}
            for key in keys & self._findings.keys() if adapter.base_id else ():
                name = str(adapter.origin.get("base_name"))
                part_of = f"release {name!r}, the base of the adapter {adapter.name!r}"
                self._findings[key] = replace(self._findings[key], part_of=part_of)

    def _note(self, key: str, problem: str, *, has_copy: bool) -> None:
        self._findings[key] = Finding(key=key, problem=problem, has_copy=has_copy)

    async def _object(self, key: str) -> bytes | None:
        """Check a store object, and those that it references, for loss and damage. Returns a small one's good bytes from either store."""
        if key in self._seen:
            return None
        self._seen.add(key)
        if key.endswith(layout.LARGE) or key.startswith(layout.EVIDENCE):
            await self._large(key)
            return None
        own = await read(self._store, key)
        copied = None if self._other is None else await read(self._other, key)
        copied = copied if copied is not None and _readable(key, copied) else None
        data = own if own is not None and _readable(key, own) else copied
        if data is None or data is not own:
            self._note(key, MISSING if own is None else DAMAGED, has_copy=data is not None)
        elif copied not in (None, own):
            self._note(key, DIFFERENT, has_copy=False)
        if data is not None and layout.names_others(key):
            for other, needed in layout.named(key, data).items():
                if needed:
                    await self._object(other)
        return data

    async def _large(self, key: str) -> None:
        if key in self._sound:
            return
        problem = await self._problem(self._store, key)
        shared = release.shared_key(key) if problem == MISSING else ""
        for store in filter(None, (self._store, self._other) if shared else ()):
            if await exists(store, shared):
                await self._object(shared)
                return
        if problem:
            self._note(key, problem, has_copy=self._other is not None and not await self._problem(self._other, key))
        else:
            self._sound.add(key)

    async def _problem(self, store: Store, key: str) -> str:
        try:
            await store.size(key)
            expected = layout.hash_in(key) if self._hashes else None
            return DAMAGED if expected is not None and await store.sha256(key) != expected else ""
        except NotFound:
            return MISSING

    async def _session(self, id: SessionId, keys: set[str]) -> None:
        last = max((key for key in keys if key.startswith(log_prefix(id))), default="")
        log = ReplayedLog(id)
        while (key := log.next_key) <= last or await exists(self._store, key):
            if (data := await self._entry(log)) is None:
                return  # It is unknown which checkpoints are needed.
            log.take(data)
        if log.state.status == "deleted" or not (last or record_key(id) in keys):
            return
        data = await self._object(record_key(id))
        init = None if data is None else Record.from_bytes(data).init
        # Older manifests have the losses of their steps.
        for manifest in dict.fromkeys(commit.manifest for commit in log.valid):
            if manifest is not None:
                await self._object(manifest_key(id, manifest))
        for manifest in (None if init is None else init.manifest, *(commit.manifest for commit in log.state.commits)):
            for key in sorted(await self._states(id, manifest)):
                await self._object(key)

    async def _entry(self, log: ReplayedLog) -> bytes | None:
        """Returns the next valid entry of a session's log, from either store."""
        key = log.next_key

        def fits(data: bytes | None) -> bytes | None:
            with suppress(ProtocolError):
                log.fork().take(data or b"")
                return data
            return None

        own = await read(self._store, key)
        copied = None if self._other is None else fits(await read(self._other, key))
        if fits(own) is None:
            self._note(key, MISSING if own is None else DAMAGED, has_copy=copied is not None)
            return copied
        if copied not in (None, own):
            self._note(key, DIFFERENT, has_copy=False)
        return own

    async def _states(self, id: SessionId, manifest: Sha256 | None) -> frozenset[str]:
        for store in filter(None, (self._store, self._other)):
            with suppress(NotFound, ProtocolError):
                return await states(store, id, manifest)
        return frozenset()


def _readable(key: str, data: bytes) -> bool:
    """Whether a small store object looks undamaged: not empty, with the hash in its key if that has one, and parsable."""
    expected = layout.hash_in(key)
    if expected is not None and sha256_of(data) != expected:
        return False
    try:
        if layout.names_others(key):
            layout.named(key, data)
        elif expected is None and not key.startswith(("community/members/", "community/invites/")):
            json.loads(data)
    except (ProtocolError, ValueError, RecursionError):
        return False
    return bool(data)
