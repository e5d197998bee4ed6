"""Fork servers: child processes start in a fraction of a second, because a server has preloaded their code and forks itself.

Importing torch takes seconds. Here it happens once for all PNodes and their restarts, which share the memory. A process with threads or
gRPC cannot fork, so the server is a separate program, ``cli/processes/fork_server.py``. Outside Linux, every child is a new program.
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
"""The sets of modules that a fork server can preload; one of them is its argument."""
OFFER_PORTABLE = "DCNR_OFFER_PORTABLE"
"""Environment variable. 0 keeps a PNode from offering the portable class, whose worker process cannot be forked. 1 makes a group machine
compute in that class."""
NUMBER = struct.Struct("i")
"""Encoding of the integers that a fork server exchanges: the length of a request, a process id, an exit code."""

_READ_LATER = ("DCNR_", "AWS_", "XDG_", "PYTEST_")
"""Prefixes of environment variables that no import reads, so children that differ only in these (or proxies) share a fork server."""
_ALWAYS = {"GRPC_ENABLE_FORK_SUPPORT": "0"}
"""Environment of every child, which gRPC reads at import. No process forks after it has used gRPC."""
_LOAD_TIMEOUT_S = 180.0
"""Deadline for a fork server to load its code: that takes 4 s alone, and over 60 s were seen on two cores with a load of twelve."""


class ChildProcess(Protocol):
    """The subset of :class:`subprocess.Popen` that a supervisor needs."""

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
            signal.pidfd_send_signal(self._handle, sig)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    def __del__(self) -> None:
        os.close(self._handle)
        os.close(self._status)


class _ForkServer:
    """Handle of one fork server. ``control``: the socket for requests. ``process``: ``None`` if another process has started it."""

    def __init__(self, control: socket.socket, process: subprocess.Popen[bytes] | None = None) -> None:
        control.settimeout(_LOAD_TIMEOUT_S)
        self._control, self._process = control, process
        self._lock = threading.Lock()

    @staticmethod
    def start(loaded: str, environment: Mapping[str, str]) -> _ForkServer:
        """Start a fork server. It ends with this process; the children that it has forked keep running."""
        control, child_end = socket.socketpair()
        with child_end:
            # stdout is a socket too: Python checks once whether it is seekable, which it is in no forked child.
            process = subprocess.Popen(
                [sys.executable, "-P", "-m", SERVER, loaded],
                stdin=child_end.fileno(),
                stdout=child_end.fileno(),
                stderr=subprocess.DEVNULL,  # Its children hit the same import errors, and report them.
                env=environment,
                process_group=0,
            )
        return _ForkServer(control, process)

    def fork(
        self, module: str, arguments: Sequence[str], environment: Mapping[str, str], files: Sequence[int]
    ) -> Forked:
        """Fork a child that runs like ``python -P -m MODULE ARGUMENTS`` in its own process group, with ``files`` as stdin, stdout and
        stderr. Waits until the server has loaded its code. Raises ``OSError`` if it has ended."""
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
    """Returns the working directory; empty if it was deleted."""
    try:
        return os.getcwd()
    except FileNotFoundError:
        return ""


class ForkServers:
    """The fork servers of this process: one for orchestrators, and one for each way in which PNodes compute."""

    def __init__(self) -> None:
        self._servers: dict[tuple[str, ...], _ForkServer] = {}
        self._own: _ForkServer | None = None
        """The fork server that has forked this process."""
        self._users = 0
        self._lock = threading.Lock()
        """Lock for the table of fork servers and the count of their users. It is never held during a wait."""

    @contextlib.contextmanager
    def hold(self) -> Iterator[None]:
        """Context manager that keeps the fork servers running. They end when the last such block ends."""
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
        """Starts a fork server, so that it preloads the modules ``loaded`` before the first child is needed. Does not wait for it."""
        if loaded is not None and can_fork():
            self._server(environment, loaded)

    def popen(
        self, module: str, arguments: Sequence[str], environment: Mapping[str, str], stderr: IO[Any], loaded: str | None
    ) -> ChildProcess:
        """Start a child like ``python -P -m MODULE ARGUMENTS`` in its own process group, with pipes for stdin and stdout. ``loaded``: the
        preloaded modules of the server that forks it; ``None`` = start a new program. Raises :class:`Unavailable`."""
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
        """Use the fork server that has forked this process, at the socket ``control``, for further children."""
        self._own = _ForkServer(control)

    def popen_alike(
        self, module: str, arguments: Sequence[str], environment: Mapping[str, str], stderr: IO[Any]
    ) -> ChildProcess:
        """Start a child like :meth:`popen`, from the fork server of this process if it has one, so that no further server is needed."""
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
    """Call ``fork`` with new pipes for stdin and stdout, and with ``stderr``. Raises :class:`Unavailable`."""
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
    """Returns the key that selects a fork server. It contains no secrets, so PNodes never have them in their memory."""
    environment = {**environment, **_ALWAYS}
    read = (n for n in environment if not n.startswith(_READ_LATER) and not n.lower().endswith("_proxy"))
    return (loaded, *(f"{name}={environment[name]}" for name in sorted(read)))


def computing(threads: int, portable: bool) -> str | None:
    """Returns the modules to preload for a PNode; ``None`` = its libraries start threads, so it cannot be forked."""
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
