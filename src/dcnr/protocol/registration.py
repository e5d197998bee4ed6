"""The messages by which peers get to know each other: registration and signs of life. The base of all messages."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import Epoch, Incarnation, LogIndex, PeerId, SessionId, Sha256


class Message:
    """Base of everything that is sent between processes."""

    __slots__ = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Signed(Message):
    """A statement with an Ed25519 signature of its author. :mod:`dcnr.membership.identity` makes and checks them."""

    body: bytes
    key: bytes
    """The author's public key, 32 bytes."""
    signature: bytes


# --- registration ------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class Capabilities(Message):
    """The resources of a PNode, within the limits that its volunteer has set. Measured once at its start."""

    cores: int
    memory_bytes: int
    """Memory for VNodes: what the volunteer allows, without the program's own needs."""
    architecture: str
    numeric_class: str
    class_facts: tuple[str, ...]
    """The inputs of the class's hash in readable form: ``torch=2.13.0+cpu`` ..."""
    gflops: float
    threads: int
    workers: int = 1
    accelerator: str = ""
    catalogue: str = ""
    """Digest of its node types as the first release makes it: orchestrators of that release compare it."""
    hostname: str = ""
    node_types: tuple[str, ...] = ()
    """Marks of its node types (:mod:`dcnr.model.compatibility`); none = a PNode of the first release."""
    features: tuple[str, ...] = ()
    """What it can do of ``dcnr.session.recipe.FEATURES``."""
    data_from: tuple[str, ...] = ()
    """Web servers whose tables it reads itself, as ``HOST`` or ``HOST:PORT``."""
    name: str = ""
    """What its volunteer calls the machine (:mod:`dcnr.membership.names`); '' = nothing was chosen, or it is too old to say it."""
    contributing_class: str = ""
    """The numeric class of the process in which it computes for sessions with whole gradients; '' = it cannot contribute."""
    upload_limit_bytes_per_s: float = 0.0
    """What its volunteer lets it send; 0 = no limit."""
    member_bytes: tuple[int, ...] = ()
    """The memory of each other machine of the group that it leads. It only counts for sessions with contributors. The PNode registers
    again when it changes."""
    member_threads: int = 0
    """Of all these."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Descriptor(Message):
    """How to reach a peer."""

    peer: PeerId
    incarnation: Incarnation
    role: str
    addresses: tuple[str, ...]
    version_min: int
    version_max: int
    relay: bool = False
    """Others can connect to peers through it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Register(Message):
    """Unary call of a PNode to an orchestrator, repeated after every new start of either."""

    descriptor: Descriptor
    capabilities: Capabilities


@dataclass(frozen=True, slots=True, kw_only=True)
class Registered(Message):
    descriptor: Descriptor
    """Descriptor of the orchestrator."""
    heartbeat_interval_s: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Orchestrators(Message):
    """Addresses of the other living orchestrators on the same store. Sent to every linked PNode, and again after changes."""

    addresses: tuple[str, ...]
    continuation: tuple[Signed, ...] = ()
    """If the store was continued from a mirror: the statement of :mod:`dcnr.session.lineage`. Without a community it has no signature."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Leave(Message):
    """A PNode leaves. What it still hosts is lost."""

    reason: str


# --- heartbeats --------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress(Message):
    """The progress of a session's tasks on a PNode."""

    session: SessionId
    epoch: Epoch
    tasks_done: int
    """Number of compute tasks finished since the ticket. It must grow while anything is open."""
    task_age_s: float
    """Age of the running task, 0 when idle."""
    task_usual_s: float
    """Duration of the slowest finished task of that kind; 0 = none yet."""
    owner: PeerId = PeerId("")
    """The orchestrator that commands the session."""
    reserved_bytes: int = 0
    """Memory of the session on this PNode, which other orchestrators cannot know otherwise."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServingState(Message):
    """A model for which this PNode answers questions, or shall."""

    serving: str
    """See :class:`~dcnr.protocol.messages.ServeModel`."""
    state: str
    """``loading``, ``ready``, ``ending`` (it finishes what it has begun) or ``failed``."""
    progress: float = 0.0
    """While it loads, from 0 to 1."""
    reason: str = ""
    """Why it has failed or ends."""
    serving_class: str = ""
    """PNodes of the same one give the same tokens."""
    tokens_per_s: float = 0.0
    """Measured, of one answer."""
    open: int = 0
    """Number of answers that are computed."""
    waiting: int = 0
    """Number of answers that wait for memory."""
    slots: int = 0
    """Number of answers that can be computed at once."""
    reserved_bytes: int = 0
    name: str = ""
    """Of the model, for people."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LineSpeed(Message):
    """The line to a peer, as measured on the link with it."""

    peer: PeerId
    """'' = all PNodes to which objects were sent, together."""
    round_trip_s: float
    """The shortest so far."""
    bytes_per_s: float
    """Towards the peer; 0 = nothing large was sent yet."""
    saturated: bool = False
    """Bytes have queued on the line at about this speed. Otherwise it may be much faster."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkerRestart(Message):
    """A PNode has given up a worker process, because it hung or had lost a member of its group."""

    number: int
    """Counts from 1 in each incarnation of the PNode."""
    session: SessionId
    """For which the process computed; '' = none."""
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Inventory(Message):
    """What a PNode has in its home and does not use at the moment. :class:`Unneeded` answers it, unless everything is needed."""

    sessions: tuple[SessionId, ...]
    """Of which it has states or received tensors."""
    objects: tuple[Sha256, ...]
    """Cached weights for serving, and cached shards of remote tables."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EndedSession(Message):
    session: SessionId
    last: LogIndex
    """Of the newest entry of its log. A PNode that knows of a later one keeps the files, because the session was resumed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Unneeded(Message):
    """The part of an :class:`Inventory` that no running session needs. Only sent as its answer, so older PNodes never get it."""

    ended: tuple[EndedSession, ...]
    dormant: tuple[SessionId, ...]
    """Sessions that are suspended, or not in this orchestrator's store. Their files are kept for ``home_dormant_s``."""
    objects: tuple[Sha256, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Heartbeat(Message):
    sequence: int
    memory_free_bytes: int
    progress: tuple[Progress, ...]
    leaving: bool = False
    """The PNode leaves or is drained: it hands over what it hosts and accepts nothing new."""
    unreachable: tuple[PeerId, ...] = ()
    """PNodes for which frames wait, and to which there has been no link for ``link_grace_s``."""
    reasons: tuple[str, ...] = ()
    """Why, in the same order."""
    stopped: bool = False
    """The volunteer has paused the PNode, and it has given up what could not move elsewhere."""
    servings: tuple[ServingState, ...] = ()
    """Heartbeats are also sent when one of them changes."""
    lines: tuple[LineSpeed, ...] = ()
    """To the peers with which it has links. The transport adds them to every twentieth heartbeat."""
    paused: bool = False
    """The volunteer has paused the PNode, so it is also leaving."""
    continuation: tuple[Signed, ...] = ()
    """That of :class:`Orchestrators`, on a new link, when it is new, and now and then."""
    restart: tuple[WorkerRestart, ...] = ()
    """The newest one, for a while after it has happened."""
    inventory: tuple[Inventory, ...] = ()
    """One: on a new link, when it has changed, and every ``home_report_s``."""
    home_problem: str = ""
    """Why the PNode cannot write to its home."""
