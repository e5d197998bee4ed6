"""A client's gRPC channel, whose calls cannot outlive their callers.

grpcio does not cancel a call that its caller merely drops: the call and the server's handler would live as long as the
connection. So the only way to start a call is a ``with`` block, at whose end it is canceled.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Self

from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message_factory import GetMessageClass

from dcnr.runtime.transport.grpc import version_gate

Metadata = tuple[tuple[str, str | bytes], ...]


class Channel:
    """Wraps a channel of ``grpc.aio``. As a context manager, it closes the connection at the end of the block."""

    def __init__(self, channel: Any) -> None:
        self._channel = channel
        self.prove: Callable[[str], Metadata] = lambda call: ()
        """Returns the metadata that authenticates the caller for the call of this name."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_details: object) -> None:
        await self.close()

    async def close(self) -> None:
        await self._channel.close()

    @contextmanager
    def call(
        self, method: MethodDescriptor, *request: Any, raw: bool = False, metadata: Metadata = (), **options: Any
    ) -> Iterator[Any]:
        """Starts a call, and cancels it unless it has ended with the block.

        ``raw``: its messages are bytes. ``options`` are those of grpcio, such as ``timeout``.
        """
        path = f"/{method.containing_service.full_name}/{method.name}"
        codecs = () if raw else (serialize, GetMessageClass(method.output_type).FromString)
        start = getattr(self._channel, call_kind(method))(path, *codecs)
        call = start(*request, metadata=(*version_gate.METADATA, *self.prove(method.name), *metadata), **options)
        try:
            yield call
        finally:
            call.cancel()


def call_kind(method: MethodDescriptor) -> str:
    """Returns gRPC's name for the kind of an RPC, such as ``unary_stream``."""
    return "_".join("stream" if streams else "unary" for streams in (method.client_streaming, method.server_streaming))


def serialize(proto: Any) -> bytes:
    data: bytes = proto.SerializeToString()
    return data
