"""gRPC client of an orchestrator's data service, and of the peer snapshots and inference service of PNodes."""

from __future__ import annotations

import asyncio
import io
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass, field, replace
from typing import Any

import grpc

from dcnr.base.limits import LIMITS, Limits
from dcnr.base.platform.durable import Content
from dcnr.errors import CorruptObject, DCNRError, StoreFull, StoreUnavailable, Unreachable, WireError
from dcnr.ids import PeerId, SessionId, Sha256, sha256_of
from dcnr.model.node_type import AXES_MOST
from dcnr.protocol.machine import TensorRef
from dcnr.protocol.messages import Answered, Ask, RowsRef
from dcnr.protocol.session.log import object_key
from dcnr.protocol.session.pieces import Piece
from dcnr.runtime.data_service.pacer import Pacer
from dcnr.runtime.driver.ports import TensorTable
from dcnr.runtime.transport.grpc import status, transport
from dcnr.runtime.transport.grpc.call_monitor import CallMonitor
from dcnr.runtime.transport.grpc.channel import Channel
from dcnr.runtime.transport.grpc.codec import decode_tensor, from_proto, tensor_bytes, to_proto
from dcnr.runtime.transport.grpc.downloads import DownloadAcks
from dcnr.runtime.transport.grpc.generated import services_pb2
from dcnr.runtime.transport.grpc.interrupted import Interrupted
from dcnr.runtime.transport.grpc.presigned import fetch
from dcnr.runtime.transport.grpc.progress import TransferProgress
from dcnr.runtime.transport.grpc.transport import decoded
from dcnr.runtime.transport.grpc.uplink import ConnectionWindow, Uplink
from dcnr.runtime.transport.grpc.uploads import OutgoingObject, send

logger = logging.getLogger(__name__)
_METHODS = {m.name: m for name in ("Data", "Serving") for m in services_pb2.DESCRIPTOR.services_by_name[name].methods}
_AT = " at "
"""Separates the id of the only PNode to which a pooled connection may lead from its addresses."""
_MAX_DIRECT_RETRY_S = 600.0
"""Longest backoff after a failed direct read from the store. An attempt takes seconds where the store cannot be
reached."""


