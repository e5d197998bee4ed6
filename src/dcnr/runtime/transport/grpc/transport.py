"""Helpers around grpcio for the rest of this package: channel and server options, and workarounds for its cancellation bugs."""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import logging
import socket
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from typing import Any, Protocol
from urllib.parse import unquote

import grpc
from google.protobuf.descriptor import MethodDescriptor

from dcnr.base.limits import LIMITS, Limits
from dcnr.base.platform.accounts import is_own_connection
from dcnr.base.platform.machine_name import alias
from dcnr.community.membership.identity import TLS_NAME
from dcnr.errors import DCNRError, WireError
from dcnr.ids import PeerId
from dcnr.model.recipe.dataset import IGNORED_TARGET
from dcnr.runtime.transport.grpc import proxy, status
from dcnr.runtime.transport.grpc.channel import Channel

logger = logging.getLogger(__name__)

BROKEN = (grpc.aio.AioRpcError, grpc.aio.BaseError, asyncio.InvalidStateError)
"""Exceptions of grpc.aio for a read or write after the call has ended."""
_SLACK_BYTES = 1 << 20
"""Headroom in the size limit of a gRPC message for what it has beside its payload, such as the placement in a ticket."""
_METADATA_BYTES = 128 << 10
"""Largest gRPC metadata. It contains the reasons of refusals, and a model file may have hundreds of problems."""


EOF: Any = grpc.aio.EOF  # type: ignore[attr-defined]
"""Sentinel that a read of a gRPC stream returns after the last message."""
_KEEPALIVE_TIMEOUT_S = 4.0
"""Time after which a connection is closed if the other machine does not acknowledge its bytes."""


def message_bytes(limits: Limits) -> int:
    """Largest message that a server accepts."""
    return max(limits.control_bytes, limits.chunk_bytes) + _SLACK_BYTES


def is_padded(rows: bytes) -> bool:
    """Whether a dataset's rows have padding or ignored targets, as chats do. Those are sent with deflate, which every gRPC peer reads.
    Other data do not shrink enough to be worth compressing."""
    return IGNORED_TARGET.to_bytes(8, "little", signed=True) in rows


def open_channel(
    address: str, limits: Limits, receive_bytes: int, http_proxy: str = "", credentials: Any = None
) -> Channel:
    """Returns a channel to ``address`` for messages of up to ``receive_bytes``, which connects with the first call. ``http_proxy``: URL of
    a proxy that supports ``CONNECT``. ``credentials``: for TLS; ``None`` = no encryption."""
    options = channel_options(limits, receive_bytes, http_proxy)
    if credentials is None:
        return Channel(grpc.aio.insecure_channel(address, options))
    options.append(("grpc.ssl_target_name_override", TLS_NAME))
    return Channel(grpc.aio.secure_channel(address, credentials, options))


def channel_options(limits: Limits, receive_bytes: int, http_proxy: str = "") -> list[tuple[str, Any]]:
    """Returns the gRPC options of a client channel."""
    return [
        # gRPC would use a lower-case variable http_proxy even for 127.0.0.1.
        ("grpc.http_proxy", http_proxy) if http_proxy else ("grpc.enable_http_proxy", 0),
        # Otherwise a new channel inherits the connection back-off of an older one to the same address.
        ("grpc.use_local_subchannel_pool", 1),
        ("grpc.initial_reconnect_backoff_ms", int(limits.redial_first_s * 1000)),
        ("grpc.min_reconnect_backoff_ms", int(limits.dial_timeout_s * 1000)),
        ("grpc.max_reconnect_backoff_ms", int(limits.redial_most_s * 1000)),
        ("grpc.max_receive_message_length", receive_bytes),
        ("grpc.max_send_message_length", message_bytes(limits)),
        ("grpc.max_metadata_size", _METADATA_BYTES),
        ("grpc.absolute_max_metadata_size", 2 * _METADATA_BYTES),
        ("grpc.http2.max_pings_without_data", 0),
        *_keepalive(limits),
    ]


