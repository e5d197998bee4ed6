"""Processes on Windows. Children are in a job that ends with their parent, and a waiting parent stands in for ``exec``."""

from __future__ import annotations

import _winapi
import errno
import json
import mmap
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from ctypes import c_int
from ctypes.wintypes import BOOL, HANDLE, UINT
from functools import cache
from typing import TYPE_CHECKING, Any, NoReturn

from dcnr.base.platform.windows import jobs, stop_requests, waits
from dcnr.base.platform.windows.api import function

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

assert sys.platform == "win32"  # mypy skips the rest on other systems.

KILL, TERMINATE = 9, int(signal.SIGTERM)
_SUCCESSOR_BYTES = 1 << 20
"""Size of the shared memory in which a program names its successor: enough for Windows' longest command line and a large environment."""
_PID_BYTES = 4
"""Size of the child's process id at the end of the memory that it shares with a waiting parent."""
_SIGNAL_EXIT_BASE = 128
"""As in a POSIX shell, the exit code after a signal is this plus the signal's number."""
_THIS_THREAD, _THREAD_PRIORITY_LOWEST = -2, -2


def on_stop(handler: Callable[[int], object], *, interrupt: bool = True) -> None:
    for number in (signal.SIGTERM, signal.SIGINT) if interrupt else (signal.SIGTERM,):
        signal.signal(number, lambda number, _: handler(number))
    stop_requests.listen()


def on_stop_in(loop: AbstractEventLoop, handler: Callable[[signal.Signals], object], *, once: bool = False) -> None:
    def stop(number: int) -> None:
        if loop.is_closed():
            raise SystemExit(_SIGNAL_EXIT_BASE + number)
        if once:  # Not SIG_DFL, which CPython's own handler may overwrite when it returns.
            on_stop(lambda number: os._exit(_SIGNAL_EXIT_BASE + number))
        loop.call_soon_threadsafe(handler, signal.Signals(number))

    on_stop(stop)
    # The loop's wakeup socket refuses a byte only if others are on their way, so the loop wakes anyway. Python would print a traceback.
    signal.set_wakeup_fd(signal.set_wakeup_fd(-1), warn_on_full_buffer=False)


def ignore_interrupt() -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)


def request_stop(pid: int) -> None:
    """Asks a process to hand over its work and exit. Kills one that does not listen yet, as SIGTERM would."""
    import psutil

    try:
        process = psutil.Process(pid)
        if stop_requests.send(pid):
            with suppress(psutil.Error):  # It may be exiting already.
                process.resume()
        else:
            process.kill()
    except psutil.AccessDenied as error:
        raise PermissionError(errno.EACCES, f"process {pid} belongs to another user") from error
    except psutil.NoSuchProcess as error:
        raise ProcessLookupError(errno.ESRCH, f"process {pid} has ended") from error


def kill_group(pid: int) -> None:
    """Kills a process. Its descendants end with its Job Object."""
    with suppress(OSError):
        os.kill(pid, KILL)


def exit_reason(code: int) -> str:
    """Formats an exit code for a message. That of a crash is an NTSTATUS, which is documented in hexadecimal."""
    return f"0x{code:08X}" if code >> 16 else str(code)


def child_options(environment: Mapping[str, str] | None = None) -> dict[str, Any]:
    options = _without_launcher(environment)
    return options | {"creationflags": options["creationflags"] | subprocess.CREATE_NEW_PROCESS_GROUP}


def _without_launcher(environment: Mapping[str, str] | None) -> dict[str, Any]:
    """Options of ``Popen`` that start the interpreter itself. In a virtual environment, ``sys.executable`` is a launcher, whose process
    id is of no use to measure, suspend or stop a child. ``multiprocessing`` bypasses it in the same way."""
    variables = dict(os.environ if environment is None else environment)
    folder = os.path.dirname(sys.executable)
    if sys.prefix != sys.base_prefix:
        folder, variables["__PYVENV_LAUNCHER__"] = sys.base_prefix, sys.executable
    has_console = function("kernel32", "GetConsoleCP", UINT, checked=False)()
    return {
        # Not sys._base_executable, which in such a child names the launcher again. pythonw cannot redirect its standard handles.
        "executable": os.path.join(folder, "python.exe"),
        "env": variables,
        "creationflags": 0 if has_console else subprocess.CREATE_NO_WINDOW,
    }


def detached_options() -> dict[str, Any]:
    return {"creationflags": subprocess.CREATE_NO_WINDOW | subprocess.CREATE_NEW_PROCESS_GROUP}


