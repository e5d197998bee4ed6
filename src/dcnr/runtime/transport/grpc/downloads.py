"""Downloads from PNodes: both ends of ``Data.ReadObject``. The reader acknowledges every piece, so the sender can limit the bytes in flight
(:mod:`dcnr.runtime.transport.grpc.uplink`), and each of many readers on a slow uplink gets a piece before it times out."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing
from typing import Any

from dcnr.base.limits import Limits
from dcnr.errors import Unreachable, WireError
from dcnr.runtime.driver.ports import ObjectService
from dcnr.runtime.transport.grpc import transport
from dcnr.runtime.transport.grpc.generated import services_pb2
from dcnr.runtime.transport.grpc.status import Watch
from dcnr.runtime.transport.grpc.transport import BROKEN
from dcnr.runtime.transport.grpc.uplink import ConnectionWindow, Uplink


class DownloadAcks:
    """The reader's side of a download stream: ``request``, and then acknowledgments with the number of bytes that it has."""

    def __init__(self, request: Any) -> None:
        self._request = request
        self._position: int = request.start
        self._changed = asyncio.Event()
        self._over = False

    def read(self, size: int) -> None:
        """Acknowledge that ``size`` more bytes have arrived."""
        if size:
            self._position += size
            self._changed.set()

    def close(self) -> None:
        self._over = True
        self._changed.set()

    async def messages(self) -> AsyncIterator[Any]:
        yield self._request
        while await self._changed.wait() and not self._over:
            self._changed.clear()
            yield services_pb2.GetObject(start=self._position)


CheckReader = Callable[[Any, Any], None]
"""Gets the context of a call to a PNode and its ``GetObject``. Raises :class:`~dcnr.errors.Refused` if the caller may not have it."""


def check_nobody(_context: Any, _request: Any) -> None:
    """The :data:`CheckReader` of an orchestrator, whose data service checks its callers itself."""


async def open_object(data: ObjectService, request: Any) -> tuple[int, AsyncGenerator[bytes]]:
    """Open the object that a ``GetObject`` asks for. Returns its size and chunks; raises :class:`WireError` for a start outside it."""
    if request.start < 0:
        raise WireError(f"{request.key}: expected a start of at least 0, found {request.start}")
    size, chunks = await data.get_object(request.key, request.token, request.start)
    if request.start > size:
        await chunks.aclose()
        raise WireError(f"{request.key}: it has {size} bytes and cannot start at {request.start}")
    return size, chunks


async def serve_read(
    data: ObjectService,
    limits: Limits,
    uplink: Uplink,
    watch: Watch,
    _requests: Any,
    context: Any,
    check_reader: CheckReader = check_nobody,
) -> None:
    """Handle ``Data.ReadObject`` on a PNode: stream an object in pieces, as fast as the reader's acknowledgments allow."""
    request = await transport.read(context)
    if request is transport.EOF:
        return
    check_caller = watch(context)
    check_reader(context, request)
    size, chunks = await open_object(data, request)
    window = ConnectionWindow(limits, uplink)
    sent = arrived = request.start

    async def write() -> None:
        nonlocal sent
        await context.write(services_pb2.DataChunk(size=size, start=request.start))
        async for chunk in chunks:
            rest = memoryview(chunk)
            while rest:
                piece = rest[: window.piece_bytes()]
                rest = rest[len(piece) :]
                await window.begin(len(piece), last=False)
                sent += len(piece)
                check_caller()
                await context.write(services_pb2.DataChunk(data=bytes(piece)))

    async def listen() -> None:
        """Read the acknowledgments. Ends with the call at the latest, and is never canceled."""
        nonlocal arrived
        with contextlib.suppress(asyncio.CancelledError, *BROKEN):
            while arrived < size and (answer := await context.read()) is not transport.EOF:
                more = max(0, min(answer.start, sent) - arrived)
                arrived += more
                window.arrived(more)

    async with aclosing(chunks):
        writing = asyncio.create_task(write(), name=f"send {request.key}")
        listening = asyncio.create_task(listen(), name=f"answers for {request.key}")
        try:
            async with asyncio.timeout(limits.transfer_timeout_s + size / limits.upload_least_bytes_per_s):
                await asyncio.wait({writing, listening}, return_when=asyncio.FIRST_COMPLETED)
                if writing.done() or arrived == size:
                    await writing
                    await asyncio.wait({listening})
        except TimeoutError as error:
            raise Unreachable(f"{request.key}: the download took too long") from error
        except BROKEN:
            return
        finally:
            writing.cancel()
            window.lost(sent - arrived)
            arrived = sent
            await asyncio.gather(writing, return_exceptions=True)
