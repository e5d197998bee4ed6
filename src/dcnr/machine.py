"""The sans-IO interface between state machines, which decide, and drivers, which act.

A state machine is plain Python without I/O, clock or randomness. It receives an :class:`Event` and the time, and returns what to do
(:class:`Effect`). The driver performs effects and reports their completion as events. Effects are not ordered, except :class:`Compute` on
one worker and :class:`Send` within one priority class of one connection. An action that must follow X is returned in response to X's
completion event. Tensors never enter a state machine, only :class:`TensorRef`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, NewType, Protocol

from dcnr.ids import Incarnation, PeerId, SessionId, Sha256, VNodeId

Instant = NewType("Instant", float)
"""Monotonic seconds of the local process; never compared between processes."""
Handle = NewType("Handle", int)
"""A counted reference to a tensor, a state or bytes in the driver's table; valid in one process only."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TensorRef:
    """Reference to a tensor in the driver's table. ``digest`` (sha256) exists only for tensors that cross the network."""

    handle: Handle
    shape: tuple[int, ...]
    dtype: str
    digest: str | None = None


class Event:
    """Base class of the inputs of a state machine: messages, completed effects, timers."""

    __slots__ = ()


class Effect:
    """Base class of the outputs of a state machine: I/O or computation for the driver to perform."""

    __slots__ = ()


class Machine(Protocol):
    """A deterministic state machine that maps events to effects. An exception in ``handle`` ends the process."""

    def handle(self, now: Instant, event: Event) -> list[Effect]: ...

    def deadline(self) -> Instant | None:
        """Returns the time at which the driver must deliver :class:`Tick`; ``None`` = no timer is set."""
        ...


