"""Both ends of tunnels through relays (:mod:`dcnr.runtime.transport.grpc.relay`). gRPC only dials addresses, so a peer behind a relay gets a local
socket here whose bytes pass through the relay. The peer forwards them to its own server."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import re
import shutil
import tempfile
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import grpc

from dcnr.base.limits import Limits
from dcnr.base.platform import files
from dcnr.base.platform.accounts import is_own_stream
from dcnr.community.membership.reachability import is_private, near_address, parse_near, parse_relayed
from dcnr.errors import DCNRError, Refused, Unreachable, WireError
from dcnr.ids import PeerId
from dcnr.runtime.transport.grpc import status, transport
from dcnr.runtime.transport.grpc.codec import parse
from dcnr.runtime.transport.grpc.generated import relay_pb2
from dcnr.runtime.transport.grpc.relay import SERVICE
from dcnr.runtime.transport.grpc.transport import BROKEN

_PLAIN = re.compile(r"[\w./-]{1,80}", re.ASCII)
"""Folder paths that are safe for Unix sockets: gRPC gives a meaning to characters such as # and commas, and the limit is some 100 bytes."""

logger = logging.getLogger(__name__)
_NEAR_TIMEOUT_S = 0.5
"""Connect timeout for an address in the same LAN, which answers within milliseconds or not at all."""
_NEAR_RETRY_S = 60.0
"""Time for which a LAN address that did not answer is not tried again: some networks isolate their machines."""
_RELAY_PIECE_BYTES = 256 << 10
"""Most bytes in one message through a relay; more do not make it faster."""


@dataclass(slots=True, kw_only=True, eq=False)
class _RelayStream:
    """A call to a relay, with a channel of its own."""

    call: Any
    opened_at: float
    close: Callable[[], Awaitable[None]]
    """Ends the call, and closes its channel."""


@dataclass(slots=True, kw_only=True, eq=False)
class _Socket:
    """The local socket of a peer behind a relay."""

    target: str
    server: asyncio.Server
    ready: deque[_RelayStream] = field(default_factory=deque)
    """Connections through the relay that were opened in advance, and wait for gRPC to connect to this local socket."""
    open: int = 0
    used_at: float = 0.0


