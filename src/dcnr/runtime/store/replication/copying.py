"""Brings a mirror up to date, in an order that allows a failover at any moment: an object is copied after those that it references.

Nothing is deleted from a mirror merely because the store lacks it, which is also how the loss of a store begins. The store must say that it
was deleted. Several orchestrators may copy at the same time.
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field

from dcnr.base.limits import LIMITS, Limits
from dcnr.community.people.log import LABELS, SNAPSHOTS, TEXT_PREFIXES, submission_of, tombstone_key
from dcnr.documents.encoder_pieces import DELETED_ENCODERS, ENCODERS
from dcnr.errors import CorruptObject, NoCapacity, NotFound, ProtocolError
from dcnr.ids import SessionId, Sha256
from dcnr.protocol.session import release
from dcnr.protocol.session.lineage import IDENTITY_KEY
from dcnr.protocol.session.log import Base, log_prefix, manifest_key, objects_prefix, record_key
from dcnr.protocol.session.record import Record
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.store.replication import layout, objects
from dcnr.runtime.store.replication.logs import ReplayedLog, states
from dcnr.runtime.store.replication.markers import still_a_mirror

CHECKPOINTS_KEPT = 2
"""A checkpoint is deleted from the mirror when so many newer ones are complete there."""
_TRIMMED_KEPT = 10_000
"""Newest entries of the ledger, and of each orchestrator's log of audit choices, that the mirror keeps after the store has trimmed them."""


class Damaged(Exception):
    """An object of the store is missing or damaged, so that the objects that reference it cannot be copied."""


@dataclass(slots=True)
class _SessionCopy:
    """Replication state of a session's log: as the store has it, as the mirror has it, and the entries between both."""

    stored: ReplayedLog
    copied: ReplayedLog
    waiting: deque[bytes] = field(default_factory=deque)


