"""Limits that a sandbox process sets for itself, on Windows."""

from __future__ import annotations

import _winapi
import ctypes
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from ctypes.wintypes import BOOL, DWORD, HANDLE, LPVOID

from dcnr.base.platform.windows import jobs
from dcnr.base.platform.windows.api import function

assert sys.platform == "win32"  # mypy skips the rest on other systems.

_TIMED_OUT = 1816
"""Exit code at the limit of CPU time: ``ERROR_NOT_ENOUGH_QUOTA``, as for a job's time limit."""
_CRASHED = 0xC0000000
"""Least exit code of a crash, such as a stack overflow or a failed allocation in Rust."""
_CHECK_S = 0.02
"""Interval at which the CPU time is read, whose clock ticks every 15.6 ms."""
_SLACK_S = 10.0
"""Time beyond the remaining budget for which a busy machine may delay the thread that reads the CPU time."""
_STACK_SIZE_IS_RESERVATION = 0x10000

_create_thread = function("kernel32", "CreateThread", HANDLE, LPVOID, ctypes.c_size_t, LPVOID, LPVOID, DWORD, LPVOID)
_create_timer = function("kernel32", "CreateTimerQueueTimer", BOOL, LPVOID, HANDLE, LPVOID, LPVOID, DWORD, DWORD, DWORD)
_delete_timer = function("kernel32", "DeleteTimerQueueTimer", BOOL, HANDLE, HANDLE, HANDLE, checked=False)


def limit_memory(size_bytes: int) -> None:
    jobs.assign(jobs.create(jobs.PROCESS_MEMORY | jobs.NO_CRASH_DIALOG, size_bytes), os.getpid())


@contextmanager
def cpu_time_limit(cpu_s: float, *, system_time: bool) -> Iterator[None]:
    """Ends this process when the block has used ``cpu_s`` of CPU time, which always includes the kernel's.

    A thread reads the CPU time, because a job's time limit is only checked now and then. One long call, such as a huge power, may keep
    the GIL from that thread: then a timer of the system, which the thread otherwise renews, calls ``ExitProcess``.
    """
    end_s, done = time.process_time() + cpu_s, threading.Event()

    def arm(left_s: float) -> HANDLE:
        timer, due_ms = HANDLE(), round(1000 * (left_s + _SLACK_S))
        _create_timer(ctypes.byref(timer), None, ctypes.windll.kernel32.ExitProcess, _TIMED_OUT, due_ms, 0, 0)
        return timer

    def watch(timer: HANDLE) -> None:
        while not done.wait(_CHECK_S):
            if (left_s := end_s - time.process_time()) <= 0:
                os._exit(_TIMED_OUT)
            timer, previous = arm(left_s), timer
            _delete_timer(None, previous, None)
        _delete_timer(None, timer, None)

    watcher = threading.Thread(target=watch, args=(arm(cpu_s),), name="CPU time limit")
    watcher.start()
    try:
        yield
    finally:
        done.set()
        watcher.join()


def timed_out(code: int | None) -> bool:
    return code == _TIMED_OUT


def run_isolated(work: Callable[[], None], stack_bytes: int) -> int:
    """Runs ``work`` on a stack of ``stack_bytes``. Windows has no ``fork``, so it runs in this process, and may end it."""
    # A native thread, because `threading` cannot make a stack smaller than the default.
    body = ctypes.WINFUNCTYPE(None, LPVOID)(lambda _: work())
    thread = _create_thread(None, stack_bytes, body, None, _STACK_SIZE_IS_RESERVATION, None)
    _winapi.WaitForSingleObject(thread, _winapi.INFINITE)
    _winapi.CloseHandle(thread)
    return 0


def ended_by_work(code: int) -> bool:
    return code == _TIMED_OUT or code >= _CRASHED
