"""The interface between decision code (machines) and the code that acts (drivers).

A *machine* is plain Python without its own I/O, clock or randomness. It receives what happened
(:class:`Event`) and when, and returns what to do (:class:`Effect`). The driver performs effects and
reports their completion as events. Effects are not ordered, except :class:`Compute` on one worker and
:class:`Send` within one priority class of one link. An action that must follow X is returned in response to X's
completion event.

Tensors never enter a machine, only :class:`TensorRef`.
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
    """A tensor in the driver's table. ``digest`` (sha256) only exists for tensors that cross a link."""

    handle: Handle
    shape: tuple[int, ...]
    dtype: str
    digest: str | None = None


class Event:
    """Something that happened."""

    __slots__ = ()


class Effect:
    """Something to do."""

    __slots__ = ()


class Machine(Protocol):
    """See the module's docstring. An exception in ``handle`` ends the process."""

    def handle(self, now: Instant, event: Event) -> list[Effect]: ...

    def deadline(self) -> Instant | None:
        """When to call the machine with :class:`Tick`; ``None`` = it only waits for events."""
        ...


# --- events for all roles ----------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class Tick(Event):
    """The deadline has passed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkUp(Event):
    """A link is open and its handshake done. ``role`` is ``"orchestrator"`` or ``"pnode"``.

    ``address``: where the peer was dialled. If it has dialled this one, it is the first that it names, in a community only if it is
    certainly its own, otherwise ''.
    """

    peer: PeerId
    incarnation: Incarnation
    role: str
    address: str
    registered: bool = True
    """``False`` at a PNode for an orchestrator that has dialled it, and at which it has not registered yet."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkDown(Event):
    """The link was closed, or could not be opened. The last frames that were sent on it may be lost.

    ``address``: the address that did not answer, if its peer is unknown.
    """

    peer: PeerId
    reason: str
    address: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Knocked(Event):
    """Answers :class:`Knock`. ``refused``: no program listens at any of the addresses, so the peer's process is dead."""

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
    """The compute thread is still at the same task as a moment ago, and has used CPU time since."""


HUNG = "the worker process hung"
"""The beginning of the reason in :class:`ComputeFailed` and :class:`Served` if the process was killed because it hung."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ComputeFailed(Event):
    """``vnode``: the VNode that failed, if it is known."""

    task: int
    reason: str
    vnode: VNodeId | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class AddressesChanged(Event):
    """Others reach this PNode at these addresses."""

    addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """What a machine lends to the leader of its group. ``gflops``: of all threads."""

    address: str
    memory_bytes: int
    threads: int
    gflops: float


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupChanged(Event):
    """These are the members of the group that this PNode leads."""

    members: tuple[Member, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Pause(Event):
    """The volunteer wants the PNode to hand over what it hosts and to take nothing new, or to go on."""

    on: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Shutdown(Event):
    """The process received SIGTERM or Ctrl-C."""

    reason: str


# --- effects of all roles ----------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class Send(Effect):
    """Queue a message on the link to ``peer``. Without a link it is dropped (``LinkDown`` has already reported that).

    A :class:`~dcnr.protocol.messages.TensorFrame` travels in chunks that control messages overtake. The
    driver holds its own reference to the tensor as long as it needs the bytes.
    """

    peer: PeerId
    message: Any


@dataclass(frozen=True, slots=True, kw_only=True)
class Dial(Effect):
    """Open a link. Ends in ``LinkUp`` or ``LinkDown``."""

    peer: PeerId
    addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Knock(Effect):
    """Try to connect to a peer on this machine. Ends in ``Knocked``. ``addresses``: loopback addresses. ``hostname``: name of the
    peer's machine, because they may belong to another one."""

    peer: PeerId
    incarnation: Incarnation
    addresses: tuple[str, ...]
    hostname: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Close(Effect):
    """Close the link to a peer, or give up opening one. ``LinkDown`` follows."""

    peer: PeerId
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Compute(Effect):
    """Run a task (``dcnr.pnode.tasks``, ``dcnr.inference.generation``) on a worker; ends in ``Computed`` or ``ComputeFailed``."""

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
    """Release one reference of each handle."""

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


