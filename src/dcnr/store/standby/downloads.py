"""A standby's downloads of large objects: they resume after an interruption, stay within its disk limit, and use what this machine has."""

from __future__ import annotations

import asyncio
import hashlib
import math
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from dcnr.errors import NoCapacity, StoreUnavailable
from dcnr.model.memory import mb
from dcnr.platform.durable import open_file, remove
from dcnr.runtime.forwarding_store import ForwardingStore
from dcnr.session.release import WEIGHTS
from dcnr.store.mirror.layout import LARGE, hash_in
from dcnr.store.standby.remote import RemoteStore

_FREE_BYTES = 256 << 20
"""Disk space that downloads leave to the queue, to people's logs and to other programs."""
_SPARE_SHARE = 0.25
"""Share of the disk limit that checkpoints, datasets and other releases leave to the next current release."""
_MEASURE_S = 30.0
"""Time after which the size of the mirror's folder is measured again. In between, the downloads are added to it."""


@dataclass(kw_only=True, eq=False)
class Disk:
    """The disk of a standby. ``mirror``: its folder; ``partial``: that of unfinished downloads; ``cache``: the weight cache of a PNode."""

    mirror: Path
    partial: Path
    cache: Path
    limit_bytes: float = math.inf
    _used_bytes: int = 0
    _measured_at: float = -math.inf

    async def claim(self, size: int, spare_share: float) -> None:
        """Raises :class:`NoCapacity` unless an object fits twice, as it does while it is copied, with a share of the limit to spare."""
        now = asyncio.get_running_loop().time()
        # The lane that may use all of the limit may have evicted a release just now.
        if self.limit_bytes < math.inf and (now > self._measured_at + _MEASURE_S or not spare_share):
            self._used_bytes, self._measured_at = await asyncio.to_thread(_size_of, self.mirror), now
        if self._used_bytes + 2 * size > (1 - spare_share) * self.limit_bytes:
            raise NoCapacity(f"the standby's disk limit of {mb(int(self.limit_bytes))} is reached: raise its --disk")
        free = shutil.disk_usage(self.mirror).free
        if 2 * size + _FREE_BYTES > free:
            raise NoCapacity(f"the standby's disk has only {mb(free)} free")
        self._used_bytes += size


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
        candidate = self._disk.cache / f"{sha256}.safetensors" if key.startswith(WEIGHTS) else mirrored
        return candidate if await asyncio.to_thread(_is_intact, candidate, sha256) else None

    async def get(self, key: str, start: int = 0, length: int | None = None) -> bytes:
        opened, size, file = self._open
        if key != opened or length is None:
            return await self._remote.get(key, start, length)
        with _own_disk():
            if not start:
                await self._disk.claim(size, self._spare_share)
            copied = self._disk.mirror / key
            if copied.exists():  # A more urgent lane has overtaken this one.
                file = copied
            partial = self._folder / key.rpartition("/")[2]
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
