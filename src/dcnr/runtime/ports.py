"""The interfaces that a driver needs. Adapters implement them; the simulator replaces them."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Any, BinaryIO, Protocol

from dcnr.ids import Incarnation, PeerId, SessionId, Sha256
from dcnr.machine import DrawAgain, Event, Handle, HomeScanned, Serve, TensorRef
from dcnr.protocol.messages import Ask, Message, PartData, RowsRef, Signed, TensorFrame
from dcnr.session.dataset import Column, Manifest


class TensorBackend(Protocol):
    """Converts tensors of one library (torch on a PNode, numpy on an orchestrator) from and to bytes."""

    def empty(self, shape: tuple[int, ...], dtype: str) -> Any:
        """A fresh, aligned, contiguous, uninitialised tensor."""
        ...

    def view(self, tensor: Any) -> memoryview:
        """The tensor's bytes, writable and without a copy; little endian, row-major."""
        ...


class TensorTable(Protocol):
    """The driver's table of values with reference counts. Thread-safe, because compute threads use it too."""

    backend: TensorBackend

    def put(self, value: Any, count: int = 1) -> Handle: ...

    def get(self, handle: Handle) -> Any:
        """Raises ``KeyError`` for a released handle, which is a bug."""
        ...

    def hold(self, handle: Handle) -> None:
        """Add a reference."""
        ...

    def release(self, handle: Handle) -> None:
        """Release a reference. The value is dropped with the last one."""
        ...


class LinkEvents(Protocol):
    """Events from the link adapter to the driver, on the loop's thread."""

    def link_up(self, peer: PeerId, incarnation: Incarnation, role: str, address: str) -> None: ...

    def link_down(self, peer: PeerId, reason: str) -> None: ...

    def received(self, peer: PeerId, incarnation: Incarnation, message: Message) -> None: ...

    def check_frame(self, peer: PeerId, frame: TensorFrame) -> str | None:
        """Called with a frame's header (handle 0) before its bytes are kept. A returned reason refuses the bytes.

        A refused frame is passed to :meth:`received` with handle 0, so that the state machine can answer it.
        """
        ...


class Links(Protocol):
    """One bidirectional stream per pair of peers. All methods return at once."""

    def send(self, peer: PeerId, message: Message) -> None:
        """Queue a message. Control messages overtake tensor chunks. Without a link the message is dropped."""
        ...

    def dial(self, peer: PeerId, addresses: tuple[str, ...]) -> None: ...

    def close(self, peer: PeerId, reason: str) -> None: ...

    async def stop(self) -> None:
        """Send queued control frames for a short time, then close all links and the server."""
        ...


class RefusalProbe(Protocol):
    async def __call__(self, addresses: tuple[str, ...], hostname: str) -> bool:
        """Whether ``hostname`` is this machine and refuses connections at each of ``addresses``: no program listens there."""
        ...


class Executor(Protocol):
    """Runs one compute task (``dcnr.pnode.tasks``) on the calling thread."""

    def execute(self, task: Any) -> Any: ...


class Content(Protocol):
    """The bytes of an object, in memory or in a file."""

    def __len__(self) -> int: ...

    def __getitem__(self, part: slice, /) -> bytes: ...


class OpenFile(Content, Protocol):
    """Those of a file that is open, and may be deleted meanwhile. Reading blocks."""

    def close(self) -> None: ...


class ObjectTransfer(Protocol):
    """The client side of the data service. Raises errors of :mod:`dcnr.errors`. Retries within ``timeout_s``."""

    async def rows(self, peer: PeerId, ref: RowsRef) -> tuple[TensorRef, ...]: ...

    async def get_object(
        self, peer: PeerId, session: SessionId, sha256: Sha256, token: str, address: str = ""
    ) -> bytes:
        """Read an object and check its sha256. ``address``: of another PNode, which is only tried again after progress."""
        ...

    async def put_object(
        self, peer: PeerId, session: SessionId, sha256: Sha256, token: str, data: Content, address: str = ""
    ) -> None:
        """Upload an object. ``address``: of another PNode, which is only tried again after progress."""
        ...


