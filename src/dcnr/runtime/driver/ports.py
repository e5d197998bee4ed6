"""The I/O interfaces that a driver needs. Transport, store and system implement them; the simulator replaces them."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Collection, Coroutine, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Protocol

from dcnr.base.platform.durable import Content
from dcnr.ids import Incarnation, PeerId, SessionId, Sha256
from dcnr.model.packed_base import PackedBase
from dcnr.model.recipe.dataset import Column, Manifest
from dcnr.model.requests import TokenSignature
from dcnr.protocol.machine import DrawAgain, Event, GpuGrant, Handle, HomeScanned, ResizeCaches, Serve, TensorRef
from dcnr.protocol.session.pieces import Piece

if TYPE_CHECKING:  # Worker processes import this module, and the protocol would add megabytes to each.
    from dcnr.community.membership.callers import Caller
    from dcnr.protocol.messages import Ask, Message, PartData, RowsRef, Signed, TensorFrame


class TensorBackend(Protocol):
    """Converts tensors of one library (torch on a PNode, numpy on an orchestrator) from and to bytes."""

    def empty(self, shape: tuple[int, ...], dtype: str) -> Any:
        """A fresh, aligned, contiguous, uninitialised tensor."""

    def view(self, tensor: Any) -> memoryview:
        """The tensor's bytes, writable and without a copy; little endian, row-major."""


class TensorTable(Protocol):
    """The driver's reference-counted table of tensors, states and bytes by handle. Thread-safe, because compute threads use it too."""

    backend: TensorBackend

    def put(self, value: Any, count: int = 1) -> Handle: ...

    def get(self, handle: Handle) -> Any:
        """Returns the value of a handle. Raises ``KeyError`` for a released one, which is a bug."""

    def hold(self, handle: Handle) -> None:
        """Increment the reference count of a value."""

    def release(self, handle: Handle) -> None:
        """Release a reference. The value is dropped with the last one."""


class LinkEvents(Protocol):
    """Callbacks from the link implementation to the driver, on the loop's thread."""

    def link_up(self, peer: PeerId, incarnation: Incarnation, role: str, address: str) -> None: ...

    def link_down(self, peer: PeerId, reason: str, reason_code: str = "") -> None: ...

    def received(self, peer: PeerId, incarnation: Incarnation, message: Message) -> None: ...

    def check_frame(self, peer: PeerId, frame: TensorFrame) -> str | None:
        """Check a tensor frame's header (handle 0) before its bytes are kept. A returned reason refuses the bytes; the frame is then passed
        to :meth:`received` with handle 0, so that the state machine can answer it."""


class Links(Protocol):
    """The links of a process: one bidirectional stream per pair of peers. All methods return at once."""

    def send(self, peer: PeerId, message: Message) -> None:
        """Queue a message. Control messages overtake tensor chunks. Without a link the message is dropped."""

    def dial(self, peer: PeerId, addresses: tuple[str, ...]) -> None: ...

    def close(self, peer: PeerId, reason: str, reason_code: str = "") -> None: ...

    async def stop(self) -> None:
        """Send queued control frames for a short time, then close all links and the server."""


class RefusalProbe(Protocol):
    async def __call__(self, addresses: tuple[str, ...], hostname: str) -> bool:
        """Whether ``hostname`` is this machine and refuses connections at each of ``addresses``: no program listens there."""


class Executor(Protocol):
    """Runs one compute task (``dcnr.pnode.tasks``) on the calling thread."""

    def execute(self, task: Any) -> Any: ...


class OpenFile(Content, Protocol):
    """The bytes of an open file, which may be deleted meanwhile. Reading blocks."""

    def close(self) -> None: ...


class ObjectTransfer(Protocol):
    """The client side of the data service. Raises errors of :mod:`dcnr.errors`. Retries within ``timeout_s``."""

    async def rows(self, peer: PeerId, ref: RowsRef) -> tuple[TensorRef, ...]: ...

    async def get_object(
        self, peer: PeerId, session: SessionId, sha256: Sha256, token: str, address: str = ""
    ) -> bytes:
        """Download an object and check its sha256. ``address``: of another PNode, which is only retried after progress."""

    async def get_dataset_object(self, key: str, token: str = "", peer: PeerId | None = None) -> bytes:
        """Download a shard or a tokenizer by its key in the store, and check its sha256."""

    async def put_object(
        self, peer: PeerId, session: SessionId, sha256: Sha256, token: str, data: Content, address: str = ""
    ) -> None:
        """Upload an object. ``address``: of another PNode, which is only retried after progress."""


