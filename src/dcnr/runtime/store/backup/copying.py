"""Copies a store that is in use into a backup, and a backup into a new store."""

from __future__ import annotations

import hashlib
import shutil
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from dcnr.base.platform import files
from dcnr.base.platform.durable import PIECE_BYTES, open_file, sync_tree
from dcnr.base.sizes import mb
from dcnr.community.people.log import TOMBSTONES
from dcnr.errors import CorruptObject, NoCapacity, NotFound, ProtocolError
from dcnr.ids import SessionId, Sha256
from dcnr.protocol.session.log import record_key
from dcnr.protocol.session.record import Record
from dcnr.protocol.session.release import WEIGHTS, shared_key
from dcnr.runtime.driver.forwarding_store import ForwardingStore
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.store.backup.archive import PREFIXES, Archive, Description, Progress
from dcnr.runtime.store.opening import open_store
from dcnr.runtime.store.replication import layout, markers
from dcnr.runtime.store.replication.copying import Copier
from dcnr.runtime.store.replication.logs import ReplayedLog, states
from dcnr.runtime.store.replication.objects import copy, exists, listed

_DEPENDENT_LOGS = ("people/votes/", "people/submissions/", "people/directory/")
"""Key prefixes of the logs whose entries name people, texts, labels, datasets and releases that :mod:`~dcnr.runtime.store.replication.layout` does not know of."""
_CATCH_UP_ROUNDS = 5
"""Most rounds after the first. One more is needed if a withdrawal or a dropped checkpoint has disturbed the last."""
_FILE_BYTES = 4096
"""Disk space that a file takes beyond its size, at most."""


async def fill(source: Store, archive: Archive) -> list[str]:
    """Copies a store into a backup. The first round takes long, and the next one adds what has changed meanwhile. Returns why the
    backup is incomplete, as when a session drops its checkpoints faster than they are copied."""
    copier = Copier(source, archive, PREFIXES, lambda session, step: None)
    await copier.round(await _keys(source))
    for _ in range(_CATCH_UP_ROUNDS):
        withdrawn = await source.list(TOMBSTONES)
        # A listing is not atomic. These are listed first, so that the later listing has all that they name.
        entries = await listed(source, _DEPENDENT_LOGS)
        others = {key for key in await _keys(source) if not key.startswith(_DEPENDENT_LOGS)}
        problems = await copier.round(entries | others)
        if not problems and withdrawn == await source.list(TOMBSTONES):
            return []
    for key in sorted(layout.withdrawn_texts(await source.list(TOMBSTONES))):
        await archive.delete(key)
    return problems


async def add_running_sessions(mirror: Store, archive: Archive) -> list[SessionId]:
    """Adds the running sessions of a mirror to a backup as they are, and returns their ids. Their newest checkpoints may have been dropped
    before the mirror got them. That is no damage: a restore continues from an older one, which :func:`fill` would leave out."""
    running = []
    for session, keys in layout.sessions_in(await mirror.list("sessions/")).items():
        log = ReplayedLog(session)
        # A damaged session is left to ``fill``, which reports it.
        with suppress(ProtocolError, NotFound, CorruptObject):
            await log.read(mirror)
            if log.state.status == "running" and await _can_continue(mirror, log):
                for key in sorted(keys):
                    await copy(mirror, key, archive)
                running.append(session)
    return running


async def _can_continue(mirror: Store, log: ReplayedLog) -> bool:
    """Whether a mirror has a session's initial weights and, if any was committed, a checkpoint. Raises :class:`NotFound` for its record."""
    init = Record.from_bytes(await mirror.get(record_key(log.session))).init
    if init is not None and not await _has_checkpoint(mirror, log.session, init.manifest):
        return False
    for commit in reversed(log.valid):
        if await _has_checkpoint(mirror, log.session, commit.manifest):
            return True
    return not log.valid


async def _has_checkpoint(mirror: Store, session: SessionId, manifest: Sha256 | None) -> bool:
    try:
        keys = await states(mirror, session, manifest)
    except NotFound:
        return False
    for key in keys:
        if not (await exists(mirror, key) or await exists(mirror, shared_key(key))):
            return False
    return True


async def _keys(source: Store) -> set[str]:
    """Lists a store in one call, because a remote store only reads ahead in its newest listing."""
    return {key for key in await source.list("") if key.startswith(PREFIXES)}


class WithLocalFiles(ForwardingStore):
    """Reads the large objects of a store from this machine, where it has them with the right hash: in the folders of ``copies`` of that
    store, or in a PNode's weight ``cache``."""

    def __init__(self, store: Store, copies: Sequence[Path], cache: Path) -> None:
        super().__init__(store)
        self._copies, self._cache = copies, cache
        self._local: dict[str, Path] = {}

    async def size(self, key: str) -> int:
        sha256 = layout.hash_in(key) if key.endswith(layout.LARGE) else None
        candidates = [folder / key for folder in self._copies] if sha256 else []
        if key.startswith(WEIGHTS):
            candidates.append(self._cache / f"{sha256}.safetensors")
        for path in candidates:
            with suppress(OSError), open_file(path) as file:
                if hashlib.file_digest(file, "sha256").hexdigest() == sha256:
                    self._local[key] = path
                    return file.tell()
        return await super().size(key)

    async def get(self, key: str, start: int = 0, length: int | None = None) -> bytes:
        if key in self._local:
            with suppress(OSError), open_file(self._local[key]) as file:  # Its owner may have deleted it since.
                file.seek(start)
                return file.read(length)
        return await super().get(key, start, length)


async def unpack(archive: Archive, description: Description, folder: Path, progress: Progress | None = None) -> Store:
    """Makes a mirror of the backup's store in a new folder, with an id of its own. Raises :class:`NoCapacity`, :class:`CorruptObject`."""
    sizes = {key: await archive.size(key) for key in await archive.list("") if key not in archive.omitted}
    total, done = sum(sizes.values()), 0
    needed, free = total + _FILE_BYTES * len(sizes), shutil.disk_usage(folder.parent).free
    if needed > free:
        raise NoCapacity(f"{archive.url} needs {mb(needed)}, and {folder.parent} has {mb(free)} free")
    store = await open_store(str(folder), {})
    await markers.claim(store, markers.PrimaryStore(url=description.stores[-1][:12], stores=description.stores))
    if description.complete_unix_s:
        await store.put_hint(markers.COPIED, str(description.complete_unix_s).encode())
    root, made = files.long_path(folder), set[Path]()
    for key, size in sizes.items():
        # The store's own methods would wait for the disk twice per object.
        path, digest = root / key, hashlib.sha256()
        if path.parent not in made:
            path.parent.mkdir(parents=True, exist_ok=True)
            made.add(path.parent)
        with open_file(path, "xb") as file:
            for start in range(0, size, PIECE_BYTES):
                digest.update(piece := await archive.get(key, start, PIECE_BYTES))
                done += file.write(piece)
                if progress is not None:
                    progress("unpacking", done, total)
        if digest.hexdigest() != await archive.sha256(key):
            raise CorruptObject(f"{archive.url} has changed while it was read: try again when it is complete")
    sync_tree(root)
    return store
