"""Durable file writes and file locks, for home folders and the folder store. Where a file system lacks one of them, everything works as far
as it allows, and the log says once what is missing."""

from __future__ import annotations

import contextlib
import errno
import logging
import os
import secrets
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

if sys.platform != "win32":
    import fcntl


if TYPE_CHECKING:
    from dcnr.runtime.ports import Content

PIECE_BYTES = 1 << 20
"""Block size for reading and hashing: large enough for the speed of disks and hashes, and small for any memory."""
TEMPORARY = ".{}." + "[0-9a-f]" * 8
"""A glob pattern for the temporary files of :func:`replacing`, to be formatted with a pattern for the name."""
_UNSUPPORTED = frozenset({errno.EINVAL, errno.ENOLCK, errno.ENOTSUP, errno.ENOSYS})
"""Error numbers by which a file system says that it does not support an operation."""
_warned: set[tuple[int, str]] = set()
"""The (device, missing feature) pairs, such as a file system without locks, for which a warning has been logged, to log each once."""

logger = logging.getLogger(__name__)


def pieces(data: Content) -> Iterator[bytes]:
    """Iterate over ``data`` in blocks, so that only one is in memory at a time."""
    for start in range(0, len(data), PIECE_BYTES):
        yield data[start : start + PIECE_BYTES]


def sync_file(descriptor: int) -> bool:
    """fsync a file. Returns whether its file system supports that. Raises ``OSError``."""
    if sys.platform == "darwin":
        # macOS's fsync stops at the drive's own cache; this one does not. Some file systems (SMB, NTFS, ZFS) do not have
        # it; for them fsync does what can be done, and tells a disk that is full or broken (SQLite does the same).
        with contextlib.suppress(OSError):
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
            return True
    try:
        os.fsync(descriptor)
    except OSError as error:
        if error.errno not in _UNSUPPORTED:
            raise
        return False
    return True


def sync_folder(folder: Path) -> None:
    """fsync a folder, which makes its entries durable. Raises ``OSError``."""
    if sys.platform == "win32":
        return  # Windows cannot open a folder; NTFS journals its entries.
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        if not sync_file(descriptor):
            warn_unsupported(descriptor, folder, "does not promise that new files survive a power failure")
    finally:
        os.close(descriptor)


def lock(descriptor: int, path: Path, *, wait: bool = False) -> bool:
    """Take an exclusive lock until the file is closed or this process ends. Returns False if the file system has no locks.

    The file must be open for writing: NFS refuses other files (flock(2)), and so every folder. Raises ``BlockingIOError`` if another
    process holds the lock and ``wait`` is false, and ``OSError``.
    """
    if sys.platform == "win32":
        return True  # Windows does not delete files that are open.
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | (0 if wait else fcntl.LOCK_NB))
    except OSError as error:
        if error.errno not in _UNSUPPORTED:
            raise
        warn_unsupported(descriptor, path, "has no locks, so DCNR cannot notice that two processes use the same files")
        return False
    return True


def warn_unsupported(descriptor: int, path: Path, what: str) -> None:
    """Log once for each file system what it lacks."""
    key = os.fstat(descriptor).st_dev, what
    if key not in _warned:
        _warned.add(key)
        logger.warning("the file system of %s %s", path, what)


def replace_durably(path: Path, data: bytes) -> None:
    """Replace a file atomically and durably: write, fsync, rename, fsync the folder. Raises ``OSError``; then the old file is unchanged."""
    replace_whole(path, data, durable=True)


def replace_whole(path: Path, data: bytes | memoryview, *, durable: bool = False) -> None:
    """Replace a file atomically for other processes. Without ``durable`` a power failure may undo it. Raises ``OSError``."""
    with replacing(path, durable=durable) as file:
        file.write(data)


@contextlib.contextmanager
def replacing(path: Path, *, durable: bool = False) -> Iterator[BinaryIO]:
    """Yield a temporary file that atomically replaces ``path`` at the end of the block. After an exception the old file is unchanged."""
    temporary = path.with_name(f".{path.name}.{secrets.token_hex(4)}")
    try:
        with open(temporary, "xb") as file:
            yield file
            file.flush()
            if durable:
                sync_file(file.fileno())
        os.replace(temporary, path)
    except BaseException:
        temporary.unlink(missing_ok=True)
        raise
    if durable:
        sync_folder(path.parent)
