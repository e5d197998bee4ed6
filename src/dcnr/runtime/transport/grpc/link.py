"""One link, the two-way gRPC stream between two peers: its writer, reader and tensors in flight (``links.py`` opens links). Frames are
written and parsed here, not by gRPC, so malformed bytes end the link with a reason for the peer, and a sent chunk is copied only once."""

from __future__ import annotations

import asyncio
import hashlib
from collections import deque
from collections.abc import Callable
from dataclasses import InitVar, dataclass, field, replace
from typing import Any, Protocol

import grpc

from dcnr.base.limits import Limits
from dcnr.community.membership.connection import ConnectionState
from dcnr.community.membership.rate_limit import TokenBucket
from dcnr.errors import WireError
from dcnr.protocol.machine import Instant
from dcnr.protocol.messages import Descriptor, Message, TensorFrame
from dcnr.runtime.data_service.pacer import Pacer
from dcnr.runtime.driver.ports import LinkEvents, TensorTable
from dcnr.runtime.transport.grpc.codec import MESSAGE_CLASSES, from_proto, parse, proto_class, tensor_bytes, to_proto
from dcnr.runtime.transport.grpc.generated import link_pb2
from dcnr.runtime.transport.grpc.transport import BROKEN, EOF, cancelled_from_outside, message_bytes

BUNDLED_MOST = 64
"""Most control frames that are bundled into one gRPC message."""
HASH_INLINE_BYTES = 256 << 10
"""Largest tensor that is hashed on the event loop: up to this size, a thread costs more than it saves."""

_KINDS = {
    message: field.name
    for field in link_pb2.Frame.DESCRIPTOR.oneofs_by_name["kind"].fields
    for message in MESSAGE_CLASSES
    if proto_class(message).DESCRIPTOR is field.message_type
}
"""The field of ``Frame`` for each class of control message."""
_CHUNK_TAG = bytes([link_pb2.Frame.DESCRIPTOR.fields_by_name["chunk"].number << 3 | 2])
_LENGTH_DELIMITED = 2
"""Wire type of protobuf for messages, texts and bytes."""
_VARINT_BITS = 63
_DATA_TAG = bytes([link_pb2.Chunk.DESCRIPTOR.fields_by_name["data"].number << 3 | 2])


class ByteStream(Protocol):
    """The common interface of a client's call and a server's context. Messages are bytes."""

    async def read(self) -> Any: ...

    async def write(self, message: bytes) -> None: ...


def control_frame(message: Message) -> bytes:
    """Convert a control message to the bytes of a frame. Raises :class:`WireError` for other classes."""
    kind = _KINDS.get(type(message))
    if kind is None:
        raise WireError(f"{type(message).__name__} is not a control message")
    return link_pb2.Frame(**{kind: to_proto(message)}).SerializeToString()


def chunk_frame(chunk: Any, data: memoryview) -> bytes:
    """Serialize ``Frame(chunk=Chunk(..., data=data))`` with one copy of ``data`` instead of two. ``chunk`` has the other fields."""
    head = chunk.SerializeToString() + _DATA_TAG + _varint(len(data))
    return b"".join((_CHUNK_TAG, _varint(len(head) + len(data)), head, data))


def split_chunk(frame: bytes) -> tuple[Any, memoryview] | None:
    """Split a frame into its chunk's header and a view of its data, which protobuf would copy at parsing and at every read. Returns
    ``None`` if the frame is no chunk, or has its fields in another order."""
    try:
        if not frame.startswith(_CHUNK_TAG):
            return None
        size, begin = _read_varint(frame, len(_CHUNK_TAG))
        at = begin
        while not frame.startswith(_DATA_TAG, at):
            tag, at = _read_varint(frame, at)
            size_or_value, at = _read_varint(frame, at)
            if tag & 7 == _LENGTH_DELIMITED:
                at += size_or_value
            elif tag & 7:
                return None
        length, start = _read_varint(frame, at + len(_DATA_TAG))
    except IndexError:
        return None
    if not begin + size == start + length == len(frame):
        return None
    return parse(link_pb2.Chunk, frame[begin:at]), memoryview(frame)[start:]


