"""Keeps a Windows machine from sleeping when it is idle."""

from __future__ import annotations

from ctypes.wintypes import DWORD

from dcnr.base.platform.windows.api import function

_CONTINUOUS, _SYSTEM_REQUIRED = 0x80000000, 0x1


class SleepInhibitor:
    """Sets the execution state of the calling thread, so use it from one thread. The state ends with that thread."""

    def __init__(self) -> None:
        self._set_state = function("kernel32", "SetThreadExecutionState", DWORD, DWORD, checked=False)
        self.problem = ""

    def turn(self, on: bool) -> None:
        accepted = self._set_state((_CONTINUOUS | _SYSTEM_REQUIRED) if on else _CONTINUOUS)
        self.problem = "Windows has refused to stay awake" if on and not accepted else ""


def refusal() -> str:
    """Returns '': every program may set its execution state."""
    return ""