class WeightFiles(Protocol):
    """The files of a PNode's weight cache. Calls block, and raise ``OSError``."""

    def verified(self, sha256: Sha256) -> str | None:
        """Returns the path of an object; ``None`` if it is missing or its hash is wrong (then it is deleted), unless it
        is :meth:`replaced`."""

    def replaced(self) -> frozenset[Sha256]:
        """Returns the objects in use that nobody reads, because all their users map a packed file that exists."""

    def keep(self, sha256: Sha256, data: Content) -> str:
        """Add a whole object. Returns its path."""

    def write(self, piece: Piece, data: bytes) -> None:
        """Write a verified piece of an object. Others can read it at once."""

    def read(self, piece: Piece) -> bytes | None:
        """Read a piece for another PNode, which checks its hash; ``None`` if it is missing."""

    def install(self, sha256: Sha256) -> None:
        """Make the pieces of an object a whole object. Raises :class:`~dcnr.errors.CorruptObject` if they do not have its hash."""

    def make_room(self, size_bytes: int) -> bool:
        """Returns whether a further file fits into the limits of the cache and of the home, and evicts unused files for it."""

    def spare_bytes(self) -> int:
        """Returns what a serving process may add to the cache within the disk limit. It does not block."""

    def reserve(
        self, wanted: Mapping[Sha256, int], keep: Collection[Sha256], packed: Collection[PackedBase] = ()
    ) -> tuple[tuple[Sha256, ...], str, str]:
        """Perform :class:`~dcnr.protocol.machine.ReserveWeights`. Returns the objects, problem and code of its event, and raises nothing."""


PieceReader = Callable[[PeerId, Piece, Sha256, str, str], Awaitable[bytes]]
"""Function of (peer, piece, the piece's hash, token, address) that downloads a piece, like :meth:`ObjectTransfer.get_object`."""


class Writable(Protocol):
    def write(self, data: bytes, /) -> object:
        """Append to a file. Raises ``OSError``, also if the disk limit has no room."""


class Home(Protocol):
    """The home folder of a process: identity, boot counter, fences and snapshots. Calls block, so the driver uses a thread."""

    @property
    def peer(self) -> PeerId: ...

    def persist(self, key: str, data: bytes) -> None:
        """Write a small file in the home atomically and durably."""

    def load(self, key: str) -> bytes | None: ...

    def keep_snapshot(self, session: SessionId, sha256: Sha256, data: Content) -> None:
        """Write a snapshot atomically, without fsync."""

    def snapshot(self, session: SessionId, sha256: Sha256) -> bytes | None:
        """Read a snapshot; ``None`` if it is missing or its hash is wrong (then it is deleted)."""

    def cached(self, sha256: Sha256) -> bytes | None:
        """Read an object of the weight cache, like :meth:`snapshot`. It may be of any session, so no peer's token allows this."""

    def open_snapshot(self, session: SessionId, sha256: Sha256) -> OpenFile | None:
        """Open a snapshot to send it; ``None`` if it is missing. The receiver checks its hash."""

    def discard_snapshots(self, session: SessionId, keep: frozenset[Sha256]) -> None: ...

    def delete(self, session: SessionId, objects: Sequence[Sha256], own: bool) -> None:
        """Delete these objects of a session from the home; unless ``own``, also the copies of them that are held for other PNodes."""

    def write_peer_snapshot(self, session: SessionId, sha256: Sha256) -> AbstractContextManager[Writable]:
        """Yield a file for a peer snapshot (the state of another PNode), which is kept if the block ends without an exception."""

    def peer_snapshot(self, session: SessionId, sha256: Sha256) -> bytes | None: ...

    def delete_peer_snapshots(self, session: SessionId, objects: Sequence[Sha256]) -> None:
        """Delete these objects among those that other PNodes have sent for a session."""

    def discard_peer_snapshots(self, session: SessionId, keep: frozenset[Sha256]) -> None:
        """Delete the session's peer snapshots, except those in ``keep``."""

    def retain(self, session: SessionId, step: int, sha256: Sha256, data: memoryview) -> None:
        """Write a received tensor for an auditor, without fsync. It is dropped if the session's quota is used up."""

    def retained(self, session: SessionId, sha256: Sha256) -> bytes | None: ...

    def settle(self, session: SessionId, step: int | None) -> None:
        """Delete the tensors that were kept for audits of the session's steps up to ``step``; ``None`` = all."""

    def scan(self) -> HomeScanned:
        """Evict what exceeds the disk limit, and list what the home holds for sessions and models. Raises nothing."""

    def evict(self, objects: Sequence[Sha256]) -> None:
        """Delete these cached weights and dataset shards from the home."""

    @property
    def weights(self) -> WeightFiles: ...