class Home(Protocol):
    """The home folder of a process: identity, boot counter, fences and snapshots. Calls block, so the driver uses a thread."""

    @property
    def peer(self) -> PeerId: ...

    def persist(self, key: str, data: bytes) -> None:
        """Write data atomically and durably."""
        ...

    def load(self, key: str) -> bytes | None: ...

    def keep_snapshot(self, session: SessionId, sha256: Sha256, data: Content) -> None:
        """Write a snapshot atomically, without fsync."""
        ...

    def snapshot(self, session: SessionId, sha256: Sha256) -> bytes | None:
        """Read a snapshot; ``None`` if it is missing or its hash is wrong (then it is deleted)."""
        ...

    def open_snapshot(self, session: SessionId, sha256: Sha256) -> OpenFile | None:
        """Open a snapshot to send it; ``None`` if it is missing. The receiver checks its hash."""
        ...

    def discard_snapshots(self, session: SessionId, keep: frozenset[Sha256]) -> None: ...

    def delete(self, session: SessionId, objects: Sequence[Sha256], own: bool) -> None:
        """Delete these snapshots; without ``own`` also those that are kept for other PNodes."""

    def write_peer_snapshot(self, session: SessionId, sha256: Sha256) -> AbstractContextManager[BinaryIO]:
        """A file for the state of another PNode, which is kept if the block ends without an exception."""
        ...

    def peer_snapshot(self, session: SessionId, sha256: Sha256) -> bytes | None: ...

    def discard_peer_snapshots(self, session: SessionId, keep: frozenset[Sha256]) -> None:
        """Delete states that are kept for other PNodes."""
        ...

    def retain(self, session: SessionId, step: int, sha256: Sha256, data: memoryview) -> None:
        """Write a received tensor for an auditor, without fsync. It is dropped if too many are here."""
        ...

    def retained(self, session: SessionId, sha256: Sha256) -> bytes | None: ...

    def settle(self, session: SessionId, step: int | None) -> None:
        """Delete the retained tensors of the steps up to this one; ``None`` = all."""
        ...

    def scan(self) -> HomeScanned:
        """List what the home holds for sessions and models. Raises nothing."""
        ...

    def evict(self, objects: Sequence[Sha256]) -> None:
        """Delete cached weights and shards."""
        ...

    def weights(self, sha256: Sha256) -> str | None:
        """The path of a file with weights that are served; ``None`` if it is missing or its hash is wrong."""
        ...

    def keep_weights(self, sha256: Sha256, data: Content) -> str:
        """Write such a file. Returns its path."""
        ...

    def trim_weights(self, keep: frozenset[Sha256], most_bytes: int) -> None:
        """Delete the files that were not used for the longest time, but not these, until the others have at most so many bytes."""
        ...


class Objects(Protocol):
    """The objects of sessions in a home, for a process that computes for the one that has it. Calls block."""

    def read(self, session: SessionId, sha256: Sha256) -> bytes:
        """Raises :class:`~dcnr.errors.ComputeError` if it is missing or damaged."""
        ...

    def write(self, session: SessionId, data: Content) -> Sha256:
        """Write an object atomically, without fsync, under its hash. Raises ``OSError``."""
        ...


Parcel = tuple[str, Sequence[Any]]
"""A call between the machines of a group, or its answer: JSON, and contents. Those that have arrived are of the type ``bytearray``."""


class MemberCalls(Protocol):
    """The connection from the leader of a group to a member. Calls block, and may come from several threads."""

    def call(self, parcel: Parcel) -> Parcel:
        """Raises :class:`~dcnr.errors.ComputeError` if it fails there, and :class:`~dcnr.errors.Unreachable`."""
        ...

    def close(self) -> None: ...


class Store(Protocol):
    """An object store similar to S3. Names are separated by '/'. Raises :class:`~dcnr.errors.StoreError` and subclasses."""

    url: str

    async def create(self, key: str, data: bytes) -> None:
        """Create an object durably. Raises :class:`AlreadyExists` if the name exists."""
        ...

    async def create_from(self, key: str, chunks: AsyncIterator[bytes], sha256: Sha256) -> None:
        """Like :meth:`create`, chunk by chunk. The object is not visible until all bytes have arrived and have hash ``sha256``.

        Raises :class:`CorruptObject` for a wrong hash, and the exceptions of ``chunks``. In both cases nothing is stored.
        """
        ...

    async def size(self, key: str) -> int:
        """Size in bytes."""
        ...

    async def get(self, key: str, start: int = 0, length: int | None = None) -> bytes: ...

    async def sha256(self, key: str) -> Sha256:
        """The hash of an object's bytes, read anew, of which only a part is in memory at a time."""
        ...

    async def signed_get(self, key: str, valid_s: float) -> str | None:
        """A URL with which anybody can GET the object for a limited time; ``None`` if the store has no such URLs."""
        ...

    async def put_hint(self, key: str, data: bytes) -> None:
        """Write or replace an object. For hints only."""
        ...

    async def delete(self, key: str) -> None: ...

    async def list(self, prefix: str) -> list[str]:
        """Names with a prefix, ascending. New names may be missing."""
        ...