def _read_varint(data: bytes, at: int) -> tuple[int, int]:
    """Returns the varint at a position, and the position after it. Raises ``IndexError`` at the end of the data."""
    value = shift = 0
    while True:
        byte = data[at]
        value |= (byte & 0x7F) << shift
        at, shift = at + 1, shift + 7
        if byte < 0x80 or shift > _VARINT_BITS:
            return value, at


def _varint(value: int) -> bytes:
    out = bytearray()
    while value > 0x7F:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)


@dataclass(slots=True, kw_only=True)
class PartialTensor:
    """A tensor that is being received. ``view`` is ``None`` if the driver refused it; then its chunks are skipped."""

    number: int
    frame: TensorFrame
    size: int
    tensor: Any = None
    view: memoryview | None = None
    offset: int = 0
    hasher: Any = None
    hashing: asyncio.Future[None] | None = None
    expiry: asyncio.TimerHandle | None = None
    """Timer that drops the partial tensor; it runs while there is no link on which the transfer could resume."""

    async def take(self, data: memoryview) -> None:
        """Append received bytes to the tensor's buffer, and hash them (in a thread for a large tensor) while more arrive."""
        start, self.offset = self.offset, self.offset + len(data)
        if self.view is None:
            return
        self.view[start : self.offset] = data
        if self.hasher is None:
            return
        await self.hashed()
        if self.size <= HASH_INLINE_BYTES:
            self.hasher.update(data)
        else:
            self.hashing = asyncio.get_running_loop().run_in_executor(None, self.hasher.update, data)

    async def hashed(self) -> None:
        """Wait until the tensor's bytes received so far are hashed, including those that came over an earlier link."""
        while (hashing := self.hashing) is not None:
            await hashing
            if self.hashing is hashing:
                self.hashing = None


