"""The events and effects of a PNode's home folder, and of its transfers of objects and examples by reference and token."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from dcnr.ids import PeerId, SessionId, Sha256
from dcnr.model.packed_base import PackedBase
from dcnr.protocol.machine.core import Effect, Event, Handle, TensorRef


@dataclass(frozen=True, slots=True, kw_only=True)
class ObjectTransfer(Effect):
    """Base class of the transfers of one content-addressed object between this PNode and ``peer``'s data service."""

    id: int
    peer: PeerId
    session: SessionId
    sha256: Sha256
    size_bytes: int
    token: str
    address: str = ""
    """Comma-separated addresses of a PNode, which is tried once; '' = ``peer`` is an orchestrator, which is retried until the deadline."""
    cached: bool = False
    """For a download of a release's weights: they go into the PNode's weight cache, which outlives the session, and may come from other
    PNodes instead of ``peer``. They stay there while this PNode works for the session, and are read like its other objects."""
    packed: PackedBase | None = None
    """With ``cached``: the packed file through which the session reads these weights. If that exists, the objects that
    it replaces need not."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Download(ObjectTransfer):
    """Load a state object into memory: from the home if it is there with the right hash, else from ``peer``. Ends in ``Downloaded``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Downloaded(Event):
    """A :class:`Download` has finished. ``handle`` holds the object's bytes; ``local`` = it came from the home."""

    id: int
    handle: Handle
    local: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Obtain(ObjectTransfer):
    """Download an object into the home, where the worker process that needs it can read it. Ends in :class:`Kept`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReserveWeights(Effect):
    """Trim the weight cache to its limit, with room for the ``wanted`` objects (hash to size). Ends in :class:`WeightsReserved`."""

    id: int
    wanted: Mapping[Sha256, int]
    keep: tuple[Sha256, ...]
    """The objects that are in use. They are not evicted, even beyond the limit."""
    packed: tuple[PackedBase, ...] = ()
    """The packed files in use, each with the objects that it replaces for all their users. Those may be evicted once it
    exists."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WeightsReserved(Event):
    id: int
    objects: tuple[Sha256, ...]
    """The complete objects in the weight cache, the least recently used first."""
    replaced: frozenset[Sha256] = frozenset()
    """The objects that need no download, because their users map a packed file that exists."""
    problem: str = ""
    """Why the disk cannot take the wanted objects; '' = it can."""
    reason_code: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class GetPiece(Effect):
    """Download a byte range of the release's object ``sha256`` into the weight cache, if its hash is ``digest``. Ends in :class:`Kept`."""

    id: int
    peer: PeerId
    address: str
    """As in :class:`ObjectTransfer`."""
    token: str
    sha256: Sha256
    offset: int
    size_bytes: int
    digest: Sha256


@dataclass(frozen=True, slots=True, kw_only=True)
class InstallWeights(Effect):
    """Make the downloaded pieces of an object a complete object of the weight cache, if they have its hash. Ends in :class:`Kept`."""

    id: int
    sha256: Sha256


@dataclass(frozen=True, slots=True, kw_only=True)
class Keep(Effect):
    """Hash a state object and write it to the home; ends in ``Kept``. Takes over the reference of ``handle``.

    The write need not survive a power failure, because the store or another PNode will also have the object.
    """

    id: int
    session: SessionId
    handle: Handle


