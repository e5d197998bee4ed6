"""The relay for peers behind NAT: splices an incoming connection with one that the unreachable peer opens.

The payload is usually a TLS connection between the two ends, so the relay can neither read nor change it. Every connection has its own gRPC
calls, to avoid head-of-line blocking.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import grpc

from dcnr.base.limits import Limits
from dcnr.errors import NoCapacity, Refused, WireError
from dcnr.ids import PeerId
from dcnr.runtime.data_service.pacer import Pacer
from dcnr.runtime.transport.grpc import status, transport
from dcnr.runtime.transport.grpc.codec import parse
from dcnr.runtime.transport.grpc.generated import relay_pb2
from dcnr.runtime.transport.grpc.link import BandwidthLimits
from dcnr.runtime.transport.grpc.transport import BROKEN

if TYPE_CHECKING:
    from dcnr.runtime.transport.grpc.credentials import Security

SERVICE = relay_pb2.DESCRIPTOR.services_by_name["Relay"]
JOINED = relay_pb2.RelayedBytes().SerializeToString()
"""The relay's first message to both ends, which says that they are connected."""

logger = logging.getLogger(__name__)
_RELAY_BYTES_PER_S = 25e6
"""Bandwidth limit of all connections to one peer through a relay: 100 Mbit/s in each direction, more than most
volunteers have."""
_RELAY_MESSAGE_BYTES = 4 << 10
"""Least size that a relayed message counts for in the bandwidth limit, because a smaller one takes the relay as long:
0.1 ms."""


@dataclass(slots=True, kw_only=True, eq=False)
class _Attached:
    """A relay's state for one peer behind NAT that keeps a call open to it, in order to be told of incoming connections."""

    new_connections: asyncio.Queue[str | None] = field(default_factory=asyncio.Queue)
    """Ids of incoming connections that the relay has yet to announce to the peer behind NAT; ``None`` ends that peer's call."""
    pacer: Pacer
    callers: Counter[PeerId] = field(default_factory=Counter)
    """Number of relayed connections to this peer, by the peer that opened them ('' = unknown), for the relay's limits."""


@dataclass(slots=True, kw_only=True, eq=False)
class _RelayedConnection:
    pacer: Pacer
    accepted: asyncio.Future[Any] = field(default_factory=lambda: asyncio.get_running_loop().create_future())
    """Future of the gRPC context of the ``Accept`` call with which the peer behind NAT picks up this relayed connection."""
    moved: bool = True
    """Whether the relay has forwarded bytes on this connection since its last idle check; if not, it closes the connection."""
    over: asyncio.Event = field(default_factory=asyncio.Event)


