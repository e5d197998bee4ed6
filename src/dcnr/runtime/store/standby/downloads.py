"""A standby's downloads of large objects: they resume after an interruption, stay within its disk limit, and use what this machine has.

The weights of releases are shared with the machine's PNode by hard links. If both need the same ones, the PNode downloads them.
"""

from __future__ import annotations

import asyncio
import hashlib
import math
import os
import shutil
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

from dcnr.base.platform import files
from dcnr.base.platform.durable import open_file, remove, sync_folder
from dcnr.base.sizes import mb
from dcnr.errors import AlreadyExists, NoCapacity, StoreUnavailable
from dcnr.protocol.session.release import WEIGHTS
from dcnr.runtime.driver.forwarding_store import ForwardingStore
from dcnr.runtime.store.replication.layout import LARGE, hash_in
from dcnr.runtime.store.standby.remote import RemoteStore

_FREE_BYTES = 256 << 20
"""Disk space that downloads leave to the queue, to people's logs and to other programs."""
_SPARE_SHARE = 0.25
"""Share of the disk limit that checkpoints, datasets and other releases leave to the next current release."""
_MEASURE_S = 30.0
"""Time after which the size of the mirror's folder is measured again. In between, the downloads are added to it."""
_PNODE_POLL_S = 0.2
"""Interval at which a download checks whether the PNode has finished the same one."""
_PNODE_STALLED_S = 60.0
"""Time without a new piece of weights after which a standby no longer waits for the PNode's downloads."""


@dataclass(kw_only=True, eq=False)
class Disk:
    """The disk of a standby. ``mirror``: its folder; ``partial``: that of unfinished downloads; ``cache``: the weight cache of a PNode."""

    mirror: Path
    partial: Path
    cache: Path
    limit_bytes: float = math.inf
    _used_bytes: int = 0
    _measured_at: float = -math.inf
    _linking: threading.Lock = field(default_factory=threading.Lock)
    _unshareable: set[tuple[str, int]] = field(default_factory=set)
    """Name and inode of the PNode's files that are damaged or cannot be linked, so that they are hashed only once."""

    async def claim(self, size: int, spare_share: float) -> None:
        """Raises :class:`NoCapacity` unless an object fits twice, as it does while it is copied, with a share of the limit to spare."""
        now = asyncio.get_running_loop().time()
        # The lane that may use all of the limit may have evicted a release just now.
        if self.limit_bytes < math.inf and (now > self._measured_at + _MEASURE_S or not spare_share):
            self._used_bytes, self._measured_at = await asyncio.to_thread(_size_of, self.mirror), now
        if self._used_bytes + 2 * size > (1 - spare_share) * self.limit_bytes:
            raise NoCapacity(f"the standby's disk limit of {mb(int(self.limit_bytes))} is reached: raise its --disk")
        self._used_bytes += size

    def check_free(self, size: int) -> None:
        """Raises :class:`NoCapacity` unless the disk has room for writing an object twice."""
        free = shutil.disk_usage(self.mirror).free
        if 2 * size + _FREE_BYTES > free:
            raise NoCapacity(f"the standby's disk has only {mb(free)} free")

    def pnode_downloads(self, name: str) -> bool:
        """Whether the PNode waits for the file of weights with this name, and its downloads advance. It blocks."""
        if not (self.cache / name).with_suffix(".part").exists() or (self.cache / name).exists():
            return False
        for part in (self.cache, *self.cache.glob("*.part")):  # A finished download has changed the folder.
            with suppress(FileNotFoundError):
                if abs(time.time() - part.stat().st_mtime) < _PNODE_STALLED_S:
                    return True
        return False

    def link(self, cached: Path) -> bool:
        """Makes an intact file of the PNode's cache the mirror's, durably. Returns whether the file system allows that. It blocks."""
        temporary, weights = self.partial / "link", self.mirror / WEIGHTS
        with self._linking, suppress(OSError):
            for folder in (self.partial, weights):
                folder.mkdir(parents=True, exist_ok=True)
            remove(temporary)
            os.link(cached, temporary)
            with open_file(temporary, "r+b") as file:  # A PNode does not fsync its cache.
                files.sync_file(file.fileno())
            files.retrying(os.replace, temporary, weights / cached.name)
            remove(temporary)  # It stays if another lane has linked the same file.
            for folder in (weights, weights.parent, self.mirror):
                sync_folder(folder)
            return True
        return False

    def share_weights(self) -> None:
        """Links the weights that the PNode and the mirror have each written, because they finished at the same moment. It blocks."""
        for cached in self.cache.glob("*.safetensors"):
            with suppress(OSError):  # The mirror lacks it.
                mirrored, inode = self.mirror / WEIGHTS / cached.name, cached.stat().st_ino
                if mirrored.stat().st_ino == inode or (cached.name, inode) in self._unshareable:
                    continue
                if not (_is_intact(cached, cached.stem) and mirrored.exists() and self.link(cached)):
                    self._unshareable.add((cached.name, inode))


