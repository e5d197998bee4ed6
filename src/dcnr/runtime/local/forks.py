"""Fork servers: child processes start in a fraction of a second, because a server has preloaded their code and forks itself.

Importing torch takes seconds. Here it happens once for all PNodes and their restarts, which share the memory. A process with threads or
gRPC cannot fork, so the server is a separate program, ``cli/processes/fork_server.py``. Outside Linux, every child is a new program.
"""

from __future__ import annotations

import contextlib
import json
import os
import socket
import subprocess
import tempfile
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import IO, Any

from dcnr.base.platform import children
from dcnr.base.platform.children import NO_GRPC_FORK, ChildProcess
from dcnr.base.platform.forks import NUMBER, Forked, can_fork
from dcnr.errors import Unavailable

SERVER = "dcnr.cli.processes.fork_server"
ORCHESTRATOR, PNODE, PORTABLE_PNODE = "orchestrator", "pnode", "portable-pnode"
"""The sets of modules that a fork server can preload; one of them is its argument."""
OFFER_PORTABLE = "DCNR_OFFER_PORTABLE"
"""Environment variable. 0 keeps a PNode from offering the portable class, whose worker process cannot be forked. 1 makes a group machine
compute in that class."""

_READ_LATER = ("DCNR_", "AWS_", "XDG_", "HF_", "PYTEST_")
"""Prefixes of environment variables that no preloaded module reads, so children that differ only in these (or proxies) share a fork server."""
_LOAD_TIMEOUT_S = 180.0
"""Deadline for a fork server to load its code: that takes 4 s alone, and over 60 s were seen on two cores with a load of twelve."""


class _ForkServer:
    """Handle of one fork server. ``control``: the socket for requests. ``process``: ``None`` if another process has started it."""

    def __init__(self, control: socket.socket, process: ChildProcess | None = None) -> None:
        control.settimeout(_LOAD_TIMEOUT_S)
        self._control, self._process = control, process
        self._lock = threading.Lock()

    @staticmethod
    def start(loaded: str, environment: Mapping[str, str]) -> _ForkServer:
        """Start a fork server. It ends with this process; the children that it has forked keep running."""
        control, child_end = socket.socketpair()
        with child_end:
            # stdout is a socket too: Python checks once whether it is seekable, which it is in no forked child.
            # stderr is dropped, because its children hit the same import errors, and report them.
            process = children.start(
                SERVER, [loaded], environment, stdin=child_end, stdout=child_end, stderr=subprocess.DEVNULL
            )
        return _ForkServer(control, process)

    def fork(self, module: str, arguments: Sequence[str], environment: Mapping[str, str], stderr: IO[Any]) -> Forked:
        """Fork a child like that of :func:`children.start`. Waits until the server has loaded its code. Raises ``OSError`` if it has ended."""
        request = {"module": module, "arguments": [*arguments], "environment": {**environment}, "folder": _folder()}
        data = json.dumps(request).encode()
        status, stdin, stdout = os.pipe(), os.pipe(), os.pipe()
        parent_ends, child_ends = (status[0], stdin[1], stdout[0]), (status[1], stdin[0], stdout[1])
        try:
            with self._lock:
                socket.send_fds(self._control, [NUMBER.pack(len(data))], [*child_ends, stderr.fileno()])
                self._control.sendall(data)
                answer, handles, _, _ = socket.recv_fds(self._control, NUMBER.size, 1)
            if not answer:
                raise ConnectionResetError("a process that starts others has ended")
        except BaseException:
            for end in parent_ends:
                os.close(end)
            self._control.close()  # After an interruption, the answer to another request could come.
            raise
        finally:
            for end in child_ends:
                os.close(end)
        return Forked(NUMBER.unpack(answer)[0], handles[0], *parent_ends)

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
        """Start a child like :func:`children.start`. ``loaded``: the preloaded modules of the server that forks it; ``None`` = start a new
        program. Raises :class:`Unavailable`."""
        if loaded is None or not can_fork():
            return children.start(module, arguments, environment, stderr=stderr)
        environment = {**environment, **NO_GRPC_FORK}
        with contextlib.suppress(OSError):
            return self._server(environment, loaded).fork(module, arguments, environment, stderr)
        self._forget(environment, loaded)  # Somebody has killed the server.
        try:
            return self._server(environment, loaded).fork(module, arguments, environment, stderr)
        except OSError as error:
            raise Unavailable(f"no process could be started: {error}") from error

    @contextlib.contextmanager
    def running(
        self, module: str, arguments: Sequence[str], environment: Mapping[str, str], loaded: str | None
    ) -> Iterator[tuple[ChildProcess, Callable[[], str]]]:
        """Context manager for a child of :meth:`popen` that ends with the block. Gives the child, and a function that returns its stderr."""

        def errors() -> str:
            stderr.seek(0)
            return stderr.read().decode(errors="replace").strip()

        with tempfile.TemporaryFile() as stderr, self.hold():
            process = self.popen(module, arguments, environment, stderr, loaded)
            try:
                yield process, errors
            finally:
                children.end(process)

    def inherit(self, control: socket.socket) -> None:
        """Use the fork server that has forked this process, at the socket ``control``, for further children."""
        self._own = _ForkServer(control)

    def popen_alike(
        self, module: str, arguments: Sequence[str], environment: Mapping[str, str], stderr: IO[Any]
    ) -> ChildProcess:
        """Start a child like :meth:`popen`, from the fork server of this process if it has one, so that no further server is needed."""
        if (own := self._own) is not None:
            try:
                return own.fork(module, arguments, environment, stderr)
            except OSError:  # The server has ended.
                self._own = None
        return children.start(module, arguments, environment, stderr=stderr)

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


def _key(environment: Mapping[str, str], loaded: str) -> tuple[str, ...]:
    """Returns the key that selects a fork server. It contains no secrets, so PNodes never have them in their memory."""
    environment = {**environment, **NO_GRPC_FORK}
    read = (n for n in environment if not n.startswith(_READ_LATER) and not n.lower().endswith("_proxy"))
    return (loaded, *(f"{name}={environment[name]}" for name in sorted(read)))


def computing(threads: int, portable: bool) -> str | None:
    """Returns the modules to preload for a PNode; ``None`` = its libraries start threads, so it cannot be forked."""
    if threads > 1:
        return None
    return PORTABLE_PNODE if portable else PNODE


FORK_SERVERS = ForkServers()
