"""Reachability test by dial-back: a peer asks another one to connect to its ports, to learn whether NAT or a firewall blocks them."""

from __future__ import annotations

import asyncio
import ipaddress
import logging
import os
import socket
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from dcnr.base.limits import Limits
from dcnr.community.membership.reachability import (
    DialBackResult,
    host_of,
    is_ip,
    is_private,
    join_address,
    parse_near,
    parse_relayed,
)
from dcnr.errors import DCNRError, NoCapacity, Refused, UsageError
from dcnr.ids import PeerId
from dcnr.runtime.transport.grpc import transport
from dcnr.runtime.transport.grpc.generated import reachability_pb2

SERVICE = reachability_pb2.DESCRIPTOR.services_by_name["Reachability"]
_MINUTE_S = 60.0
_REACHED_MOST = 10_000
"""Most peers whose confirmed addresses are remembered. Each takes some hundred bytes."""

logger = logging.getLogger(__name__)
_DIAL_BACK_PORTS = 4
"""Most ports in one dial-back request ("connect to me, to test if I am reachable"): the peer's own and the router's,
and spares."""


class DialBack:
    """The gRPC service ``Reachability``, which dials back to a caller to test whether it accepts connections."""

    def __init__(self, peer: PeerId, channels: transport.Channels, limits: Limits) -> None:
        self.relays: Callable[[], Sequence[str]] = tuple
        """Returns the addresses of the relays that this process knows."""
        self._peer = peer
        self._channels = channels
        self._limits = limits
        self._asked: dict[str, deque[float]] = {}
        """Times of the requests of each source address in the last minute, for rate limiting."""
        self._reached: dict[PeerId, tuple[str, ...]] = {}
        """For each peer, the addresses at which the last dial-back to it succeeded; they may be passed on to others."""
        self._running = 0

    @property
    def methods(self) -> dict[str, Callable[[Any, Any], Awaitable[Any]]]:
        """The handlers of the service, by RPC name."""
        return {"DialBack": self._dial_back, "Identify": self._identify}

    async def _identify(self, _request: Any, _context: Any) -> Any:
        return reachability_pb2.Identity(peer=self._peer)

    async def _dial_back(self, request: Any, context: Any) -> Any:
        ports = tuple(dict.fromkeys(request.ports))
        if len(ports) > _DIAL_BACK_PORTS or not all(0 < port < 1 << 16 for port in ports):
            raise UsageError(f"a peer may name up to {_DIAL_BACK_PORTS} ports from 1 to 65535")
        source = transport.caller_address(context)
        if source is None or source.is_loopback or source.is_link_local:
            return reachability_pb2.DialledBack(relays=self.relays(), peer=self._peer)
        seen = str(source)
        # One machine has as many IPv6 addresses as it wants.
        self._count(seen if source.version == 4 else str(ipaddress.ip_network(f"{seen}/64", strict=False)))
        self._running += 1
        try:
            reasons = await asyncio.gather(*(self.connect(seen, port, PeerId(request.peer)) for port in ports))
        finally:
            self._running -= 1
        addresses = [join_address(seen, port) for port, reason in zip(ports, reasons, strict=True) if not reason]
        self._remember(PeerId(request.peer), source.version, addresses)
        dialed = [reachability_pb2.DialledPort(port=p, reason=r) for p, r in zip(ports, reasons, strict=True)]
        return reachability_pb2.DialledBack(seen=seen, ports=dialed, relays=self.relays(), peer=self._peer)

    def _remember(self, peer: PeerId, version: int, addresses: Sequence[str]) -> None:
        """Record where a peer was reached with IP ``version``, and keep its addresses of the other version."""
        others = [a for a in self._reached.pop(peer, ()) if a.startswith("[") is (version == 4)]
        self._reached[peer] = (*others, *addresses)
        while len(self._reached) > _REACHED_MOST:
            del self._reached[next(iter(self._reached))]

    def confirmed(self, peer: PeerId, addresses: Sequence[str], context: Any) -> tuple[str, ...]:
        """Returns those of a caller's addresses that may be passed on, so that nobody can direct others to a third party. A direct address
        must be the caller's source, or one at which it was reached. A relay must be known here. Only callers in a LAN can name addresses in
        it."""
        source = transport.caller_address(context)
        if source is None or source.is_loopback:
            return tuple(addresses)
        hosts, relays = {str(source), *map(host_of, self._reached.get(peer, ()))}, self.relays()

        def is_own(address: str) -> bool:
            if (relayed := parse_relayed(address)) is not None:
                return relayed[1] == peer and (":" not in relayed[0] or relayed[0] in relays)
            if (near := parse_near(address)) is None:
                return host_of(address) in hosts
            network = host_of(near[1]) if near[0] == self._peer else near[0]
            # Only another orchestrator knows who is in its network.
            return is_private(near[1]) and (network in hosts or not is_ip(network))

        return tuple(filter(is_own, addresses))

    def _count(self, source: str) -> None:
        """Rate-limit dial-backs. Raises an error if there are too many requests, from this address or altogether."""
        if self._running >= self._limits.dial_backs_at_once:
            raise NoCapacity("this peer connects back to many others at the moment: ask again later")
        now = asyncio.get_running_loop().time()
        for other, times in list(self._asked.items()):
            while times and times[0] < now - _MINUTE_S:
                times.popleft()
            if not times:
                del self._asked[other]
        times = self._asked.setdefault(source, deque())
        if len(times) >= self._limits.dial_backs_per_minute:
            raise Refused(f"{source} has asked {len(times)} times within a minute, which is the limit")
        times.append(now)

    async def connect(self, host: str, port: int, peer: PeerId) -> str:
        """Dial ``peer`` at a host and port. Returns why it cannot be reached there; '' = it can."""
        address = join_address(host, port)
        try:
            async with asyncio.timeout(self._limits.dial_timeout_s):
                _, writer = await asyncio.open_connection(host, port)
            writer.close()
        except TimeoutError:
            return f"no answer within {self._limits.dial_timeout_s:g} s"
        except OSError as error:
            return os.strerror(error.errno).lower() if error.errno and not hasattr(error, "winerror") else str(error)
        try:
            reply = await _call(self._channels, address, "Identify", reachability_pb2.IdentifyRequest(), self._limits)
        except DCNRError as error:
            return f"a program answers there, but not as a peer: {error}"
        finally:
            self._channels.forget(address)  # Another peer may be there tomorrow.
        return "" if reply.peer == peer else f"peer {reply.peer} answers there"


