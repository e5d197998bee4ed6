"""Starts modules as child processes, and kills and reaps them. :mod:`dcnr.runtime.process.child` is the side of the child.

A child has pipes for stdin and stdout, and ends when its stdin is closed, so it does not outlive a parent that is killed. It has a process
group of its own, so Ctrl-C reaches only the parent. :mod:`~dcnr.runtime.local.forks` starts such children faster.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import IO, TYPE_CHECKING, Any, Protocol, cast

from dcnr.base.platform import processes

if TYPE_CHECKING:
    from asyncio import StreamReader, StreamWriter, SubprocessTransport
    from asyncio.subprocess import Process

    class AsyncChild(Process):
        """An asyncio process with both pipes."""

        stdin: StreamWriter
        stdout: StreamReader
        _transport: SubprocessTransport
        """asyncio has no public way to close a child's stdout."""


NO_GRPC_FORK = {"GRPC_ENABLE_FORK_SUPPORT": "0"}
"""Added to the environment of children, where gRPC reads it at import. No process forks after it has used gRPC."""
_PIPES_CLOSE_S = 2.0
"""Time for which the pipes of a killed child may stay open. Another process can have inherited them, as Wine's console host does."""


class ChildProcess(Protocol):
    """The subset of :class:`subprocess.Popen` that a forked child has too."""

    pid: int
    returncode: int
    stdin: IO[bytes]
    stdout: IO[bytes]

    def poll(self) -> int | None: ...
    def wait(self, timeout: float | None = None) -> int: ...
    def send_signal(self, sig: int) -> None: ...
    def terminate(self) -> None: ...
    def kill(self) -> None: ...


def command(module: str, *arguments: object) -> list[str]:
    """Returns the command that runs a module with this interpreter, without importing from the working directory."""
    return [sys.executable, "-P", "-m", module, *map(str, arguments)]


def start(
    module: str, arguments: Sequence[object], environment: Mapping[str, str] | None = None, **options: Any
) -> ChildProcess:
    """Starts a child. ``environment``: ``None`` = that of this process. ``options``: of ``Popen``. Raises ``OSError``."""
    process = subprocess.Popen(command(module, *arguments), **_defaults(environment) | options)
    processes.bind_to_parent(process.pid)
    return cast(ChildProcess, process)


def end(process: ChildProcess) -> None:
    """Kills a child if it still runs, waits for it, and closes its pipes."""
    process.kill()
    process.wait()
    with suppress(OSError), process.stdout:  # The pipe is broken.
        process.stdin.close()


async def start_async(
    module: str, arguments: Sequence[object], environment: Mapping[str, str] | None = None, **options: Any
) -> AsyncChild:
    """Like :func:`start`, for an event loop. The option ``limit`` is the longest line that can be read, in bytes."""
    import asyncio  # The parent of a local network does not load it.

    process = await asyncio.create_subprocess_exec(*command(module, *arguments), **_defaults(environment) | options)
    processes.bind_to_parent(process.pid)
    return cast("AsyncChild", process)


def kill_group(process: AsyncChild) -> None:
    """Kills a child and its forks, if it still runs."""
    if process.returncode is None:
        processes.kill_group(process.pid)


async def end_async(process: AsyncChild) -> None:
    """Like :func:`end`, for an event loop, and with the child's forks. No other task may be reading the child's stdout."""
    import asyncio

    kill_group(process)
    try:
        async with asyncio.timeout(_PIPES_CLOSE_S):
            await process.communicate(b"")
    except TimeoutError:
        _close_pipes(process)
        await process.wait()
    with suppress(ConnectionError):  # Otherwise asyncio may log that the child has not read all.
        await process.stdin.wait_closed()


def _close_pipes(process: AsyncChild) -> None:
    """Closes this side of a child's pipes, and discards what has not been written."""
    if process.stdin.transport.get_write_buffer_size():
        process.stdin.transport.abort()
    for descriptor in range(3):
        if pipe := process._transport.get_pipe_transport(descriptor):
            pipe.close()


def _defaults(environment: Mapping[str, str] | None) -> dict[str, Any]:
    variables = None if environment is None else {**environment, **NO_GRPC_FORK}
    return {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, **processes.child_options(variables)}
