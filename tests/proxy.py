"""A proxy on loopback that drops, holds and slows connections, for tests of what a bad network or server does."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from types import TracebackType
from typing import Self

from dcnr.runtime.local.switch import _SlowDirection
from tests.tcp_server import start_tcp_server

PIECE_BYTES = 1 << 16


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault:
    """What befalls one connection: so many bytes pass in each direction (``None`` = all), then both ends are closed.

    ``hold``: then nothing more passes, and both ends stay open. ``bytes_per_s``: the speed in each direction; 0 = unlimited.
    """

    up: int | None = None
    down: int | None = None
    hold: bool = False
    bytes_per_s: float = 0.0


REFUSE = Fault(up=0)
LOSE_ANSWER = Fault(down=0)
SILENT = Fault(up=0, hold=True)


class Proxy:
    """``async with Proxy(port, faults) as proxy``: connections to ``proxy.port`` go to ``port``, or if that is 0, where an HTTP client asks
    for (``CONNECT``).

    Each meets the next of ``faults``, which may be without end; when they are over, none.
    """

    def __init__(self, target: int, faults: Iterable[Fault] = (), port: int = 0) -> None:
        self.port = port
        self.connections = 0
        self.logins: list[str] = []
        """What HTTP clients have said of themselves."""
        self._target = target
        self._faults: Iterator[Fault] = iter(faults)
        self._open: set[asyncio.StreamWriter] = set()
        self._ended = asyncio.Event()

    async def __aenter__(self) -> Self:
        self._server = await start_tcp_server(self._connected, port=self.port)
        self.port = self._server.sockets[0].getsockname()[1]
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._ended.set()
        self._server.close()
        for writer in self._open:
            writer.transport.abort()

    async def _connected(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.connections += 1
        fault = next(self._faults, Fault())
        try:
            port = self._target or await self._connect(reader, writer)
            other_reader, other_writer = await asyncio.open_connection("127.0.0.1", port)
        except (OSError, asyncio.IncompleteReadError):  # The client or the target has left.
            return
        ends = {writer, other_writer}
        self._open |= ends
        directions = [
            asyncio.create_task(self._pump(reader, other_writer, fault.up, fault)),
            asyncio.create_task(self._pump(other_reader, writer, fault.down, fault)),
        ]
        try:
            await asyncio.wait(directions, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in directions:
                task.cancel()
            for end in ends:
                end.transport.abort()
            self._open -= ends

    async def _connect(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> int:
        """The port on this machine that an HTTP client asks for."""
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        self.logins += [line.split()[-1] for line in head.splitlines() if line.startswith("Proxy-Authorization:")]
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        return int(head.split()[1].rpartition(":")[2])

    async def _pump(
        self, source: asyncio.StreamReader, sink: asyncio.StreamWriter, budget: int | None, fault: Fault
    ) -> None:
        line = _SlowDirection(fault.bytes_per_s, 0.0) if fault.bytes_per_s else None
        try:
            while data := await source.read(PIECE_BYTES):
                passed = data if budget is None else data[:budget]
                if line is None:
                    sink.write(passed)
                else:
                    await line.carry(passed, sink)
                await sink.drain()
                if budget is not None:
                    budget -= len(passed)
                    if len(passed) < len(data) or budget == 0:
                        if fault.hold:
                            await self._ended.wait()
                        return
        except OSError:
            return
