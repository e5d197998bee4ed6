"""The heartbeat that a PNode sends to its orchestrators, and the status that it carries."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import Epoch, LogIndex, PeerId, SessionId, Sha256
from dcnr.protocol.base import Message, Signed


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