class Tunnels:
    """All relayed connections of a process. It installs itself as the route of ``channels``."""

    def __init__(self, channels: transport.Channels, limits: Limits) -> None:
        channels.route = self.target
        self._channels = channels
        self._limits = limits
        self.folder: Path | None = None
        """Folder for the local Unix sockets. ``None``: a temporary one, which stays behind if the process is killed."""
        self._folder_path = ""
        """Path of the socket folder as it is written in addresses; empty before the first socket."""
        self._opened: int | None = None
        self._made = 0
        self._sockets: dict[str, _Socket] = {}
        self._tasks = transport.Tasks()
        self.attached = 0
        """Number of relays through which others can currently connect to this process."""
        self.networks: frozenset[str] = frozenset()
        """The local networks to which this process belongs."""
        self.orchestrator: Callable[[PeerId], str] = _unknown
        """Finds the address of an orchestrator. Raises :class:`Unreachable`."""
        self._silent: dict[str, float] = {}
        """LAN addresses and relays that did not answer, with the loop time until which they are not tried."""
        self._doubtful: dict[str, float] = {}
        """Relays through which a peer fell silent, with the loop time until which other routes are tried first."""

    async def close(self) -> None:
        for address in list(self._sockets):
            await self._forget(address)
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        if self._opened is not None:
            os.close(self._opened)
            self._opened = None
        if self.folder is not None:
            shutil.rmtree(self.folder, ignore_errors=True)

    # --- the end that connects -----------------------------------------------------------------------------

    async def target(self, address: str) -> str:
        """Returns the target that gRPC dials for an address: the same one, or a local socket for a peer behind a relay. Such a peer is
        connected at once, so that the relay's reason is known if that fails. Raises :class:`DCNRError`."""
        near = parse_near(address)
        if near is not None:
            return await self._near(*near)
        relayed = parse_relayed(address)
        if relayed is None:
            return address
        stream = await self._stream("Connect", *relayed)
        try:
            await self._forget_unused()
            local = self._sockets.get(address)
            if local is None:
                local = self._sockets[address] = await self._listen(address)
        except BaseException:  # Also if this task is canceled.
            await stream.close()
            raise
        local.ready.append(stream)
        local.used_at = asyncio.get_running_loop().time()
        return local.target

    def is_elsewhere(self, address: str) -> bool:
        """Whether an address is one in a local network to which this process does not belong."""
        near = parse_near(address)
        return near is not None and (near[0] not in self.networks or not is_private(near[1]))

    def doubt(self, relay: str) -> None:
        """Deprioritize a relay through which a peer fell silent: one of the two hangs."""
        now = asyncio.get_running_loop().time()
        self._doubtful = {other: until for other, until in self._doubtful.items() if until > now}
        self._doubtful[relay] = now + self._limits.relay_silence_s

    def is_doubtful(self, address: str) -> bool:
        """Whether an address leads through a relay on which a peer has recently fallen silent."""
        relayed = parse_relayed(address)
        return relayed is not None and self._doubtful.get(relayed[0], 0.0) > asyncio.get_running_loop().time()

    async def _near(self, network: str, address: str) -> str:
        """Returns a LAN address if this process is in that LAN and the address answers. Raises :class:`Unreachable` otherwise."""
        host, _, port = address.rpartition(":")
        if self.is_elsewhere(near_address(network, address)):
            raise Unreachable(f"{address} is in another local network")
        if not self._is_silent(address):
            try:
                async with asyncio.timeout(_NEAR_TIMEOUT_S):
                    _, writer = await asyncio.open_connection(host.strip("[]"), int(port))
                writer.close()
            except (OSError, TimeoutError, ValueError, OverflowError):
                self._silent[address] = asyncio.get_running_loop().time() + _NEAR_RETRY_S
            else:
                return address
        raise Unreachable(f"{address} does not answer in this local network")

    def _is_silent(self, address: str) -> bool:
        now = asyncio.get_running_loop().time()
        self._silent = {other: until for other, until in self._silent.items() if until > now}
        return address in self._silent

    async def _listen(self, address: str) -> _Socket:
        def connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            # If this callback were a coroutine, asyncio would report its cancellation as an error.
            tunnel = self._tasks.spawn(self._connected(address, reader, writer))
            tunnel.add_done_callback(lambda _: writer.close())  # Also if the task is canceled before it starts.

        def connected_by_tcp(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            if is_own_stream(writer):
                connected(reader, writer)
            else:
                writer.close()

        self._made += 1
        if hasattr(asyncio, "start_unix_server"):
            with contextlib.suppress(OSError):  # Some file systems have no sockets.
                path = f"{self._folder_path or self._open_folder()}/{self._made}"
                server = await asyncio.start_unix_server(connected, path, limit=_RELAY_PIECE_BYTES)
                return _Socket(target=f"unix:{path}", server=server)
        server = await asyncio.start_server(connected_by_tcp, "127.0.0.1", 0, limit=_RELAY_PIECE_BYTES)
        return _Socket(target=f"127.0.0.1:{server.sockets[0].getsockname()[1]}", server=server)

    def _open_folder(self) -> str:
        """Create the folder for the tunnels' Unix sockets. Returns a path to it that is short and plain enough for a socket address."""
        self.folder = (self.folder or Path(tempfile.mkdtemp(prefix="dcnr-"))).absolute()
        self.folder.mkdir(mode=0o700, exist_ok=True)
        self._folder_path = str(self.folder)
        if not _PLAIN.fullmatch(self._folder_path):
            # Linux also has this path to every open folder. Elsewhere it does not exist, and the socket gets a port.
            self._opened = files.open_descriptor(self.folder, os.O_RDONLY)
            self._folder_path = f"/proc/self/fd/{self._opened}"
        return self._folder_path

    async def _connected(self, address: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Tunnel a connection that gRPC has made to the local socket of ``address``: the first one, or a reconnect."""
        local = self._sockets[address]
        local.open += 1
        try:
            relayed = parse_relayed(address)
            assert relayed is not None
            stream = await self._unused(local) or await self._stream("Connect", *relayed)
            await self._join(stream, reader, writer)
        except DCNRError as error:
            logger.info("%s", error)
        finally:
            local.open -= 1
            local.used_at = asyncio.get_running_loop().time()

    async def _unused(self, local: _Socket) -> _RelayStream | None:
        """Take the relayed connection that was opened a moment ago, if any. Older unused ones are closed: the relay may have ended them."""
        now = asyncio.get_running_loop().time()
        while local.ready:
            stream = local.ready.popleft()
            if now - stream.opened_at < self._limits.dial_timeout_s:
                return stream
            await stream.close()
        return None

    async def _forget_unused(self) -> None:
        """Close the sockets of peers that were not used for longer than any channel is kept."""
        now = asyncio.get_running_loop().time()
        for address, local in list(self._sockets.items()):
            if not local.open and now - local.used_at > 2 * self._limits.channel_idle_s:
                await self._forget(address)

    async def _forget(self, address: str) -> None:
        local = self._sockets.pop(address)
        local.server.close()
        while local.ready:
            await local.ready.popleft().close()

    # --- the end that is connected to ----------------------------------------------------------------------

    async def attach(self, relay: str, peer: PeerId, server: str, ready: Callable[[], None]) -> None:
        """Accept connections to ``peer`` through a relay, and forward them to ``server`` (``host:port``). Calls ``ready`` when others can
        connect. Returns when the relay has ended this, and raises :class:`DCNRError` if it refuses or is lost."""
        stream = await self._call(relay, "Attach", relay_pb2.AttachToRelay(peer=peer).SerializeToString())
        call = stream.call
        timer = asyncio.get_running_loop().call_later(self._limits.dial_timeout_s, call.cancel)
        attached = False
        try:
            while (message := await transport.read(call)) is not transport.EOF:
                timer.cancel()
                timer = asyncio.get_running_loop().call_later(self._limits.relay_silence_s, call.cancel)
                id = parse(relay_pb2.RelayedConnection, message).id
                if id:
                    self._tasks.spawn(self._accept(relay, id, server), name="tunnel")
                elif not attached:
                    attached = True
                    self.attached += 1
                    ready()
        except BROKEN as error:
            raise _translated(relay, error) from error
        except asyncio.CancelledError:
            if transport.cancelled_from_outside():
                raise
            raise Unreachable(f"relay {relay} does not answer") from None
        finally:
            self.attached -= attached
            timer.cancel()
            await stream.close()

    async def _accept(self, relay: str, id: str, server: str) -> None:
        host, _, port = server.rpartition(":")
        try:
            stream = await self._stream("Accept", relay, id)
            try:
                reader, writer = await asyncio.open_connection(host.strip("[]"), int(port), limit=_RELAY_PIECE_BYTES)
            except BaseException:  # Also if this task is canceled.
                await stream.close()
                raise
            await self._join(stream, reader, writer)
        except (DCNRError, OSError) as error:
            logger.info("a connection through relay %s failed: %s", relay, error)

    # --- both ----------------------------------------------------------------------------------------------

    async def _call(self, relay: str, method: str, *request: bytes) -> _RelayStream:
        """Start a call to a relay on a channel of its own. Raises :class:`DCNRError`."""
        channel = await self._channels_to(relay).open_channel(relay, transport.message_bytes(self._limits))
        stack = contextlib.AsyncExitStack()
        stack.push_async_exit(channel)
        call = stack.enter_context(channel.call(SERVICE.methods_by_name[method], *request, raw=True))
        return _RelayStream(call=call, opened_at=asyncio.get_running_loop().time(), close=stack.aclose)

    def _channels_to(self, relay: str) -> transport.Channels:
        return self._channels

    async def _stream(self, method: str, relay: str, to: str) -> _RelayStream:
        """Open a connection through a relay, and wait until the other end has joined. Raises :class:`DCNRError`."""
        if ":" not in relay:
            relay = self.orchestrator(PeerId(relay))
        if parse_relayed(relay) is not None:  # Two standbys may each be known at the other's relay.
            raise Unreachable(f"the relay at {relay} is itself behind a relay")
        if self._is_silent(relay):
            raise Unreachable(f"relay {relay} did not answer a moment ago")
        stream = await self._call(relay, method)
        call = stream.call
        # The relay itself waits for the other end for as long.
        timer = asyncio.get_running_loop().call_later(2 * self._limits.dial_timeout_s, call.cancel)
        writing = transport.write_first(call, relay_pb2.RelayedBytes(to=to).SerializeToString())
        joined = False
        try:
            joined = await transport.read(call) is not transport.EOF
            if not joined:
                raise Unreachable(f"relay {relay} has ended the connection")
            return stream
        except BROKEN as error:
            failure = _translated(relay, error)
            if transport.is_other_certificate(failure):
                self._channels_to(relay).forget(relay)
            raise failure from error
        except asyncio.CancelledError:
            if transport.cancelled_from_outside():
                raise
            self._silent[relay] = asyncio.get_running_loop().time() + self._limits.relay_silence_s
            raise Unreachable(f"relay {relay} does not answer") from None
        finally:
            timer.cancel()
            if not joined:
                await stream.close()
                writing.cancel()
            await asyncio.gather(writing, return_exceptions=True)

    async def _join(self, stream: _RelayStream, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Copy bytes between a socket and a relay until either is closed. What has arrived is still delivered."""
        up = asyncio.create_task(self._send(stream.call, reader), name="tunnel")
        down = asyncio.create_task(self._receive(stream.call, writer), name="tunnel")
        try:
            await asyncio.wait({up, down}, return_when=asyncio.FIRST_COMPLETED)
            if up.done():
                await asyncio.wait({down}, timeout=self._limits.link_flush_s)
        finally:
            stream.call.cancel()  # Ends the reading of the call, which must not be cancelled itself.
            writer.close()
            up.cancel()
            await asyncio.wait({up, down})
            await stream.close()

    async def _send(self, call: Any, reader: asyncio.StreamReader) -> None:
        with contextlib.suppress(*BROKEN, OSError):
            while data := await reader.read(_RELAY_PIECE_BYTES):
                await call.write(relay_pb2.RelayedBytes(data=data).SerializeToString())
            await call.done_writing()

    async def _receive(self, call: Any, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(*BROKEN, OSError, WireError, asyncio.CancelledError):
            while (message := await transport.read(call)) is not transport.EOF:
                writer.write(parse(relay_pb2.RelayedBytes, message).data)
                await writer.drain()


def _translated(relay: str, error: BaseException) -> DCNRError:
    if isinstance(error, grpc.aio.AioRpcError):
        if error.code() is grpc.StatusCode.UNIMPLEMENTED:
            return Refused(f"{relay} is not a relay")
        if error.code() is grpc.StatusCode.UNAVAILABLE:
            return Unreachable(f"relay {relay} does not answer: {error.details()}")
        return status.from_rpc_error(error, relay)
    return Unreachable(f"relay {relay} has ended the connection: {error}")


def _unknown(orchestrator: PeerId) -> str:
    raise Unreachable(f"the address of orchestrator {orchestrator}, which is the relay, is not known")
