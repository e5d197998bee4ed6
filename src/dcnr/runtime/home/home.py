"""The home folder of a process: its identity, snapshots and caches.

::

    lock                                       locked while the process runs; contains its process id and start time
    key                                        the Ed25519 key by which others know this process
    peer_id                                    derived from the key; random in homes of the first release
    community.json, admission.json             the community that the PNode has joined
    join.json                                  the options of `dcnr join`, and the volunteer's limits
    status.json                                what the PNode does, and what it has given
    paused                                     exists while its volunteer has paused it
    reachability.json                          how others reach it, for `dcnr doctor`
    certificate.pem                            its TLS certificate
    boot                                       number of starts
    <key>                                      data that the state machine persists (fence.json)
    snapshots/<session>/<sha256>.safetensors   the process's own states
    guarded/<session>/<sha256>.safetensors     peer snapshots: replicas of the states of other PNodes
    retained/<session>/<step>/<sha256>         received tensors, kept for auditors; emptied at each start
    sockets/<number>                           local ends of tunnels to peers behind relays; emptied at each start
    serving/<sha256>.safetensors               the weight cache: releases and served checkpoints (:mod:`dcnr.runtime.home.weight_files`)
    serving/<hash>.packed                      a served model's weights in the layout of the kernels
    copy/                                      the machine's copy of the store (:mod:`dcnr.orchestrator.process.copy`); never counted or deleted
    tables/<sha256>                            cached shards of remote tables
    search/                                    the search caches of commands and gateways (:mod:`dcnr.runtime.process.forgetting`); never counted
    cache/                                     the shaders of a GPU's driver, in a systemd service; never counted or deleted

:mod:`dcnr.runtime.home.home_space` enforces the disk limit, and :mod:`dcnr.pnode.home` decides which sessions are deleted.
Temporary files of a killed process are deleted at the next start.
"""

from __future__ import annotations

import errno
import hashlib
import os
import re
import secrets
import shutil
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

from dcnr.base.limits import LIMITS
from dcnr.base.platform import files
from dcnr.base.platform.durable import Content, pieces, portable_name, read_file, remove, replace_durably, replacing
from dcnr.community.membership.identity import PEER_CHARACTERS, peer_of
from dcnr.errors import ComputeError, Unavailable
from dcnr.ids import SHARED, Incarnation, PeerId, SessionId, Sha256, sha256_of
from dcnr.model.weight_formats import GGUF_COPY, PACKED
from dcnr.protocol.machine import HomeScanned
from dcnr.runtime.home.disk import disk_space
from dcnr.runtime.home.home_cleanup import CACHES, OWN_NAMES, cached_files, remove_leftovers, session_folders
from dcnr.runtime.home.home_lock import lock_home
from dcnr.runtime.home.home_space import HomeSpace
from dcnr.runtime.home.private_files import protect_home
from dcnr.runtime.home.weight_files import WeightFiles, packed_from

if TYPE_CHECKING:
    from dcnr.community.membership.community import SavedCommunity
    from dcnr.runtime.driver.keys import Certificate, PrivateKey

_NAME_CHARACTERS = 150
"""Bound on the length of a path inside a home."""


class SnapshotFile:
    """An open snapshot file that is read in slices. Implements :class:`~dcnr.runtime.driver.ports.OpenFile`. Raises ``OSError``."""

    def __init__(self, path: Path) -> None:
        self._file = files.open_descriptor(path, os.O_RDONLY)
        self._size = os.fstat(self._file).st_size

    def __len__(self) -> int:
        return self._size

    def __getitem__(self, part: slice, /) -> bytes:
        start, end, _ = part.indices(self._size)
        data = files.read_at(self._file, end - start, start)
        if len(data) != end - start:
            raise OSError(errno.EIO, f"the object ends after {start + len(data)} of {self._size} bytes")
        return data

    def close(self) -> None:
        os.close(self._file)


class _LimitedFile:
    """A file whose growth is claimed before each write. Implements :class:`~dcnr.runtime.driver.ports.Writable`."""

    def __init__(self, file: BinaryIO, grow_to: Callable[[int], None]) -> None:
        self._file, self._grow_to = file, grow_to

    def write(self, data: bytes, /) -> int:
        self._grow_to(self._file.tell() + len(data))
        return self._file.write(data)


