"""Resumable uploads: both ends of ``Data.SendObject``.

The receiver keeps the partial object until another call sends the rest. It reports its progress twice a second, so that the sender notices
a silent receiver, and can limit the bytes in flight (:mod:`dcnr.runtime.transport.grpc.uplink`).
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from dataclasses import dataclass, field
from typing import Any

from dcnr.base.limits import Limits
from dcnr.base.platform.durable import Content
from dcnr.community.membership.connection import ConnectionState
from dcnr.errors import DCNRError, Refused, Unreachable, WireError, make_error
from dcnr.protocol.machine import Instant
from dcnr.runtime.data_service.pacer import Pacer
from dcnr.runtime.driver.ports import ObjectService
from dcnr.runtime.transport.grpc import transport
from dcnr.runtime.transport.grpc.call_monitor import CallMonitor
from dcnr.runtime.transport.grpc.generated import services_pb2
from dcnr.runtime.transport.grpc.progress import TransferProgress
from dcnr.runtime.transport.grpc.transport import BROKEN
from dcnr.runtime.transport.grpc.uncoded import received_code
from dcnr.runtime.transport.grpc.uplink import ConnectionWindow

# --- the sender --------------------------------------------------------------------------------------------


@dataclass(slots=True, kw_only=True)
class OutgoingObject:
    """Sender's state of one resumable upload, kept across retries: the object, the upload's id (``name``) and its progress."""

    key: str
    token: str
    data: Content
    progress: TransferProgress = field(default_factory=TransferProgress)
    name: str = field(default_factory=lambda: secrets.token_hex(16))
    all_sent: bool = False
    """Whether the last byte was sent, so that the receiver may have stored the object."""


async def read(data: Content, start: int, size: int) -> bytes:
    """Read a byte range of an object. Files are read in a thread."""
    part = slice(start, start + size)
    return data[part] if isinstance(data, bytes) else await asyncio.to_thread(data.__getitem__, part)


async def send(
    call: Any, upload: OutgoingObject, limits: Limits, pacer: Pacer, monitor: CallMonitor, window: ConnectionWindow
) -> None:
    """Upload the part of an object that the receiver lacks, and end ``call``. ``monitor`` and ``window`` are those of its connection.
    Raises the receiver's error, :class:`Unreachable` if it is silent, grpc's own errors, and those of reading the object."""
    loop = asyncio.get_running_loop()
    state = ConnectionState(limits, Instant(loop.time()))
    begun = asyncio.Event()
    sent = arrived = 0  # Bytes that the receiver will have and has, those from before this call included.
    silent = ""
    timer: asyncio.TimerHandle | None = None

    def tick() -> None:
        nonlocal silent, timer
        silent = state.tick(Instant(loop.time()))[1]
        if silent:
            call.cancel()
        timer = loop.call_later(limits.heartbeat_interval_s, tick)

    async def write() -> None:
        size = len(upload.data)
        first = services_pb2.PutChunk(key=upload.key, token=upload.token, size=size, upload=upload.name)
        nonlocal sent
        await call.write(first)
        await begun.wait()
        while sent < size:
            piece = await read(upload.data, sent, min(window.piece_bytes(), pacer.piece_bytes))
            await pacer.take(len(piece))
            last = sent + len(piece) == size
            await window.begin(len(piece), last=last)
            sent += len(piece)
            upload.all_sent |= last
            await call.write(services_pb2.PutChunk(data=piece, answer=not last))

    tick()

    def failure() -> BaseException | None:
        """Returns the exception of the task that sends the object, unless it is only a broken connection; otherwise ``None``."""
        error = writing.exception() if writing.done() and not writing.cancelled() else None
        return None if isinstance(error, BROKEN) else error

    # In its own task: a write to a call that is cancelled before its start never returns.
    writing = asyncio.create_task(write(), name=f"upload {upload.key}")
    writing.add_done_callback(lambda _: call.cancel() if failure() is not None else None)
    try:
        with monitor.covering(state):
            while (answer := await transport.read(call)) is not transport.EOF:
                monitor.heard()
                if answer.error:
                    upload.progress.lost()
                    raise make_error(answer.error, answer.reason, received_code(answer, answer.reason))
                if answer.stored:
                    window.arrived(sent - arrived)
                    arrived = sent
                    return
                if answer.later:
                    continue
                upload.progress.reached(answer.read_bytes)
                if begun.is_set():
                    window.arrived(answer.read_bytes - arrived)
                else:
                    sent = answer.read_bytes
                    begun.set()
                arrived = answer.read_bytes
            raise Unreachable(f"{upload.key}: the call ended before its last answer")
    except asyncio.CancelledError:
        if transport.cancelled_from_outside():
            raise
        if (failed := failure()) is not None:
            raise failed from None
        raise Unreachable(f"{upload.key}: {silent or 'the call was cancelled'}") from None
    finally:
        if timer is not None:
            timer.cancel()
        call.cancel()
        writing.cancel()
        window.lost(sent - arrived)
        await asyncio.gather(writing, return_exceptions=True)


# --- the receiver ------------------------------------------------------------------------------------------


class _IncomingObject:
    """An upload that is being received, over one or several calls."""

    def __init__(self, data: ObjectService, first: Any) -> None:
        self.key, self.token, self.size = first.key, first.token, first.size
        self.read_bytes = 0
        self.changed = asyncio.Event()
        """Event that makes the receiver of an upload report its progress, or the outcome, to the sender at once."""
        self.call: Any = None
        self.expiry: asyncio.TimerHandle | None = None
        """Timer that drops the upload; it runs while no call continues it."""
        self._call_attached = asyncio.Event()
        self.reading_began = asyncio.Event()
        """Set when the store starts reading the bytes, or the outcome is known: the object may already exist."""
        self.idle = asyncio.Event()
        """Event that is set while this upload reads from no gRPC call, so that a new call can take over."""
        self.idle.set()
        self.work = asyncio.create_task(self._store(data), name=f"take {self.key}")
        self.work.add_done_callback(self._ended)

    @property
    def interrupted(self) -> bool:
        """Whether the upload is incomplete and waits for another call."""
        return self.call is None and self.read_bytes < self.size and not self.work.done()

    def _ended(self, work: asyncio.Task[None]) -> None:
        if not work.cancelled():
            work.exception()  # There may be no call left that asks for it.
        self.reading_began.set()
        self.changed.set()

    async def resume(self, call: Any) -> None:
        """Resume the upload with ``call``. An older call whose connection broke unnoticed is ended first."""
        self.call = call
        if self.expiry is not None:
            self.expiry.cancel()
        self.changed.set()
        await self.idle.wait()
        if self.call is call:
            self._call_attached.set()

    def leave(self, call: Any) -> None:
        """Detach ``call``, which has ended, from the upload."""
        if self.call is call:
            self.call = None

    async def _store(self, data: ObjectService) -> None:
        async with aclosing(self._chunks()) as chunks:
            await data.put_object(self.key, self.token, chunks)

    async def _chunks(self) -> AsyncGenerator[bytes]:
        self.reading_began.set()
        while self.read_bytes < self.size:
            await self._call_attached.wait()
            self._call_attached.clear()
            call = self.call
            if call is None:
                continue
            self.idle.clear()
            try:
                async for piece in self._of_call(call):
                    yield piece
            finally:
                self.leave(call)
                self.idle.set()
                if self.read_bytes < self.size:
                    self.changed.set()

    async def _of_call(self, call: Any) -> AsyncGenerator[bytes]:
        """Yield the upload's bytes that arrive over one gRPC call, until it breaks or the object is complete."""
        while self.read_bytes < self.size:
            try:
                chunk = await transport.read(call)
            except BROKEN:
                return
            except asyncio.CancelledError:
                if transport.cancelled_from_outside():
                    raise
                return
            if chunk is transport.EOF:
                return
            self.read_bytes += len(chunk.data)
            if self.read_bytes > self.size:
                raise WireError(f"{self.key}: more than the {self.size} bytes announced")
            if chunk.answer:
                self.changed.set()
            yield chunk.data


