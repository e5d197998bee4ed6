"""Files on Linux and macOS. All functions raise ``OSError``."""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import stat
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

assert sys.platform != "win32"  # mypy skips the rest on Windows.

_UNSUPPORTED = frozenset({errno.EINVAL, errno.ENOLCK, errno.ENOTSUP, errno.ENOSYS})
"""Error numbers by which a file system says that it does not support an operation."""
_OTHERS = stat.S_IRWXG | stat.S_IRWXO


def open_descriptor(path: Path | str, flags: int, *, private: bool = True) -> int:
    """Opens a binary file, which may be renamed or deleted while it is open. If it is new and ``private``, only its owner has access."""
    return os.open(path, flags, 0o600 if private else 0o666)


def make_private_folder(folder: Path) -> None:
    """Creates a folder to which only its owner has access, and its missing parents likewise, unless it exists."""
    for missing in reversed([parent for parent in folder.parents if not parent.exists()]):
        missing.mkdir(mode=0o700, exist_ok=True)
    folder.mkdir(mode=0o700, exist_ok=True)


def make_private(path: Path, *, thorough: bool = False) -> None:
    """Takes all access from other accounts, if they have any: to a file, or to a folder and all in it. It does what the file system allows,
    and raises nothing. Links below ``path`` are not followed. A folder that is closed already is only searched if
    ``thorough`` is set."""
    with contextlib.suppress(OSError):
        found = path.stat()
        is_due = thorough or found.st_mode & _OTHERS
        if is_due and found.st_uid == os.geteuid() and not found.st_mode & stat.S_ISVTX:
            for folder, folders, names in os.walk(path):
                for name in (*folders, *names):
                    _close(os.path.join(folder, name))
            _close(path.resolve())  # It comes last, so that an interrupted call is repeated.


def _close(path: Path | str) -> None:
    with contextlib.suppress(OSError):  # It may have been deleted meanwhile.
        mode = os.lstat(path).st_mode
        if mode & _OTHERS and not stat.S_ISLNK(mode):
            os.chmod(path, stat.S_IMODE(mode) & ~_OTHERS)


@contextlib.contextmanager
def private_by_default() -> Iterator[None]:
    """During the block, other accounts get no access to what this process and its children create."""
    before = os.umask(_OTHERS)
    try:
        yield
    finally:
        os.umask(before)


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
