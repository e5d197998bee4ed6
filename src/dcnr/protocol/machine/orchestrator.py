"""The events and effects of an orchestrator's store, placement search and clients."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from dcnr.ids import PeerId, SessionId, Sha256
from dcnr.protocol.machine.core import Effect, Event


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreCreate(Effect):
    """Create a store object if it does not exist. Ends in ``StoreCreated``, ``StoreTaken`` or ``StoreFailed`` (unknown outcome)."""

    id: int
    key: str
    data: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreCreated(Event):
    id: int


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreTaken(Event):
    """A :class:`StoreCreate` found that the object already exists; ``data`` is its content."""

    id: int
    data: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreFailed(Event):
    """A store operation has failed: its outcome is unknown, or the store is unavailable."""

    id: int
    reason: str
    is_full: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreSpace(Event):
    """The store is full and refuses objects of a session; ``reason`` '' = it has accepted one that it refused."""

    session: SessionId
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskFull(Event):
    """The disk of the store has no more room than its reserve, or has room again."""

    is_full: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class HintWritten(Event):
    """Outcome of a :class:`StoreHint` (such as a lease renewal), which shows whether the store accepts writes. ``reason`` '' = success."""

    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class CommitCopied(Event):
    """The checkpoint of ``step`` is being copied to the mirror, and should not be deleted meanwhile; 0 = no copy is running."""

    session: SessionId
    step: int
    standby: str = ""
    """Id of the standby whose mirror it is; '' = the store's own mirror."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreContinued(Event):
    """The mirror has been promoted to be the store, so this store must not be written any more."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ObjectRefused(Event):
    """The data service has refused an upload, because its hash or size differs from what the uploading PNode declared."""

    session: SessionId
    peer: PeerId
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreGet(Effect):
    """Read an object from the store. Ends in ``StoreGot`` (``data`` is ``None`` if it does not exist) or ``StoreFailed``."""

    id: int
    key: str


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreGot(Event):
    id: int
    data: bytes | None


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreList(Effect):
    """List the store's keys with a prefix, ascending. New keys may be missing. Ends in ``StoreListed`` or ``StoreFailed``."""

    id: int
    prefix: str


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreListed(Event):
    id: int
    keys: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreMeasure(Effect):
    """Add up the sizes of objects; a missing one has none. Ends in ``StoreMeasured`` or ``StoreFailed``."""

    id: int
    keys: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreMeasured(Event):
    id: int
    size_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreCheck(Effect):
    """Read objects back and hash them (keys end in ``<sha256>.<suffix>``). Ends in ``StoreChecked``."""

    id: int
    keys: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreCopy(Effect):
    """Copy objects (keys end in ``<sha256>.<suffix>``) piece by piece, as (source, target). Ends in ``StoreChecked``."""

    id: int
    pairs: tuple[tuple[str, str], ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreDeleteDataset(Effect):
    """Have the data service delete a dataset. Ends in ``StoreChecked``, where it counts as damaged if that is refused, or ``StoreFailed``."""

    id: int
    dataset: str


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreChecked(Event):
    """Result of a :class:`StoreCheck` or :class:`StoreCopy`. ``damaged`` maps keys of missing or corrupt objects to the reason."""

    id: int
    damaged: Mapping[str, str]


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreWeights(Effect):
    """Copy the weights of a state object, without optimizer state, into a release's object. Ends in ``StoredWeights`` or ``StoreFailed``."""

    id: int
    source: str


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredWeights(Event):
    """Result of :class:`StoreWeights`. ``damaged`` says why the source cannot be used; '' = the copy is stored."""

    id: int
    sha256: Sha256
    size_bytes: int
    damaged: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreHashPieces(Effect):
    """Hash each piece of a release's object. Ends in :class:`PiecesHashed` or ``StoreFailed``."""

    id: int
    sha256: Sha256
    size_bytes: int
    piece_bytes: int


StoreRequest = (
    StoreCreate | StoreGet | StoreList | StoreMeasure | StoreCheck | StoreCopy | StoreWeights | StoreHashPieces
)
"""The store effects to which a driver replies with an event."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PiecesHashed(Event):
    id: int
    digests: tuple[Sha256, ...]
    """The sha256 of each piece; empty = the object is missing or damaged."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreDelete(Effect):
    """Delete objects from the store; missing ones are ignored. No event follows: a deletion may be repeated later."""

    keys: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreHint(Effect):
    """Overwrite a mutable store object: a session log's head pointer (``log/HEAD``) or an orchestrator's lease. Best effort."""

    key: str
    data: bytes
    reported: bool = False
    """Whether the write ends in :class:`HintWritten`. Queued writes to the same key are coalesced, and reported once."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan(Effect):
    """Solve a placement problem outside the event loop; ends in ``Planned``."""

    id: int
    problem: Any


@dataclass(frozen=True, slots=True, kw_only=True)
class Planned(Event):
    """Result of :class:`Plan`: a :class:`~dcnr.orchestrator.placement.problem.Placement`, or a string that says why there is none."""

    id: int
    answer: Any


@dataclass(frozen=True, slots=True, kw_only=True)
class Request(Event):
    """A client's call, to be answered by ``Respond`` with the same id. ``local``: it came from a loopback address."""

    id: int
    message: Any
    local: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestGone(Event):
    """The client of a streaming call has disconnected."""

    id: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Respond(Effect):
    """Answer a client's :class:`Request` with a reply dataclass or a ``Refusal``. ``last`` closes a stream."""

    id: int
    message: Any
    last: bool = True
