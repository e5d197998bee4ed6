"""The disk limit of a PNode's home folder: one budget for snapshots, shards, retained tensors, caches and logs.

Caches and the replicas of other PNodes' states may fill the home up to a high-water mark below the limit. The rest is for the work that
the PNode has accepted. What can be fetched again is evicted to stay below the mark; if that is not enough, the PNode refuses new work
(:mod:`dcnr.pnode.home`). Only the files of DCNR count (:mod:`dcnr.runtime.home.home_cleanup`).
"""

from __future__ import annotations

import errno
import os
import shutil
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from dcnr.base.limits import LIMITS
from dcnr.base.sizes import mb
from dcnr.ids import SessionId, is_sha256
from dcnr.runtime.home.home_cleanup import CACHES, LOGS, OWN_NAMES, PERSISTED, ROTATED_LOGS, session_folders

_BLOCK_BYTES = 4096
"""Unit in which file systems allocate space. Each file and folder counts as at least one, so that small files are not free."""
_GIB = 1 << 30
"""Unit of the default limit, so that messages that name it do not change with every file of another program."""
_SETTLED_S = 3.0
"""Age from which an unchanged modification time proves that a folder is unchanged. FAT keeps it in steps of 2 s."""
_DISK_SHARE = 0.5
"""Share of the disk space that is free or used by the home, which is the default limit. The rest stays with the
machine's owner."""