async def direct(address: str) -> str:
    """Returns ``address`` unchanged: the default for ``Channels.route``, which uses no relay."""
    return address


class Channels(Protocol):
    """Opens channels to other peers."""

    route: Callable[[str], Awaitable[str]]
    """Maps a peer's address to a target that gRPC can dial. Raises a :class:`DCNRError` if there is no route."""

    async def open_channel(self, address: str, receive_bytes: int, *, to_orchestrator: bool = False) -> Channel:
        """Open a channel. Raises a :class:`DCNRError` if the peer is authenticated and wrong, as a PNode is with ``to_orchestrator``."""

    def forget(self, address: str) -> None:
        """Drop what is cached about an address, because it did not answer, or showed another certificate."""

    def peer_at(self, address: str) -> PeerId | None:
        """The peer that has last proven itself at an address; ``None`` = nobody has."""


class PlainChannels:
    """Opens channels without encryption."""

    def __init__(self, limits: Limits, http_proxy: str = "") -> None:
        self._limits = limits
        self._http_proxy = http_proxy
        self.route: Callable[[str], Awaitable[str]] = direct

    async def open_channel(self, address: str, receive_bytes: int, *, to_orchestrator: bool = False) -> Channel:
        target = await self.route(address)
        http_proxy = proxy.choose(address, target, self._http_proxy, {})
        return open_channel(target, self._limits, receive_bytes, http_proxy)

    def forget(self, address: str) -> None: ...

    def peer_at(self, address: str) -> PeerId | None:
        return None


def is_other_certificate(error: DCNRError) -> bool:
    """Whether a call failed because another program answers at the address than the one whose certificate is known."""
    return status.OTHER_CERTIFICATE in str(error)


async def refuses(addresses: tuple[str, ...], hostname: str, timeout_s: float = LIMITS.dial_timeout_s) -> bool:
    """Whether ``hostname`` is this machine and all ``addresses`` refuse connections. A malformed address does not count as refusing."""
    if hostname not in (socket.gethostname(), alias()):
        return False
    for address in addresses:
        host, _, port = address.rpartition(":")
        try:
            async with asyncio.timeout(timeout_s):
                _, writer = await asyncio.open_connection(host.strip("[]"), int(port))
        except ConnectionRefusedError:
            continue
        except (OSError, ValueError, OverflowError):
            return False
        writer.close()
        return False
    return bool(addresses)


def caller_address(context: Any) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """The IP address from which a call came. gRPC writes ``ipv4:127.0.0.1:5``, ``ipv6:[::1]:5`` or ``ipv6:%5B::1%5D:5``."""
    host = unquote(context.peer()).partition(":")[2].rpartition(":")[0]
    try:
        address = ipaddress.ip_address(host.strip("[]"))
    except ValueError:
        return None
    # A dual-stack socket shows IPv4 callers as IPv4-mapped addresses.
    return getattr(address, "ipv4_mapped", None) or address


def is_local(context: Any) -> bool:
    """Whether a call came from a loopback address."""
    address = caller_address(context)
    return address is not None and address.is_loopback


def is_encrypted(context: Any) -> bool:
    """Whether a call came by TLS."""
    return b"ssl" in context.auth_context().get("transport_security_type", ())


def is_own_account(context: Any, listeners: Iterable[tuple[str, int]]) -> bool:
    """Whether this process's account has made a call. gRPC does not tell at which of a server's ``listeners`` it has arrived."""
    address, port = caller_address(context), context.peer().rpartition(":")[2]
    return address is not None and any(is_own_connection((str(address), int(port)), one) for one in listeners)


def server_options(limits: Limits) -> list[tuple[str, int]]:
    return [
        # The default lets two servers share one port silently.
        ("grpc.so_reuseport", 0),
        ("grpc.max_receive_message_length", message_bytes(limits)),
        ("grpc.max_send_message_length", limits.reply_bytes),
        # Clients ping every few seconds. With the default, they would be disconnected for "too many pings".
        ("grpc.http2.min_ping_interval_without_data_ms", int(limits.keepalive_interval_s * 250)),
        *_keepalive(limits),
    ]


