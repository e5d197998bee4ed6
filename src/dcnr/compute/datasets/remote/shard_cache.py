"""Disk cache for the shards of remote tables, so that a table that fits is downloaded once. It survives restarts."""

from __future__ import annotations

import errno
import hashlib
import logging
import os
import shutil
from collections import OrderedDict
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext, suppress
from pathlib import Path
from threading import Lock

from dcnr.base.limits import LIMITS
from dcnr.base.platform import files
from dcnr.base.platform.durable import open_file, remove
from dcnr.ids import Sha256, is_sha256

logger = logging.getLogger(__name__)
_FULL = (errno.ENOSPC, errno.EDQUOT)
Claim = Callable[[int], AbstractContextManager[object]]
"""Context in which a file of the given size is written. It raises ``OSError`` if a disk limit has no room for the file."""


def free_bytes(path: Path) -> int:
    """Returns the free space of the disk with ``path``. Raises ``OSError``."""
    return shutil.disk_usage(path).free


class ShardCache:
    """Thread-safe LRU cache of shards in a folder. It shrinks with the free space, because the store may need the same disk."""

    def __init__(
        self,
        path: Path,
        most_bytes: int,
        share: float = LIMITS.table_cache_share,
        free: Callable[[Path], int] = free_bytes,
        claim: Claim = nullcontext,
    ) -> None:
        """``share``: the largest fraction that the cache may take of the disk space that would be free without it."""
        self._path = path
        self._most = most_bytes
        self._share = share
        self._free, self._claim = free, claim
        self._sizes = _scan_folder(path)
        self._unchecked = set(self._sizes)
        """Shards left by an earlier process, whose hashes are verified at first use: a power failure may have damaged them."""
        self._unwritten: tuple[Sha256, bytes] | None = None
        """The newest shard, kept in memory if the disk has no space for it, because several ranges of a shard are usually read in turn."""
        self._lock = Lock()
        self._writing = Lock()
        with suppress(OSError):  # There is no folder yet.
            self._make_room(0)

    def has(self, sha256: Sha256) -> bool:
        return sha256 in self._sizes

    def read(self, sha256: Sha256, start: int, length: int | None) -> bytes | None:
        """Read a byte range of a cached shard; ``None`` on a cache miss."""
        unwritten = self._unwritten
        if unwritten is not None and unwritten[0] == sha256:
            return unwritten[1][start:] if length is None else unwritten[1][start : start + length]
        with self._lock:
            if sha256 not in self._sizes:
                return None
            self._sizes.move_to_end(sha256)
        try:
            with open_file(self._path / sha256) as file:
                if sha256 in self._unchecked:
                    if hashlib.file_digest(file, "sha256").hexdigest() != sha256:
                        return None
                    self._unchecked.discard(sha256)
                file.seek(start)
                data = file.read(-1 if length is None else length)
            self._make_room(0)
        except OSError:
            return None
        return data

    def keep(self, sha256: Sha256, data: bytes) -> bool:
        """Cache a shard, and return whether it is on disk. Failures are only logged, because the shard can be rebuilt."""
        with self._writing:
            try:
                self._path.mkdir(parents=True, exist_ok=True)
                written = self._make_room(len(data)) and self._write(sha256, data)
            except OSError as error:
                logger.warning("a part of a table cannot be kept in %s: %s", self._path, error)
                written = False
            self._unwritten = None if written else (sha256, data)
            return written

    def _make_room(self, size: int) -> bool:
        """Evict shards until ``size`` more bytes fit. Returns whether they do."""
        with self._lock:
            kept = sum(self._sizes.values())
            allowed = int(self._share * (self._free(self._path) + kept))
            while self._sizes and kept + size > min(self._most, allowed) and (size or len(self._sizes) > 1):
                kept -= self._delete_oldest()
        return size <= allowed

    def _delete_oldest(self) -> int:
        oldest, size = self._sizes.popitem(last=False)
        remove(self._path / oldest)
        return size

    def _write(self, sha256: Sha256, data: bytes) -> bool:
        """Write a shard atomically, evicting others while the disk is full: other programs or a quota may leave less than seems free."""
        part = self._path / f"{sha256}.part"
        while True:
            try:
                with self._claim(len(data)):
                    part.write_bytes(data)
                    files.retrying(os.replace, part, self._path / sha256)
            except OSError as error:
                remove(part)
                with self._lock:
                    if error.errno not in _FULL or not self._sizes:
                        raise
                    self._delete_oldest()
            else:
                with self._lock:
                    self._sizes[sha256] = len(data)
                    self._sizes.move_to_end(sha256)
                    self._unchecked.discard(sha256)
                return True


def _scan_folder(path: Path) -> OrderedDict[Sha256, int]:
    """Returns the sizes of the shards in a folder, oldest first, and deletes incomplete files."""
    entries: list[tuple[int, Sha256, int]] = []
    for file in path.iterdir() if path.is_dir() else ():
        with suppress(OSError):
            if is_sha256(file.name):
                status = file.stat()
                entries.append((status.st_mtime_ns, Sha256(file.name), status.st_size))
            else:
                file.unlink()
    return OrderedDict((sha256, size) for _, sha256, size in sorted(entries))