def on_disk(size_bytes: int) -> int:
    """Returns the space that a file of this size takes."""
    return max(-(-size_bytes // _BLOCK_BYTES), 1) * _BLOCK_BYTES


class _Listing(NamedTuple):
    """The contents of one folder. ``changed_ns`` is its modification time; 0 = it must be listed again at the next measurement."""

    changed_ns: int
    size_bytes: int
    folders: tuple[str, ...]


class HomeSpace:
    """Accounts for the disk space of a home folder, and evicts files. Thread-safe. Methods block; attributes and properties do not."""

    def __init__(self, home: Path) -> None:
        self._home = home
        self.limit_bytes: int | None = None
        """The volunteer's disk limit; ``None`` = the default. It may be set at any time: the next write or scan obeys it."""
        self.unused_weights: Callable[[], list[Path]] = list
        """Returns the files of the weight cache that are not in use, the least recently used first."""
        self.replaced_weights: Callable[[], list[Path]] = list
        """Returns the weight files in use whose packed form is all that their users read. They are only kept to be
        passed on."""
        self.gpu_copies: Callable[[], list[Path]] = list
        """Returns the GGUF files of the weights that are in use. Without them, the CPU serves."""
        self.lock = threading.RLock()
        """Lock under which files are measured and evicted."""
        self.refused = False
        """Set when a write is refused. The scan of the home resets it."""
        self._default_bytes = LIMITS.disk_least_bytes
        self._stored_bytes = self._claimed_bytes = 0
        """Bytes of the last measurement and of the writes that have ended since, and bytes of the running writes."""
        self._measured = False
        self._evictable_bytes: int | None = None
        """Size of all evictable files; ``None`` = they or their users may have changed."""
        self._listings: dict[str, _Listing] = {}

    @property
    def effective_limit_bytes(self) -> int:
        """The disk limit in force: the volunteer's, or the default for this disk."""
        limit_bytes = self.limit_bytes
        return self._default_bytes if limit_bytes is None else limit_bytes

    @property
    def high_water_bytes(self) -> int:
        """The size of the home from which it evicts, and takes no caches, replicas and new work."""
        return int(LIMITS.disk_high_water_share * self.effective_limit_bytes)

    @property
    def used_bytes(self) -> int:
        """The size of the home at the last measurement, plus what this process has written since. Deletions show at the next scan."""
        return self._stored_bytes + self._claimed_bytes

    # --- writes ---------------------------------------------------------------------------------------------

    @contextmanager
    def writing(self, ceiling_bytes: Callable[[], int] | None) -> Iterator[Callable[[int], None]]:
        """Yields a function that must be called with the size of a new file before it grows to that size. The function evicts what is
        necessary, and raises ``OSError`` if the home would still exceed ``ceiling_bytes()``; ``None`` = the write is never refused."""
        claimed = 0

        def grow_to(size_bytes: int) -> None:
            nonlocal claimed
            more = on_disk(size_bytes) - claimed
            with self.lock:
                self.make_room(more)
                if ceiling_bytes is not None and self.used_bytes + more > ceiling_bytes():
                    self.refused = True
                    limit = mb(self.effective_limit_bytes)
                    raise OSError(errno.EDQUOT, f"the disk limit of {limit} has no room for {mb(size_bytes)}")
                self._claimed_bytes += more
            claimed += more

        try:
            yield grow_to
        finally:
            with self.lock:  # A write that has failed counts until the next measurement.
                self._stored_bytes += claimed
                self._claimed_bytes -= claimed

    @contextmanager
    def claim(self, size_bytes: int, *, needed: bool = False) -> Iterator[None]:
        """Counts a file that the block writes. Raises ``OSError`` beyond the high-water mark, unless accepted work has ``needed`` it."""
        with self.writing(None if needed else lambda: self.high_water_bytes) as grow_to:
            grow_to(size_bytes)
            yield

    def make_room(self, size_bytes: int) -> bool:
        """Evicts files, the least needed first, until ``size_bytes`` more stay below the high-water mark. Returns whether they do."""
        with self.lock:
            self._evictable_bytes = None
            if not self._measured or self.used_bytes + size_bytes > self.high_water_bytes:
                self._measure()
            return self._evict(size_bytes)

    def scan(self) -> tuple[int, Counter[SessionId]]:
        """Measures the home, and evicts what exceeds the high-water mark. Returns the bytes that would be left below the mark without any
        evictable file (negative if it is exceeded), and the bytes of each session's files."""
        with self.lock:
            sessions = self._measure()
            self._evict(0)
            if self._evictable_bytes is None:
                self._evictable_bytes = sum(map(_file_bytes, self._evictable()))
            return self.high_water_bytes - self.used_bytes + self._evictable_bytes, sessions

    def _evict(self, size_bytes: int) -> bool:
        def fits() -> bool:
            return self.used_bytes + size_bytes <= self.high_water_bytes

        for file in () if fits() else self._evictable(size_bytes):
            with suppress(OSError):
                if freed := _file_bytes(file):
                    file.unlink()
                    self._stored_bytes, self._evictable_bytes = self._stored_bytes - freed, None
            if fits():
                break
        return fits()

    def _evictable(self, size_bytes: int = 0) -> Iterator[Path]:
        """Yields the files that no work needs or that can be fetched again, in the order of their eviction for ``size_bytes`` more."""
        yield from self.unused_weights()
        yield from (self._home / name for name in ROTATED_LOGS)
        shards = []
        with suppress(OSError), os.scandir(self._home / "tables") as entries:
            shards = sorted((entry.stat().st_mtime_ns, entry.path) for entry in entries if is_sha256(entry.name))
        yield from (Path(path) for _, path in shards)
        yield from self.replaced_weights()
        copies = self.gpu_copies()
        # They take minutes to write again, so they stay if the write is refused anyway.
        if not size_bytes or self.used_bytes + size_bytes - sum(map(_file_bytes, copies)) <= self.high_water_bytes:
            yield from copies

    # --- measuring ------------------------------------------------------------------------------------------

    def _measure(self) -> Counter[SessionId]:
        """Measures the home, also what other processes have written, and returns the bytes of each session's files. Of a folder that has
        not changed, only the modification time is read."""
        with self.lock:
            before, self._listings, sessions = self._listings, {}, Counter[SessionId]()
            for folder in session_folders(self._home):
                sessions[SessionId(folder.name)] += self._tree_bytes(str(folder), before)
            caches = sum(self._tree_bytes(str(self._home / kind), before) for kind in CACHES)
            files = sum(_file_bytes(self._home / name) for name in (*OWN_NAMES, *PERSISTED, *LOGS))
            self._stored_bytes, self._measured = sessions.total() + caches + files, True
            with suppress(OSError):
                available = shutil.disk_usage(self._home).free + self._stored_bytes
                self._default_bytes = max(LIMITS.disk_least_bytes, int(_DISK_SHARE * available) // _GIB * _GIB)
            return sessions

    def _tree_bytes(self, folder: str, before: dict[str, _Listing]) -> int:
        try:
            changed_ns, listing = os.stat(folder).st_mtime_ns, before.get(folder)
            if listing is None or listing.changed_ns != changed_ns:
                listing, self._evictable_bytes = _listed(folder, changed_ns), None
        except OSError:  # It does not exist, or has just been deleted.
            return 0
        self._listings[folder] = listing
        return listing.size_bytes + sum(self._tree_bytes(each, before) for each in listing.folders)


def _file_bytes(file: Path) -> int:
    try:
        return _space_of(file.stat(), linked=file.parent.name == "serving")
    except OSError:
        return 0


def _listed(folder: str, changed_ns: int) -> _Listing:
    """Lists a folder. Temporary files are left out: those of this process are claimed, and those of others are renamed within seconds.
    On Windows, the listing itself has no link counts, and outdated sizes of files that grow."""
    size_bytes, folders, kind = _BLOCK_BYTES, [], os.path.basename(folder)
    settled = time.time() - changed_ns / 1e9 > _SETTLED_S
    with os.scandir(folder) as entries:
        for entry in entries:
            if entry.name.startswith(".") or (kind in CACHES and not is_sha256(entry.name.partition(".")[0])):
                continue
            with suppress(OSError):
                if entry.is_dir(follow_symlinks=False):
                    folders.append(entry.path)
                else:
                    size_bytes += _space_of(os.stat(entry), linked=kind == "serving")
            settled &= not entry.name.endswith(".part")  # It grows without a change of its folder.
    return _Listing(changed_ns if settled else 0, size_bytes, tuple(folders))


def _space_of(status: os.stat_result, *, linked: bool) -> int:
    """Returns the space that a file takes. ``linked``: it may be a hard link to the weights in a store, which takes none."""
    return 0 if linked and status.st_nlink > 1 else on_disk(status.st_size)