class Objects(Protocol):
    """Access of a worker process to the objects of sessions in its PNode's home. Calls block."""

    def read(self, session: SessionId, sha256: Sha256) -> bytes:
        """Read an object. Raises :class:`~dcnr.errors.ComputeError` if it is missing or damaged."""

    def cached(self, sha256: Sha256) -> str:
        """Returns the path of a release's object in the weight cache, also if only packed weights are left of it; '' =
        it is not there."""

    def write(self, session: SessionId, data: Content) -> Sha256:
        """Write an object atomically, without fsync, under its hash. Raises ``OSError``."""


Parcel = tuple[str, Sequence[Any]]
"""Request or response of an RPC within a group: a JSON header and binary payloads, which arrive as ``bytearray``."""


class MemberCalls(Protocol):
    """RPC client of a group's leader for one group machine. Calls block, and may come from several threads."""

    def call(self, parcel: Parcel) -> Parcel:
        """Make one RPC. Raises :class:`~dcnr.errors.ComputeError` if it fails remotely, and :class:`~dcnr.errors.Unreachable`."""

    def close(self) -> None: ...


class Store(Protocol):
    """An object store similar to S3. Names are separated by '/'. Raises :class:`~dcnr.errors.StoreError` and subclasses."""

    url: str

    async def create(self, key: str, data: bytes) -> None:
        """Create an object durably. Raises :class:`AlreadyExists` if the name exists."""

    async def create_from(self, key: str, chunks: AsyncIterator[bytes], sha256: Sha256) -> None:
        """Create an object from a stream. It is not visible until all bytes have arrived and have hash ``sha256``. Raises
        :class:`CorruptObject` for a wrong hash, and the exceptions of ``chunks``; then nothing is stored."""

    async def size(self, key: str) -> int:
        """Returns the size of an object in bytes."""

    async def get(self, key: str, start: int = 0, length: int | None = None) -> bytes: ...

    async def sha256(self, key: str) -> Sha256:
        """Read an object again, piece by piece, and return its hash."""

    async def signed_get(self, key: str, valid_s: float) -> str | None:
        """Returns a presigned URL with which anybody can GET the object for ``valid_s``; ``None`` if the store has no such URLs."""

    async def put_hint(self, key: str, data: bytes) -> None:
        """Write or overwrite an object without the guarantees of :meth:`create`. Only for leases and other advisory data."""

    async def delete(self, key: str) -> None: ...

    async def list(self, prefix: str) -> list[str]:
        """List the keys with a prefix, ascending. New keys may be missing."""


class ClientCalls(Protocol):
    """Passes clients' calls from the services of an orchestrator to its state machine."""

    async def call(self, message: Message, *, local: bool = False) -> Message:
        """Pass a unary call to the state machine and return its reply. ``local``: the call came from a loopback address."""

    def stream(self, message: Message) -> AsyncIterator[Message]: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class ColumnData:
    """One column of a batch of examples as bytes, in the response of a data service."""

    name: str
    shape: tuple[int, ...]
    dtype: str
    data: bytes | memoryview


class ObjectService(Protocol):
    """A service that stores and returns objects, without the transport."""

    async def get_object(self, key: str, token: str, start: int = 0) -> tuple[int, AsyncGenerator[bytes]]:
        """Returns the size of an object in bytes, and its chunks from ``start``. ``key``: as in the store, of a session's object or a
        shard. Raises :class:`CorruptObject` after the last chunk if the hash is wrong; with a ``start``, only the reader can check it."""

    async def signed_object(self, key: str, token: str) -> tuple[int, str] | None:
        """Size in bytes and a short-lived URL of an object; ``None`` if the store has no such URLs."""

    async def put_object(self, key: str, token: str, chunks: AsyncIterator[bytes]) -> None:
        """Store an object. Refuses bytes whose hash is not the sha256 in ``key``. Succeeds if the object already exists; then ``chunks``
        may not be read to the end."""