@cache
def _job() -> int:
    return jobs.create(jobs.KILL_ON_CLOSE | jobs.EXCLUDE_CHILDREN | jobs.NO_CRASH_DIALOG)


def bind_to_parent(pid: int) -> None:
    with suppress(OSError):  # It has ended already.
        jobs.assign(_job(), pid)


def take_stdin() -> int:
    """Returns a new descriptor of stdin, and makes stdin itself the null device.

    A library that initializes its own C runtime examines stdin, and would wait for a pending read.
    """
    own = os.dup(0)
    with open(os.devnull, "rb") as nothing:
        os.dup2(nothing.fileno(), 0)
    return own


def resume_when_orphaned() -> None:
    """Does nothing: the parent's Job Object also kills a suspended process."""


def resume_at_exit(pid: int) -> list[int]:
    return []


def is_broken_pipe(error: OSError) -> bool:
    """Whether a write has failed because its pipe is closed, which the C library reports as an invalid argument."""
    return isinstance(error, BrokenPipeError) or (
        error.errno == errno.EINVAL and not (error.filename or error.winerror)
    )


def start_of(pid: int) -> str:
    import psutil

    return f"{psutil.Process(pid).create_time():.3f}"


def is_root() -> bool:
    return bool(function("shell32", "IsUserAnAdmin", BOOL, checked=False)())


def _successor_of(parent: int) -> mmap.mmap:
    """Opens the memory that a waiting parent shares with its child: a line of JSON with the next command or ``null``, and at the end the
    child's id. It is all zeros if that process does not wait."""
    return mmap.mmap(-1, _SUCCESSOR_BYTES, tagname=f"dcnr-successor-{parent}")


def _waits(parent: int) -> bool:
    with _successor_of(parent) as memory:
        return memory[0] != 0


def _parent() -> int:
    """Like ``os.getppid``, which aborts under Wine in a process that Linux has started."""
    import psutil

    return psutil.Process().ppid()


def allow_replacing() -> None:
    if not _waits(_parent()):
        replace([sys.executable, *sys.orig_argv[1:]])


def replace(command: Sequence[str], environment: Mapping[str, str] | None = None) -> NoReturn:
    """Emulates ``exec``. A process with a waiting parent exits, and that parent starts the command. Any other one becomes such a parent."""
    successor = [list(command), dict(os.environ if environment is None else environment)]
    if _waits(_parent()):
        _successor_of(_parent()).write(json.dumps(successor).encode() + b"\n")
        os._exit(0)
    memory, stopping = _successor_of(os.getpid()), False

    def pass_on(_: int) -> None:
        nonlocal stopping
        stopping = True
        with suppress(ProcessLookupError):
            request_stop(child.pid)

    ignore_interrupt()  # The child gets Ctrl-C from the console.
    while True:
        memory[:5] = b"null\n"
        child = _start(*successor)
        memory[-_PID_BYTES:] = child.pid.to_bytes(_PID_BYTES)
        on_stop(pass_on, interrupt=False)
        while child.poll() is None:
            with suppress(subprocess.TimeoutExpired):
                child.wait(waits.WAIT_SLICE_S)
        successor = json.loads(memory[: memory.find(b"\n", 0)])
        if successor is None or stopping:
            _winapi.ExitProcess(child.returncode)  # os._exit refuses the codes of crashes.


def _start(command: Any, environment: Any) -> subprocess.Popen[bytes]:
    """Starts a command with the standard streams of this process."""
    options = _without_launcher(environment) if command[0] == sys.executable else {"env": environment}
    stdin, stdout, stderr = (each or subprocess.DEVNULL for each in (sys.__stdin__, sys.__stdout__, sys.__stderr__))
    child = subprocess.Popen(command, stdin=stdin, stdout=stdout, stderr=stderr, **options)
    bind_to_parent(child.pid)
    return child


def program_pid(pid: int) -> int:
    with _successor_of(pid) as memory:
        return int.from_bytes(memory[-_PID_BYTES:]) or pid


def lower_priority() -> None:
    """Lowers the priority class of this process. Windows schedules strictly by priority, so it only gets what other programs leave."""
    import psutil

    psutil.Process().nice(psutil.BELOW_NORMAL_PRIORITY_CLASS)


def lower_thread_priority() -> None:
    function("kernel32", "SetThreadPriority", BOOL, HANDLE, c_int)(_THIS_THREAD, _THREAD_PRIORITY_LOWEST)


def pass_on_priority(pid: int) -> None:
    """Does nothing: children inherit a low priority class."""
