"""Child processes that start in a fraction of a second: a server has loaded their code, and forks itself for each of them.

To import torch takes seconds of computing. Here that is done once, for all PNodes and their restarts, and they share the memory.
A process with threads or with gRPC cannot be forked, so the server is a program of its own, ``cli/processes/fork_server.py``.

Only Linux has what this needs. Elsewhere, every child is a new program.
"""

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
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache
from typing import IO, Any, Protocol

from dcnr.errors import Unavailable

SERVER = "dcnr.cli.processes.fork_server"
ORCHESTRATOR, PNODE, PORTABLE_PNODE = "orchestrator", "pnode", "portable-pnode"
"""What a server has loaded: its argument."""
NUMBER = struct.Struct("i")
"""Of the length of a request, a process id, and an exit code."""

_READ_LATER = ("DCNR_", "AWS_", "XDG_", "PYTEST_")
"""Prefixes of variables that nothing reads while it is loaded, as are those of proxies. With other values of the rest, a child needs
another server."""
_ALWAYS = {"GRPC_ENABLE_FORK_SUPPORT": "0"}
"""What every child has, because gRPC reads it while it is loaded. No process forks itself after it has used gRPC."""
_LOAD_TIMEOUT_S = 180.0
"""A server answers when it has loaded its code: after 4 s alone, over 60 s were seen on two cores with a load of twelve."""


class ChildProcess(Protocol):
    """What a supervisor needs of a child: a part of :class:`subprocess.Popen`."""

    pid: int
    returncode: int
    stdin: IO[bytes] | None
    stdout: IO[bytes] | None

    def poll(self) -> int | None: ...
    def wait(self, timeout: float | None = None) -> int: ...
    def send_signal(self, sig: int) -> None: ...
    def terminate(self) -> None: ...
    def kill(self) -> None: ...


class Forked:
    """A process that a server has forked, with the methods of :class:`subprocess.Popen`."""

    def __init__(self, pid: int, handle: int, status: int) -> None:
        self.pid = pid
        self.returncode: int = None  # type: ignore[assignment]  # As Popen declares it.
        self.stdin: IO[bytes] | None = None
        self.stdout: IO[bytes] | None = None
        self._handle = handle
        """Linux's descriptor of the process. Unlike the id, it never means another one."""
        self._status = status
        """The end of a pipe from which the exit code comes."""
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
                # Nobody knows it if the server was killed.
                self.returncode = NUMBER.unpack(code)[0] if code else -signal.SIGKILL
        return self.returncode

    def send_signal(self, sig: int) -> None:
        with contextlib.suppress(ProcessLookupError):
            signal.pidfd_send_signal(self._handle, sig)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    def __del__(self) -> None:
        os.close(self._handle)
        os.close(self._status)


class _ForkServer:
    """A process that has loaded code and forks itself on request. ``control``: where it is asked. ``process``: ``None`` if another process
    has started it."""

    def __init__(self, control: socket.socket, process: subprocess.Popen[bytes] | None = None) -> None:
        control.settimeout(_LOAD_TIMEOUT_S)
        self._control, self._process = control, process
        self._lock = threading.Lock()

    @staticmethod
    def start(loaded: str, environment: Mapping[str, str]) -> _ForkServer:
        """It ends with this process; what it has forked goes on."""
        control, child_end = socket.socketpair()
        with child_end:
            # Its output is a socket, too: Python looks once whether it can seek in it, which no forked process can.
            process = subprocess.Popen(
                [sys.executable, "-P", "-m", SERVER, loaded],
                stdin=child_end.fileno(),
                stdout=child_end.fileno(),
                stderr=subprocess.DEVNULL,  # What it cannot load, its children cannot either, and they say so.
                env=environment,
                process_group=0,
            )
        return _ForkServer(control, process)

    def fork(
        self, module: str, arguments: Sequence[str], environment: Mapping[str, str], files: Sequence[int]
    ) -> Forked:
        """Like ``python -P -m MODULE ARGUMENTS`` in a process group of its own, with ``files`` as standard input, output and error.
        Waits until the server has loaded its code. Raises ``OSError`` if it has ended."""
        request = {"module": module, "arguments": [*arguments], "environment": {**environment}, "folder": _folder()}
        data = json.dumps(request).encode()
        status, child_end = os.pipe()
        try:
            with self._lock:
                socket.send_fds(self._control, [NUMBER.pack(len(data))], [child_end, *files])
                self._control.sendall(data)
                answer, handles, _, _ = socket.recv_fds(self._control, NUMBER.size, 1)
            if not answer:
                raise ConnectionResetError("a process that starts others has ended")
        except BaseException:
            os.close(status)
            self._control.close()  # After an interruption, the answer to another request could come.
            raise
        finally:
            os.close(child_end)
        return Forked(NUMBER.unpack(answer)[0], handles[0], status)

    def end(self) -> None:
        self._control.close()
        if self._process is not None:
            self._process.kill()
            self._process.wait()


def _folder() -> str:
    """Where this process works; empty if somebody has deleted that folder."""
    try:
        return os.getcwd()
    except FileNotFoundError:
        return ""


