"""Settings of glibc's ``malloc``. With another C library, these functions do nothing."""

import ctypes
import platform
import sys

_M_TRIM_THRESHOLD = -1
_M_TOP_PAD = -2
_M_MMAP_MAX = -4
_M_ARENA_MAX = -8
"""Parameters of glibc's ``mallopt`` (malloc.h)."""


def use_one_arena() -> None:
    """Make threads that have not allocated yet share the existing arenas. ``malloc_trim`` cannot shrink the arena of a thread."""
    if _has_glibc():
        ctypes.CDLL(None).mallopt(_M_ARENA_MAX, 1)


def keep_freed_memory() -> None:
    """Make glibc reuse freed tensors instead of returning them to the kernel (measured: page faults cost up to a tenth).

    Other C libraries are not changed. This cannot change a bit. Threads that have allocated before keep a heap of
    their own: a process that starts some before it prepares torch calls this first.
    """
    if not _has_glibc():
        return
    use_one_arena()
    mallopt = ctypes.CDLL(None).mallopt
    mallopt(_M_MMAP_MAX, 0)
    mallopt(_M_TRIM_THRESHOLD, 1 << 30)
    mallopt(_M_TOP_PAD, 16 << 20)


def return_freed_memory() -> None:
    """Return free memory to the operating system, so that an idle process does not occupy it."""
    if _has_glibc():
        ctypes.CDLL(None).malloc_trim(0)


def _has_glibc() -> bool:
    # On other systems, `libc_ver` searches the interpreter's file for the name of a library.
    return sys.platform == "linux" and platform.libc_ver()[0] == "glibc"