# --- a PNode's transfers: objects and rows, by reference and token -----------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class Download(Effect):
    """Get a state object from the home, if it is there and its hash is right, else from ``peer``'s data service.

    ``address``: of a PNode that has the object, or several separated by commas, which is tried once; '' = that of an orchestrator, which is tried until
    the deadline.
    """

    id: int
    peer: PeerId
    session: SessionId
    sha256: Sha256
    size_bytes: int
    token: str
    address: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Downloaded(Event):
    """``handle`` holds the object's bytes; ``local`` = it came from the home."""

    id: int
    handle: Handle
    local: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Obtain(Effect):
    """The same, but into the home, where the process that needs it finds it. Ends in :class:`Kept`."""

    id: int
    peer: PeerId
    session: SessionId
    sha256: Sha256
    size_bytes: int
    token: str
    address: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Keep(Effect):
    """Hash a state object and write it to the home. Takes over the reference of ``handle``.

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
class Upload(Effect):
    """Upload a stored snapshot, or a retained tensor, to ``peer``'s data service. Succeeds if the object already exists.

    ``address``: of a PNode, or several separated by commas, which is only tried again after progress; '' = that of an orchestrator, which is tried until the
    deadline.
    """

    id: int
    peer: PeerId
    session: SessionId
    sha256: Sha256
    size_bytes: int
    token: str
    address: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class StopUpload(Effect):
    """End an :class:`Upload` or :class:`Obtain` that is not needed any more. Its event or ``TransferFailed`` still follows."""

    id: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Uploaded(Event):
    id: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Discard(Effect):
    """Delete every snapshot of the session except ``keep``; ``guarded``: the snapshots kept for other PNodes."""

    session: SessionId
    keep: tuple[Sha256, ...]
    guarded: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Delete(Effect):
    """Delete these objects of the session. What is written meanwhile stays, other than with :class:`Discard`."""

    session: SessionId
    objects: tuple[Sha256, ...]
    own: bool = False
    """Only those of this PNode: it may keep the same ones for others."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ScanHome(Effect):
    """List what the home holds; ends in :class:`HomeScanned`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HomeScanned(Event):
    sessions: Mapping[SessionId, float] = field(default_factory=dict)
    """Names under which the home has states or retained tensors, with the seconds since these last changed."""
    weights: tuple[Sha256, ...] = ()
    """Weight files that are cached for inference."""
    shards: tuple[Sha256, ...] = ()
    """Cached shards of remote tables."""
    problem: str = ""
    """Why the home cannot be written."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Evict(Effect):
    """Delete cached weights and shards from the home."""

    objects: tuple[Sha256, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Admit(Effect):
    """Let PNodes with ``token`` store states of the session here and read them; '' = end all access."""

    session: SessionId
    token: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Fetch(Effect):
    """Get rows from ``peer``'s data service (``ref`` a :class:`~dcnr.protocol.messages.RowsRef`), or make tensors of
    inline values (``ref`` a tuple of :class:`~dcnr.protocol.messages.InlineTensor`).

    ``order``: the rows that will be needed after these, a :class:`~dcnr.session.rows.RowOrder`; ``None`` = not known.
    """

    id: int
    peer: PeerId
    ref: Any
    order: Any = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Fetched(Event):
    """One tensor of shape [rows, ...] per column of the reference, in its order."""

    id: int
    tensors: tuple[TensorRef, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class TransferFailed(Event):
    """A Download, Keep, Upload or Fetch failed after the adapter's own retries."""

    id: int
    reason: str


TransferEvent = Downloaded | Fetched | Kept | Uploaded | TransferFailed


@dataclass(frozen=True, slots=True, kw_only=True)
class Retain(Effect):
    """Write a tensor to the home, so that it can be compared with what an auditor computes. It is read before any later effect.
    Nothing depends on its success."""

    session: SessionId
    step: int
    tensor: TensorRef


@dataclass(frozen=True, slots=True, kw_only=True)
class Settle(Effect):
    """Delete the retained tensors of the session's steps up to ``step``; ``None`` = all."""

    session: SessionId
    step: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class FetchRetained(Effect):
    """Read tensors that another PNode has retained, or with an empty ``peer`` this one; ends in ``Fetched``. ``tensors`` have no
    handles yet."""

    id: int
    peer: PeerId
    session: SessionId
    tensors: tuple[TensorRef, ...]
    token: str
    address: str


# --- models that a PNode serves ----------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class Serve(Effect):
    """Get the weights of a model (a :class:`~dcnr.protocol.messages.ServeModel`) from ``peer``'s data service, or from the home, and start a
    process that answers questions to it. ``Served`` reports what becomes of it. Nobody may ask before :class:`Permit`."""

    model: Any
    peer: PeerId
    cache_bytes: int
    """For keys and values."""
    part: int = 0
    """Which one of a split model."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Permit(Effect):
    """Let those ask a model who have one of these tokens."""

    serving: str
    tokens: tuple[str, ...]
    read: str = ""
    """While the weights are loaded: the newest token with which their data service gives them. That of :class:`Serve` may have expired."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PassPart(Effect):
    """Pass a :class:`~dcnr.protocol.messages.PartData` of ``peer`` on to its process."""

    peer: PeerId
    message: Any


@dataclass(frozen=True, slots=True, kw_only=True)
class DrawAgain(Effect):
    """Draw the tokens of another PNode's answer again; ends in ``DrawnAgain``."""

    peer: PeerId
    """The orchestrator that wants to know them."""
    receipt: bytes
    """See :class:`~dcnr.protocol.messages.AuditAnswer`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DrawnAgain(Event):
    peer: PeerId
    message: Any
    """For the orchestrator: an :class:`~dcnr.protocol.messages.AnswerAudited`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StopServing(Effect):
    """Refuse new questions, and end the process when the running answers are complete, or after ``patience_s``."""

    serving: str
    patience_s: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Served(Event):
    """``state``: ``loading``, ``ready``, ``ended`` (after :class:`StopServing`) or ``failed``. The last two come once, at the end. The other
    fields are those of :class:`~dcnr.protocol.messages.ServingState`."""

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
    """Create an object, without replacing one. Ends in ``StoreCreated``, ``StoreTaken`` or ``StoreFailed`` (unknown outcome)."""

    id: int
    key: str
    data: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreCreated(Event):
    id: int


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreTaken(Event):
    """The object exists; ``data`` are its bytes."""

    id: int
    data: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreFailed(Event):
    """The outcome is unknown, or the store is unavailable."""

    id: int
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreSpace(Event):
    """The store is full and refuses objects of a session; ``reason`` '' = it has accepted one that it refused."""

    session: SessionId
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class HintWritten(Event):
    """The outcome of a :class:`StoreHint`, which shows whether the store accepts writes. ``reason``: why it failed; '' = it did not."""

    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class CommitCopied(Event):
    """The commit of a step is being copied to the mirror, and should not be dropped meanwhile; 0 = none is."""

    session: SessionId
    step: int


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreContinued(Event):
    """The mirror has become a store, so this one must not be written."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ObjectRefused(Event):
    """The data service has refused an object of a session, because its bytes have another hash or size than the PNode has said that
    uploads it."""

    session: SessionId
    peer: PeerId
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreGet(Effect):
    """Read an object. Ends in ``StoreGot`` (``data`` is ``None`` if it does not exist) or ``StoreFailed``."""

    id: int
    key: str


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreGot(Event):
    id: int
    data: bytes | None


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreList(Effect):
    """List names with a prefix, ascending. New names may be missing. Ends in ``StoreListed`` or ``StoreFailed``."""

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
    """``damaged``: keys of missing objects and of objects with a wrong hash, each with the reason."""

    id: int
    damaged: Mapping[str, str]


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreWeights(Effect):
    """Copy the weights in a state object, without the optimizer's tensors, into the object of releases that has them. Ends in
    ``StoredWeights`` or ``StoreFailed``."""

    id: int
    source: str


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredWeights(Event):
    """``damaged``: why the source cannot be used; '' = the copy is stored."""

    id: int
    sha256: Sha256
    size_bytes: int
    damaged: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreDelete(Effect):
    """Delete objects; missing ones are ignored. No event follows: a deletion may be repeated later."""

    keys: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreHint(Effect):
    """Overwrite a hint (``log/HEAD``, ``beat``). Nothing depends on its success."""

    key: str
    data: bytes
    reported: bool = False
    """Whether the write ends in :class:`HintWritten`. Hints that wait for the same key are written, and reported, as one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan(Effect):
    """Solve a placement problem outside the loop; ends in ``Planned``."""

    id: int
    problem: Any


@dataclass(frozen=True, slots=True, kw_only=True)
class Planned(Event):
    """``answer`` is a :class:`~dcnr.orchestrator.placement.problem.Placement`, or the problem's refusal as a string."""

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
    """``message`` is a reply dataclass, or a :class:`~dcnr.protocol.messages.Refusal`. ``last`` closes a stream."""

    id: int
    message: Any
    last: bool = True