class ForkServers:
    """The servers of this process: one for orchestrators, and one for each way in which PNodes compute."""

    def __init__(self) -> None:
        self._servers: dict[tuple[str, ...], _ForkServer] = {}
        self._own: _ForkServer | None = None
        """The one that has forked this process."""
        self._users = 0
        self._lock = threading.Lock()
        """For these two. Nobody holds it while he waits."""

    @contextlib.contextmanager
    def hold(self) -> Iterator[None]:
        """Keep the servers while the block runs. They end when nobody holds them."""
        with self._lock:
            self._users += 1
        try:
            yield
        finally:
            ended: list[_ForkServer] = []
            with self._lock:
                self._users -= 1
                if not self._users:
                    ended = list(self._servers.values())
                    self._servers.clear()
            for server in ended:
                server.end()

    def prepare(self, environment: Mapping[str, str], loaded: str | None) -> None:
        """Let a server load its code before the first process is needed. Does not wait for it."""
        if loaded is not None and can_fork():
            self._server(environment, loaded)

    def popen(
        self, module: str, arguments: Sequence[str], environment: Mapping[str, str], stderr: IO[Any], loaded: str | None
    ) -> ChildProcess:
        """Like ``python -P -m MODULE ARGUMENTS`` in a process group of its own, with pipes for its input and output.

        ``loaded``: what the server has loaded that forks it; ``None`` = start a new program. Raises :class:`Unavailable`."""
        environment = {**environment, **_ALWAYS}
        if loaded is None or not can_fork():
            return _program(module, arguments, environment, stderr)

        def fork(files: Sequence[int]) -> Forked:
            try:
                return self._server(environment, loaded).fork(module, arguments, environment, files)
            except OSError:  # Somebody has killed the server.
                self._forget(environment, loaded)
                return self._server(environment, loaded).fork(module, arguments, environment, files)

        return _with_pipes(fork, stderr)

    def inherit(self, control: socket.socket) -> None:
        """This process was forked by a server, which also forks others for it."""
        self._own = _ForkServer(control)

    def popen_alike(
        self, module: str, arguments: Sequence[str], environment: Mapping[str, str], stderr: IO[Any]
    ) -> ChildProcess:
        """Like :meth:`popen`. If this process was forked, the new one has loaded the same, and no server of its own is needed."""
        own = self._own
        if own is not None:
            try:
                return _with_pipes(lambda files: own.fork(module, arguments, environment, files), stderr)
            except Unavailable:  # The server has ended.
                self._own = None
        return _program(module, arguments, environment, stderr)

    def _server(self, environment: Mapping[str, str], loaded: str) -> _ForkServer:
        key = _key(environment, loaded)
        with self._lock:
            if key not in self._servers:
                self._servers[key] = _ForkServer.start(loaded, dict(variable.split("=", 1) for variable in key[1:]))
            return self._servers[key]

    def _forget(self, environment: Mapping[str, str], loaded: str) -> None:
        with self._lock:
            server = self._servers.pop(_key(environment, loaded), None)
        if server is not None:
            server.end()


def _program(
    module: str, arguments: Sequence[str], environment: Mapping[str, str], stderr: IO[Any]
) -> subprocess.Popen[bytes]:
    command = [sys.executable, "-P", "-m", module, *arguments]
    return subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=stderr, env=environment, process_group=0
    )


def _with_pipes(fork: Callable[[Sequence[int]], Forked], stderr: IO[Any]) -> Forked:
    """``fork`` gets standard input, output and error. Raises :class:`Unavailable`."""
    stdin, stdout = os.pipe(), os.pipe()
    try:
        process = fork((stdin[0], stdout[1], stderr.fileno()))
    except BaseException as error:
        os.close(stdin[1])
        os.close(stdout[0])
        if isinstance(error, OSError):
            raise Unavailable(f"no process could be started: {error}") from error
        raise
    finally:
        os.close(stdin[0])
        os.close(stdout[1])
    process.stdin, process.stdout = open(stdin[1], "wb", 0), open(stdout[0], "rb")  # noqa: SIM115
    return process


def _key(environment: Mapping[str, str], loaded: str) -> tuple[str, ...]:
    """What distinguishes servers. Secrets are no part of it, so PNodes never have them in their memory."""
    environment = {**environment, **_ALWAYS}
    read = (n for n in environment if not n.startswith(_READ_LATER) and not n.lower().endswith("_proxy"))
    return (loaded, *(f"{name}={environment[name]}" for name in sorted(read)))


def computing(threads: int, portable: bool) -> str | None:
    """What a process loads that computes in this way. ``None``: the libraries start threads, so it cannot be forked."""
    if threads > 1:
        return None
    return PORTABLE_PNODE if portable else PNODE


@cache
def can_fork() -> bool:
    """Whether this system has what :class:`Forked` needs: Linux from 5.3 on."""
    try:
        os.close(os.pidfd_open(os.getpid()))
    except (AttributeError, OSError):
        return False
    return True


FORK_SERVERS = ForkServers()
