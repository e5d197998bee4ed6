"""Files on Linux and macOS. All functions raise ``OSError``."""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import sys
from collections.abc import Callable
from pathlib import Path

assert sys.platform != "win32"  # mypy skips the rest on Windows.

_UNSUPPORTED = frozenset({errno.EINVAL, errno.ENOLCK, errno.ENOTSUP, errno.ENOSYS})
"""Error numbers by which a file system says that it does not support an operation."""


def open_descriptor(path: Path | str, flags: int, *, private: bool = False) -> int:
    """Opens a binary file, which may be renamed or deleted while it is open. If it is new and ``private``, only its owner has access."""
    return os.open(path, flags, 0o600 if private else 0o666)


def make_private_folder(folder: Path) -> None:
    """Creates a folder to which only its owner has access, and its parents, unless it exists."""
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)


def read_at(descriptor: int, size_bytes: int, offset: int) -> bytes:
    """Reads a part of a file. Threads may share the descriptor, whose position is undefined afterwards."""
    return os.pread(descriptor, size_bytes, offset)


def retrying[T](operation: Callable[..., T], *paths: Path | str) -> T:
    """Calls ``operation(*paths)``, and repeats it for some seconds while another program holds one of the files, where that matters."""
    return operation(*paths)


def lock(descriptor: int, *, wait: bool) -> bool:
    """Takes an exclusive lock that does not keep others from reading or writing. Returns False if the file system has no locks."""
    return _supported(lambda: fcntl.flock(descriptor, fcntl.LOCK_EX | (0 if wait else fcntl.LOCK_NB)))


def sync_file(descriptor: int) -> bool:
    """Makes the content of a file durable, which must be open for writing. Returns whether its file system supports that."""
    if sys.platform == "darwin":
        # macOS's fsync stops at the drive's own cache; this one does not. Some file systems (SMB, NTFS, ZFS) do not have
        # it; for them fsync does what can be done, and tells a disk that is full or broken (SQLite does the same).
        with contextlib.suppress(OSError):
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
            return True
    return _supported(lambda: os.fsync(descriptor))


def sync_folder(folder: Path) -> bool:
    """Makes the entries of a folder durable. Returns whether its file system supports that."""
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        return sync_file(descriptor)
    finally:
        os.close(descriptor)


def long_path(path: Path, room: int = 260) -> Path:
    """Returns a spelling of ``path`` below which names of ``room`` more characters work; by default, names of any length."""
    return path


def is_own(path: Path) -> bool:
    """Whether a file belongs to the user of this process."""
    return path.stat().st_uid == os.geteuid()


def use_utf8_streams() -> None:
    """Makes redirected standard streams UTF-8 with LF, on systems where the locale does not decide that. Call it before they are used."""


def limitations(folder: Path) -> list[str]:
    """Lists the guarantees that the file system of an existing folder cannot give, as sentences for ``dcnr doctor``."""
    return []


def _supported(operation: Callable[[], object]) -> bool:
    try:
        operation()
    except OSError as error:
        if error.errno not in _UNSUPPORTED:
            raise
        return False
    return True