class InferenceService(Protocol):
    """A PNode's serving processes. The driver passes them effects, and the gRPC server inference requests."""

    def serve(
        self, effect: Serve, transfer: ObjectTransfer, links: Links, post: Callable[[Event], None]
    ) -> Coroutine[Any, Any, None]:
        """Serves a model until it is stopped or fails. It can be stopped before the returned coroutine has started."""

    def permit(self, serving: str, tokens: tuple[str, ...], read: str = "", source: PeerId | None = None) -> None: ...

    def grant_gpu(self, serving: str, grant: GpuGrant) -> None: ...

    def resize(self, effect: ResizeCaches) -> None: ...

    def pass_stage_data(self, peer: PeerId, message: PartData) -> None: ...

    async def draw_again(self, effect: DrawAgain, post: Callable[[Event], None]) -> None: ...

    def stop(self, serving: str, patience_s: float) -> None: ...

    def ask(self, ask: Ask, data: bytes) -> AsyncGenerator[bytes]:
        """Streams the response to a request. ``data`` (``Ask``) and the chunks (``Answered``) are protobuf. Closing the generator aborts.

        Raises :class:`~dcnr.errors.Unavailable` if the model is not served here, :class:`~dcnr.errors.Refused` for a wrong token,
        :class:`~dcnr.errors.UsageError` for an invalid request, and :class:`~dcnr.errors.NoCapacity`.
        """

    def receipt(self, ask: Ask, tokens: Sequence[int]) -> Signed | None:
        """This PNode's signed receipt for a response; ``None`` = it has no key, or does not serve the model any more."""

    def signature(self, ask: Ask, tokens: Sequence[int], stages: TokenSignature) -> TokenSignature:
        """Signs a response's tokens so far. ``stages``: what the serving process has put into the newest chunk. Raises
        :class:`~dcnr.errors.Unavailable` where :meth:`receipt` returns ``None``."""


class DataService(ObjectService, Protocol):
    """The data service inside an orchestrator."""

    async def authorize(self, caller: Caller | None, key: str) -> bool:
        """Raises :class:`~dcnr.errors.Refused` unless a caller may have an object now, whatever its token. Returns whether every admitted
        machine may. ``caller`` is ``None`` without a community."""

    async def rows(self, ref: RowsRef) -> list[ColumnData]: ...

    async def create_dataset(self, manifest: bytes) -> str:
        """Register a dataset whose shards have been uploaded. Returns its id (sha256 of ``manifest``)."""

    async def get_dataset(self, name: str) -> tuple[str, bytes]:
        """Find a dataset by id, unique prefix of an id, or name (then the newest). Returns id and manifest."""

    async def list_datasets(self) -> list[tuple[str, bytes]]: ...

    async def delete_dataset(self, name: str) -> str: ...

    async def get_evidence(self, name: str) -> bytes:
        """Find the evidence of a wrong result by its id, or a unique prefix. Returns the signed description."""


class Tables(Protocol):
    """Reader of remote tables, which are not copied into the store (:class:`~dcnr.model.recipe.origin.Origin`)."""

    async def shard(self, manifest: Manifest, sha256: Sha256, start: int, length: int | None) -> bytes:
        """Read a byte range of a shard whose hash was checked; ``length`` ``None`` = to its end. Raises :class:`~dcnr.errors.CorruptObject`
        if the file has changed, :class:`~dcnr.errors.Refused` if it may not be read, :class:`~dcnr.errors.StoreUnavailable` if not now."""

    async def probe(self, manifest: Manifest, columns: Sequence[Column]) -> None:
        """Test-read as many rows of these columns as a client can wait for. Raises :class:`~dcnr.errors.InvalidData` if a column does not
        match the manifest, and the errors of :meth:`shard`."""


class EventSink(Protocol):
    """Receives all emitted events, for the structured log."""

    def emit(self, kind: str, session: str | None, data: Mapping[str, Any]) -> None: ...