class HomeFolder:
    """The locked home folder of this process. Implements :class:`~dcnr.runtime.driver.ports.Home`. Opening it increments the boot counter. Raises
    :class:`Unavailable` if it cannot be written, or if another process uses it (with that process's id)."""

    def __init__(self, path: Path, retained_most: int = LIMITS.retained_bytes) -> None:
        """Open and lock the folder. ``retained_most``: quota per session, in bytes, for received tensors that are kept for auditors."""
        self.path = path = files.long_path(path, _NAME_CHARACTERS)
        self.space = HomeSpace(path)
        self.weights = WeightFiles(path / "serving", self.space)
        self._retained_most = retained_most
        self._retained_bytes: Counter[SessionId] = Counter()
        self._unwritable = False
        """Whether the last fsynced write to this process's home folder failed, so that the next scan retries and reports the problem."""
        try:
            protect_home(path)
            self._lock = lock_home(path / "lock")
            remove_leftovers(path)  # First, because they may have filled the disk.
            saved = _contents(path / "peer_id")
            known = None if saved is None else saved.decode().strip()
            if known is None or not (path / "key").exists():
                known = self._create_identity(known)
            self.peer = PeerId(known)
            boot = int((_contents(path / "boot") or b"").decode().strip() or "0") + 1
            self.persist_own("boot", str(boot).encode())
        except (OSError, ValueError) as error:
            raise Unavailable(f"home folder {path} cannot be used: {error}") from error
        self.incarnation = Incarnation(boot=boot, nonce=secrets.token_hex(16))

    def _create_identity(self, known: str | None) -> str:
        """Create the key and the peer id that is derived from it. A home of the first release keeps its id."""
        if known is not None and len(known) == PEER_CHARACTERS:
            raise Unavailable(
                f"the file `key` of home folder {self.path} is missing: restore it from a backup, or choose another --home"
            )
        known = known or peer_of(self.key.key)
        self.persist_own("peer_id", known.encode())
        return known

    @cached_property
    def key(self) -> PrivateKey:
        """The Ed25519 key of this process, created on first use. Raises :class:`Unavailable`, ``OSError``."""
        # Loading the library takes time and memory that a local network does not need.
        from dcnr.runtime.driver.keys import open_key

        return open_key(self.key_file)

    @property
    def key_file(self) -> Path:
        return self.path / "key"

    @cached_property
    def certificate(self) -> Certificate:
        """The TLS certificate of this process, created on first use. Raises :class:`Unavailable`, ``OSError``."""
        from dcnr.runtime.driver.keys import open_certificate

        return open_certificate(self.path / "certificate.pem")

    def continue_above(self, boot: int) -> None:
        """Move the boot counter past ``boot``, which other peers already know because the home was restored from a backup."""
        self.incarnation = Incarnation(boot=boot + 1, nonce=secrets.token_hex(16))
        self.persist_own("boot", str(boot + 1).encode())

    def close(self) -> None:
        """Release the lock. The operating system also does so when the process ends."""
        os.ftruncate(self._lock, 0)  # Where there are no locks, the process id says who uses the home.
        os.close(self._lock)

    def persist(self, key: str, data: bytes) -> None:
        self.persist_own(self._checked(key), data)

    def persist_own(self, key: str, data: bytes) -> None:
        try:
            replace_durably(self.path / key, data)
        except OSError:
            self._unwritable = True
            raise
        self._unwritable = False

    def load(self, key: str) -> bytes | None:
        return _contents(self.path / self._checked(key))

    def keep_snapshot(self, session: SessionId, sha256: Sha256, data: Content) -> None:
        """Write a VNode's snapshot to the home folder, without fsync: readers check the hash, and the store or a peer has it too."""
        with self.space.claim(len(data), needed=True):
            _write(_object(self._folder(session), sha256), data)

    def snapshot(self, session: SessionId, sha256: Sha256) -> bytes | None:
        return self._read(self._folder(session), sha256)

    def cached(self, sha256: Sha256) -> bytes | None:
        return self._read(self.path / "serving", sha256)

    def open_snapshot(self, session: SessionId, sha256: Sha256) -> SnapshotFile | None:
        for folder in (self._folder(session), self.path / "serving"):
            with suppress(FileNotFoundError):
                return SnapshotFile(_object(folder, sha256))
        return None

    def discard_snapshots(self, session: SessionId, keep: frozenset[Sha256]) -> None:
        _discard(self._folder(session), keep)

    def delete(self, session: SessionId, objects: Sequence[Sha256], own: bool) -> None:
        for folder in (self._folder(session),) if own else (self._folder(session), self._peer_folder(session)):
            for sha256 in objects:
                remove(_object(folder, sha256))

    @contextmanager
    def write_peer_snapshot(self, session: SessionId, sha256: Sha256) -> Iterator[_LimitedFile]:
        path, space = _object(self._peer_folder(session), sha256), self.space

        def ceiling_bytes() -> int:
            # A running step needs its shards, while another PNode can hold a replica.
            return space.effective_limit_bytes if session.endswith(SHARED) else space.high_water_bytes

        with space.writing(ceiling_bytes) as grow_to:
            grow_to(0)
            path.parent.mkdir(parents=True, exist_ok=True)
            with replacing(path, same=True) as file:
                yield _LimitedFile(file, grow_to)

    def delete_peer_snapshots(self, session: SessionId, objects: Sequence[Sha256]) -> None:
        for sha256 in objects:
            remove(_object(self._peer_folder(session), sha256))

    def peer_snapshot(self, session: SessionId, sha256: Sha256) -> bytes | None:
        return self._read(self._peer_folder(session), sha256)

    def discard_peer_snapshots(self, session: SessionId, keep: frozenset[Sha256]) -> None:
        _discard(self._peer_folder(session), keep)

    def retain(self, session: SessionId, step: int, sha256: Sha256, data: memoryview) -> None:
        path = self.path / "retained" / _safe_name(session) / str(step) / _safe_name(sha256)
        if path.exists():
            return
        if self._retained_bytes[session] + len(data) > self._retained_most:
            raise OSError(errno.EDQUOT, f"more than {self._retained_most} bytes of received tensors wait for auditors")
        path.parent.mkdir(parents=True, exist_ok=True)
        with self.space.claim(len(data), needed=True):  # Without it, this PNode would be blamed for withholding.
            path.write_bytes(data)
        self._retained_bytes[session] += len(data)

    def retained(self, session: SessionId, sha256: Sha256) -> bytes | None:
        for path in (self.path / "retained" / _safe_name(session)).glob(f"*/{_safe_name(sha256)}"):
            with suppress(FileNotFoundError):
                return read_file(path)
        return None

    def settle(self, session: SessionId, step: int | None) -> None:
        folder = self.path / "retained" / _safe_name(session)
        for each in folder.glob("*"):
            if step is None or int(each.name) <= step:
                self._retained_bytes[session] -= sum(file.stat().st_size for file in each.iterdir())
                shutil.rmtree(each, ignore_errors=True)
        if step is None:
            shutil.rmtree(folder, ignore_errors=True)
            del self._retained_bytes[session]

    def scan(self) -> HomeScanned:
        space, ages_s = self.space, dict[SessionId, float]()
        room_bytes, session_bytes = space.scan()
        refused, space.refused = space.refused, False
        for folder in session_folders(self.path):
            with suppress(OSError):  # It has just been deleted.
                session, age_s = SessionId(folder.name), time.time() - folder.stat().st_mtime
                ages_s[session] = min(age_s, ages_s.get(session, age_s))
        weights, shards = (
            tuple(
                Sha256(file.stem)
                for file in cached_files(self.path / kind)
                if file.suffix not in (".part", PACKED, GGUF_COPY)
            )
            for kind in CACHES
        )
        disk = disk_space(self.path)
        return HomeScanned(
            sessions=ages_s,
            weights=weights,
            packed_from=packed_from(self.path / "serving"),
            shards=shards,
            problem=self._problem(),
            limit_bytes=space.effective_limit_bytes,
            used_bytes=space.used_bytes,
            disk_free_bytes=disk.free_bytes if disk else 0,
            disk_bytes=disk.size_bytes if disk else 0,
            room_bytes=room_bytes,
            session_bytes=session_bytes,
            refused=refused,
        )

    def _problem(self) -> str:
        """Returns why the home cannot be written, or ''. Quotas and read-only file systems do not show in the free space."""
        try:
            if shutil.disk_usage(self.path).free < LIMITS.home_free_least_bytes:
                return "the disk of its home folder is full"
            if self._unwritable:
                self.persist_own("boot", str(self.incarnation.boot).encode())
        except OSError as error:
            return f"its home folder cannot be written: {error.strerror}"
        return ""

    def evict(self, objects: Sequence[Sha256]) -> None:
        for sha256 in objects:
            with suppress(PermissionError):  # Windows keeps a file that is mapped, which the next scan finds again.
                _object(self.path / "serving", sha256).unlink(missing_ok=True)
                (self.path / "tables" / sha256).unlink(missing_ok=True)
        self.weights.drop_packed(objects)

    @staticmethod
    def _read(folder: Path, sha256: Sha256) -> bytes | None:
        path = _object(folder, sha256)
        data = _contents(path)
        if data is not None and sha256_of(data) != sha256:
            remove(path)
            return None
        return data

    def _folder(self, session: SessionId) -> Path:
        return self.path / "snapshots" / _safe_name(session)

    def _peer_folder(self, session: SessionId) -> Path:
        return self.path / "guarded" / _safe_name(session)

    def _checked(self, key: str) -> str:
        if _safe_name(key) in OWN_NAMES:
            raise ValueError(f"{key!r} is a reserved name in the home")
        return key