@dataclass(eq=False, repr=False)
class Copier:
    """Copies the objects under ``prefixes``, except ``without``, to the mirror in rounds. After an exception, a new copier is needed.
    ``hold`` is called with the step of a checkpoint that should not be dropped while it is copied, and with 0 afterwards."""

    store: Store
    mirror: Store
    prefixes: tuple[str, ...]
    hold: Callable[[SessionId, int], None]
    _: KW_ONLY
    without: tuple[str, ...] = ()
    limits: Limits = LIMITS
    dispensable: tuple[str, ...] = (SNAPSHOTS,)
    """Key prefixes of the objects without which a mirror counts as complete, if they are damaged in the store."""

    def __post_init__(self) -> None:
        self._listed: set[str] = set()
        self._mirrored: set[str] | None = None
        self._sessions: dict[SessionId, _SessionCopy] = {}
        self._problems: list[str] = []
        self._releases = release.Releases()
        self._release_entries = 0
        self._evidence: list[tuple[str, int]] = []
        """Id and size in bytes of each piece of audit evidence in the mirror's index, the newest last, to apply the retention limits."""
        self._manifests: dict[tuple[SessionId, Sha256], frozenset[str]] = {}
        """Cache of the state objects that each checkpoint manifest references. Every round needs them several times."""
        self.copied_bytes = 0

    @property
    def mirrored(self) -> set[str]:
        """The keys that the mirror has."""
        assert self._mirrored is not None
        return self._mirrored

    def forget(self) -> None:
        """Drop the cached listing of the mirror, so that the next replication round lists it again: others may have changed it."""
        self._mirrored, self._manifests = None, {}

    async def listed(self) -> set[str]:
        """List the keys of the store that this copier is responsible for. Raises :class:`~dcnr.errors.StoreError`."""
        await self.store.size(IDENTITY_KEY)
        return await self._list(self.store)

    async def _list(self, store: Store) -> set[str]:
        return {key for key in await objects.listed(store, self.prefixes) if not key.startswith(self.without)}

    async def round(self, keys: set[str]) -> list[str]:
        """Copy the store's ``keys`` to the mirror. Returns why it is still incomplete. Raises ``StoreError`` and ``ContinuedElsewhere``."""
        await still_a_mirror(self.mirror)
        self._listed, self._problems = keys, []
        if self._mirrored is None:
            self._mirrored = await self._list(self.mirror)
        withdrawn = layout.withdrawn_texts(keys)
        await self._delete(withdrawn & self.mirrored)
        try:
            for key in layout.roots(keys - self.mirrored - withdrawn):
                await self._try(key)
            await self._known_releases()
        except NoCapacity as error:  # The deletions below may make room.
            self._problems.append(str(error))
        copies = layout.sessions_in(self.mirrored)
        for session, own in sorted(layout.sessions_in(keys).items()):
            try:
                await self._session(session, own, copies.get(session, set()))
            except (Damaged, ProtocolError, NotFound, NoCapacity) as error:
                self._sessions.pop(session, None)
                self._problems.append(f"session {session[:12]}: {error}")
        with suppress(ProtocolError, NotFound):  # Nothing is deleted unless it is known what is still needed.
            await self._remove_deleted(keys)
            await self._remove_encoders(keys)
            await self._remove_evidence(keys)
        return list(dict.fromkeys(self._problems))

    # --- objects --------------------------------------------------------------------------------------------

    async def _try(self, key: str) -> None:
        """Copy an object to the mirror. A failure is recorded as a problem unless it is dispensable, or the store has deleted it meanwhile."""
        try:
            await self._copy(key)
        except Damaged as error:
            if not key.startswith(self.dispensable) and await objects.exists(self.store, key):
                self._problems.append(str(error))

    async def _copy(self, key: str) -> None:
        """Copy an object to the mirror, after any missing predecessors if its key is numbered like a log's. Raises :class:`Damaged`."""
        series = [key]
        while (earlier := layout.before(series[-1])) and earlier not in self.mirrored:
            series.append(earlier)  # A list may lack new objects.
        for each in reversed(series):
            if not self._has(each):
                await self._copy_one(each)

    async def _copy_one(self, key: str) -> None:
        try:
            if layout.names_others(key):
                for other, needed in layout.named(key, await self.store.get(key)).items():
                    await (self._copy(other) if needed else self._try(other))
            if layout.hash_in(key) is None:
                await still_a_mirror(self.mirror)
            self.copied_bytes += await objects.copy(self.store, key, self.mirror)
            self.mirrored.add(key)
            # Another orchestrator may have copied the text since this one has listed the mirror.
            await self._delete(layout.withdrawn_texts([key]))
            is_deletable = key.startswith((*TEXT_PREFIXES, LABELS, layout.EVIDENCE))
            if is_deletable and await objects.exists(self.mirror, tombstone_key(submission_of(key))):
                await self._delete([key])  # A standby's change feed has brought the withdrawal meanwhile.
        except NotFound:
            if not (shared := release.shared_key(key)) or not await objects.exists(self.store, shared):
                raise Damaged(f"{key} is missing in the store") from None
            await self._copy(shared)
        except (CorruptObject, ProtocolError) as error:
            raise Damaged(f"{key} is damaged in the store") from error

    def _has(self, key: str) -> bool:
        """Whether the mirror has an object. A release's equal weights, which may be deleted, count only if the store lacks ``key`` too."""
        return key in self.mirrored or (key not in self._listed and release.shared_key(key) in self.mirrored)

    async def _delete(self, keys: Collection[str]) -> None:
        for key in sorted(keys):
            await still_a_mirror(self.mirror)
            await self.mirror.delete(key)
            self.mirrored.discard(key)

    # --- sessions -------------------------------------------------------------------------------------------

    async def _session(self, id: SessionId, stored: set[str], copied: set[str]) -> None:
        """Replicate one session, whose keys are ``stored`` in the store and ``copied`` in the mirror. Raises :class:`Damaged`."""
        logged = {key for key in stored if key.startswith(log_prefix(id)) or key == record_key(id)}
        running = id in self._sessions and self._sessions[id].stored.state.status == "running"
        if not running and (not logged or logged <= copied <= stored):
            self._sessions.pop(id, None)
            return
        session = self._sessions.setdefault(id, _SessionCopy(ReplayedLog(id), ReplayedLog(id)))
        session.waiting += await session.stored.read(self.store)
        if session.stored.next_key in copied:
            raise Damaged(f"{session.stored.next_key} is missing in the store")
        if session.stored.state.status == "deleted":
            await self._entries(session, session.stored.state.last)
            await self._delete([key for key in copied if not key.startswith(log_prefix(id))])
            return
        await self._copy(record_key(id))
        init = Record.from_bytes(await self.mirror.get(record_key(id))).init
        initial = None if init is None else init.manifest
        await self._checkpoint(id, initial)
        last = session.stored.state.last
        # The newest comes first: a slow mirror may not get the others before they are dropped.
        lacks = [(commit, await self._commit(id, commit)) for commit in reversed(session.stored.state.commits)]
        if any(reason for _, reason in lacks):
            session.waiting += await session.stored.read(self.store)
        for number, (commit, reason) in enumerate(lacks):
            if reason and commit in session.stored.state.commits:
                self._problems.append(f"session {id[:12]}: {reason}")
            elif reason and number == 0:
                self._problems.append(f"session {id[:12]}: a checkpoint was dropped before it was copied")
        await self._entries(session, last)
        await self._prune(session, initial)

    async def _commit(self, id: SessionId, commit: Base) -> str:
        """Copy a checkpoint to the mirror, asking the orchestrator not to drop it meanwhile. Returns why that failed, or ''."""
        try:
            if await self._complete(id, commit) is None:
                self.hold(id, commit.step)
                try:
                    await self._checkpoint(id, commit.manifest)
                finally:
                    self.hold(id, 0)
        except Damaged as error:
            return str(error)
        return ""

    async def _checkpoint(self, id: SessionId, manifest: Sha256 | None) -> None:
        """Copy a checkpoint's manifest and VNode states from the store to its mirror. Raises :class:`Damaged`."""
        if manifest is not None:
            await self._copy(manifest_key(id, manifest))
            for key in sorted(await self._states(id, manifest)):
                await self._copy(key)

    async def _states(self, id: SessionId, manifest: Sha256) -> frozenset[str]:
        if (id, manifest) not in self._manifests:
            self._manifests[id, manifest] = await states(self.mirror, id, manifest)
        return self._manifests[id, manifest]

    async def _complete(self, id: SessionId, commit: Base) -> frozenset[str] | None:
        """Returns the state objects of a committed checkpoint, if the mirror has all of them."""
        if commit.manifest is None or manifest_key(id, commit.manifest) not in self.mirrored:
            return None
        keys = await self._states(id, commit.manifest)
        return keys if all(map(self._has, keys)) else None

    async def _entries(self, session: _SessionCopy, last: int) -> None:
        """Copy a session's log to the mirror up to index ``last``, stopping before a live checkpoint that is incomplete there."""
        id, now = session.stored.session, session.stored.state
        needed = {} if now.status == "deleted" else {commit.manifest: commit for commit in now.commits}
        while session.copied.state.last < last:
            key, data, after = session.copied.next_key, session.waiting[0], session.copied.fork()
            manifest = after.take(data)
            if key not in self.mirrored:
                if manifest in needed and await self._complete(id, needed[manifest]) is None:
                    return
                if manifest is not None:  # It has the losses of its steps.
                    await self._try(manifest_key(id, manifest))
                await still_a_mirror(self.mirror)
                await objects.first(self.mirror, key, data)
                self.mirrored.add(key)
                self.copied_bytes += len(data)
            elif after.next_key not in self.mirrored and await self.mirror.get(key) != data:
                raise Damaged(f"{key} is different from its copy")  # The store has lost entries, and went on.
            session.copied = after
            session.waiting.popleft()

    async def _prune(self, session: _SessionCopy, initial: Sha256 | None) -> None:
        """Delete the objects of dropped checkpoints from the mirror, if newer ones are complete."""
        id = session.stored.session
        unused = {key for key in self.mirrored if key.startswith(objects_prefix(id))}
        used = (initial, *(c.manifest for log in (session.stored, session.copied) for c in log.state.commits))
        for manifest in dict.fromkeys(used):
            if manifest is not None and manifest_key(id, manifest) in self.mirrored:
                unused -= await self._states(id, manifest)
        complete = 0
        for commit in reversed(session.copied.valid):
            if not unused or complete == CHECKPOINTS_KEPT:
                break
            if (keys := await self._complete(id, commit)) is not None:
                unused -= keys
                complete += 1
        await self._delete(unused)

    # --- releases, and other things that were deleted -------------------------------------------------------

    async def _known_releases(self) -> None:
        """Retry copying the releases in the mirror's log: some may have been damaged in the store when their log entries were copied."""
        while (entry := release.entry_key(self._release_entries + 1)) in self.mirrored:
            self._releases.take(await self.mirror.get(entry))
            self._release_entries += 1
        for id in self._releases.known:
            await self._try(release.description_key(id))

    async def _remove_deleted(self, keys: set[str]) -> None:
        """Propagate deletions to the mirror: of datasets, releases, and old entries of the ledger and of the logs of audit choices."""
        noted = layout.deleted_datasets(keys)
        gone = [key for key in sorted(noted & self.mirrored - keys) if not await objects.exists(self.store, key)]
        # A stored log may delete the base of an adapter.
        deleted = (id for id in self._releases.deleted if not self._releases.adapters_of(id))
        gone += self.mirrored.intersection(map(release.description_key, deleted))
        if gone:
            parts = await self._named(filter(layout.names_others, gone))
            await self._delete(gone)
            parts -= await self._named(key for key in self.mirrored if layout.hash_in(key) and layout.names_others(key))
            await self._delete([key for key in parts if not key.endswith(".json")])  # Tokenizers and models stay.
        records = self.mirrored.intersection(map(release.training_key, self._releases.deleted)) - keys
        await self._delete(records)  # One that the store still has may be of a release that is being added again.
        await self._delete([key for key in self.mirrored - keys if key.startswith(SNAPSHOTS)])  # They are only caches.
        series: dict[str, list[str]] = {}
        for key in sorted(key for key in self.mirrored if key.startswith(layout.SERIES)):
            series.setdefault(key.rpartition("/")[0], []).append(key)
        await self._delete([key for each in series.values() for key in each[:-_TRIMMED_KEPT] if key not in keys])

    async def _remove_encoders(self, keys: set[str]) -> None:
        """Delete the pieces of encoders that the store lacks, if a tombstone names them."""
        if lacking := {key for key in self.mirrored - keys if key.startswith(ENCODERS)}:
            for tombstone in sorted(key for key in self.mirrored if key.startswith(DELETED_ENCODERS)):
                with suppress(ValueError, TypeError):
                    named = json.loads(await self.mirror.get(tombstone))
                    await self._delete(lacking.intersection(named, self.mirrored))

    async def _remove_evidence(self, keys: set[str]) -> None:
        """Delete the evidence that the store lacks, if the retention limits explain that (:mod:`dcnr.orchestrator.audit.evidence`)."""
        while (entry := f"{layout.EVIDENCE}{len(self._evidence) + 1:020d}") in self.mirrored:
            try:
                id, size_bytes = json.loads(await self.mirror.get(entry))
                self._evidence.append((str(id), int(size_bytes)))
            except (ValueError, TypeError):
                self._evidence.append(("", 0))
        old, total = set(), 0
        for count, (id, size_bytes) in enumerate(reversed(self._evidence), 1):
            total += size_bytes
            if count > self.limits.evidence_most or total > self.limits.evidence_bytes:
                old.add(f"{layout.EVIDENCE}{id}")
        await self._delete([key for key in self.mirrored - keys if key.rpartition("/")[0] in old])

    async def _named(self, keys: Iterable[str]) -> set[str]:
        return {other for key in sorted(keys) for other in layout.named(key, await self.mirror.get(key))}
