"""What some file systems refuse, for tests on one that does not."""

from __future__ import annotations

import errno
import fcntl
import os
import stat

import pytest

from dcnr.base.platform import durable

_flock, _fsync = fcntl.flock, os.fsync


def nfs(patch: pytest.MonkeyPatch) -> None:
    """NFS makes a byte-range lock of every lock, which needs a file that is open for writing (flock(2))."""

    def flock(descriptor: int, operation: int) -> None:
        if fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY:
            raise OSError(errno.EBADF, os.strerror(errno.EBADF))
        _flock(descriptor, operation)

    patch.setattr(fcntl, "flock", flock)


def without_locks(patch: pytest.MonkeyPatch) -> None:
    """NFS whose lock service does not run."""

    def flock(descriptor: int, operation: int) -> None:
        raise OSError(errno.ENOLCK, os.strerror(errno.ENOLCK))

    patch.setattr(fcntl, "flock", flock)
    patch.setattr(durable, "_warned", set())


def shared_folder(patch: pytest.MonkeyPatch) -> None:
    """VirtualBox writes files to the medium, but no folders, and has no hard links."""

    def link(source: str, target: str) -> None:
        raise OSError(errno.EPERM, os.strerror(errno.EPERM))

    def fsync(descriptor: int) -> None:
        if stat.S_ISDIR(os.fstat(descriptor).st_mode):
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))
        _fsync(descriptor)

    patch.setattr(os, "fsync", fsync)
    patch.setattr(os, "link", link)
    patch.setattr(durable, "_warned", set())