class Relay:
    """The gRPC service ``Relay``. Relayed bytes count towards ``pace``, the bandwidth limits of this process. ``report`` is called
    with a peer's id and whether it can be reached here, whenever that changes."""

    def __init__(
        self,
        limits: Limits,
        pace: BandwidthLimits | None = None,
        report: Callable[[PeerId, bool], None] = lambda peer, is_attached: None,
    ) -> None:
        self._report = report
        self._limits = limits
        self._pace = pace or BandwidthLimits()
        self._attached: dict[PeerId, _Attached] = {}
        self._waiting: dict[str, _RelayedConnection] = {}
        """Relayed connections, by id, that the peer behind NAT has not accepted yet."""
        self._open: set[_RelayedConnection] = set()
        self._tasks = transport.Tasks()
        self._enabled = True

    def enable(self, on: bool) -> None:
        """Starts or stops relaying. The peers that used this relay then look for another one."""
        self._enabled = on
        if not on:
            self.close()

    def handler(self, admit: status.Admit, security: Security | None) -> Any:
        async def attach(request: bytes, context: Any) -> None:
            peer = PeerId(parse(relay_pb2.AttachToRelay, request).peer)
            if security is not None and (caller := security.caller(context).peer) not in ("", peer):
                raise Refused(f"peer {caller} claims to be peer {peer}")
            await self._attach(peer, context)

        async def connect(to: str, context: Any) -> None:
            await self._connect(PeerId(to), PeerId("") if security is None else security.caller(context).peer, context)

        def stream(call: str, work: Callable[[str, Any], Awaitable[None]]) -> Any:
            async def handler(_requests: Any, context: Any) -> None:
                to = await self._read_target(context)
                # Not before the caller has written its message: it would see the error of that instead of the reason.
                admit(context, call)
                await work(to, context)

            return grpc.stream_stream_rpc_method_handler(status.guarded(handler, status.admit_all, call))

        # Without serializers the handlers receive bytes, which are sent on without a copy.
        return grpc.method_handlers_generic_handler(
            SERVICE.full_name,
            {
                "Attach": grpc.unary_stream_rpc_method_handler(status.guarded(attach, admit, "Attach")),
                "Connect": stream("Connect", connect),
                "Accept": stream("Accept", self._accept),
            },
        )

    def close(self) -> None:
        """End all calls, which would otherwise delay the end of the server."""
        for attached in self._attached.values():
            attached.new_connections.put_nowait(None)
        for connection in self._open:
            connection.over.set()

    async def _attach(self, peer: PeerId, context: Any) -> None:
        if not peer:
            raise WireError("AttachToRelay names no peer")
        if not self._enabled:
            raise NoCapacity("this relay has reached the traffic limit of its volunteer")
        older = self._attached.get(peer)
        if older is None and len(self._attached) >= self._limits.relay_peers:
            raise NoCapacity(f"this relay already serves {len(self._attached)} peers, which is its limit")
        if older is not None:
            older.new_connections.put_nowait(None)
        attached = self._attached[peer] = _Attached(pacer=Pacer(_RELAY_BYTES_PER_S))
        logger.info("peer %s can be reached through this relay", peer)
        self._report(peer, True)
        try:
            id: str | None = ""
            while id is not None:
                await context.write(relay_pb2.RelayedConnection(id=id).SerializeToString())
                try:
                    async with asyncio.timeout(self._limits.relay_silence_s / 3):
                        id = await attached.new_connections.get()
                except TimeoutError:
                    id = ""
        finally:
            if self._attached.get(peer) is attached:
                del self._attached[peer]
                logger.info("peer %s has left this relay", peer)
                self._report(peer, False)

    async def _connect(self, peer: PeerId, caller: PeerId, context: Any) -> None:
        attached = self._attached.get(peer)
        if attached is None:
            raise Refused(f"peer {peer} is not connected to this relay")
        connections, of_caller = attached.callers.total(), attached.callers[caller]
        if connections >= self._limits.relay_connections:
            raise NoCapacity(f"peer {peer} already has {connections} connections through this relay, its limit")
        if caller and of_caller >= self._limits.relay_connections_of_one:
            raise NoCapacity(f"you already have {of_caller} connections to peer {peer} through this relay, your limit")
        if attached.new_connections.qsize() >= self._limits.relay_connections:
            raise NoCapacity(f"peer {peer} is connected to this relay, but does not look at new connections")
        id = secrets.token_hex(16)
        connection = self._waiting[id] = _RelayedConnection(pacer=attached.pacer)
        attached.callers[caller] += 1
        attached.new_connections.put_nowait(id)
        try:
            async with asyncio.timeout(self._limits.dial_timeout_s):
                other = await connection.accepted
            await self._join(connection, context, other)
        except TimeoutError:
            raise Refused(
                f"peer {peer} is connected to this relay, but did not accept the connection within "
                f"{self._limits.dial_timeout_s:g} s"
            ) from None
        finally:
            connection.over.set()
            self._waiting.pop(id, None)
            attached.callers -= Counter((caller,))

    async def _accept(self, to: str, context: Any) -> None:
        # Otherwise the other end's first write sends it, and if that is canceled, gRPC sends it again and logs an error.
        await context.send_initial_metadata(())
        connection = self._waiting.pop(to, None)
        if connection is None or connection.accepted.done():
            raise Refused("the connection has been given up")
        connection.accepted.set_result(context)
        try:
            await connection.over.wait()
        finally:
            connection.over.set()

    async def _read_target(self, context: Any) -> str:
        """Read whom a call to the relay is for from its first message: a peer id (``Connect``) or a connection id (``Accept``)."""
        reading = self._tasks.spawn(context.read())
        await asyncio.wait({reading}, timeout=self._limits.dial_timeout_s)
        if not reading.done() or reading.exception() is not None or reading.result() is transport.EOF:
            raise WireError("the first message is missing")
        to: str = parse(relay_pb2.RelayedBytes, reading.result()).to
        return to

    async def _join(self, connection: _RelayedConnection, one: Any, other: Any) -> None:
        """Copy both ways until either end is gone or the connection is idle, which it never is while both ends send pings."""
        try:
            await one.write(JOINED)
            await other.write(JOINED)
        except BROKEN as error:
            raise Refused("the other end has given up the connection") from error
        self._tasks.spawn(self._copy(connection, one, other), name="relay")
        self._tasks.spawn(self._copy(connection, other, one), name="relay")
        self._open.add(connection)
        try:
            while not connection.over.is_set() and connection.moved:
                connection.moved = False
                await transport.wait_for_event(connection.over, self._limits.relay_idle_s)
        finally:
            self._open.discard(connection)

    async def _copy(self, connection: _RelayedConnection, source: Any, target: Any) -> None:
        """Relay one direction until the calls have ended: a read must not be canceled (:func:`~dcnr.runtime.transport.grpc.transport.read`)."""
        try:
            while (data := await source.read()) is not transport.EOF:
                connection.moved = True  # It may have to wait for longer than an idle connection is kept.
                await connection.pacer.take(max(len(data), _RELAY_MESSAGE_BYTES))
                for pacer in (self._pace.down, self._pace.up):
                    await pacer.take(len(data))
                await target.write(data)
                connection.moved = True
        except BROKEN as error:
            logger.debug("a relayed connection has ended: %s", error)
        finally:
            connection.over.set()
