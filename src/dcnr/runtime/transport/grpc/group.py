"""gRPC within a group of machines that acts as one PNode (``proto/dcnr/v1/group.proto``): each offers itself to the leader, which calls its
model partition. Only the leader's PNode has an event loop; its worker process and the group machines call and answer in compute threads."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import grpc

from dcnr.base.limits import GROUP_VERSION, LIMITS
from dcnr.community.membership.identity import TLS_NAME
from dcnr.community.membership.reachability import join_address
from dcnr.errors import AddressInUse, ComputeError, Refused, Unreachable
from dcnr.model.int8_base import INT8_CLASS
from dcnr.model.recipe.recipe import LORA_INT8, PORTABLE
from dcnr.model.weight_formats import GGUF_FORMAT
from dcnr.protocol.machine import Computed, Member
from dcnr.protocol.messages import Capabilities
from dcnr.runtime.driver.keys import group_certificate
from dcnr.runtime.driver.ports import Executor, Parcel
from dcnr.runtime.driver.worker import outcome
from dcnr.runtime.transport.grpc import transport
from dcnr.runtime.transport.grpc.channel import serialize
from dcnr.runtime.transport.grpc.dial_back import own_address
from dcnr.runtime.transport.grpc.generated.group_pb2 import GroupOffer, GroupPiece, GroupWelcome
from dcnr.runtime.transport.grpc.status import with_privacy_advice
from dcnr.runtime.transport.grpc.uncoded import received_code
from dcnr.runtime.transport.grpc.version_gate import HANDSHAKE_FLAGS

_LEADER, _MEMBER = "dcnr.v1.Group", "dcnr.v1.GroupPart"
_PIECES: dict[str, Any] = {"request_deserializer": GroupPiece.FromString, "response_serializer": serialize}
_MEMBER_PATIENCE_S = 10.0
"""Time after which a group machine or leader that answers no ping or connection counts as lost. A busy machine pauses
for less."""
_PATIENCE = ("grpc.http2.ping_timeout_ms", int(_MEMBER_PATIENCE_S * 1000))
"""gRPC option for the ping timeout. Without it, a process that hangs is noticed after more than a minute."""
_SERVER = [*transport.server_options(LIMITS), _PATIENCE]
_CHANNEL = [
    *transport.channel_options(LIMITS, transport.message_bytes(LIMITS)),
    ("grpc.ssl_target_name_override", TLS_NAME),
    # gRPC's transparent retry of a streaming call that meets the end of its server can hang for good.
    ("grpc.enable_retries", 0),
    _PATIENCE,
]
_PORTABLE = "dcnr-portable"
"""Key in the trailing metadata of a leader's refusal, which is 1 if its group computes with the portable kernels."""
_INT8_BASE = "dcnr-int8-base"
"""gRPC metadata key whose value is 1 if the leader would accept the machine with the numeric class of an int8 base."""


class GroupRefused(Refused):
    """A leader's refusal of a machine. ``portable``: whether the group computes with the portable kernels. ``int8_base``: whether the
    machine may join for sessions with an int8 base alone, by offering their numeric class."""

    def __init__(self, message: str, portable: bool, int8_base: bool = False) -> None:
        super().__init__(message)
        self.portable, self.int8_base = portable, int8_base


class GroupCredentials:
    """Mutual TLS credentials, for server and client, derived from the secret of a group."""

    def __init__(self, secret: str) -> None:
        root, own = group_certificate(secret)
        self.server = grpc.ssl_server_credentials([(own.private, own.chain)], root, require_client_auth=True)
        self.client = grpc.ssl_channel_credentials(root, own.private, own.chain)


# --- the leader ------------------------------------------------------------------------------------------------


