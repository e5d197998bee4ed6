"""The gRPC implementation of :class:`~dcnr.runtime.driver.ports.Links`: opens and accepts links, and resolves simultaneous opens.

If two peers connect to each other at the same time, the connection from the lower peer id is kept, and the state machines never see the
other one. The lower peer lets the crossing connection wait for a moment and accepts it if its own one fails. The higher peer accepts the
lower one's connection and drops its own. A connection that arrives while a link is open is only accepted if its sender knows that link,
which shows that it has broken. Otherwise it crossed the opening of that link and is refused.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import secrets
from dataclasses import InitVar, dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

import grpc

from dcnr.base.limits import LIMITS, Limits
from dcnr.community.membership.rate_limit import TokenBucket
from dcnr.community.membership.reachability import parse_relayed
from dcnr.errors import DCNRError, ProtocolError, Refused, Unreachable, VersionMismatch, WireError
from dcnr.ids import Incarnation, PeerId
from dcnr.protocol.messages import Descriptor, Heartbeat, LineSpeed, Message
from dcnr.runtime.driver.ports import LinkEvents, TensorTable
from dcnr.runtime.transport.grpc import status, transport
from dcnr.runtime.transport.grpc.codec import from_proto, parse, to_proto
from dcnr.runtime.transport.grpc.dial_back import DialBack
from dcnr.runtime.transport.grpc.generated import link_pb2
from dcnr.runtime.transport.grpc.link import BandwidthLimits, Handshake, Link, PartialTensor
from dcnr.runtime.transport.grpc.transport import BROKEN
from dcnr.runtime.transport.grpc.tunnels import Tunnels
from dcnr.runtime.transport.grpc.uplink import Uplink
from dcnr.runtime.transport.grpc.version_gate import HANDSHAKE_FLAGS, check_call

if TYPE_CHECKING:
    from dcnr.runtime.transport.grpc.credentials import Security

logger = logging.getLogger(__name__)

_OTHER_ACCOUNT = (
    "another account of this machine has started this server, and only that account needs no key. Run the command as that account (also "
    "instead of root), or in its container. In a community, you can use your own key with --network dcnr://COMMUNITY@HOST:PORT"
)

METHOD = link_pb2.DESCRIPTOR.services_by_name["PNode"].methods_by_name["Link"]
_SPEEDS_EVERY = 20
"""Every so many heartbeats, one carries the measured connection speeds, which hardly change."""
_PEERS_KEPT = 10_000
"""Most peers whose newest incarnation and link are remembered, unless more are linked. Each takes some hundred bytes."""
_FLOOD_PAUSE_S = 60.0
"""Time for which a member that has exceeded ``frames_per_s`` gets no new link."""


class RunningServer(Protocol):
    """Interface of the gRPC server, as far as the users of :class:`LinkHub` need it."""

    def announced(self) -> tuple[str, ...]: ...

    async def stop(self, grace_s: float) -> None: ...


@dataclass(slots=True, kw_only=True)
class _DialAttempt:
    """An attempt to open a link to a peer. ``superseded``: it was canceled or the peer connected first, so its outcome is ignored."""

    call: Any = None
    superseded: bool = False
    done: asyncio.Event = field(default_factory=asyncio.Event)

    def supersede(self) -> None:
        self.superseded = True
        self.done.set()
        if self.call is not None:
            self.call.cancel()


@dataclass(eq=False, repr=False, kw_only=True)
class LinkHub:
    """All links of this process, on one asyncio loop. ``descriptor.addresses`` may be set after the start of the server. ``security``: the
    credentials of a member of a community; ``None`` = no encryption."""

    descriptor: Descriptor
    table: TensorTable
    events: LinkEvents
    limits: Limits = LIMITS
    http_proxy: InitVar[str] = ""
    security: Security | None = None
    pace: InitVar[BandwidthLimits | None] = None

    def __post_init__(self, http_proxy: str, pace: BandwidthLimits | None) -> None:
        self._pace = pace or BandwidthLimits()
        self.uplink = Uplink(self.limits)
        self.channels: transport.Channels = self.security or transport.PlainChannels(self.limits, http_proxy)
        self.tunnels = Tunnels(self.channels, self.limits)
        self.dial_back = DialBack(self.descriptor.peer, self.channels, self.limits)
        self.server: RunningServer | None = None
        self.listen = ""
        """Listen address of this process's server, as ``HOST:PORT``."""
        self.commands = ""
        """Loopback address at which this server takes CLI calls without TLS; empty if it has no such listener."""
        self.loopback = ""
        """Loopback address with TLS of a server that has ``commands``. Relayed connections end here: commands need no proof of a key."""
        self.own_listeners: list[tuple[str, int]] | None = []
        """The IP addresses and ports at which this account calls without a key; ``None`` = everybody does, as with ``--insecure``."""
        self._links: dict[PeerId, Link] = {}
        self._dials: dict[PeerId, _DialAttempt] = {}
        self._incarnations: dict[PeerId, Incarnation] = {}
        """Newest incarnation of each peer, in the order of their last handshakes."""
        self._previous: dict[PeerId, str] = {}
        """Nonce of the newest link with each peer. The next handshake names it, to show that it replaces that link."""
        self._begun: dict[PeerId, PartialTensor] = {}
        """The partly received tensor of each peer whose newest link has ended, kept so that its transfer can resume."""
        self._flooders: dict[PeerId, float] = {}
        """Peers that have sent too many frames, with the loop's time until which they get no link."""
        self._tasks = transport.Tasks()
        self._changes = 0
        """The community's change counter when linked peers were last checked for exclusion; a new value repeats the check."""
        self._stopped = False

    # --- the port ------------------------------------------------------------------------------------------

    def send(self, peer: PeerId, message: Message) -> None:
        """Queue a message on the link to a peer. Without a link it is dropped."""
        link = self._links.get(peer)
        if isinstance(message, Heartbeat) and message.sequence % _SPEEDS_EVERY == 0:
            message = replace(message, lines=self._connection_speeds())
        if link is not None:
            link.send(message)
        if self.security is not None and self.security.community.changes != self._changes:
            self._changes = self.security.community.changes
            self._tasks.spawn(self._check_members(), "check members")

    def _connection_speeds(self) -> tuple[LineSpeed, ...]:
        states = {peer: link.state for peer, link in self._links.items()} | {PeerId(""): self.uplink.measured}
        return tuple(
            LineSpeed(peer=peer, round_trip_s=each.round_trip_s, bytes_per_s=each.bytes_per_s, saturated=each.saturated)
            for peer, each in states.items()
            if each.round_trip_s
        )

    async def _check_members(self) -> None:
        """End the links to peers that the community has excluded."""
        for link in list(self._links.values()):
            try:
                link.check()
            except DCNRError as error:
                link.end(str(error))
            await asyncio.sleep(0)  # There may be thousands, and each takes 0.1 ms.

    def dial(self, peer: PeerId, addresses: tuple[str, ...]) -> None:
        """Connect to a peer, unless there is a link or an attempt. A relayed link is replaced if a direct address answers."""
        if peer in self._links:
            relayed = self._links[peer].relayed
            addresses = tuple(a for a in addresses if relayed and parse_relayed(a) is None)
        if not self._stopped and peer not in self._dials and (addresses or peer not in self._links):
            dial = self._dials[peer] = _DialAttempt()
            self._tasks.spawn(self._dial(dial, peer, addresses), f"dial {peer}")

    def close(self, peer: PeerId, reason: str, reason_code: str = "") -> None:
        """Close the link to a peer, and cancel a current attempt to connect."""
        dial = self._dials.pop(peer, None)
        if dial is not None:
            dial.supersede()
        link = self._links.get(peer)
        if link is not None:
            link.end(reason, tell=False, reason_code=reason_code)

    async def stop(self) -> None:
        """Flush and close all links, then stop the server. No more events are reported."""
        self._stopped = True
        for peer in (*self._dials, *self._links):
            self.close(peer, "this process is stopping")
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=2 * self.limits.link_flush_s)
        if self.server is not None:
            await self.server.stop(self.limits.link_flush_s)
        await self.tunnels.close()
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=self.limits.link_flush_s)

    # --- connecting ----------------------------------------------------------------------------------------

    async def _dial(self, dial: _DialAttempt, peer: PeerId, addresses: tuple[str, ...]) -> None:
        reasons, reason_code = list[str](), ""
        here = [address for address in addresses if not self.tunnels.is_elsewhere(address)]
        for address in sorted(here, key=self.tunnels.is_doubtful):
            try:
                async with await self.channels.open_channel(address, transport.message_bytes(self.limits)) as channel:
                    with channel.call(METHOD, raw=True) as dial.call:
                        link = await self._open(dial, peer, address)
                        if link is not None:
                            await self._run_dialled(link, dial.call)
                            return
            except DCNRError as error:
                reasons.append(f"{address}: {error}")
                reason_code = error.reason_code
                self.channels.forget(address)
            if dial.superseded:
                return
        if self._dials.get(peer) is dial:
            del self._dials[peer]
            dial.done.set()
            if peer not in self._links:
                reason = "; ".join(reasons) or "it has no address that can be reached from here"
                self.events.link_down(peer, reason, reason_code)

    async def _open(self, dial: _DialAttempt, peer: PeerId, address: str) -> Link | None:
        """Do the dialing side's handshake, and return the new link; ``None`` if the attempt was superseded. Raises :class:`DCNRError`."""
        nonce, call = secrets.token_hex(16), dial.call
        timer = asyncio.get_running_loop().call_later(self.limits.dial_timeout_s, call.cancel)
        begun = self._begun.get(peer)
        writing = transport.write_first(call, self._hello(nonce, peer, begun))
        try:
            data = await transport.read(call)
        except BROKEN as error:
            raise await _handshake_error(call) from error
        except asyncio.CancelledError:
            if transport.cancelled_from_outside():
                raise
            raise Unreachable(f"no answer within {self.limits.dial_timeout_s:g} s") from None
        finally:
            timer.cancel()
            writing.cancel()
            await asyncio.gather(writing, return_exceptions=True)
        if dial.superseded:
            return None
        if data is transport.EOF:
            raise Unreachable("the link was closed before its handshake")
        hello = _parse_hello(data)
        remote: Descriptor = from_proto(hello.descriptor)
        if remote.peer != peer:
            raise Refused(f"{remote.role} {remote.peer} answers there")
        if self.security is not None:
            self.security.check_server(address, remote)
        self._check_incarnation(remote)
        del self._dials[peer]
        dial.done.set()
        relayed = self._links.get(peer)
        if relayed is not None:
            relayed.end("a direct connection replaces the one through a relay", bye=False)
        link = self._make(remote, nonce, call, _handshake(hello, begun), dialled=True)
        if self.security is not None:
            link.check = partial(self.security.check_member, address)
        through = parse_relayed(address)
        if through is not None:
            link.relayed = True
            link.fell_silent = partial(self.tunnels.doubt, through[0])
            logger.info("connected to %s %s through relay %s", remote.role, remote.peer, through[0])
        self._up(link, address)
        return link

    async def _run_dialled(self, link: Link, call: Any) -> None:
        reader, writer = map(self._tasks.own, link.start())
        try:
            await link.over()
            # The server ends the call when it has read our last frame. Cancelling it at once could lose that frame.
            await asyncio.wait({writer}, timeout=self.limits.link_flush_s)
            # If the peer does not read, neither our writer nor the end of writing gets through. Then cancel the call.
            if writer.done() and not call.done():
                # The end of writing fails if the connection breaks meanwhile.
                with contextlib.suppress(*BROKEN, TimeoutError):
                    await asyncio.wait_for(call.done_writing(), self.limits.link_flush_s)
                    await asyncio.wait({reader}, timeout=self.limits.link_flush_s)
        finally:
            call.cancel()  # Ends the reader, which must not be canceled itself.
            await asyncio.wait({reader, writer})

    # --- accepting -----------------------------------------------------------------------------------------

    def check_account(self, context: Any) -> None:
        """Raises :class:`Refused` if a call without TLS, and so without a key, comes from another account of this machine."""
        if self.own_listeners is None or transport.is_encrypted(context):
            return
        if not transport.is_own_account(context, self.own_listeners):
            raise Refused(_OTHER_ACCOUNT)

    async def serve(self, _requests: Any, context: Any) -> None:
        """Handle the RPC ``PNode.Link``: check the peer that connects, answer its handshake, and run the link until it ends."""
        try:
            self.check_account(context)
            if self.security is not None:
                self.security.admit(context, "Link")
            hello, remote = await self._read_hello(context)
            check_call(context, "Link")
            if self.security is not None:
                # It may have been excluded while we waited for its first frame.
                self.security.check_client(self.security.caller(context), remote)
            await self._own_dial(remote.peer)
            if self._stopped:
                raise Refused("this process is stopping")
            self._check_flooder(remote)
            self._check_incarnation(remote)
            self._check_crossing(hello, remote)
        except Refused as error:
            await context.abort(grpc.StatusCode.ALREADY_EXISTS, str(error))
        except VersionMismatch as error:
            await context.abort(grpc.StatusCode.FAILED_PRECONDITION, str(error))
        except ProtocolError as error:
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, str(error))
        dial = self._dials.pop(remote.peer, None)
        if dial is not None:
            dial.supersede()
        older = self._links.get(remote.peer)
        if older is not None:
            older.end("the peer has opened a newer link", bye=False)
        begun = self._begun.get(remote.peer)
        first = self._hello(hello.nonce, remote.peer, begun)
        link = self._make(remote, hello.nonce, context, _handshake(hello, begun), dialled=False, first=first)
        if self.security is not None:
            link.check = partial(self.security.admit, context, "Link")
        # The last hop of a relayed connection begins on this machine.
        link.relayed = self.tunnels.attached > 0 and transport.is_local(context)
        self._up(link, self._address_of(link, context))
        _, writer = map(self._tasks.own, link.start())
        try:
            await link.over()
            await asyncio.wait({writer}, timeout=self.limits.link_flush_s)
        finally:
            # gRPC cancels this handler when the dialler cancels its call. The reader returns once the call has
            # ended, which it does with this handler.
            link.end("the connection was lost", bye=False)

    def _address_of(self, link: Link, context: Any) -> str:
        """Returns the address of a peer that has connected to this one. In a community, only a confirmed address of a PNode counts."""
        remote = link.remote
        if self.security is None or remote.role == "orchestrator":
            return remote.addresses[0] if remote.addresses else str(context.peer())
        confirmed = () if link.relayed else self.dial_back.confirmed(remote.peer, remote.addresses, context)
        return next((address for address in confirmed if "/" not in address), "")

    async def _read_hello(self, context: Any) -> tuple[link_pb2.Hello, Descriptor]:
        """Read the peer's Hello. Raises :class:`ProtocolError` for other frames, and :class:`Refused` if it is for another peer."""
        reading = self._tasks.spawn(context.read(), "handshake")
        await asyncio.wait({reading}, timeout=self.limits.dial_timeout_s)
        if not reading.done() or reading.exception() is not None or reading.result() is transport.EOF:
            raise WireError("no Hello")
        hello = _parse_hello(reading.result())
        remote: Descriptor = from_proto(hello.descriptor)
        if self._stopped:
            raise Refused("this process is stopping")
        if hello.expected != self.descriptor.peer or remote.peer == self.descriptor.peer:
            raise Refused(f"this is {self.descriptor.role} {self.descriptor.peer}")
        return hello, remote

    async def _own_dial(self, peer: PeerId) -> None:
        """Wait briefly for our own connection to ``peer`` if it has priority over the incoming one. With an address behind a firewall, both
        would otherwise run into their timeouts."""
        dial = self._dials.get(peer)
        if dial is not None and self.descriptor.peer < peer:
            await transport.wait_for_event(dial.done, self.limits.dial_timeout_s / 4)

    def _check_crossing(self, hello: link_pb2.Hello, remote: Descriptor) -> None:
        link = self._links.get(remote.peer)
        if (
            link is not None
            and link.dialled
            and link.remote.incarnation == remote.incarnation
            and hello.previous != link.nonce
        ):
            raise Refused("a link that was opened from here already exists")

    # --- both ----------------------------------------------------------------------------------------------

    def _hello(self, nonce: str, peer: PeerId, begun: PartialTensor | None) -> bytes:
        hello = link_pb2.Hello(
            descriptor=to_proto(self.descriptor),
            nonce=nonce,
            expected=peer,
            previous=self._previous.get(peer, ""),
            begun=None if begun is None else to_proto(begun.frame),
            begun_bytes=0 if begun is None else begun.offset,
            **HANDSHAKE_FLAGS["Hello"],
        )
        return link_pb2.Frame(hello=hello).SerializeToString()

    def _check_flooder(self, remote: Descriptor) -> None:
        """Raises :class:`Refused` for a peer that has recently sent too many frames."""
        left_s = self._flooders.get(remote.peer, 0.0) - asyncio.get_running_loop().time()
        if left_s > 0:
            raise Refused(f"{remote.role} {remote.peer} has sent too many frames: it gets a new link in {left_s:.0f} s")
        self._flooders.pop(remote.peer, None)

    def _check_incarnation(self, remote: Descriptor) -> None:
        """Raises :class:`Refused` for a peer's old incarnation, or a second process with its home. A newer one ends the old link."""
        known = self._incarnations.get(remote.peer)
        if known is not None and remote.incarnation.boot < known.boot:
            raise Refused(
                f"start {remote.incarnation.boot} of {remote.role} {remote.peer} is old: start {known.boot} is known"
            )
        if known is not None and remote.incarnation.boot == known.boot and remote.incarnation.nonce != known.nonce:
            raise Refused(f"two processes run with the home of {remote.role} {remote.peer}")
        self._remember(remote)
        link = self._links.get(remote.peer)
        if link is not None and link.remote.incarnation != remote.incarnation:
            link.end(f"the peer was started again (start {remote.incarnation.boot})", bye=False)

    def _remember(self, remote: Descriptor) -> None:
        """Records a peer's incarnation. To make room, it forgets the unlinked peer whose last handshake is the oldest."""
        self._incarnations.pop(remote.peer, None)
        unlinked = (peer for peer in self._incarnations if peer not in self._links)
        if len(self._incarnations) >= _PEERS_KEPT and (oldest := next(unlinked, None)) is not None:
            del self._incarnations[oldest]
            self._previous.pop(oldest, None)
            self._flooders.pop(oldest, None)
        self._incarnations[remote.peer] = remote.incarnation

    def _make(
        self,
        remote: Descriptor,
        nonce: str,
        stream: Any,
        terms: Handshake,
        *,
        dialled: bool,
        first: bytes | None = None,
    ) -> Link:
        return Link(
            remote=remote,
            nonce=nonce,
            dialled=dialled,
            stream=stream,
            table=self.table,
            events=self.events,
            limits=self.limits,
            ended=self._down,
            first=first,
            terms=terms,
            pace=self._pace,
            allowance=self._allowance(),
        )

    def _allowance(self) -> TokenBucket | None:
        """Returns the frame rate limit of a new link; ``None`` outside a community, where peers are trusted."""
        if self.security is None:
            return None
        now = asyncio.get_running_loop().time()
        return TokenBucket(self.limits.frames_per_s, self.limits.frames_burst, now)

    def _up(self, link: Link, address: str) -> None:
        self._links[link.remote.peer] = link
        begun = self._begun.pop(link.remote.peer, None)
        if begun is not None and begun.expiry is not None:
            begun.expiry.cancel()
        self._previous[link.remote.peer] = link.nonce
        self.events.link_up(link.remote.peer, link.remote.incarnation, link.remote.role, address)

    def _down(self, link: Link, reason: str, tell: bool) -> None:
        if link.flooded:
            self._flooders[link.remote.peer] = asyncio.get_running_loop().time() + _FLOOD_PAUSE_S
        if self._links.get(link.remote.peer) is link:
            del self._links[link.remote.peer]
            if tell and not self._stopped:
                if link.begun is not None:
                    self._begun[link.remote.peer] = link.begun
                    loop = asyncio.get_running_loop()
                    link.begun.expiry = loop.call_later(
                        self.limits.begun_kept_s, self._forget, link.remote.peer, link.begun
                    )
                self.events.link_down(link.remote.peer, reason, link.reason_code)

    def _forget(self, peer: PeerId, begun: PartialTensor) -> None:
        """Drop a partly received tensor whose sender has not reconnected in time."""
        if self._begun.get(peer) is begun:
            del self._begun[peer]


def _parse_hello(data: bytes) -> link_pb2.Hello:
    frame = parse(link_pb2.Frame, data)
    if frame.WhichOneof("kind") != "hello" or not frame.hello.HasField("descriptor"):
        raise WireError("the first frame is not a Hello")
    return frame.hello


def _handshake(hello: link_pb2.Hello, here: PartialTensor | None) -> Handshake:
    there = (hello.begun, hello.begun_bytes) if hello.HasField("begun") else None
    return Handshake(here=here, there=there)


async def _handshake_error(call: Any) -> DCNRError:
    """Returns the error of a link's failed handshake: the peer's refusal, or :class:`Unreachable`."""
    call.cancel()
    code, details = await call.code(), await call.details()
    match code:
        case grpc.StatusCode.FAILED_PRECONDITION:
            return VersionMismatch(details)
        case grpc.StatusCode.ALREADY_EXISTS:
            return Refused(details)
        case grpc.StatusCode.INVALID_ARGUMENT:
            return WireError(details)
        case _:
            return Unreachable(status.normalize_closed(details or ""))