class ClientCalls(Protocol):
    """Passes clients' calls from the services of an orchestrator to its state machine."""

    async def call(self, message: Message, *, local: bool = False) -> Message:
        """``local``: the call came from a loopback address."""
        ...

    def stream(self, message: Message) -> AsyncIterator[Message]: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class ColumnData:
    """A column of rows as bytes, in the answer of a data service."""

    name: str
    shape: tuple[int, ...]
    dtype: str
    data: bytes | memoryview


class ObjectService(Protocol):
    """A service that stores and returns objects, without the transport."""

    async def get_object(self, key: str, token: str, start: int = 0) -> tuple[int, AsyncGenerator[bytes, None]]:
        """Size in bytes of an object, and its chunks from ``start``.

        Raises :class:`CorruptObject` after the last chunk if the hash is wrong. With a ``start``, only the reader can check it.
        Keys are those in the store: ``sessions/<id>/objects/<sha256>.safetensors`` or a dataset's shard.
        """
        ...

    async def signed_object(self, key: str, token: str) -> tuple[int, str] | None:
        """Size in bytes and a short-lived URL of an object; ``None`` if the store has no such URLs."""
        ...

    async def put_object(self, key: str, token: str, chunks: AsyncIterator[bytes]) -> None:
        """Store an object. Refuses bytes whose hash is not the sha256 in ``key``.

        Succeeds if the object already exists; then ``chunks`` may not be read to the end.
        """
        ...


class InferenceService(Protocol):
    """A PNode's serving processes, one per model. The driver passes them effects, and the gRPC server inference requests."""

    def serve(
        self, effect: Serve, transfer: ObjectTransfer, links: Links, post: Callable[[Event], None]
    ) -> Coroutine[Any, Any, None]:
        """Serves a model until it is stopped or fails. It can be stopped before the returned coroutine has started."""
        ...

    def permit(self, serving: str, tokens: tuple[str, ...], read: str = "") -> None: ...

    def pass_stage_data(self, peer: PeerId, message: PartData) -> None: ...

    async def draw_again(self, effect: DrawAgain, post: Callable[[Event], None]) -> None: ...

    def stop(self, serving: str, patience_s: float) -> None: ...

    def ask(self, ask: Ask, data: bytes) -> AsyncGenerator[bytes, None]:
        """Streams the response to a request. ``data`` (``Ask``) and the chunks (``Answered``) are protobuf. Closing the generator aborts.

        Raises :class:`~dcnr.errors.Unavailable` if the model is not served here, :class:`~dcnr.errors.Refused` for a wrong token,
        :class:`~dcnr.errors.UsageError` for an invalid request, and :class:`~dcnr.errors.NoCapacity`.
        """
        ...

    def receipt(self, ask: Ask, tokens: Sequence[int]) -> Signed | None:
        """This PNode's signed receipt for a response; ``None`` = it has no key, or does not serve the model any more."""
        ...


class DataService(ObjectService, Protocol):
    """The data service inside an orchestrator."""

    async def rows(self, ref: RowsRef) -> list[ColumnData]: ...

    async def create_dataset(self, manifest: bytes) -> str:
        """Register a dataset whose shards have been uploaded. Returns its id (sha256 of ``manifest``)."""
        ...

    async def get_dataset(self, name: str) -> tuple[str, bytes]:
        """Find a dataset by id, unique prefix of an id, or name (then the newest). Returns id and manifest."""
        ...

    async def list_datasets(self) -> list[tuple[str, bytes]]: ...

    async def delete_dataset(self, name: str) -> str: ...

    async def get_evidence(self, name: str) -> bytes:
        """Find the evidence of a wrong result by its id, or a unique prefix. Returns the signed description."""
        ...


class Tables(Protocol):
    """Tables that stay where they are (:class:`~dcnr.session.origin.Origin`)."""

    async def shard(self, manifest: Manifest, sha256: Sha256, start: int, length: int | None) -> bytes:
        """A range of a shard, whose hash was checked; ``None`` = to its end.

        Raises :class:`~dcnr.errors.CorruptObject` if the file has changed, :class:`~dcnr.errors.Refused` if it may not be
        read, and :class:`~dcnr.errors.StoreUnavailable` if it cannot be read now.
        """
        ...

    async def probe(self, manifest: Manifest, columns: Sequence[Column]) -> None:
        """Read some rows of these columns, as many of them as a client waits for.

        Raises :class:`~dcnr.errors.InvalidData` if a column cannot be read as the manifest says, and the errors of
        :meth:`shard`.
        """
        ...


class EventSink(Protocol):
    """Receives all emitted events, for the structured log."""

    def emit(self, kind: str, session: str | None, data: Mapping[str, Any]) -> None: ...
