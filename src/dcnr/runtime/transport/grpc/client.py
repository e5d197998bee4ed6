"""A client of an orchestrator's unary and streaming calls."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Any

import grpc

from dcnr.base.limits import LIMITS, Limits
from dcnr.errors import DCNRError, Refused, Unreachable
from dcnr.protocol.messages import Message
from dcnr.runtime.transport.grpc import forwarding, status, transport
from dcnr.runtime.transport.grpc.channel import Channel
from dcnr.runtime.transport.grpc.codec import MESSAGE_CLASSES, from_proto, proto_class, to_proto
from dcnr.runtime.transport.grpc.generated import services_pb2
from dcnr.runtime.transport.grpc.transport import decoded

if TYPE_CHECKING:
    from dcnr.runtime.transport.grpc.credentials import Security

_METHODS = {
    message: method
    for service in (services_pb2.DESCRIPTOR.services_by_name[name] for name in ("Membership", "Orchestrator"))
    for method in service.methods
    for message in MESSAGE_CLASSES
    if proto_class(message).DESCRIPTOR is method.input_type
}
"""The RPC of each request class."""


def _start(channel: Channel, message: Message, **options: Any) -> AbstractContextManager[Any]:
    return channel.call(_METHODS[type(message)], to_proto(message), metadata=forwarding.metadata(), **options)


class OrchestratorClient:
    """gRPC client of the orchestrator at ``address``. Use it on one asyncio loop, and ``close`` it there. Raises the error class that the
    orchestrator sends, and :class:`Unreachable` if nothing answers."""

    def __init__(
        self, address: str, limits: Limits = LIMITS, http_proxy: str = "", security: Security | None = None
    ) -> None:
        self.address = address
        self._limits = limits
        self._channels: transport.Channels = security or transport.PlainChannels(limits, http_proxy)
        self._channel: Channel | None = None

    async def __aenter__(self) -> OrchestratorClient:
        return self

    async def __aexit__(self, *_details: object) -> None:
        await self.close()

    async def close(self) -> None:
        """End the connection and every call on it."""
        if self._channel is not None:
            await self._channel.close()
            self._channel = None

    async def call(self, message: Message, timeout_s: float | None = None) -> Any:
        """The reply to a unary call; ``timeout_s`` defaults to ``request_timeout_s``."""
        channel, timeout_s = await self._connected(), timeout_s or self._limits.request_timeout_s
        try:
            with _start(channel, message, timeout=timeout_s) as call:
                return from_proto(decoded(await call))
        except grpc.aio.AioRpcError as error:
            raise await self._failed(error) from error

    async def stream(self, message: Message) -> AsyncGenerator[Any]:
        """The replies of a streaming call, until it ends. Leaving the iteration ends the call (``aclose``)."""
        channel = await self._connected()
        try:
            with _start(channel, message) as call:
                while (record := await transport.read(call)) is not transport.EOF:
                    yield from_proto(decoded(record))
        except grpc.aio.AioRpcError as error:
            raise await self._failed(error) from error

    async def _connected(self) -> Channel:
        if self._channel is None:
            channel = await self._channels.open_channel(self.address, self._limits.reply_bytes, to_orchestrator=True)
            if self._channel is None:
                self._channel = channel
            else:
                await channel.close()  # Another call was faster.
        return self._channel

    async def _failed(self, error: grpc.aio.AioRpcError) -> DCNRError:
        """Convert the error of a failed call, and drop the pinned certificate: after a changed certificate the next call identifies the
        server again, and otherwise the next client does. A host name may stand for several machines, and a server that refuses this
        caller may have a newer charter."""
        failure = status.from_rpc_error(error, self.address)
        if isinstance(failure, Unreachable | Refused):
            self._channels.forget(self.address)
        if transport.is_other_certificate(failure):
            await self.close()
        return failure