@dataclass(frozen=True, slots=True, kw_only=True)
class Kept(Event):
    id: int
    sha256: Sha256
    size_bytes: int
    path: str = ""
    """The object's file, if :class:`Obtain` has put it into the weight cache."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Upload(ObjectTransfer):
    """Upload a snapshot or a retained tensor from the home to ``peer``. Succeeds if the object already exists there.

    An upload to a PNode is retried only after it has made progress.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class StopUpload(Effect):
    """Cancel an :class:`Upload`, :class:`Obtain` or :class:`GetPiece`. Its completion event or ``TransferFailed`` still follows."""

    id: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Uploaded(Event):
    id: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Discard(Effect):
    """Delete the session's snapshots in the home, except ``keep``. ``guarded``: delete among the replicas held for other PNodes."""

    session: SessionId
    keep: tuple[Sha256, ...]
    guarded: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Delete(Effect):
    """Delete the named objects of a session from the home. Unlike :class:`Discard`, it spares objects that are written meanwhile."""

    session: SessionId
    objects: tuple[Sha256, ...]
    own: bool = False
    """Whether to delete only this PNode's own copies, and keep the replicas of the same objects that it holds for others."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ScanHome(Effect):
    """List the contents of the PNode's home folder; ends in :class:`HomeScanned`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HomeScanned(Event):
    sessions: Mapping[SessionId, float] = field(default_factory=dict)
    """Sessions of which the home has states or retained tensors, each with the seconds since these last changed."""
    weights: tuple[Sha256, ...] = ()
    """The complete objects in the weight cache."""
    packed_from: tuple[Sha256, ...] = ()
    """The objects from which the packed weights in the cache were made, also those that are gone."""
    shards: tuple[Sha256, ...] = ()
    """Cached shards of remote tables."""
    problem: str = ""
    """Why the PNode's home folder cannot be written; '' = it can."""
    limit_bytes: int = 0
    """The disk limit of the home."""
    used_bytes: int = 0
    disk_free_bytes: int = 0
    disk_bytes: int = 0
    """Size of the home's file system; 0 = it is not known."""
    room_bytes: int = 1 << 62
    """Bytes that new work may take within the disk limit, if all caches are evicted; negative = the home holds too much."""
    session_bytes: Mapping[SessionId, int] = field(default_factory=dict)
    """Size of each session's files."""
    refused: bool = False
    """Whether the disk limit has refused a write since the previous scan."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Evict(Effect):
    """Delete these cached weights and dataset shards from the PNode's home."""

    objects: tuple[Sha256, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Admit(Effect):
    """Let PNodes with ``token`` read the session's objects in this PNode's snapshot store, and accept the uploads that its owner grants
    (:mod:`dcnr.protocol.session.grants`); '' = revoke all access."""

    session: SessionId
    token: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Fetch(Effect):
    """Fetch examples from ``peer``'s data service (``ref`` is a ``RowsRef``), or make tensors of inline values (``InlineTensor``).

    ``order`` is a :class:`~dcnr.model.recipe.rows.RowOrder` of the examples that follow, for prefetching; ``None`` = unknown.
    """

    id: int
    peer: PeerId
    ref: Any
    order: Any = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Fetched(Event):
    """A fetch has finished, with one tensor of shape [examples, ...] per requested column, in the requested order."""

    id: int
    tensors: tuple[TensorRef, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class TransferFailed(Event):
    """A Download, Keep, Upload or Fetch failed after the I/O code's own retries."""

    id: int
    reason: str
    reason_code: str = ""
    unreachable: bool = False
    """Whether the peer could not be reached or did not admit this process. The cause may be at either end, or between them."""


TransferEvent = Downloaded | Fetched | Kept | Uploaded | TransferFailed


@dataclass(frozen=True, slots=True, kw_only=True)
class Retain(Effect):
    """Save a tensor in the home for audits, as an input to recompute from or a result to compare. Best effort; read before later effects."""

    session: SessionId
    step: int
    tensor: TensorRef


@dataclass(frozen=True, slots=True, kw_only=True)
class Settle(Effect):
    """Delete the tensors that this PNode has kept for audits of the session's steps up to ``step``; ``None`` = all."""

    session: SessionId
    step: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class FetchRetained(Effect):
    """Fetch tensors that ``peer`` ('' = this PNode) has retained for audits; ends in ``Fetched``. ``tensors`` have no handles yet."""

    id: int
    peer: PeerId
    session: SessionId
    tensors: tuple[TensorRef, ...]
    token: str
    address: str
    trimmed: bool = False
    """Whether padding was trimmed, so that axis 1 of the tensors may be shorter than in ``tensors``. Their sizes tell how long it is."""