class DataClient:
    """A client of the data service at one address, or at those of the peers that ``resolve`` finds.

    Calls are retried with backoff after temporary errors (including :class:`Unreachable` from ``resolve``), until ``transfer_timeout_s``
    has passed without progress. Then the last error is raised. Another PNode, whose address is given, is only retried after progress, for
    ``begun_kept_s``. Such a transfer resumes where it was if the caller repeats it within ``interrupted_kept_s``. A server that has another
    certificate than before, as after a reinstallation, is identified again at once.
    """

    def __init__(
        self,
        resolve: Callable[[PeerId], str] | str,
        table: TensorTable | None = None,
        limits: Limits = LIMITS,
        http_proxy: str = "",
        pacer: Pacer | None = None,
        channels: transport.Channels | None = None,
        down: Pacer | None = None,
        uplink: Uplink | None = None,
    ) -> None:
        """Create a client. ``pacer`` throttles uploads, ``down`` downloads. Uploads to PNodes share ``uplink`` with this process's server."""
        self._uplink = uplink or Uplink(limits)
        self._uploads = Interrupted[tuple[str, TransferProgress]](limits)
        """Interrupted uploads to PNodes that can be resumed, each with its upload id and progress."""
        self._downloads = Interrupted[_PartialDownload](limits)
        self._resolve = resolve
        self._pacer = pacer or Pacer()
        self._down = down or Pacer()
        self._table = table
        self._limits = limits
        self._opener: transport.Channels = channels or transport.PlainChannels(limits, http_proxy)
        self._channels: dict[str, _Connection] = {}
        self._given_up: list[_Connection] = []
        """Connections that get no new calls because their server did not answer. Each is closed when its last call has ended."""
        self._closed = False
        self._indirect: dict[str, _DirectReadBackoff] = {}
        """By address of a data service whose last presigned URL failed: how long objects are read through the service instead."""
        self._pnodes: set[str] = set()
        """Addresses that are known to be PNodes. A server at any other address must prove that it is an orchestrator."""

    async def __aenter__(self) -> DataClient:
        return self

    async def __aexit__(self, *_details: object) -> None:
        await self.close()

    async def close(self) -> None:
        """End every connection. Running transfers fail, and no other ones begin."""
        self._closed = True
        kept = [*self._channels.values(), *self._given_up]
        self._channels.clear()
        self._given_up.clear()
        for one in kept:
            await one.channel.close()

    # --- objects and rows of sessions: ObjectTransfer ------------------------------------------------------

    async def rows(self, peer: PeerId, ref: RowsRef) -> tuple[TensorRef, ...]:
        """Fetch examples: one tensor of shape [examples, ...] per column of ``ref``, each checked against its sha256."""
        progress = TransferProgress()
        return await self._retried(
            peer, lambda address, left_s: self._rows(address, ref, left_s, progress), progress=progress
        )

    async def get_object(
        self, peer: PeerId, session: SessionId, sha256: Sha256, token: str, address: str = ""
    ) -> bytes:
        """Download a VNode's state from the store (directly if possible) or the PNode at ``address``. Raises :class:`CorruptObject`."""
        download = _PartialDownload(key=object_key(session, sha256), sha256=sha256, token=token)
        return await self._download(peer, download, address)

    async def get_piece(self, peer: PeerId, piece: Piece, digest: Sha256, token: str, address: str = "") -> bytes:
        """Download a piece of a release's weights, whose hash is ``digest``, like :meth:`get_object`."""
        return await self._download(
            peer, _PartialDownload(key=piece.key, sha256=digest, token=token, piece=piece), address
        )

    async def _download(self, peer: PeerId, download: _PartialDownload, address: str) -> bytes:
        # Parts from different PNodes are not joined, because nobody would know whose bytes were wrong.
        same = peer, download.key
        if address and (begun := self._downloads.take(same)) is not None:
            download = replace(begun, token=download.token)

        async def attempt(at: str, left_s: float) -> bytes:
            pause, loop = self._indirect.get(at), asyncio.get_running_loop()
            if not address and (pause is None or loop.time() >= pause.until):
                try:
                    data = await self._get(at, download, left_s, signed=True)
                except _DirectReadFailed as error:
                    length_s = self._limits.direct_retry_first_s
                    if pause is not None:
                        length_s = min(2 * pause.length_s, _MAX_DIRECT_RETRY_S)
                    self._indirect[at] = _DirectReadBackoff(until=loop.time() + length_s, length_s=length_s)
                    logger.info("%s is read through the data service for %.0f s: %s", download.key, length_s, error)
                else:
                    self._indirect.pop(at, None)
                    return data
            return await self._get(at, download, left_s)

        try:
            return await self._retried(peer, attempt, progress=download.progress, address=address)
        except Unreachable:
            if address and download.content.tell():
                self._downloads.keep(same, download)
            raise

    async def put_object(
        self, peer: PeerId, session: SessionId, sha256: Sha256, token: str, data: Content, address: str = ""
    ) -> None:
        """Upload a session's VNode state to the data service, or to the PNode at ``address``. Succeeds if it already exists."""
        upload = OutgoingObject(key=object_key(session, sha256), token=token, data=data)
        same = peer, upload.key, token
        if address and (begun := self._uploads.take(same)) is not None:
            upload.name, upload.progress = begun
        try:
            await self._upload(peer, upload, address)
        except Unreachable:
            # The receiver would confirm a complete upload again, even if it has deleted the object since.
            if address and upload.progress.arrived and not upload.all_sent:
                self._uploads.keep(same, (upload.name, upload.progress))
            raise

    async def _upload(self, peer: PeerId | None, upload: OutgoingObject, address: str = "") -> None:
        await self._retried(
            peer, lambda at, left_s: self._send(at, upload, left_s), progress=upload.progress, address=address
        )

    # --- datasets, with a fixed address or of a peer -------------------------------------------------------

    async def create_dataset(self, manifest: bytes) -> str:
        """Register a dataset whose shards have been uploaded. Returns its id."""
        reply = await self._unary("CreateDataset", services_pb2.CreateDataset(manifest=manifest))
        return str(reply.dataset)

    async def get_dataset(self, name: str, peer: PeerId | None = None) -> tuple[str, bytes]:
        """Find a dataset by id, unique prefix of an id, or name. Returns id and manifest."""
        reply = await self._unary("GetDataset", services_pb2.GetDataset(name=name), peer)
        return reply.dataset, reply.manifest

    async def list_datasets(self) -> list[tuple[str, bytes]]:
        """Id and manifest of all datasets."""

        async def listed(address: str, left_s: float) -> list[tuple[str, bytes]]:
            request = services_pb2.ListDatasets()
            async with aclosing(self._streamed(address, "ListDatasets", request, left_s)) as replies:
                return [(reply.dataset, reply.manifest) async for reply in replies]

        return await self._retried(None, listed)

    async def delete_dataset(self, name: str) -> str:
        """Delete a dataset. Returns its id."""
        reply = await self._unary("DeleteDataset", services_pb2.DeleteDataset(name=name))
        return str(reply.dataset)

    async def get_evidence(self, name: str) -> bytes:
        """Fetch the signed description of the evidence of a failed audit, by its id or a unique prefix."""
        reply = await self._unary("GetEvidence", services_pb2.GetEvidence(name=name))
        return bytes(reply.description)

    async def put_dataset_object(self, key: str, data: Content, token: str = "") -> None:
        """Upload an object under its key, which contains its sha256. Weights of releases need a token."""
        await self._upload(None, OutgoingObject(key=key, token=token, data=data))

    async def get_dataset_object(self, key: str, token: str = "", peer: PeerId | None = None) -> bytes:
        """Read an object by its key, whose last part starts with its sha256. Objects of sessions need a token."""
        download = _PartialDownload(key=key, sha256=key.rpartition("/")[2].partition(".")[0], token=token)
        return await self._retried(
            peer, lambda address, left_s: self._get(address, download, left_s), progress=download.progress
        )

    # --- inference at PNodes -------------------------------------------------------------------------------

    async def answer(self, addresses: Sequence[str], question: Ask) -> AsyncGenerator[Answered]:
        """Stream the response to an inference request, without retries. Raises the PNode's refusal, :class:`Unreachable` if it is silent."""
        address = question.peer + _AT + ",".join(addresses)
        self._pnodes.add(address)
        streamed = self._streamed(address, "Answer", to_proto(question))
        async with self._connected(address) as connection, aclosing(streamed) as replies:
            try:
                async for reply in replies:
                    yield from_proto(reply)
            except Unreachable:
                self._identify_again(address, connection)
                raise

    # --- one attempt ---------------------------------------------------------------------------------------

    @asynccontextmanager
    async def _call(
        self, address: str, name: str, *request: Any, **options: Any
    ) -> AsyncIterator[tuple[_Connection, Any]]:
        """Start an RPC, which ends with the block. Its errors become :class:`DCNRError`, and :class:`Unreachable` if it was canceled."""
        async with self._connected(address) as connection:
            try:
                with connection.channel.call(_METHODS[name], *request, **options) as call:
                    yield connection, call
            except grpc.aio.AioRpcError as error:
                raise status.from_rpc_error(error, address) from error
            except asyncio.CancelledError as error:
                if transport.cancelled_from_outside():
                    raise
                raise Unreachable(f"{address}: the call was cancelled") from error

    async def _unary(self, name: str, request: Any, peer: PeerId | None = None) -> Any:
        async def attempt(address: str, left_s: float) -> Any:
            async with (
                self._call(address, name, request, timeout=left_s) as (connection, call),
                self._monitored(address, connection, call),
            ):
                return decoded(await call)

        # The user waits, so report an unreachable address at once.
        return await self._retried(peer, attempt, again=(StoreUnavailable,))

    async def _streamed(
        self, address: str, name: str, request: Any, left_s: float | None = None
    ) -> AsyncGenerator[Any]:
        async with (
            self._call(address, name, request, timeout=left_s) as (connection, call),
            self._monitored(address, connection, call),
        ):
            while (chunk := await self._receive(connection, call)) is not transport.EOF:
                yield chunk

    async def _receive(self, connection: _Connection, call: Any) -> Any:
        """Read the next message of a stream, within the download limit."""
        if (chunk := await transport.read(call)) is not transport.EOF:
            connection.monitor.heard()
            await self._down.take(decoded(chunk).ByteSize())
        return chunk

    async def _read(self, address: str, request: Any) -> AsyncGenerator[Any]:
        """Download an object chunk by chunk. Chunks from a PNode are acknowledged."""
        if address in self._pnodes:
            acks, begun = DownloadAcks(request), False
            async with self._call(address, "ReadObject", acks.messages()) as (connection, call):
                try:
                    async with self._monitored(address, connection, call):
                        while (chunk := await self._receive(connection, call)) is not transport.EOF:
                            acks.read(len(chunk.data))
                            begun = True
                            yield chunk
                    return
                except grpc.aio.AioRpcError as error:
                    # INTERNAL is the status of grpc.aio if a call ends during a write, whatever the reason.
                    # ``GetObject`` writes only once, and so tells the reason.
                    if error.code() is not grpc.StatusCode.INTERNAL:
                        raise
                    if begun:
                        raise Unreachable(f"{address}: the connection broke during {request.key}") from error
                finally:
                    acks.close()
        async with aclosing(self._streamed(address, "GetObject", request)) as chunks:
            async for chunk in chunks:
                yield chunk

    @asynccontextmanager
    async def _monitored(self, address: str, connection: _Connection, call: Any) -> AsyncIterator[None]:
        """Monitor ``call`` while the block runs. Raises :class:`Unreachable` if the service is silent for too long."""
        async with connection.monitor.over(call):
            try:
                yield
            except (asyncio.CancelledError, grpc.aio.AioRpcError) as error:
                if not connection.monitor.silent or transport.cancelled_from_outside():
                    raise
                self._give_up(address, connection)
                raise Unreachable(f"{address}: {connection.monitor.silent}") from error

    def _give_up(self, address: str, connection: _Connection) -> None:
        """Retire the connection to a silent service: the next call opens another one, and this one is closed after its last call."""
        if self._channels.get(address) is connection:
            self._given_up.append(self._channels.pop(address))

    async def _get(self, address: str, download: _PartialDownload, left_s: float, signed: bool = False) -> bytes:
        """Make one attempt to download an object. Raises :class:`_DirectReadFailed` if it cannot be read from its presigned URL."""
        key, content = download.key, download.content
        request = services_pb2.GetObject(key=key, token=download.token, signed=signed, start=content.tell())
        size: int | None = None
        url = ""
        async with _deadline(address, left_s) as deadline, aclosing(self._read(address, request)) as chunks:
            async for chunk in chunks:
                if size is None:
                    size, url = chunk.size, chunk.url if signed else ""
                    if not 0 <= size <= (download.piece.size_bytes if download.piece else self._limits.object_bytes):
                        raise WireError(f"{key}: {size} bytes announced")
                    if not url and chunk.start != request.start:
                        raise WireError(f"{key}: expected bytes from {request.start}, found those from {chunk.start}")
                    self._extend(deadline, size - chunk.start)
                content.write(chunk.data)
                if content.tell() > size:
                    raise WireError(f"{key}: more than the {size} bytes announced")
                download.progress.reached(content.tell())
        if url and size is not None:
            return await asyncio.to_thread(_read_presigned, url, size, download)
        if content.tell() != size:
            raise WireError(f"{key} ended after {content.tell()} bytes")
        # Return the buffer without a copy, so that the object is in memory only once.
        data = content.getvalue()
        actual = await asyncio.to_thread(sha256_of, data)
        if actual != download.sha256:
            raise CorruptObject(f"{key} from {address} has hash {actual}")
        return data

    def _extend(self, deadline: asyncio.Timeout, size: int) -> None:
        """Extend a deadline by the time that ``size`` more bytes take on a slow connection."""
        end = deadline.when()
        assert end is not None
        deadline.reschedule(end + size / self._limits.upload_least_bytes_per_s)

    async def _send(self, address: str, upload: OutgoingObject, left_s: float) -> None:
        slow_s = len(upload.data) / self._limits.upload_least_bytes_per_s
        rows = upload.data if upload.key.startswith("datasets/") and isinstance(upload.data, bytes) else b""
        compression = grpc.Compression.Deflate if transport.is_padded(rows) else None
        async with self._connected(address) as connection:
            method, timeout_s = _METHODS["SendObject"], left_s + slow_s
            try:
                with connection.channel.call(method, timeout=timeout_s, compression=compression) as call:
                    await send(call, upload, self._limits, self._pacer, connection.monitor, connection.window)
            except grpc.aio.AioRpcError as error:
                if error.code() is grpc.StatusCode.INTERNAL:
                    # The status of grpc.aio if the connection breaks during a write.
                    raise Unreachable(f"{address}: the connection broke during the upload of {upload.key}") from error
                raise status.from_rpc_error(error, address) from error
            except Unreachable:
                self._give_up(address, connection)
                raise

    async def _rows(
        self, address: str, ref: RowsRef, left_s: float, progress: TransferProgress
    ) -> tuple[TensorRef, ...]:
        assert self._table is not None, "rows need a table to put tensors into"
        columns: list[tuple[TensorRef, Any]] = []
        view = memoryview(b"")
        offset = arrived = 0
        async with (
            _deadline(address, left_s) as deadline,
            aclosing(self._streamed(address, "GetRows", to_proto(ref))) as chunks,
        ):
            async for chunk in chunks:
                if chunk.HasField("tensor"):
                    if offset != len(view) or len(columns) == len(ref.columns):
                        raise WireError(f"unexpected column {chunk.column}")
                    tensor = self._expected_column(ref, ref.columns[len(columns)], chunk)
                    try:
                        value = self._table.backend.empty(tensor.shape, tensor.dtype)
                    except (RuntimeError, ValueError, MemoryError) as error:
                        raise WireError(f"column {chunk.column}{list(tensor.shape)}: {error}") from error
                    view, offset = self._table.backend.view(value), 0
                    columns.append((tensor, value))
                    self._extend(deadline, len(view))
                offset = _fill(chunk.column, view, offset, chunk.data)
                arrived += len(chunk.data)
                # Every attempt starts from the beginning, so only what no earlier one has reached is progress.
                progress.reached(max(arrived, progress.arrived))
        if offset != len(view) or len(columns) != len(ref.columns):
            raise WireError(f"rows of {ref.dataset} ended too early")
        for tensor, value in columns:
            actual = await asyncio.to_thread(sha256_of, self._table.backend.view(value))
            if actual != tensor.digest:
                raise WireError(f"rows of {ref.dataset} from {address} have hash {actual}")
        return tuple(
            TensorRef(handle=self._table.put(value), shape=tensor.shape, dtype=tensor.dtype, digest=tensor.digest)
            for tensor, value in columns
        )

    def _expected_column(self, ref: RowsRef, name: str, chunk: Any) -> TensorRef:
        tensor: TensorRef = decode_tensor(chunk.tensor)
        if chunk.column != name or tensor.shape[:1] != (len(ref.rows),):
            raise WireError(f"expected {len(ref.rows)} rows of {name}, found {chunk.column}{list(tensor.shape)}")
        if len(tensor.shape) > AXES_MOST + 1 or min(tensor.shape) < 1:
            raise WireError(f"column {name}: found shape {list(tensor.shape)}, expected sizes of at least 1")
        if chunk.size != tensor_bytes(tensor) or chunk.size > self._limits.object_bytes:
            raise WireError(f"column {name}: {chunk.size} bytes announced for {tensor.dtype}{list(tensor.shape)}")
        return tensor

    # --- retries -------------------------------------------------------------------------------------------

    async def _retried[T](
        self,
        peer: PeerId | None,
        attempt: Callable[[str, float], Awaitable[T]],
        again: tuple[type[DCNRError], ...] = (Unreachable, StoreUnavailable),
        progress: TransferProgress | None = None,
        address: str = "",
    ) -> T:
        """Run ``attempt``, and retry it with backoff after the errors in ``again``. ``address`` is set if the server is a PNode."""
        limits, loop = self._limits, asyncio.get_running_loop()
        patience_s = limits.begun_kept_s if address else limits.transfer_timeout_s
        end = loop.time() + (0.0 if address else patience_s)
        pause_s, identified_again = limits.redial_first_s, False
        if address:
            self._pnodes.add(address)
        while True:
            begun_at = loop.time()
            left_s = limits.transfer_timeout_s if address else end - begun_at
            try:
                return await attempt(address or self._address(peer), left_s)
            except again as error:
                if transport.is_other_certificate(error) and not identified_again:
                    identified_again = True
                    continue
                if progress is not None and progress.at is not None:
                    end = max(end, progress.at + patience_s)
                    if progress.at > begun_at:
                        pause_s = limits.redial_first_s
                # A PNode can wait until there is space. A client reports the error, because its user can free space.
                full = isinstance(error, StoreFull) and peer is None
                if self._closed or full or loop.time() + pause_s >= end:
                    raise
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, limits.redial_most_s)

    def _address(self, peer: PeerId | None) -> str:
        if isinstance(self._resolve, str):
            return self._resolve
        assert peer is not None, "datasets need a client of one address"
        return self._resolve(peer)

    async def _open(self, addresses: str) -> Channel:
        """Open a channel to the first reachable one of a PNode's comma-separated addresses."""
        expected, _, listed = addresses.rpartition(_AT)
        reasons = []
        for address in listed.split(","):
            try:
                channel = await self._opener.open_channel(
                    address, transport.message_bytes(self._limits), to_orchestrator=addresses not in self._pnodes
                )
                # Machines in different homes have equal private addresses, and a router passes one on to another machine.
                if not expected or self._opener.peer_at(address) in (None, expected):
                    return channel
                self._opener.forget(address)
                await channel.close()
                raise Unreachable(f"another machine answers at {address}")
            except DCNRError as error:
                if address == listed:
                    raise
                reasons.append(f"{address}: {error}")
        raise Unreachable("; ".join(reasons))

    def _identify_again(self, addresses: str, failed: _Connection) -> None:
        """Give up a connection with its pinned certificates. A pinned address is not probed, so it would hide the PNode's other addresses,
        or a new PNode at its place."""
        if self._channels.get(addresses, failed) is failed:  # Otherwise another call has connected since.
            for address in addresses.rpartition(_AT)[2].split(","):
                self._opener.forget(address)
        self._give_up(addresses, failed)

    @asynccontextmanager
    async def _connected(self, address: str) -> AsyncIterator[_Connection]:
        """Borrow the pooled connection to an address. Idle connections are closed, because their PNodes may be gone."""
        if self._closed:
            raise Unreachable(f"{address}: the connections of this client are closed")
        now = asyncio.get_running_loop().time()
        idle = [
            other
            for other, kept in self._channels.items()
            if other != address and not kept.calls and now - kept.used_at >= self._limits.channel_idle_s
        ]
        for kept in [self._channels.pop(other) for other in idle]:
            await kept.channel.close()
        if address not in self._channels:
            channel = await self._open(address)
            if address in self._channels:
                await channel.close()  # Another call was faster.
            else:
                window = ConnectionWindow(self._limits, self._uplink if address in self._pnodes else None)
                self._channels[address] = _Connection(
                    channel=channel, monitor=CallMonitor(channel, self._limits), window=window
                )
        used = self._channels[address]
        used.calls += 1
        try:
            yield used
        except Unreachable as error:
            if transport.is_other_certificate(error) or "," in address:
                self._identify_again(address, used)
            raise
        finally:
            used.calls -= 1
            used.used_at = asyncio.get_running_loop().time()
            if not used.calls and used in self._given_up:
                self._given_up.remove(used)
                await used.channel.close()