class Leader:
    """gRPC server of a PNode that leads a group of machines: accepts those of ``own``'s numeric class or that of an int8 base, and
    reports them to ``changed``."""

    def __init__(
        self, secret: GroupCredentials, own: Capabilities, changed: Callable[[tuple[Member, ...]], None]
    ) -> None:
        self._secret, self._own, self._changed = secret, own, changed
        self._members: dict[str, Member] = {}
        self._notes: dict[str, asyncio.Queue[str | None]] = {}
        """For each machine of the group, the queue of messages that tell it why it has no work; ``None`` ends its call."""
        lend = grpc.unary_stream_rpc_method_handler(self._lend, GroupOffer.FromString, serialize)
        handler = grpc.method_handlers_generic_handler(_LEADER, {"Lend": lend})
        self._server = grpc.aio.server(handlers=[handler], options=_SERVER)

    async def listen(self, address: str) -> int:
        """Start the server. Returns its port. Raises :class:`AddressInUse`."""
        try:
            port = int(self._server.add_secure_port(address, self._secret.server))
        except RuntimeError as error:
            raise AddressInUse(
                f"--lead {address}: this is no address of this machine, or its port is in use"
            ) from error
        await self._server.start()
        return port

    async def close(self) -> None:
        await self._server.stop(None)

    def note(self, address: str, idle: str) -> None:
        """Tell a group machine why it is idle; '' = it has a partition of a model. Only changes are sent."""
        if (notes := self._notes.get(address)) is not None and notes.empty():
            notes.put_nowait(idle)

    async def _lend(self, offer: GroupOffer, context: Any) -> AsyncIterator[GroupWelcome]:
        if reason := self._obstacle(offer, offer.numeric_class):
            portable = self._own.contributing_class == self._own.portable_class != ""
            flags = (_PORTABLE, str(int(portable))), (_INT8_BASE, str(int(not self._obstacle(offer, INT8_CLASS))))
            await context.abort(grpc.StatusCode.FAILED_PRECONDITION, reason, flags)
        address = join_address(str(transport.caller_address(context)), offer.port)
        member = Member(
            address=address,
            memory_bytes=offer.memory_bytes,
            threads=offer.threads,
            gflops=offer.gflops,
            kernel_gflops=offer.kernel_gflops if offer.kernel_gflops > 0 else 0.0,
            int8_base=LORA_INT8 in offer.features,
            same_class=offer.numeric_class != INT8_CLASS,
        )
        async with grpc.aio.secure_channel(address, self._secret.client, _CHANNEL) as back:
            if await _connects(back):
                self._members[address] = member
                notes = self._notes[address] = asyncio.Queue()
                self._changed(tuple(self._members.values()))
                lost, sent = asyncio.create_task(_until_lost(back, notes)), ""
                try:
                    yield GroupWelcome()
                    while (idle := await notes.get()) is not None:
                        if idle != sent:
                            yield GroupWelcome(idle=(sent := idle))
                finally:
                    lost.cancel()
                    if self._members.get(address) is member:  # Otherwise it has called again.
                        del self._members[address], self._notes[address]
                        self._changed(tuple(self._members.values()))
        await context.abort(grpc.StatusCode.UNAVAILABLE, f"it cannot connect to {address}: is there a firewall?")

    def _obstacle(self, offer: GroupOffer, numeric_class: str) -> str:
        own = self._own
        if offer.version != GROUP_VERSION:
            return f"its groups have version {GROUP_VERSION}, those of this machine {offer.version}: install the same DCNR on both"
        int8_base = numeric_class == INT8_CLASS and LORA_INT8 in own.features and LORA_INT8 in offer.features
        if numeric_class != own.contributing_class and not int8_base:
            return (
                f"the bits would differ: its numeric class is {own.contributing_class[:8]}, that of this machine "
                f"{offer.numeric_class[:8]}. Install the same DCNR and torch on both, and for x86 CPUs of different types start "
                "the leader with --portable"
            )
        # A machine without kernels takes part in sessions on a float32 base, and no group machine serves.
        optional = [LORA_INT8, GGUF_FORMAT.feature]
        if int8_base:
            optional.append(PORTABLE)
        if not {*own.node_types, *own.features} <= {*offer.node_types, *offer.features, *optional}:
            return "this machine lacks some of its node types or features: install the same DCNR and packages on both"
        if min(offer.memory_bytes, offer.threads) < 1 or not offer.gflops > 0:
            return "a group machine must offer memory and a thread"
        if len(self._members) >= LIMITS.group_members:
            return f"it has {LIMITS.group_members} group machines already: start another group"
        return ""


async def _until_lost(channel: Any, notes: asyncio.Queue[str | None]) -> None:
    with suppress(*transport.BROKEN):  # The channel is closed with the group machine's call.
        while await _connects(channel):
            await channel.wait_for_state_change(grpc.ChannelConnectivity.READY)
    notes.put_nowait(None)


async def _connects(channel: Any) -> bool:
    try:
        await asyncio.wait_for(channel.channel_ready(), _MEMBER_PATIENCE_S)
    except TimeoutError:
        return False
    return True


