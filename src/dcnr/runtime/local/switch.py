"""A proxy for the connections of a local network's PNodes that injects network partitions and slow connections.

PNodes use it as an HTTP proxy (``CONNECT``) with their name in its address, ``http://pnode-1@127.0.0.1:PORT``. A cut is like a pulled
cable: no connection is refused or closed, but all bytes wait. It lasts as long as the connection that requested it, so it also ends with
the requesting process. Bandwidth and latency are simulated per name, for all connections of that name together.
"""

from __future__ import annotations

import asyncio
import base64
import binascii
import contextlib
import math
import socket
import threading

from dcnr.base.platform.accounts import is_own_stream
from dcnr.errors import Unavailable

_PIECE_BYTES = 1 << 18
_SLOW_PIECE_BYTES = 1 << 12
"""Bytes that a throttled connection forwards at a time; little more is buffered before it."""
_LATE_S = 0.005
_TIMEOUT_S = 5.0
_DONE = b"HTTP/1.1 200 OK\r\n\r\n"
_REFUSED = b"HTTP/1.1 400 Bad Request\r\n\r\n"
_UNREACHABLE = b"HTTP/1.1 502 Bad Gateway\r\n\r\n"


def cut(switch: str, name: str, address: str) -> socket.socket:
    """Partition the process ``name``, which listens at ``address``, until the returned socket is closed. Raises :class:`Unavailable`."""
    host, _, port = switch.rpartition(":")
    try:
        control = socket.create_connection((host, int(port)), _TIMEOUT_S)
        control.sendall(f"CUT {name} {address}\r\n\r\n".encode())
        if control.recv(len(_DONE)) != _DONE:
            control.close()
            raise Unavailable(f"{switch} is not the relay of `dcnr up --cuttable`")
    except OSError as error:
        raise Unavailable(f"the relay of `dcnr up --cuttable` at {switch} does not answer: {error}") from error
    return control


class _SlowDirection:
    """Bandwidth limit and latency for one direction of a name's connections."""

    def __init__(self, bytes_per_s: float, delay_s: float) -> None:
        self._bytes_per_s = bytes_per_s
        self._delay_s = delay_s
        self._free_at = 0.0

    async def carry(self, data: bytes, sink: asyncio.StreamWriter) -> None:
        """Forward ``data`` at the limited rate. Returns when the last byte is sent; it arrives one delay later."""
        loop = asyncio.get_running_loop()
        # Timers fire a millisecond or two late, in which a real connection would have kept sending.
        self._free_at = max(self._free_at, loop.time() - _LATE_S) + len(data) / self._bytes_per_s
        await asyncio.sleep(self._free_at - loop.time())
        loop.call_later(self._delay_s, sink.write, data)
        await sink.drain()


class Switch:
    """The fault-injecting proxy. Listens on a free port of 127.0.0.1 from :meth:`start` to :meth:`stop` (call each once), in its own
    thread. ``bytes_per_s`` is the bandwidth of each name in each direction, and ``delay_s`` the one-way latency."""

    def __init__(self, bytes_per_s: float = math.inf, delay_s: float = 0.0) -> None:
        self.address = ""
        self._bytes_per_s = bytes_per_s
        self._delay_s = delay_s
        self._slow = bytes_per_s < math.inf or delay_s > 0
        self._piece_bytes = _SLOW_PIECE_BYTES if self._slow else _PIECE_BYTES
        self._directions: dict[tuple[str, bool], _SlowDirection] = {}
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="switch", daemon=True)
        self._tasks: set[asyncio.Task[None]] = set()
        self._cuts: list[tuple[str, str]] = []
        """The (name, listening address) of each PNode that the proxy currently isolates, to simulate a network partition."""
        self._healed = asyncio.Condition()

    def start(self) -> None:
        self._server = self._loop.run_until_complete(
            asyncio.start_server(self._accept, "127.0.0.1", 0, limit=self._piece_bytes)
        )
        host, port = self._server.sockets[0].getsockname()
        self.address = f"{host}:{port}"
        self._thread.start()

    def stop(self) -> None:
        asyncio.run_coroutine_threadsafe(self._end(), self._loop).result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    async def _end(self) -> None:
        self._server.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    # --- a connection --------------------------------------------------------------------------------------

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = self._loop.create_task(self._serve(reader, writer))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        task.add_done_callback(lambda _: writer.close())  # Also if the task is canceled before it starts.

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            head = await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), _TIMEOUT_S)
            match head.decode("latin-1").split("\r\n")[0].split():
                case _ if not is_own_stream(writer):
                    writer.write(_REFUSED)
                case ["CONNECT", target, _]:
                    await self._connect(_name(head), target, reader, writer)
                case ["CUT", name, address]:
                    await self._cut((name, address), reader, writer)
                case _:
                    writer.write(_REFUSED)
        except (OSError, TimeoutError, asyncio.IncompleteReadError, asyncio.LimitOverrunError):
            pass  # The peer has disconnected or sent an invalid request: there is nothing to answer.

    async def _connect(
        self, name: str, target: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        await self._wait_until_uncut(name, target)
        host, _, port = target.rpartition(":")
        try:
            other_reader, other_writer = await asyncio.open_connection(
                host.strip("[]"), int(port), limit=self._piece_bytes
            )
        except (OSError, ValueError):
            writer.write(_UNREACHABLE)
            return
        try:
            writer.write(_DONE)
            ways = [
                asyncio.create_task(self._pump(name, target, *way))
                for way in ((True, reader, other_writer), (False, other_reader, writer))
            ]
            try:
                await asyncio.wait(ways, return_when=asyncio.FIRST_COMPLETED)
            finally:
                for way in ways:
                    way.cancel()
                await asyncio.gather(*ways, return_exceptions=True)
        finally:
            other_writer.close()

    async def _pump(
        self, name: str, target: str, up: bool, source: asyncio.StreamReader, sink: asyncio.StreamWriter
    ) -> None:
        with contextlib.suppress(OSError):
            while data := await source.read(self._piece_bytes):
                await self._wait_until_uncut(name, target)
                if self._slow:
                    way = self._directions.setdefault((name, up), _SlowDirection(self._bytes_per_s, self._delay_s))
                    await way.carry(data, sink)
                else:
                    sink.write(data)
                    await sink.drain()
        # The end of a connection waits for a cut too, and must not overtake earlier bytes.
        await self._wait_until_uncut(name, target)
        await asyncio.sleep(self._delay_s)

    # --- cuts ----------------------------------------------------------------------------------------------

    async def _cut(self, whom: tuple[str, str], reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._cuts.append(whom)
        try:
            writer.write(_DONE)
            await reader.read()
        finally:
            self._cuts.remove(whom)
            async with self._healed:
                self._healed.notify_all()

    async def _wait_until_uncut(self, name: str, target: str) -> None:
        """Wait until nothing is cut between the two processes."""
        if not self._is_cut(name, target):
            return
        async with self._healed:
            await self._healed.wait_for(lambda: not self._is_cut(name, target))

    def _is_cut(self, name: str, target: str) -> bool:
        return any(name == cut_name or target == address for cut_name, address in self._cuts)


def _name(head: bytes) -> str:
    """Returns the calling PNode's name, which is the user name in a ``CONNECT`` request's ``Proxy-Authorization``; '' if there is none."""
    for line in head.decode("latin-1").split("\r\n")[1:]:
        key, _, value = line.partition(":")
        if key.lower() == "proxy-authorization":
            try:
                return base64.b64decode(value.split()[-1]).decode().partition(":")[0]
            except (binascii.Error, IndexError, UnicodeDecodeError):
                return ""
    return ""