class HomeObjects:
    """Access of a worker process to the objects in its PNode's home. Implements :class:`~dcnr.runtime.driver.ports.Objects`."""

    def __init__(self, home: Path) -> None:
        self._home = files.long_path(home, _NAME_CHARACTERS)

    def read(self, session: SessionId, sha256: Sha256) -> bytes:
        home, name = self._home, _safe_name(session)
        for folder in (home / "snapshots" / name, home / "guarded" / name, home / "serving"):
            if (data := HomeFolder._read(folder, sha256)) is not None:
                return data
        raise ComputeError(f"object {sha256[:12]} is not in the home")

    def cached(self, sha256: Sha256) -> str:
        path = _object(self._home / "serving", sha256)
        return str(path) if path.exists() or sha256 in packed_from(path.parent) else ""

    def write(self, session: SessionId, data: Content) -> Sha256:
        digest = hashlib.sha256()
        for piece in pieces(data):
            digest.update(piece)
        path = _object(self._home / "snapshots" / _safe_name(session), digest.hexdigest())
        if not path.exists():
            _write(path, data)
        return Sha256(digest.hexdigest())


def community_of(home: Path) -> SavedCommunity | None:
    """Returns the community that the home's PNode has joined, if any. Raises :class:`~dcnr.errors.ProtocolError` for a damaged file."""
    from dcnr.community.membership.community import COMMUNITY, recall

    data = _contents(home / COMMUNITY)
    return None if data is None else recall(data)


def _contents(file: Path) -> bytes | None:
    """Reads a file; ``None`` = it does not exist."""
    try:
        return read_file(file)
    except FileNotFoundError:
        return None


def _object(folder: Path, sha256: str) -> Path:
    return folder / f"{_safe_name(sha256)}.safetensors"


def _write(path: Path, data: Content) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    with replacing(path, same=True) as file:
        file.writelines(pieces(data))


def _discard(folder: Path, keep: frozenset[Sha256]) -> None:
    if not keep:
        shutil.rmtree(folder, ignore_errors=True)
        return
    names = {f"{sha256}.safetensors" for sha256 in keep}
    for path in sorted(folder.glob("*")):
        if path.name not in names and not path.name.startswith("."):  # This file is being written.
            remove(path)


def _safe_name(name: str) -> str:
    """Returns a name from a peer if it is safe as a file name. Raises ``ValueError`` if it could lead out of its folder, or name a device."""
    if not re.fullmatch(r"[\w-][\w.-]*", name, re.ASCII) or portable_name(name) != name:
        raise ValueError(f"{name!r} is not a valid name")
    return name