class Downloads(ForwardingStore):
    """Wraps the remote store of one part (``lane``) of the replication. A large object is read from start to end."""

    def __init__(self, remote: RemoteStore, disk: Disk, lane: str) -> None:
        super().__init__(remote)
        self._spare_share = _SPARE_SHARE if lane == "work" else 0.0
        self._remote, self._disk, self._folder = remote, disk, disk.partial / lane
        self._open: tuple[str, int, Path | None] = "", 0, None
        """Key and size of the large object that is being read, and a file on this machine that has it."""

    async def size(self, key: str) -> int:
        sha256 = hash_in(key) if key.endswith(LARGE) else None
        if sha256 is None:
            return await self._remote.size(key)
        with _own_disk():
            file = await self._local_file(key, sha256)
            size = await self._remote.size(key) if file is None else file.stat().st_size
        self._open = key, size, file
        return size

    async def _local_file(self, key: str, sha256: str) -> Path | None:
        """Returns a file with a large object's bytes, in the mirror or in the PNode's weight cache; ``None`` = it must be downloaded."""
        mirrored = self._disk.mirror / key
        if mirrored.exists():
            return mirrored
        # A session may name the weights of a release without having them. The store must say so, or they would be kept twice.
        if not key.startswith(WEIGHTS):
            return None
        while await asyncio.to_thread(self._disk.pnode_downloads, mirrored.name):  # noqa: ASYNC110
            await asyncio.sleep(_PNODE_POLL_S)
        cached = self._disk.cache / mirrored.name
        return cached if await asyncio.to_thread(_is_intact, cached, sha256) else None

    async def get(self, key: str, start: int = 0, length: int | None = None) -> bytes:
        """Raises :class:`AlreadyExists` instead of reading weights that it has linked into the mirror, which ends their copying."""
        opened, size, file = self._open
        if key != opened or length is None:
            return await self._remote.get(key, start, length)
        with _own_disk():
            partial, copied = self._folder / key.rpartition("/")[2], self._disk.mirror / key
            if not start:
                await self._disk.claim(size, self._spare_share)
            if file is None and await asyncio.to_thread(self._disk.pnode_downloads, partial.name):
                await self.size(key)  # The PNode has come to these weights too, and takes over what is here.
                _, _, file = self._open
            if copied.exists():  # A more urgent lane has overtaken this one.
                file = copied
            elif file is not None and await asyncio.to_thread(self._disk.link, file):
                remove(partial)
                raise AlreadyExists(f"{key} is linked from {self._disk.cache}")
            if not start:
                self._disk.check_free(size)
            if file is None:
                await self._download(key, partial, start + length)
            data = await asyncio.to_thread(_read, file or partial, start, length)
            if start + length >= size:  # If the hash is wrong, the next attempt must begin anew.
                remove(partial)
        return data

    async def _download(self, key: str, partial: Path, end: int) -> None:
        self._folder.mkdir(parents=True, exist_ok=True)
        for abandoned in set(self._folder.iterdir()) - {partial}:
            remove(abandoned)
        with open_file(partial, "ab") as file:
            while file.tell() < end:
                piece = await self._remote.piece(key, file.tell())
                if not piece:
                    break
                await asyncio.to_thread(file.write, piece)
                file.flush()


@contextmanager
def _own_disk() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise StoreUnavailable(f"the standby's disk cannot be used: {error}") from error


def _is_intact(path: Path, sha256: str) -> bool:
    with suppress(OSError), open_file(path) as file:
        return hashlib.file_digest(file, "sha256").hexdigest() == sha256
    return False


def _read(path: Path, start: int, length: int) -> bytes:
    with open_file(path) as file:
        file.seek(start)
        return file.read(length)


def _size_of(folder: Path) -> int:
    size = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            with suppress(OSError):  # It was deleted meanwhile.
                size += os.stat(os.path.join(parent, name)).st_size
    return size
