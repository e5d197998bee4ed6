"""The machine, on Linux and macOS: folders, ports, memory statistics and the terminal."""

from __future__ import annotations

import os
import resource
import socket
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

assert sys.platform != "win32"  # mypy skips the rest on Windows.

CPU_TICK_S = 0.0
"""CPU time that a thread may use without a change of its CPU clock."""
PORT_DENIED = "ports below 1024 require root rights"
"""The usual reason why the system refuses to bind a port."""
_DESCRIPTOR_LIMITS = 10_240, 65_536
"""Soft limits that a server asks for in turn. macOS may refuse more than the first, its ``OPEN_MAX``, whatever the hard limit says."""


def state_folder(environment: Mapping[str, str]) -> Path:
    """Returns the user's folder for DCNR's state, as the XDG base directory specification defines it."""
    return Path(environment.get("XDG_STATE_HOME") or Path.home() / ".local" / "state") / "dcnr"


def cache_folder(environment: Mapping[str, str]) -> Path:
    """Returns the user's folder for files that DCNR can make again, as the XDG base directory specification defines it."""
    return Path(environment.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "dcnr"


def limitations() -> list[str]:
    """Describes the guarantees that this system cannot give, for `dcnr doctor`."""
    unlimited = "macOS does not limit the memory of the sandboxes for chat templates and grammars"
    return [unlimited] if sys.platform == "darwin" else []


def descriptor_limit() -> int:
    """Returns the number of files and sockets that this process may have open."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return sys.maxsize if soft == resource.RLIM_INFINITY else soft


def raise_descriptor_limit() -> None:
    """Raises the soft limit of this process and its later children, within the hard one. launchd gives 256, and systemd 1,024."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for wanted in _DESCRIPTOR_LIMITS:
        soft = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
        if soft > descriptor_limit():
            with suppress(ValueError, OSError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def allow_rebinding(listener: socket.socket) -> None:
    """Lets a socket bind a port whose connections have ended recently, but none at which another socket listens."""
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)


def keep_accepting(loop: AbstractEventLoop) -> None:
    """Lets the servers of an event loop outlive a client that resets its connection before it is accepted, as they do here anyway."""


def touched_bytes() -> int | None:
    """Returns the memory that this thread has paged in; ``None`` = the system does not count it for each thread."""
    if sys.platform != "linux":
        return None
    return resource.getrusage(resource.RUSAGE_THREAD).ru_minflt * resource.getpagesize()


def resident_bytes() -> int:
    """Returns the resident memory of this process. It is read twice per token mask, and psutil takes longer than a simple mask."""
    if sys.platform != "linux":
        import psutil

        return psutil.Process().memory_info().rss
    return int(os.pread(_open_statm(os.getpid()), 256, 0).split()[1]) * resource.getpagesize()


@cache
def _open_statm(pid: int) -> int:
    """A descriptor of this process's memory statistics. ``pid`` is the key of the cache, because a fork needs its own."""
    return os.open("/proc/self/statm", os.O_RDONLY)


def peak_bytes(pid: int) -> int:
    """Returns the peak resident memory of a process. macOS only tells that of this one."""
    if sys.platform == "darwin" and pid == os.getpid():
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    # On Linux, getrusage() includes the process that started this one.
    (line,) = (line for line in Path(f"/proc/{pid}/status").read_bytes().splitlines() if line.startswith(b"VmHWM:"))
    return int(line.split()[1]) * 1024


@contextmanager
def key_presses() -> Iterator[Callable[[], bytes] | None]:
    """Yields a function that waits for a key press at the terminal, without Enter; ``None`` = this process may not read the terminal."""
    import termios
    import tty

    # The kernel silently stops a background job that changes terminal settings.
    if not sys.stdin.isatty() or os.tcgetpgrp(sys.stdin.fileno()) != os.getpgrp():
        yield None
        return
    before = termios.tcgetattr(sys.stdin)
    tty.setcbreak(sys.stdin)
    try:
        yield lambda: os.read(sys.stdin.fileno(), 1)
    finally:
        termios.tcsetattr(sys.stdin, termios.TCSADRAIN, before)