@dataclass(slots=True, kw_only=True, eq=False)
class _Connection:
    channel: Channel
    monitor: CallMonitor
    window: ConnectionWindow
    calls: int = 0
    """Number of gRPC calls that run on this pooled connection, which is not closed as idle while there are any."""
    used_at: float = 0.0
    """Event loop time at which the last call on this pooled connection ended; idle connections are closed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _DirectReadBackoff:
    """Backoff after a failed direct read: no presigned URL of the service is used ``until`` this loop time."""

    until: float
    length_s: float


@dataclass(frozen=True, slots=True, kw_only=True)
class _PartialDownload:
    """State of one object's download, kept across retries: its key, hash and token, and the bytes received so far."""

    key: str
    sha256: str
    token: str
    piece: Piece | None = None
    content: io.BytesIO = field(default_factory=io.BytesIO)
    progress: TransferProgress = field(default_factory=TransferProgress)


class _DirectReadFailed(Exception):
    """An object could not be read from its presigned URL."""


@asynccontextmanager
async def _deadline(address: str, left_s: float) -> AsyncIterator[asyncio.Timeout]:
    """Yield a deadline of ``left_s``, which can be extended when the size of a download is known. Raises :class:`Unreachable`."""
    try:
        async with asyncio.timeout(left_s) as deadline:
            yield deadline
    except TimeoutError as error:
        raise Unreachable(f"{address}: the download took too long") from error


def _read_presigned(url: str, size: int, download: _PartialDownload) -> bytes:
    try:
        data = fetch(url, size, None if download.piece is None else download.piece.offset)
    except Unreachable as error:
        raise _DirectReadFailed(str(error)) from error
    if sha256_of(data) != download.sha256:
        raise _DirectReadFailed("the hash of its bytes is wrong")
    return data


def _fill(name: str, view: memoryview, offset: int, data: bytes) -> int:
    """Copy a chunk into the buffer. Returns the offset after it."""
    end = offset + len(data)
    if end > len(view):
        raise WireError(f"{name}: more than the {len(view)} bytes announced")
    view[offset:end] = data
    return end