class UploadReceiver:
    """Receives the resumable uploads of one server."""

    def __init__(
        self,
        data: ObjectService,
        limits: Limits,
        check: Callable[[Any, str], Awaitable[None]] | None = None,
        *,
        patient: bool = False,
    ) -> None:
        """Create a receiver. ``check`` raises an error if the caller (a gRPC context) may not upload the object with this key. ``patient``:
        keep partial objects beyond their senders' own retries, because they may be asked to send them again."""
        self._patient = patient
        self._data = data
        self._check = check
        self._limits = limits
        self._arriving: dict[str, _IncomingObject] = {}

    async def serve(self, _requests: Any, context: Any) -> None:
        """Handle ``Data.SendObject``: start or resume receiving an upload, and report its progress and outcome to the sender."""
        first = await transport.read(context)
        if first is transport.EOF:
            return
        try:
            if self._check is not None:
                await self._check(context, first.key)
            arriving = self._find(first)
        except DCNRError as error:
            await self._end(context, error)
            return
        try:
            await arriving.resume(context)
            # The object may exist already, or have to wait for others. The first answer without ``later`` asks for the bytes.
            while not await transport.wait_for_event(arriving.reading_began, self._limits.heartbeat_interval_s):
                if arriving.call is not context:
                    return
                await context.write(services_pb2.ObjectProgress(later=True))
            while not arriving.work.done():
                arriving.changed.clear()
                await context.write(services_pb2.ObjectProgress(read_bytes=arriving.read_bytes))
                await transport.wait_for_event(arriving.changed, self._limits.heartbeat_interval_s)
                if arriving.call is not context and arriving.read_bytes < arriving.size and not arriving.work.done():
                    return  # The call is broken, or another one continues the upload.
            failed = arriving.work.exception()
            if failed is not None:
                self._arriving.pop(first.upload, None)  # The next attempt starts from the beginning.
            if failed is not None and not isinstance(failed, DCNRError):
                raise failed
            await self._end(context, failed)
        finally:
            arriving.leave(context)
            if arriving.call is None:
                self._forget_later(first.upload, arriving)

    def _find(self, first: Any) -> _IncomingObject:
        """The upload that a call starts or continues."""
        if not first.key or not first.upload:
            raise WireError("an upload begins with its key and its name")
        if not 0 <= first.size <= self._limits.object_bytes:
            raise WireError(f"{first.key}: {first.size} bytes announced, at most {self._limits.object_bytes} are taken")
        known = self._arriving.get(first.upload)
        if known is None:
            known = self._arriving[first.upload] = _IncomingObject(self._data, first)
        elif (known.key, known.token, known.size) != (first.key, first.token, first.size):
            raise Refused(f"{first.key}: another upload uses this name")
        return known

    async def _end(self, context: Any, error: DCNRError | None) -> None:
        """Tell the sender that its upload was stored, or the error. The sender ends the call after it has read this."""
        end = services_pb2.ObjectProgress(stored=error is None)
        if error is not None:
            end.error, end.reason, end.reason_code = type(error).__name__, str(error), error.reason_code
        await context.write(end)
        # If the call ended while the sender writes, the sender might not receive the answer.
        rest = asyncio.create_task(_read_rest(context), name="rest of an upload")
        await asyncio.wait({rest}, timeout=self._limits.link_flush_s)

    def _forget_later(self, name: str, arriving: _IncomingObject) -> None:
        if arriving.expiry is not None:
            arriving.expiry.cancel()
        loop = asyncio.get_running_loop()
        long = self._patient and arriving.interrupted
        kept_s = self._limits.interrupted_kept_s if long else self._limits.begun_kept_s
        arriving.expiry = loop.call_later(kept_s, self._forget, name, arriving)
        if long:
            waiting = [(other, upload) for other, upload in self._arriving.items() if upload.interrupted]
            for other, upload in waiting[: -self._limits.interrupted_most]:
                self._forget(other, upload)

    def _forget(self, name: str, arriving: _IncomingObject) -> None:
        """Drop an upload that no call has continued. A complete object is stored first."""
        if arriving.read_bytes == arriving.size and not arriving.work.done():
            self._forget_later(name, arriving)
            return
        if self._arriving.get(name) is arriving:
            del self._arriving[name]
        arriving.work.cancel()


async def _read_rest(context: Any) -> None:
    """Read until the sender ends the call. This task is never cancelled."""
    with contextlib.suppress(asyncio.CancelledError, *BROKEN):
        while await context.read() is not transport.EOF:
            pass
