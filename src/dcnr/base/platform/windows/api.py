"""Calls functions of the Windows API through ctypes."""

from __future__ import annotations

import ctypes
import sys
from collections.abc import Callable
from typing import Any


def function(library: str, name: str, result: Any, *arguments: Any, checked: bool = True) -> Callable[..., Any]:
    """Returns a function of a system library with the given ctypes signature. If ``checked``, a result of zero raises ``OSError``."""
    if sys.platform != "win32":  # mypy skips the rest on other systems.
        raise NotImplementedError(f"{name} exists only on Windows")
    bound = ctypes.WinDLL(library, use_last_error=True)[name]
    bound.restype, bound.argtypes = result, arguments

    def call(*values: Any) -> Any:
        returned = bound(*values)
        if checked and not returned:
            raise ctypes.WinError(ctypes.get_last_error())
        return returned

    return call
