"""The heartbeat that a PNode sends to its orchestrators, and the status that it carries."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import AUDIT, Epoch, LogIndex, NetworkId, PeerId, SessionId, Sha256
from dcnr.model.requests import GpuState
from dcnr.protocol.messages.base import Message, Signed
from dcnr.protocol.messages.health import DiskSpace


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress(Message):
    """The progress of a session's tasks on a PNode."""

    session: SessionId
    epoch: Epoch
    tasks_done: int
    """Number of compute tasks finished since the ticket. It must grow while any microbatch is open."""
    task_age_s: float
    """Age of the running task, 0 when idle."""
    task_usual_s: float
    """Longest time that a task of the running task's kind has taken on this PNode, to detect hangs; 0 = none has finished yet."""
    owner: PeerId = PeerId("")
    """The orchestrator that commands the session."""
    reserved_bytes: int = 0
    """Memory that the session reserves on this PNode, which other orchestrators cannot know otherwise."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServingState(Message):
    """Status and load of one inference replica on a PNode."""

    serving: str
    """Digest of the served model, as in :attr:`~dcnr.protocol.messages.inference.ServeModel.serving`."""
    state: str
    """``loading``, ``ready``, ``ending`` (draining its running requests) or ``failed``."""
    progress: float = 0.0
    """Progress of loading the weights, from 0 to 1."""
    reason: str = ""
    """Why the replica has failed or is ending."""
    reason_code: str = ""
    serving_class: str = ""
    """Replicas of the same serving class generate identical tokens."""
    tokens_per_s: float = 0.0
    """Measured decode speed of a single request."""
    open: int = 0
    """Number of running requests."""
    waiting: int = 0
    """Number of requests that wait for KV cache memory."""
    slots: int = 0
    """Maximum number of concurrent requests (vLLM's ``max_num_seqs``)."""
    reserved_bytes: int = 0
    context: int = 0
    """Longest sequence for which the replica has memory, in tokens; 0 = the model's declared input length."""
    name: str = ""
    """Display name of the model."""
    spare_bytes: int = 0
    """The part of ``reserved_bytes`` that the replica gives up for other work; on a PNode without a budget, only for training on an int8 base."""
    base: str = ""
    """Digest of the base whose replicas share this one's process. The oldest of them reports its memory. '' = it is not shared."""
    preemptible: bool = False
    """Whether the PNode ends the replica if the store's orchestrator needs its memory: only standbys lease it, or it is a split for speed."""
    prefill_per_s: float = 0.0
    """Measured prefill speed of the whole replica, in tokens per second. Pipeline stages after the first report 0 for
    this and the next three fields."""
    prefill_tokens: int = 0
    """Number of prompt tokens that the replica's requests still have to compute."""
    mean_prompt_tokens: int = 0
    """Moving average of the prompt tokens per request that were not in the prefix cache."""
    mean_completion_tokens: int = 0
    """Moving average of the generated tokens per request."""
    gpu: GpuState | None = None
    """The state of the replica on the GPU of a PNode with ``--gpu``. The fields above describe the CPU's speeds, and the load of both."""

    @property
    def is_auditor(self) -> bool:
        """Whether this is a streaming auditor, which is no replica and takes no requests."""
        return self.serving.startswith(AUDIT)


@dataclass(frozen=True, slots=True, kw_only=True)
class PackedWeights(Message):
    """Packed weights of a model that are reserved on a PNode, so that further users of them need no memory for them."""

    user: str
    """The session or replica whose reservation includes the weights."""
    network: NetworkId
    size_bytes: int
    digest: str = ""
    """The :func:`~dcnr.model.shared_base.packed_digest` of the weights."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MemoryGrant(Message):
    """The memory that one piece of work has in a PNode's budget (:mod:`dcnr.model.memory_budget`)."""

    name: str
    priority: str
    least_bytes: int
    """The work's minimum, without ``shared_bytes``."""
    shared_bytes: int
    """Packed weights that the work maps, but that an earlier grant includes."""
    cache_bytes: int
    """KV cache and parsers beyond the minimum, which shrink for other work."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LineSpeed(Message):
    """Measured latency and bandwidth of the connection to a peer."""

    peer: PeerId
    """The peer at the other end of the measured connection; '' = the total over all PNodes to which objects were sent."""
    round_trip_s: float
    """Shortest round-trip time so far."""
    bytes_per_s: float
    """Bandwidth toward the peer; 0 = nothing large was sent yet."""
    saturated: bool = False
    """Whether sending was limited by the connection, so that the measured bandwidth is its capacity. Otherwise it may be much faster."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkerRestart(Message):
    """Reports that a PNode has abandoned a worker process, because it hung or had lost a group machine."""

    number: int
    """Sequence number of the restart, from 1 in each incarnation of the PNode."""
    session: SessionId
    """Session for which the worker process computed; '' = none."""
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Inventory(Message):
    """The files in a PNode's home that are not in use at the moment. :class:`Unneeded` answers it, unless all are needed."""

    sessions: tuple[SessionId, ...]
    """Sessions of which the PNode has states or received tensors."""
    objects: tuple[Sha256, ...]
    """Cached weights for serving, and cached shards of remote tables."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EndedSession(Message):
    session: SessionId
    last: LogIndex
    """Index of the session's newest log entry. A PNode that knows a later one keeps the files, because the session was resumed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Unneeded(Message):
    """Tells a PNode which files of its :class:`Inventory` no running session needs."""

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
    """Whether the PNode is leaving or drained: it hands over its VNodes and accepts no new work."""
    unreachable: tuple[PeerId, ...] = ()
    """PNodes for which frames wait, and to which there has been no link for ``link_grace_s``."""
    reasons: tuple[str, ...] = ()
    """Why this PNode cannot connect to each PNode in ``unreachable``."""
    stopped: bool = False
    """Whether the PNode is paused by its volunteer and has dropped the VNodes that could not move elsewhere."""
    servings: tuple[ServingState, ...] = ()
    """The PNode's inference replicas. A change of one triggers an extra heartbeat."""
    lines: tuple[LineSpeed, ...] = ()
    """Measurements of the connections to linked peers. The transport adds them to every twentieth heartbeat."""
    paused: bool = False
    """Whether the volunteer has paused the PNode, which implies ``leaving``."""
    continuation: tuple[Signed, ...] = ()
    """Signed notice that a mirror has replaced the store, which the PNode relays to its orchestrators: on new links, changes, and
    periodically."""
    restart: tuple[WorkerRestart, ...] = ()
    """The newest restart of a worker process, repeated for a while."""
    inventory: tuple[Inventory, ...] = ()
    """Unused files in the PNode's home (at most one entry): sent on a new link, after a change, and every ``home_report_s``."""
    home_problem: str = ""
    """Why the PNode cannot write to its home."""
    packed: tuple[PackedWeights, ...] = ()
    budget: tuple[MemoryGrant, ...] = ()
    """The division of the PNode's memory."""
    disk: DiskSpace | None = None
    """The disk of the PNode's home: sent on a new link, and after each scan."""
    exiting: bool = False
    """Whether the PNode exits after its handover, also if its VNodes have nowhere to go. It implies ``leaving``."""


def describe_replica(serving: ServingState) -> str:
    """Describes the state of one inference replica or streaming auditor."""
    name = repr(serving.name or serving.serving[:12])
    if serving.is_auditor:
        if serving.state == "failed":
            return f"unable to audit {name}: {serving.reason}"
        idle = "preparing to audit" if serving.state == "loading" else "ready to audit"
        return f"{'auditing' if serving.open else idle} the responses of {name}"
    match serving.state:
        case "ready":
            doing = "serving" if serving.open else "ready for"
            # A whole replica has measured its speed when it is ready.
            detail = f"{serving.tokens_per_s:.0f} tokens/s" if serving.tokens_per_s else "a pipeline stage"
            if serving.gpu is not None:
                return f"{doing} inference requests to {name} {serving.gpu.sentence}"
            return f"{doing} inference requests to {name} ({detail})"
        case "loading":
            return f"loading {name} for inference"
        case "ending":
            return f"finishing the last inference requests to {name}"
        case _:
            return f"unable to serve {name}: {serving.reason}"
