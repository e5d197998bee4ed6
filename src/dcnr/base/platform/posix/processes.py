"""Processes on Linux and macOS: stop requests, child processes, restarts and priorities."""

from __future__ import annotations

import ctypes
import fcntl
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

assert sys.platform != "win32"  # mypy skips the rest on Windows.

KILL, TERMINATE = int(signal.SIGKILL), int(signal.SIGTERM)
"""Numbers of SIGKILL and SIGTERM. The exit code of a child that a signal has ended is minus its number."""
_PR_SET_PDEATHSIG = 1  # Of linux/prctl.h.
_NICENESS = 10
"""Niceness with which a process or thread gets a tenth of a contended CPU."""
_MAX_NICENESS = 19
_QOS_CLASS_UTILITY = 0x11
"""The low-priority QoS class of macOS (sys/qos.h)."""


# --- stop requests -----------------------------------------------------------------------------------------


def _stop_signals() -> list[signal.Signals]:
    """Returns SIGTERM, and the SIGHUP of a terminal that closes, unless ``nohup`` has started this process."""
    return [signal.SIGTERM] if signal.getsignal(signal.SIGHUP) == signal.SIG_IGN else [signal.SIGTERM, signal.SIGHUP]


def on_stop(handler: Callable[[int], object], *, interrupt: bool = True) -> None:
    """Calls ``handler`` on the main thread with the signal's number for each stop request, and if ``interrupt`` for Ctrl-C."""
    for number in (*_stop_signals(), signal.SIGINT) if interrupt else _stop_signals():
        signal.signal(number, lambda number, _: handler(number))


def on_stop_in(loop: AbstractEventLoop, handler: Callable[[signal.Signals], object], *, once: bool = False) -> None:
    """Like :func:`on_stop`, as a callback of the main thread's event loop. With ``once``, a second request ends the process at once."""
    numbers = *_stop_signals(), signal.SIGINT

    def stop(number: signal.Signals) -> None:
        if once:
            for each in numbers:
                loop.remove_signal_handler(each)
                signal.signal(each, signal.SIG_DFL)
        handler(number)

    for number in numbers:
        loop.add_signal_handler(number, stop, number)


def ignore_interrupt() -> None:
    """Ignores Ctrl-C from now on."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)


def request_stop(pid: int) -> None:
    """Asks a process to hand over its work and exit, also if it is suspended. Raises ``ProcessLookupError`` if it has ended."""
    os.kill(pid, signal.SIGTERM)
    with suppress(ProcessLookupError):
        os.kill(pid, signal.SIGCONT)


def kill_group(pid: int) -> None:
    """Kills a process that leads a process group, and its descendants in that group. Does nothing if they have ended."""
    with suppress(ProcessLookupError, PermissionError):  # macOS raises the second for a zombie.
        os.killpg(pid, signal.SIGKILL)


def exit_reason(code: int) -> str:
    """Formats the exit code of a child for a message: the name of the signal that has ended it, or else the number."""
    return next((known.name for known in signal.Signals if known == -code), str(code))


# --- child processes ---------------------------------------------------------------------------------------


def child_options(environment: Mapping[str, str] | None = None) -> dict[str, Any]:
    """Options of ``Popen`` for a child that runs ``sys.executable`` and gets no Ctrl-C. ``environment``: ``None`` = that of this process."""
    return {"env": environment, "process_group": 0}


def detached_options() -> dict[str, Any]:
    """Options of ``Popen`` for a process that outlives this one and its terminal."""
    return {"start_new_session": True}


def bind_to_parent(pid: int) -> None:
    """Has the system kill a new child when this process ends, where it can. Here, the child ends itself when its stdin is closed."""


def take_stdin() -> int:
    """Returns a new descriptor of stdin, which a thread may read while others load libraries."""
    return os.dup(0)


def resume_when_orphaned() -> None:
    """Requests a signal that resumes this process if its parent dies while it is suspended. Without a request, Linux only sends one if
    all threads have stopped and the new parent is in another session, which is often not true in containers."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGCONT)


def resume_at_exit(pid: int) -> list[int]:
    """Returns descriptors whose closing, as at the end of this process, resumes a suspended child, which could otherwise never notice
    that end. macOS resumes it anyway, as an orphaned process group."""
    ends = list(os.pipe())
    if sys.platform == "linux":
        for end in ends:
            fcntl.fcntl(end, fcntl.F_SETOWN, pid)
            fcntl.fcntl(end, fcntl.F_SETSIG, signal.SIGCONT)
            fcntl.fcntl(end, fcntl.F_SETFL, fcntl.fcntl(end, fcntl.F_GETFL) | os.O_ASYNC)
    return ends


def is_broken_pipe(error: OSError) -> bool:
    """Whether a write has failed because the reader of the pipe is gone."""
    return isinstance(error, BrokenPipeError)


def start_of(pid: int) -> str:
    """The start time of a process as the system stores it, which no correction of the clock changes. Raises :class:`psutil.NoSuchProcess`."""
    import psutil

    if sys.platform != "linux":
        # Other systems store the time of day once and never change it.
        command = ["/bin/ps", "-o", "lstart=", "-p", str(pid)]
        shown = subprocess.run(command, capture_output=True, env={"TZ": "UTC", "LC_ALL": "C"}, check=False)
        if not shown.stdout.strip():
            raise psutil.NoSuchProcess(pid)
        return shown.stdout.decode().strip()
    try:
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    except (FileNotFoundError, ProcessLookupError) as error:
        raise psutil.NoSuchProcess(pid) from error
    # Field 22, in clock ticks since the machine's start, which has an id; see proc_pid_stat(5).
    return f"{Path('/proc/sys/kernel/random/boot_id').read_text('ascii').strip()} {int(fields[19])}"


def is_root() -> bool:
    """Whether this process runs as root, or on Windows with the rights of an administrator."""
    return os.geteuid() == 0


# --- restarts ----------------------------------------------------------------------------------------------


def allow_replacing() -> None:
    """Prepares this program for :func:`replace`. Call it before the program has done anything: on Windows, it starts again as a child."""


def replace(command: Sequence[str], environment: Mapping[str, str] | None = None) -> NoReturn:
    """Replaces this process with ``command``, whose exit code the parent gets. ``environment``: ``None`` = that of this process."""
    os.execvpe(command[0], list(command), os.environ if environment is None else environment)


def program_pid(pid: int) -> int:
    """Returns the id of the process that runs the program which was started as ``pid``. It differs after :func:`allow_replacing` on Windows."""
    return pid


# --- priorities --------------------------------------------------------------------------------------------


def lower_priority() -> None:
    """Lowers the scheduling priority of this process. Threads and children that start later inherit it."""
    os.nice(max(0, _NICENESS - os.nice(0)))


def lower_thread_priority() -> None:
    """Lowers the priority of this thread, and of those that libraries start from it, below that of its process."""
    if sys.platform == "linux":
        os.setpriority(os.PRIO_PROCESS, 0, min(os.getpriority(os.PRIO_PROCESS, 0) + _NICENESS, _MAX_NICENESS))
    elif sys.platform == "darwin":
        ctypes.CDLL(None).pthread_set_qos_class_self_np(_QOS_CLASS_UTILITY, 0)


def pass_on_priority(pid: int) -> None:
    """Gives a child the low priority of this process, which the children of a fork server do not inherit."""
    niceness = os.getpriority(os.PRIO_PROCESS, 0)
    with suppress(ProcessLookupError):  # It has ended.
        if os.getpriority(os.PRIO_PROCESS, pid) < niceness:
            os.setpriority(os.PRIO_PROCESS, pid, niceness)