class GroupMachineClient:
    """The leader's blocking RPC client for one group machine. Implements :class:`dcnr.runtime.driver.ports.MemberCalls`."""

    def __init__(self, secret: GroupCredentials, address: str) -> None:
        self._address = address
        self._channel = grpc.secure_channel(address, secret.client, _CHANNEL)
        self._call = self._channel.stream_stream(f"/{_MEMBER}/Call", serialize, GroupPiece.FromString)

    def call(self, parcel: Parcel) -> Parcel:
        # No deadline, because nobody knows how long a computation takes. Pings notice a machine that is gone.
        call: Any = self._call(_pieces(parcel))
        try:
            return _parcel(call)
        except grpc.RpcError as error:
            raise Unreachable(f"{self._address} does not answer ({call.details()})") from error
        finally:
            call.cancel()

    def close(self) -> None:
        self._channel.close()


# --- a group machine -------------------------------------------------------------------------------------------


def lend(
    secret: GroupCredentials,
    leader: str,
    own: Capabilities,
    part: Executor,
    accepted: Callable[[], None],
    idle: Callable[[str], None] = lambda reason: None,
) -> None:
    """Offer this machine to a group's leader, and serve ``part`` until it is lost. ``own.gflops`` is for all threads. ``idle`` gets each
    :meth:`Leader.note`. Raises :class:`Refused` if the leader will never accept it, and otherwise :class:`Unreachable`."""

    def answer(pieces: Iterator[GroupPiece], context: Any) -> Iterator[GroupPiece]:
        done = outcome(part, 0, _parcel(pieces))
        if isinstance(done, Computed):
            yield from _pieces(done.result)
        else:
            yield GroupPiece(
                failure=done.reason or "it has failed", reason_code=done.reason_code, vnode=done.vnode or ""
            )

    if not (here := own_address(leader)):
        raise Unreachable("its name is unknown, or no route leads to it")
    handler = grpc.method_handlers_generic_handler(
        _MEMBER, {"Call": grpc.stream_stream_rpc_method_handler(answer, **_PIECES)}
    )
    # Microbatches that wait for their turn have a thread each, and other calls must not wait behind them.
    server = grpc.server(ThreadPoolExecutor(LIMITS.threads), [handler], options=_SERVER)
    offer = GroupOffer(
        version=GROUP_VERSION,
        numeric_class=own.contributing_class,
        node_types=own.node_types,
        features=own.features,
        memory_bytes=own.memory_bytes,
        threads=own.threads,
        gflops=own.gflops,
        kernel_gflops=own.kernel_gflops,
        port=server.add_secure_port(join_address(here, 0), secret.server),
        **HANDSHAKE_FLAGS["GroupOffer"],
    )
    server.start()
    try:
        with grpc.secure_channel(leader, secret.client, _CHANNEL) as channel:
            call = channel.unary_stream(f"/{_LEADER}/Lend", serialize, GroupWelcome.FromString)(offer)
            for number, welcome in enumerate(call):
                if number:
                    idle(welcome.idle)
                else:
                    accepted()
    except grpc.RpcError as error:
        reason = call.details() or ""
        if call.code() == grpc.StatusCode.FAILED_PRECONDITION:
            flags = {pair[0] for pair in call.trailing_metadata() or () if pair[1] == "1"}
            message = f"the leader at {leader} refuses this machine: {reason}"
            raise GroupRefused(message, _PORTABLE in flags, _INT8_BASE in flags) from error
        if "CERTIFICATE_VERIFY_FAILED" in reason:
            raise Refused(f"the program at {leader} does not have this secret: use what the leader prints") from error
        raise Unreachable(with_privacy_advice(reason)) from error
    finally:
        server.stop(None)
    raise Unreachable("it has ended")


# --- parcels ---------------------------------------------------------------------------------------------------


def _pieces(parcel: Parcel) -> Iterator[GroupPiece]:
    head, contents = parcel
    yield GroupPiece(head=head, sizes=[len(each) for each in contents])
    for each in contents:
        for first in range(0, len(each), LIMITS.chunk_bytes):
            yield GroupPiece(data=bytes(each[first : first + LIMITS.chunk_bytes]))


def _parcel(pieces: Iterable[GroupPiece]) -> Parcel:
    """Reassemble a group call's header and buffers from its messages. Raises :class:`ComputeError` for a failure or an early end."""
    rest = iter(pieces)
    first = next(rest, GroupPiece(failure="the call has ended early"))
    if first.failure:
        raise ComputeError(first.failure, first.vnode, reason_code=received_code(first, first.failure))
    contents = [bytearray(size) for size in first.sizes]
    for each in contents:
        at = 0
        while at < len(each):
            data = next(rest, GroupPiece()).data
            if not 0 < len(data) <= len(each) - at:
                raise ComputeError("the call has ended early")
            each[at : at + len(data)] = data
            at += len(data)
    return first.head, contents
