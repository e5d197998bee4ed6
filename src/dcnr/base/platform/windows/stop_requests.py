"""Turns the ways in which a Windows process is asked to end into SIGTERM, which no other process can send there.

They are a named event that other DCNR processes set, the closing of the console, and the end of the user's session at logoff or
shutdown. The last two kill the process when its handler returns, so those handlers wait until it has exited.
"""

from __future__ import annotations

import _winapi
import ctypes
import os
import signal
import sys
import threading
from ctypes.wintypes import BOOL, DWORD, HANDLE, HWND, LPARAM, LPCWSTR, LPVOID, MSG, UINT, WPARAM
from functools import cache

from dcnr.base.platform.windows.api import function

assert sys.platform == "win32"  # mypy skips the rest on other systems.

_EVENT = "Global\\dcnr-stop-{}"
"""Name of a process's event, by its id. It is global so that a remote shell finds it. By default, only its user may set it."""
_EVENT_MODIFY_STATE = 2
_CTRL_CLOSE = 2
_WM_QUERYENDSESSION, _WM_ENDSESSION, _GWLP_WNDPROC = 0x11, 0x16, -4
_SHUTDOWN_FIRST = 0x3FF
"""The highest shutdown level for applications. Windows then asks this process before it kills the worker processes."""

_create_event = function("kernel32", "CreateEventW", HANDLE, LPVOID, BOOL, BOOL, LPCWSTR)
_open_event = function("kernel32", "OpenEventW", HANDLE, DWORD, BOOL, LPCWSTR, checked=False)
_set_event = function("kernel32", "SetEvent", BOOL, HANDLE)
_requested, _session_ends = threading.Event(), threading.Event()


@cache
def listen() -> None:
    """Raises SIGTERM in this process for each stop request from now on."""
    event = _create_event(None, False, False, _EVENT.format(os.getpid()))
    function("kernel32", "SetConsoleCtrlHandler", BOOL, LPVOID, BOOL)(_on_console_event, True)
    function("kernel32", "SetProcessShutdownParameters", BOOL, DWORD, DWORD)(_SHUTDOWN_FIRST, 0)
    threading.Thread(target=_wait_for, args=(event,), name="stop requests", daemon=True).start()
    threading.Thread(target=_run_window, name="end of session", daemon=True).start()


def send(pid: int) -> bool:
    """Sends a stop request. Returns False if the process does not listen."""
    if event := _open_event(_EVENT_MODIFY_STATE, False, _EVENT.format(pid)):
        _set_event(event)
        _winapi.CloseHandle(event)
    return bool(event)


def _raise() -> None:
    # At the end of a session, parents pass their own request on. As a second one, it would cut the handover short.
    if not _session_ends.is_set():
        _requested.set()
        signal.raise_signal(signal.SIGTERM)


def _wait_for(event: int) -> None:
    while True:
        _winapi.WaitForSingleObject(event, _winapi.INFINITE)
        _raise()


def _end_with_session() -> None:
    if not _requested.is_set():
        _raise()
    _session_ends.set()
    threading.Event().wait()


def _console_event(kind: int) -> bool:
    if kind >= _CTRL_CLOSE:  # The C library turns Ctrl-C into SIGINT, and Ctrl-Break kills.
        _end_with_session()
    return False


_on_console_event = ctypes.WINFUNCTYPE(BOOL, DWORD)(_console_event)


def _run_window() -> None:
    """Runs a hidden window. A program that has loaded user32.dll, as gRPC does, learns of a logoff only through one."""
    message = LPARAM, HWND, UINT, WPARAM, LPARAM
    by_default = function("user32", "DefWindowProcW", *message, checked=False)
    explain = function("user32", "ShutdownBlockReasonCreate", BOOL, HWND, LPCWSTR, checked=False)

    def on_message(window: int, kind: int, first: int, second: int) -> int:
        if kind == _WM_QUERYENDSESSION:
            explain(window, "DCNR is handing over its work.")
        elif kind == _WM_ENDSESSION and first:
            _end_with_session()
        elif kind == _WM_ENDSESSION:  # The user has canceled the logoff.
            function("user32", "ShutdownBlockReasonDestroy", BOOL, HWND, checked=False)(window)
        return int(by_default(window, kind, first, second))

    arguments = DWORD, LPCWSTR, LPCWSTR, DWORD, *[ctypes.c_int] * 4, *[HANDLE] * 4
    create = function("user32", "CreateWindowExW", HWND, *arguments, checked=False)
    if window := create(0, "STATIC", "DCNR", 0, 0, 0, 0, 0, None, None, None, None):  # Without a desktop there is none.
        procedure = ctypes.WINFUNCTYPE(*message)(on_message)
        function("user32", "SetWindowLongPtrW", LPARAM, HWND, ctypes.c_int, LPVOID)(window, _GWLP_WNDPROC, procedure)
        receive = function("user32", "GetMessageW", BOOL, LPVOID, HWND, UINT, UINT, checked=False)
        while receive(ctypes.byref(MSG()), None, 0, 0) > 0:  # It calls the procedure for the messages that matter.
            pass
