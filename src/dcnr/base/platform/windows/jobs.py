"""Job Objects, with which Windows limits a group of processes and ends it."""

from __future__ import annotations

import _winapi
import ctypes
import sys
from ctypes.wintypes import BOOL, DWORD, HANDLE, LPCWSTR, LPVOID

from dcnr.base.platform.windows.api import function

assert sys.platform == "win32"  # mypy skips the rest on other systems.

PROCESS_MEMORY, NO_CRASH_DIALOG, EXCLUDE_CHILDREN, KILL_ON_CLOSE = 0x100, 0x400, 0x1000, 0x2000
"""``JOB_OBJECT_LIMIT_`` flags: ``PROCESS_MEMORY``, ``DIE_ON_UNHANDLED_EXCEPTION``, ``SILENT_BREAKAWAY_OK`` and ``KILL_ON_JOB_CLOSE``."""
_EXTENDED_LIMITS = 9
_SET_QUOTA_AND_TERMINATE = 0x101

_create = function("kernel32", "CreateJobObjectW", HANDLE, LPVOID, LPCWSTR)
_configure = function("kernel32", "SetInformationJobObject", BOOL, HANDLE, ctypes.c_int, LPVOID, DWORD)
_assign = function("kernel32", "AssignProcessToJobObject", BOOL, HANDLE, HANDLE)


class _Limits(ctypes.Structure):
    """``JOBOBJECT_EXTENDED_LIMIT_INFORMATION`` for 64 bits, with unused fields as padding."""

    _fields_ = (
        ("time_limits", ctypes.c_int64 * 2),
        ("flags", DWORD),
        ("other_limits_and_io_counters", ctypes.c_uint64 * 11),
        ("process_memory_bytes", ctypes.c_size_t),
        ("job_memory_and_peaks", ctypes.c_size_t * 3),
    )


def create(flags: int, process_memory_bytes: int = 0) -> int:
    """Returns the handle of a new job, which stays open until this process ends. Raises ``OSError``."""
    job: int = _create(None, None)
    limits = _Limits(flags=flags, process_memory_bytes=process_memory_bytes)
    _configure(job, _EXTENDED_LIMITS, ctypes.byref(limits), ctypes.sizeof(limits))
    return job


def assign(job: int, pid: int) -> None:
    """Puts a process into a job, below any job that it is already in. Raises ``OSError``."""
    process = _winapi.OpenProcess(_SET_QUOTA_AND_TERMINATE, False, pid)
    try:
        _assign(job, process)
    finally:
        _winapi.CloseHandle(process)