def upload_options(limits: Limits) -> list[tuple[str, int]]:
    """Additional options of servers with uploads. Received data that has not been read needs memory too."""
    return [("grpc.http2.bdp_probe", 0), ("grpc.http2.lookahead_bytes", limits.upload_window_bytes)]


def _keepalive(limits: Limits) -> list[tuple[str, int]]:
    return [
        ("grpc.keepalive_time_ms", int(limits.keepalive_interval_s * 1000)),
        ("grpc.keepalive_timeout_ms", int(_KEEPALIVE_TIMEOUT_S * 1000)),
        ("grpc.keepalive_permit_without_calls", 1),
    ]


def cancelled_from_outside() -> bool:
    """Whether a ``CancelledError`` cancels the current task. grpc.aio also raises it for a read or write after ``call.cancel()``."""
    task = asyncio.current_task()
    return task is not None and task.cancelling() > 0


class Tasks(set[asyncio.Task[Any]]):
    """Running background tasks whose results nobody awaits. A broken call ends one silently; any other exception is logged as a bug."""

    def spawn(self, work: Coroutine[Any, Any, Any], name: str | None = None) -> asyncio.Task[Any]:
        return self.own(asyncio.create_task(work, name=name))

    def own(self, task: asyncio.Task[Any]) -> asyncio.Task[Any]:
        self.add(task)
        task.add_done_callback(self._ended)
        return task

    def _ended(self, task: asyncio.Task[Any]) -> None:
        self.discard(task)
        error = None if task.cancelled() else task.exception()
        if isinstance(error, BROKEN):
            logger.debug("task %r has ended with its call: %s", task.get_name(), error)
        elif error is not None:
            logger.error("task %r has failed", task.get_name(), exc_info=error)


async def wait_for_event(event: asyncio.Event, timeout_s: float) -> bool:
    """Wait for an event for at most ``timeout_s``. Returns whether it is set."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()
    return event.is_set()


async def read(call: Any) -> Any:
    """A ``call.read()`` that can be canceled safely. Canceling a task inside the read itself leaks the incoming message.

    The read continues in its own task until the call has ended, which this function ensures. ``call`` may be a client's call or a server's
    context (which has no ``cancel`` and is only canceled when its call is over).
    """
    task = asyncio.ensure_future(call.read())
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        if isinstance(call, grpc.aio.Call):
            call.cancel()
        await asyncio.wait({task})
        if not task.cancelled():
            task.exception()
        raise


def write_first(call: Any, message: bytes) -> asyncio.Task[None]:
    """Start writing the first message of a client's stream, whose outcome the caller learns by reading. It is a task because a write to a
    call that is cancelled before it has started never returns, but a read does.

    The write fails if the server refuses the call without reading. ``call.write`` would then replace the server's status with INTERNAL,
    so this uses the layer below it."""

    async def write() -> None:
        with contextlib.suppress(*BROKEN):
            await call.wait_for_connection()
            await call._cython_call.send_serialized_message(message)

    return asyncio.create_task(write())


def decoded(reply: Any) -> Any:
    """Check a reply: grpcio returns ``None`` without an error if the deserializer fails."""
    if reply is None:
        raise WireError("the reply is not a message of this protocol: is an orchestrator listening there?")
    return reply


async def call_once(channel: Channel, method: MethodDescriptor, request: Any, address: str, timeout_s: float) -> Any:
    """Make one unary call on a channel to ``address``, and close the channel. Raises :class:`DCNRError`."""
    async with channel:
        try:
            with channel.call(method, request, timeout=timeout_s) as call:
                return await call
        except grpc.aio.AioRpcError as error:
            raise status.from_rpc_error(error, address) from error