# --- events for all roles ----------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class Tick(Event):
    """Timer event: the time that :meth:`Machine.deadline` returned has come."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkUp(Event):
    """A connection to a peer is open and its handshake is done. ``role`` is ``"orchestrator"`` or ``"pnode"``.

    ``address`` is the dialed address. For an inbound connection it is the first address that the peer advertises (in a community only if it
    is certainly the peer's own, otherwise '').
    """

    peer: PeerId
    incarnation: Incarnation
    role: str
    address: str
    registered: bool = True
    """Whether the PNode has registered at the peer. ``False`` if an orchestrator has dialed a PNode that has not registered there yet."""
    passes_weights: bool = False
    """Whether the peer is an orchestrator that has announced ``Registered.passes_weights``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkDown(Event):
    """A connection was closed, or could not be opened. The last frames that were sent on it may be lost.

    ``address`` is the address that did not answer, if its peer is unknown.
    """

    peer: PeerId
    reason: str
    address: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Knocked(Event):
    """Result of a :class:`Knock` probe. ``refused``: nothing listens at any of the addresses, so the peer's process is dead."""

    peer: PeerId
    incarnation: Incarnation
    refused: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Received(Event):
    """A message has arrived. Tensor frames carry a local :class:`TensorRef`, which the machine has to release."""

    peer: PeerId
    incarnation: Incarnation
    message: Any


@dataclass(frozen=True, slots=True, kw_only=True)
class Persisted(Event):
    key: str


@dataclass(frozen=True, slots=True, kw_only=True)
class PersistFailed(Event):
    key: str
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Computed(Event):
    """A compute task has finished. ``result`` is the result dataclass of the task's type."""

    task: int
    result: Any


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkerActive(Event):
    """Sign of progress: the compute thread is still running the same task, and has used CPU time since the last check."""


HUNG = "the worker process hung"
"""Prefix of the reason in :class:`ComputeFailed` and :class:`Served` if the worker process was killed because it hung."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ComputeFailed(Event):
    """A compute task has failed or was canceled. ``vnode`` is the VNode that failed, if it is known."""

    task: int
    reason: str
    vnode: VNodeId | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class AddressesChanged(Event):
    """The addresses at which other peers can reach this PNode have changed."""

    addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """The resources that a group machine lends to the leader of its group. ``gflops`` is the total of all its threads."""

    address: str
    memory_bytes: int
    threads: int
    gflops: float


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupChanged(Event):
    """The set of machines in the group that this PNode leads has changed."""

    members: tuple[Member, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Pause(Event):
    """The volunteer has paused the PNode (``on``), which then hands over its work and accepts none, or has resumed it."""

    on: bool
    reason: str = ""
    """The status sentence of the resting PNode. Only its volunteer sees it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MemoryOffered(Event):
    """The volunteer has changed the memory that the PNode offers."""

    memory_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Throttled(Event):
    """The compute thread waits for ``seconds`` before its next task, to keep the volunteer's share of processor time."""

    seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Shutdown(Event):
    """The process received SIGTERM or Ctrl-C."""

    reason: str


# --- effects of all roles ----------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class Send(Effect):
    """Queue a message on the connection to ``peer``. Without one it is dropped (``LinkDown`` has already reported that).

    A ``TensorFrame`` travels in chunks that control messages overtake. The driver holds its own reference to the tensor meanwhile.
    """

    peer: PeerId
    message: Any


@dataclass(frozen=True, slots=True, kw_only=True)
class Dial(Effect):
    """Open a connection to a peer. Ends in ``LinkUp`` or ``LinkDown``."""

    peer: PeerId
    addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Knock(Effect):
    """Probe the loopback ``addresses`` of a peer, if ``hostname`` shows that it runs on this machine. Ends in ``Knocked``."""

    peer: PeerId
    incarnation: Incarnation
    addresses: tuple[str, ...]
    hostname: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Close(Effect):
    """Close the connection to a peer, or give up opening one. ``LinkDown`` follows."""

    peer: PeerId
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Compute(Effect):
    """Run a compute task, such as one of ``dcnr.pnode.tasks``, on a worker thread or process; ends in ``Computed`` or ``ComputeFailed``."""

    task: int
    worker: int
    what: Any


@dataclass(frozen=True, slots=True, kw_only=True)
class Cancel(Effect):
    """Cancel a compute task that has not started. ``Computed`` or ``ComputeFailed("cancelled")`` still follows."""

    task: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Persist(Effect):
    """Write ``data`` to the process's home under ``key``, atomically and fsynced; ends in ``Persisted`` or ``PersistFailed``."""

    key: str
    data: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class Release(Effect):
    """Decrement the reference count of each handle in the driver's table of tensors, states and bytes."""

    handles: tuple[Handle, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Emit(Effect):
    """Add an entry to the event log: what was decided or noticed, and why. ``data`` must be serialisable as JSON."""

    kind: str
    session: SessionId | None = None
    data: Mapping[str, Any] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class Exit(Effect):
    """End the process after queued frames have been sent."""

    code: int
    reason: str


# --- a PNode's transfers: objects and examples, by reference and token -------------------------------------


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


@dataclass(frozen=True, slots=True, kw_only=True)
class WeightsReserved(Event):
    id: int
    objects: tuple[Sha256, ...]
    """The complete objects in the weight cache, the least recently used first."""
    problem: str = ""
    """Why the disk cannot take the wanted objects; '' = it can."""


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
    shards: tuple[Sha256, ...] = ()
    """Cached shards of remote tables."""
    problem: str = ""
    """Why the PNode's home folder cannot be written; '' = it can."""
    limit_bytes: int = 0
    """The disk limit of the home."""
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
    (:mod:`dcnr.session.grants`); '' = revoke all access."""

    session: SessionId
    token: str
    grants: tuple[str, ...] = ()
    """Upload grants that apply to senders who only present ``token``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Fetch(Effect):
    """Fetch examples from ``peer``'s data service (``ref`` is a ``RowsRef``), or make tensors of inline values (``InlineTensor``).

    ``order`` is a :class:`~dcnr.session.rows.RowOrder` of the examples that follow, for prefetching; ``None`` = unknown.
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


# --- models that a PNode serves ----------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class Serve(Effect):
    """Start an inference worker process for a model (a ``ServeModel`` message), with weights from the home or ``peer``'s data service.

    ``Served`` reports its state. It accepts no request before :class:`Permit`.
    """

    model: Any
    peer: PeerId
    cache_bytes: int
    """Size of the KV cache."""
    part: int = 0
    """Index of this PNode's pipeline stage, if the model is split over several PNodes."""
    context: int = 0
    """Longest sequence that is accepted, in tokens; 0 = as the model and the KV cache allow."""
    parser_bytes: int = 0
    """Memory for the parsers of grammars, beyond the least that every replica has."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Permit(Effect):
    """Set the access tokens with which clients may send inference requests to a replica."""

    serving: str
    tokens: tuple[str, ...]
    read: str = ""
    """Newest token for downloading the weights while they load, because the token in :class:`Serve` may have expired."""
    source: PeerId | None = None
    """The orchestrator from which to download the tokenizer, if that in :class:`Serve` has no lease any more."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PassPart(Effect):
    """Forward a ``PartData`` message from another pipeline stage of a split model to the local inference worker process."""

    peer: PeerId
    message: Any


@dataclass(frozen=True, slots=True, kw_only=True)
class DrawAgain(Effect):
    """Audit another PNode's completion by sampling its tokens again; ends in ``DrawnAgain``."""

    peer: PeerId
    """The orchestrator that requested the audit."""
    receipt: bytes
    """Signed receipt of the audited completion, as in the ``AuditAnswer`` message."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DrawnAgain(Event):
    peer: PeerId
    message: Any
    """The ``AnswerAudited`` message with the audit's result, to be sent to the orchestrator."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StopServing(Effect):
    """Drain a replica: refuse new requests, and end its process when the running ones are complete, or after ``patience_s``."""

    serving: str
    patience_s: float


FETCHED = 0.5
"""A replica's loading progress after the download. Preparing the weights can take as long, and clients wait only during progress."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Served(Event):
    """Status report of an inference worker process, with the fields of the ``ServingState`` message.

    ``state`` is ``loading``, ``ready``, ``ended`` (after :class:`StopServing`) or ``failed``. The last two come once, at the end.
    """

    serving: str
    state: str
    progress: float = 0.0
    reason: str = ""
    serving_class: str = ""
    tokens_per_s: float = 0.0
    open: int = 0
    waiting: int = 0
    slots: int = 0


# --- an orchestrator's store and clients -------------------------------------------------------------------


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


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreSpace(Event):
    """The store is full and refuses objects of a session; ``reason`` '' = it has accepted one that it refused."""

    session: SessionId
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class HintWritten(Event):
    """Outcome of a :class:`StoreHint` (such as a lease renewal), which shows whether the store accepts writes. ``reason`` '' = success."""

    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class CommitCopied(Event):
    """The checkpoint of ``step`` is being copied to the mirror, and should not be deleted meanwhile; 0 = no copy is running."""

    session: SessionId
    step: int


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


StoreRequest = StoreCreate | StoreGet | StoreList | StoreCheck | StoreCopy | StoreWeights | StoreHashPieces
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
