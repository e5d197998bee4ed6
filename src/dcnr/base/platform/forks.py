"""The system calls of the fork servers (:mod:`dcnr.runtime.local.forks`). Every system can import them; :func:`can_fork` says where they work."""

from __future__ import annotations

import contextlib
import json
import os
import select
import signal
import socket
import struct
import subprocess
import sys
import threading
from dataclasses import dataclass
from functools import cache
from selectors import EVENT_READ, DefaultSelector
from typing import IO

NUMBER = struct.Struct("i")
"""Encoding of the integers that a fork server exchanges: the length of a request, a process id, an exit code."""
_PIDFD_SEND_SIGNAL, _PIDFD_OPEN = 424, 434
"""Numbers of Linux's system calls. Pythons that are built for old systems, such as conda's, have no functions for them."""


def _system_call(*words: int) -> int:
    """Makes the system call with this number and these arguments. Raises ``OSError``."""
    import ctypes

    if sys.platform != "linux":
        raise OSError("only Linux has descriptors of processes")
    if (result := int(ctypes.CDLL(None, use_errno=True).syscall(*map(ctypes.c_long, words)))) < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


@cache
def can_fork() -> bool:
    """Whether this system has what :class:`Forked` needs: Linux from 5.3 on."""
    try:
        os.close(_system_call(_PIDFD_OPEN, os.getpid(), 0))
    except OSError:
        return False
    return True


class Forked:
    """A process that a server has forked, with the methods of :class:`subprocess.Popen`."""

    def __init__(self, pid: int, handle: int, status: int, stdin: int, stdout: int) -> None:
        self.pid = pid
        self.returncode: int = None  # type: ignore[assignment]  # As Popen declares it.
        self.stdin: IO[bytes] = os.fdopen(stdin, "wb")
        self.stdout: IO[bytes] = os.fdopen(stdout, "rb")
        self._handle = handle
        """The pidfd of the process. Unlike a process id, it is never reused."""
        self._status = status
        """Read end of the pipe on which the fork server sends the exit code."""
        self._lock = threading.Lock()

    def poll(self) -> int | None:
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.wait(0)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        """Returns the exit code, or minus the number of a signal. Raises :class:`subprocess.TimeoutExpired`."""
        ended = select.poll()
        ended.register(self._handle, select.POLLIN)
        if not ended.poll(None if timeout is None else timeout * 1000):
            raise subprocess.TimeoutExpired(f"process {self.pid}", timeout or 0.0)
        with self._lock:
            if self.returncode is None:
                code = os.read(self._status, NUMBER.size)
                # The exit code is unknown if the server was killed.
                self.returncode = NUMBER.unpack(code)[0] if code else -signal.SIGKILL
        return self.returncode

    def send_signal(self, sig: int) -> None:
        with contextlib.suppress(ProcessLookupError):
            _system_call(_PIDFD_SEND_SIGNAL, self._handle, sig, 0, 0)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    def __del__(self) -> None:
        os.close(self._handle)
        os.close(self._status)


@dataclass(frozen=True, slots=True)
class ForkRequest:
    """Request to fork a process that behaves like ``python -m MODULE ARGUMENTS`` with this environment and working folder."""

    module: str
    arguments: list[str]
    environment: dict[str, str]
    folder: str


def serve() -> tuple[ForkRequest, socket.socket]:
    """Forks for each request, and reports exit codes to the requester. Returns only in a child, with a socket for its own requests."""
    control = socket.socket(fileno=os.dup(0))
    askers = [control]
    woken, wake = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    signal.set_wakeup_fd(wake)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    statuses: dict[int, int] = {}
    with DefaultSelector() as selector:
        selector.register(control, EVENT_READ)
        selector.register(woken, EVENT_READ)
        while True:
            ready = {key.fileobj for key, _ in selector.select()}
            if woken in ready:
                os.read(woken, 4096)
                _reap(statuses)
            asker = next((each for each in askers if each in ready), None)
            if asker is None:
                continue
            length, files, _, _ = socket.recv_fds(asker, NUMBER.size, 4)
            if length:
                status, *standard = files
                with asker.makefile("rb") as asked:
                    request = ForkRequest(**json.loads(asked.read(*NUMBER.unpack(length))))
            if not length or _is_closed(asker):  # The requester may have been killed while this was loading.
                if asker is control:
                    os._exit(0)
                askers.remove(asker)
                selector.unregister(asker)
                asker.close()
                for file in files:
                    os.close(file)
                continue
            its, own = socket.socketpair()
            child = os.fork()  # noqa: TID251 - This process never uses gRPC.
            if child == 0:
                break
            own.close()
            askers.append(its)
            selector.register(its, EVENT_READ)
            statuses[child] = status
            handle = _system_call(_PIDFD_OPEN, child, 0)
            with contextlib.suppress(BrokenPipeError):
                socket.send_fds(asker, [NUMBER.pack(child)], [handle])
            for file in (handle, *standard):
                os.close(file)
    signal.set_wakeup_fd(-1)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    os.setpgid(0, 0)
    for number, file in enumerate(standard):
        os.dup2(file, number)
    for file in (woken, wake, status, *standard, *statuses.values()):
        os.close(file)
    for each in (its, *askers):
        each.close()
    return request, own


def _is_closed(control: socket.socket) -> bool:
    """Whether the process that asked for a fork has closed its socket. Peeking suffices, because it sends nothing before the reply."""
    try:
        return not control.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT)
    except BlockingIOError:
        return False


def _reap(statuses: dict[int, int]) -> None:
    while statuses:
        child, code = os.waitpid(-1, os.WNOHANG)
        if child == 0:
            return
        status = statuses.pop(child)
        with contextlib.suppress(BrokenPipeError):  # The requester is gone.
            os.write(status, NUMBER.pack(os.waitstatus_to_exitcode(code)))
        os.close(status)