@dataclass(slots=True, kw_only=True)
class _OutgoingTensor:
    """Send state of the tensor that a link is writing in chunks: its header, its bytes, and how many of them were sent."""

    number: int
    header: Any
    data: memoryview
    offset: int
    begins: bool = True
    unwanted: bool = False
    """Whether the peer has refused the rest of the tensor."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BandwidthLimits:
    """The bandwidth limits of this process, for all its connections together."""

    up: Pacer = field(default_factory=Pacer)
    down: Pacer = field(default_factory=Pacer)


@dataclass(frozen=True, slots=True, kw_only=True)
class Handshake:
    """The resume positions that the handshake of a link has negotiated."""

    here: PartialTensor | None = None
    """The tensor that this side had partly received when the previous link broke; the peer was told, and may resume it."""
    there: tuple[Any, int] | None = None
    """The tensor that the peer had partly received when the previous link broke: its header, and the offset at which to resume."""


@dataclass(eq=False, repr=False, kw_only=True)
class Link:
    """An open two-way stream of messages and tensors with one peer. ``dialled`` = opened by this side; ``nonce`` identifies it at both
    ends. ``ended`` is called once, synchronously, with the link, the reason, and whether the driver should be notified."""

    remote: Descriptor
    nonce: str
    dialled: bool
    stream: ByteStream
    table: TensorTable
    events: LinkEvents
    limits: Limits
    ended: Callable[[Link, str, bool], None]
    first: bytes | None = None
    terms: InitVar[Handshake]
    pace: BandwidthLimits
    allowance: TokenBucket | None = None

    def __post_init__(self, terms: Handshake) -> None:
        self.check: Callable[[], object] = lambda: None
        """Membership check, which raises a :class:`DCNRError` if the peer does not belong to the community any more."""
        self.relayed = False
        """Whether the connection goes through a relay."""
        self.fell_silent: Callable[[], object] = lambda: None
        """Callback that runs before the link ends because the peer was silent."""
        self.wire_errors = 0
        """Number of malformed frames received. The first one ends the link."""
        self.flooded = False
        """Whether the link ended because the peer exceeded the frame rate limit."""
        self.begun = terms.here
        """A partly received tensor, whose transfer may resume on the next link."""
        self._loop = asyncio.get_running_loop()
        self.state = ConnectionState(self.limits, Instant(self._loop.time()))
        self._control: deque[bytes] = deque()
        self._control_offset = 0
        """Bytes already sent of the oldest queued control frame, if it is so large that it is sent in pieces."""
        self._tensors: deque[TensorFrame] = deque()
        self._outgoing: _OutgoingTensor | None = None
        """Send state of the oldest queued tensor, once its first chunk was written."""
        self._numbers = 0
        self._continued = terms.there
        self._partial: PartialTensor | None = None
        self._pieces = bytearray()
        self._read_bytes = 0
        self._unwanted = 0
        self._keepalive_due = False
        self._ping = self._ping_echo = 0
        """Number of our next round-trip ping, and of the peer's ping to echo, both sent with the next keepalive; 0 = none."""
        self._tick_timer: asyncio.TimerHandle | None = None
        self._wake = asyncio.Event()
        self._over = asyncio.Event()
        self._bye: str | None = None
        self.reason_code = ""
        """Code of the reason for which the link has ended."""

    # --- out -----------------------------------------------------------------------------------------------

    def send(self, message: Message) -> None:
        """Queue a message. A full queue or a frame that is too large ends the link."""
        if self._over.is_set():
            return
        if len(self._control) + len(self._tensors) >= self.limits.link_queue:
            self.end(f"the peer does not read: {self.limits.link_queue} frames are waiting", bye=False)
        elif isinstance(message, TensorFrame):
            self.table.hold(message.tensor.handle)
            self._tensors.append(message)
        else:
            data = control_frame(message)
            if len(data) > message_bytes(self.limits):
                self.end(f"{type(message).__name__} of {len(data)} bytes is larger than any frame may be")
            else:
                self._control.append(data)
        self._wake.set()

    def end(self, reason: str, *, tell: bool = True, bye: bool = True, reason_code: str = "") -> None:
        """End the link now. ``bye``: first send the queued control frames, and then the reason."""
        if self._over.is_set():
            return
        self._over.set()
        self._bye, self.reason_code = reason if bye else None, reason_code
        if self._tick_timer is not None:
            self._tick_timer.cancel()
        for frame in self._tensors:
            self.table.release(frame.tensor.handle)
        self._tensors.clear()
        self._outgoing = None
        if self._partial is not None:
            self.begun = self._partial if self._partial.view is not None else None
            self._partial = None
        self._wake.set()
        self.ended(self, reason, tell)

    async def _write(self) -> None:
        if self.first is not None:
            await self.stream.write(self.first)
        while not self._over.is_set() or self._bye is not None:
            if self._keepalive_due:
                self._keepalive_due = False
                alive = link_pb2.Alive(
                    read_bytes=self._read_bytes, unwanted=self._unwanted, question=self._ping, answer=self._ping_echo
                )
                self._ping = self._ping_echo = 0
                await self._put(link_pb2.Frame(alive=alive).SerializeToString())
            elif self._control and self._passes_whole(self._control[0]):
                await self._put(self._next_whole())
            elif self._over.is_set() and not self._control:
                bye = link_pb2.Bye(reason=self._bye or "", reason_code=self.reason_code)
                await self.stream.write(link_pb2.Frame(bye=bye).SerializeToString())
                return
            elif (self._control or self._tensors) and (self._over.is_set() or self.state.has_room()):
                await (self._write_piece() if self._control else self._write_chunk())
            else:
                self._wake.clear()
                await self._wake.wait()

    async def _put(self, frame: bytes, *, urgent: bool = True) -> None:
        if urgent:
            self.pace.up.count(len(frame))
        else:
            await self.pace.up.take(len(frame))
        self.state.wrote(self._now())
        await self.stream.write(frame)

    @property
    def _piece_bytes(self) -> int:
        return min(self.state.piece_bytes, self.pace.up.piece_bytes)

    def _passes_whole(self, frame: bytes) -> bool:
        """Whether a control frame is sent unsplit: it is small enough not to block others."""
        return self._control_offset == 0 and len(frame) <= self.state.piece_bytes

    def _next_whole(self) -> bytes:
        """Pop the next control frame, bundled with those behind it as long as they fit into one piece."""
        frames = [self._control.popleft()]
        size = len(frames[0])
        while self._control and len(frames) < BUNDLED_MOST:
            size += len(self._control[0])
            if size > self.state.piece_bytes:
                break
            frames.append(self._control.popleft())
        return (
            frames[0] if len(frames) == 1 else link_pb2.Frame(bundle=link_pb2.Bundle(frames=frames)).SerializeToString()
        )

    async def _write_piece(self) -> None:
        """Write the next piece of a large control frame, so that keepalives do not wait for all of it."""
        frame, start = self._control[0], self._control_offset
        data = frame[start : start + self._piece_bytes]
        self._control_offset += len(data)
        last = self._control_offset == len(frame)
        if last:
            self._control.popleft()
            self._control_offset = 0
        piece = link_pb2.Piece(last=last, answer=self.state.sent(self._now(), len(data)), data=data)
        await self._put(link_pb2.Frame(piece=piece).SerializeToString(), urgent=False)

    async def _write_chunk(self) -> None:
        """Write the next chunk of the oldest tensor. Its handle is released after the last one."""
        tensor = self._outgoing or self._start_tensor()
        start = tensor.offset
        data = tensor.data[start : start if tensor.unwanted else start + self._piece_bytes]
        tensor.offset += len(data)
        chunk = link_pb2.Chunk(
            frame=tensor.number,
            offset=start,
            last=tensor.unwanted or tensor.offset == len(tensor.data),
            answer=self.state.sent(self._now(), len(data)),
            cut=tensor.unwanted,
        )
        if tensor.begins:
            tensor.begins = False
            chunk.size = len(tensor.data)
            chunk.header.CopyFrom(tensor.header)
        await self._put(chunk_frame(chunk, data), urgent=False)
        if chunk.last and self._outgoing is tensor:
            self._outgoing = None
            self.table.release(self._tensors.popleft().tensor.handle)

    def _start_tensor(self) -> _OutgoingTensor:
        """Start sending the oldest tensor, or resume the one that an older link has left unfinished."""
        offset = 0
        if self._continued is not None:
            header, size = self._continued
            self._continued = None
            queued = next((frame for frame in self._tensors if to_proto(frame) == header), None)
            if queued is not None and 0 < size <= tensor_bytes(queued.tensor):
                self._tensors.remove(queued)
                self._tensors.appendleft(queued)
                offset = size
        frame = self._tensors[0]
        self._numbers += 1
        self._outgoing = _OutgoingTensor(
            number=self._numbers,
            header=to_proto(frame),
            data=self.table.backend.view(self.table.get(frame.tensor.handle)),
            offset=offset,
        )
        return self._outgoing

    # --- in ------------------------------------------------------------------------------------------------

    async def _read(self) -> None:
        while True:
            data = await self.stream.read()
            if data is EOF:
                self.end("the connection was lost", bye=False)
                return
            if self._over.is_set():
                continue
            self.state.heard(self._now())
            if not self._within_rate_limit(1):
                continue
            await self.pace.down.take(len(data))
            try:
                await self._take(data)
            except WireError as error:
                self.wire_errors += 1
                self.end(f"malformed frame: {error}")

    def _within_rate_limit(self, frames: int) -> bool:
        """Charge frames to the peer's rate limit. Returns whether they are allowed; if not, the link has ended."""
        if self.allowance is None or self.allowance.take(self._loop.time(), frames):
            return True
        self.flooded = True
        self.end(f"the peer sends more than {self.limits.frames_per_s:g} frames a second")
        return False

    async def _take(self, data: bytes) -> None:
        if (split := split_chunk(data)) is not None:
            await self._take_chunk(*split)
            return
        frame = parse(link_pb2.Frame, data)
        match frame.WhichOneof("kind"):
            case "chunk":
                await self._take_chunk(frame.chunk, memoryview(frame.chunk.data))
            case "piece":
                self._count(len(frame.piece.data), frame.piece.answer)
                self._take_piece(frame.piece)
            case "bundle":
                self._take_bundle(frame.bundle)
            case "alive":
                self._take_keepalive(frame.alive)
            case "bye":
                self.end(f"closed by the peer: {frame.bye.reason}", bye=False, reason_code=frame.bye.reason_code)
            case _:
                self._take_control(frame)

    def _take_control(self, frame: link_pb2.Frame) -> None:
        kind = frame.WhichOneof("kind")
        if kind not in _KINDS.values():
            raise WireError(f"a frame of kind {kind} on an open link")
        self.events.received(self.remote.peer, self.remote.incarnation, from_proto(getattr(frame, str(kind))))

    def _take_bundle(self, bundle: link_pb2.Bundle) -> None:
        if not 1 <= len(bundle.frames) <= BUNDLED_MOST:
            raise WireError(f"a bundle of {len(bundle.frames)} frames, expected 1 to {BUNDLED_MOST}")
        if self._within_rate_limit(len(bundle.frames) - 1):
            for data in bundle.frames:
                if not self._over.is_set():
                    self._take_control(parse(link_pb2.Frame, data))

    def _count(self, size: int, answer: bool) -> None:
        self._read_bytes += size
        if answer:
            self._keepalive_due = True
            self._wake.set()

    def _take_keepalive(self, alive: link_pb2.Alive) -> None:
        self.state.arrived(self._now(), alive.read_bytes)
        if alive.answer:
            self.state.ping_echoed(self._now(), alive.answer)
        if alive.question:
            self._ping_echo, self._keepalive_due = alive.question, True
        if self._outgoing is not None and self._outgoing.number == alive.unwanted:
            self._outgoing.unwanted = True
        self._wake.set()

    def _take_piece(self, piece: link_pb2.Piece) -> None:
        self._pieces += piece.data
        if len(self._pieces) > message_bytes(self.limits):
            raise WireError(f"a control frame of more than {message_bytes(self.limits)} bytes")
        if piece.last:
            data, self._pieces = bytes(self._pieces), bytearray()
            self._take_control(parse(link_pb2.Frame, data))

    async def _take_chunk(self, chunk: link_pb2.Chunk, data: memoryview) -> None:
        self._count(len(data), chunk.answer)
        if chunk.HasField("header"):
            if self._partial is not None:
                raise WireError("a tensor started before the end of the previous one")
            self._partial = self._begin(chunk)
        partial = self._partial
        if partial is None or chunk.frame != partial.number or chunk.offset != partial.offset:
            raise WireError(f"chunk {chunk.frame} at {chunk.offset} does not belong to a tensor")
        if partial.offset + len(data) > partial.size or not (data or chunk.last):
            raise WireError(f"chunk of {len(data)} bytes at {chunk.offset} of {partial.size}")
        await partial.take(data)
        if chunk.last:
            if partial.offset != partial.size and not (chunk.cut and partial.view is None):
                raise WireError(f"a tensor of {partial.size} bytes ended after {partial.offset}")
            await self._finish(partial)

    def _begin(self, chunk: link_pb2.Chunk) -> PartialTensor:
        """Start or resume receiving a tensor: check the header in its first chunk, and only then allocate memory for it."""
        frame: TensorFrame = from_proto(chunk.header)
        expected = tensor_bytes(frame.tensor)
        if chunk.size != expected or expected > self.limits.object_bytes:
            raise WireError(
                f"{frame.tensor.dtype}{list(frame.tensor.shape)} is {expected} bytes (at most "
                f"{self.limits.object_bytes}), but {chunk.size} are announced"
            )
        begun, self.begun = self.begun, None  # Only the first tensor of a link may resume.
        partial = PartialTensor(number=chunk.frame, frame=frame, size=expected, offset=chunk.offset)
        if chunk.offset != 0 and (begun is None or begun.frame != frame or begun.offset != chunk.offset):
            raise WireError(f"a tensor goes on at {chunk.offset} that had not come so far")
        if self.events.check_frame(self.remote.peer, frame) is not None:
            # The state machine answers from the header (handle 0): stale, duplicate, no ticket yet, or refused.
            self.events.received(self.remote.peer, self.remote.incarnation, frame)
            if not chunk.last:
                self._unwanted = chunk.frame
                self._keepalive_due = True
                self._wake.set()
            return partial
        if begun is not None and chunk.offset != 0:
            begun.number = chunk.frame
            return begun
        partial.tensor = self.table.backend.empty(frame.tensor.shape, frame.tensor.dtype)
        partial.view = self.table.backend.view(partial.tensor)
        if frame.tensor.digest is not None:
            partial.hasher = hashlib.sha256()
        return partial

    async def _finish(self, partial: PartialTensor) -> None:
        await partial.hashed()
        if self._over.is_set():
            return
        self._partial = None
        if partial.view is None:
            return
        ref = partial.frame.tensor
        if partial.hasher is not None and partial.hasher.hexdigest() != ref.digest:
            raise WireError(f"a tensor's bytes have hash {partial.hasher.hexdigest()}, expected {ref.digest}")
        handle = self.table.put(partial.tensor)
        self.events.received(
            self.remote.peer, self.remote.incarnation, replace(partial.frame, tensor=replace(ref, handle=handle))
        )

    # --- both ----------------------------------------------------------------------------------------------

    def start(self) -> tuple[asyncio.Task[None], asyncio.Task[None]]:
        """Start the link's reader and writer tasks. They end when its gRPC call has ended, and are never canceled."""
        self._schedule_tick()
        return (
            asyncio.create_task(self._guarded(self._read()), name=f"read {self.remote.peer}"),
            asyncio.create_task(self._guarded(self._write()), name=f"write {self.remote.peer}"),
        )

    def _schedule_tick(self) -> None:
        self._tick_timer = self._loop.call_later(self.limits.heartbeat_interval_s, self._tick)

    def _tick(self) -> None:
        """Run every heartbeat interval: end the link if the peer is silent, and schedule a keepalive or ping if one is due."""
        due, silent = self.state.tick(self._now())
        if silent:
            self.fell_silent()
            self.end(silent)
            return
        self._ping = self.state.next_ping(self._now()) or self._ping
        if due or self._ping:
            self._keepalive_due = True
            self._wake.set()
        self._schedule_tick()

    def _now(self) -> Instant:
        return Instant(self._loop.time())

    async def over(self) -> None:
        """Wait until the link has ended. Its writer may still be sending the reason to the peer."""
        await self._over.wait()

    async def _guarded(self, work: Any) -> None:
        try:
            await work
        except BROKEN as error:
            details = error.details() if isinstance(error, grpc.aio.AioRpcError) else str(error)
            self.end(f"the connection was lost: {details}", bye=False)
        except asyncio.CancelledError:
            # Raised by a cancelled call, which only happens after the link has ended.
            if cancelled_from_outside():
                raise
        finally:
            # This has no effect unless the reader or writer ended first. Then the link must end too.
            self.end("the call has ended", bye=False)
