"""A stand-in for a server that cannot start yet, which tells every caller why."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import grpc

from dcnr.errors import AddressInUse, DCNRError
from dcnr.runtime.transport.grpc import status


@asynccontextmanager
async def refusing(address: str, error: DCNRError) -> AsyncIterator[None]:
    """Answers every call at ``address`` with ``error`` during the block, without TLS. Raises :class:`AddressInUse`."""

    async def refuse(_requests: Any, context: Any) -> None:
        await status.abort(context, error)

    class EveryCall(grpc.GenericRpcHandler):  # type: ignore[type-arg]
        def service(self, _details: Any) -> Any:
            return grpc.stream_stream_rpc_method_handler(refuse)

    server = grpc.aio.server(handlers=[EveryCall()], options=[("grpc.so_reuseport", 0)])
    try:
        server.add_insecure_port(address)
    except RuntimeError as cause:
        raise AddressInUse(f"cannot listen on {address}: another program uses its port") from cause
    await server.start()
    try:
        yield
    finally:
        await server.stop(None)
