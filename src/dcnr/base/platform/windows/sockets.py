"""The owners of TCP sockets on Windows, whose table of connections names each one's process."""

from __future__ import annotations

import sys

import psutil

from dcnr.base.platform.endpoints import Endpoint, connects

assert sys.platform == "win32"  # mypy skips the rest on other systems.


def is_own(source: Endpoint, target: Endpoint) -> bool:
    """Compares the users of two processes' tokens, which are the same in an elevated terminal. A closed socket has process 0."""
    pids = [one.pid for one in psutil.net_connections("tcp") if one.pid and connects(one, source, target)]
    return any(psutil.Process(pid).username() == psutil.Process().username() for pid in pids)