async def ask(
    channels: transport.Channels, address: str, peer: PeerId, ports: Sequence[int], limits: Limits
) -> DialBackResult:
    """Ask the peer at an address to connect back to ``peer``. Raises :class:`DCNRError`."""
    request = reachability_pb2.DialBackRequest(peer=peer, ports=ports)
    reply = await _call(channels, address, "DialBack", request, limits)
    return DialBackResult(
        by=address,
        peer=PeerId(reply.peer),
        seen=reply.seen,
        near=await asyncio.to_thread(own_address, address),
        ports={int(each.port): each.reason for each in reply.ports},
        relays=tuple(reply.relays),
    )


async def _call(channels: transport.Channels, address: str, name: str, request: Any, limits: Limits) -> Any:
    channel = await channels.open_channel(address, transport.message_bytes(limits))
    # The other side needs a whole attempt to connect, and then some.
    return await transport.call_once(
        channel, SERVICE.methods_by_name[name], request, address, 2 * limits.dial_timeout_s
    )


def own_address(address: str) -> str:
    """The address of this machine's interface for connections to ``address``. Sends nothing; '' = there is none."""
    host, _, port = address.rpartition(":")
    try:
        family, kind, _, _, place = socket.getaddrinfo(host.strip("[]"), int(port), type=socket.SOCK_DGRAM)[0]
        with socket.socket(family, kind) as probe:
            probe.connect(place)  # Only chooses a route.
            return str(ipaddress.ip_address(probe.getsockname()[0].partition("%")[0]))
    except (OSError, ValueError):
        return ""
