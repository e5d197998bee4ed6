"""Client requests for the status of an orchestrator and its PNodes, and for draining a PNode."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import PeerId
from dcnr.protocol.messages.base import Message
from dcnr.protocol.messages.data_parallel import ContributorState
from dcnr.protocol.messages.domains import DomainState
from dcnr.protocol.messages.health import DiskSpace
from dcnr.protocol.messages.heartbeats import MemoryGrant, PackedWeights, ServingState
from dcnr.protocol.messages.registration import CannotReach, Capabilities, Descriptor
from dcnr.protocol.messages.standby import SingleCopy, StandbyState


@dataclass(frozen=True, slots=True, kw_only=True)
class ListNodes(Message):
    pass


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeInfo(Message):
    descriptor: Descriptor
    capabilities: Capabilities
    colour: str
    """Liveness of the PNode: green, yellow, red or gone."""
    silent_s: float
    memory_free_bytes: int
    vnodes: tuple[str, ...]
    """The hosted VNodes as ``session/vnode``."""
    tasks_done: int = 0
    leaving: bool = False
    """Whether the PNode is leaving or drained."""
    unreachable: tuple[CannotReach, ...] = ()
    """PNodes to which this one has recently failed to connect."""
    quarantine: str = ""
    """Why the PNode is quarantined, and so gets no work; '' = it is not."""
    quarantine_s: float = 0.0
    """Remaining duration of the quarantine."""
    operator: str = ""
    """Key of the operator who certifies the PNode as trusted."""
    untrusted: bool = False
    """Whether the PNode is untrusted in its community: no operator certifies it, or it is excluded."""
    person: str = ""
    """Id of the confirmed person who owns the PNode. An untrusted PNode without one is a guest's."""
    excluded: bool = False
    """Whether the community refuses the PNode's connections (``dcnr nodes block``, ``dcnr invite revoke --members``)."""
    servings: tuple[ServingState, ...] = ()
    """The PNode's inference replicas."""
    contributions: tuple[ContributorState, ...] = ()
    """The PNode's status in each running data-parallel session."""
    paused: bool = False
    """Whether the volunteer has paused the PNode. It then counts as gone if it hosted VNodes that could not move elsewhere."""
    upload_bytes_per_s: float = 0.0
    """Uplink speed that placement assumes; 0 = that of a local network."""
    upload_source: str = ""
    """Origin of ``upload_bytes_per_s``: measured, limited or assumed."""
    computed_flops: float = 0.0
    """FLOPs that the PNode has spent on finished steps, as counted by this orchestrator since its start, regardless of audits."""
    idle: str = ""
    """Why unfinished sessions do not use the PNode, as far as that is known."""
    packed: tuple[PackedWeights, ...] = ()
    """The packed int8 weights that are reserved on the PNode."""
    distrust: str = ""
    """Why the PNode gets no inference requests, without being accused; '' = it may get some."""
    distrust_s: float = 0.0
    """Remaining duration of a distrusted PNode's exclusion from inference."""
    kept_bytes: int = 0
    """Memory that is not free, but yields to training: that of splits for speed, and of models that are only kept loaded."""
    responses_reported: int = 0
    """Number of the PNode's responses that clients have reported to this orchestrator since its start."""
    responses_checked: int = 0
    """Number of the reported responses that an auditor has recomputed."""
    responses_wrong: int = 0
    """Number of the checked responses in which the auditor has contradicted this PNode."""
    budget: tuple[MemoryGrant, ...] = ()
    """The division of the PNode's memory."""
    next_turn: str = ""
    """The work that waits for the PNode's memory, and gets it next."""
    disk: DiskSpace | None = None
    """The disk of the PNode's home; ``None`` = it has not reported that."""
    home_problem: str = ""
    """Why the PNode's home cannot be written, or has no room for new work."""
    trusted_until_unix_s: int = 0
    """When the trust in the PNode ends, or has ended; 0 = no operator has certified it."""
    sent_bytes_per_s: float = 0.0
    """The highest rate at which the PNode has sent to another machine, which its uplink carries at least; 0 = none was measured."""
    route_problem: str = ""
    """Why clients cannot reach the PNode, although it is connected; '' = nothing says so."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeList(Message):
    nodes: tuple[NodeInfo, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckFit(Message):
    """Asks whether the connected PNodes have the memory to serve ``model``, or else to train ``session``. The answer is :class:`Fit`."""

    model: str = ""
    session: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Fit(Message):
    """The memory of a model or session, and the obstacles to it. Each names its remedy; '' = there is no such obstacle."""

    least_bytes: int = 0
    refusal: str = ""
    """Why the model does not fit even alone."""
    unaudited: str = ""
    """Why the model only fits on untrusted PNodes that no trusted one could audit."""
    turns: str = ""
    """Why the work does not fit beside ``current``."""
    left_out: tuple[str, ...] = ()
    """For each kind of connected PNodes that may not read a model's weights or all its requests: which they are, and why."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DrainNode(Message):
    """Drains a PNode (``on``), or makes it available again."""

    peer: str
    """Id of the PNode, or a unique prefix of at least four characters."""
    on: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Draining(Message):
    peer: PeerId
    on: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class GetStatus(Message):
    mirrored: str = ""
    """Part of the store (``community``, ``people``, ``current`` or ``work``) that the orchestrator briefly waits to be copied to the mirror
    and the standbys before it answers."""
    peer: PeerId = PeerId("")
    """The calling PNode, if it asks why it is not used."""
    people: bool = False
    """Whether to read the directory of people first. The orchestrator waits briefly for that, and not at all for a stalled store."""
    of_store: bool = False
    """Whether a standby passes the request on to the store's orchestrator."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MirrorState(Message):
    url: str
    behind_s: float
    """Replication lag of the mirror; -1 = it has not been complete since the orchestrator's start."""
    problem: str
    copied_bytes: int
    """Bytes that this orchestrator process has copied to the mirror."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaForecast(Message):
    """The predicted latency of a typical request on a whole replica, or on pipeline stages."""

    pnodes: tuple[PeerId, ...]
    shares: tuple[float, ...]
    """Each PNode's share of the model's layers."""
    first_token_s: float
    response_s: float


@dataclass(frozen=True, slots=True, kw_only=True)
class SplitComparison(Message):
    """An orchestrator's newest decision on splitting a served model for speed."""

    names: tuple[str, ...]
    """The model's name, and the one by which clients follow it."""
    reason: str
    """Why the model is not split for speed; '' = it is."""
    prompt_tokens: int
    completion_tokens: int
    forecasts: tuple[ReplicaForecast, ...]
    """Forecasts for the fastest whole replica and then for the running or best split, as far as there are any."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UnauditedModel(Message):
    """A model that untrusted PNodes serve, and that nothing can audit."""

    name: str
    reason: str
    """The obstacle, and what would help."""

    @property
    def warning(self) -> str:
        return f"Nothing audits the untrusted responses of {self.name!r}: {self.reason}"


@dataclass(frozen=True, slots=True, kw_only=True)
class TooOld(Message):
    """A machine that keeps trying to connect, and is refused for its version."""

    role: str
    """``pnode`` or ``standby``."""
    name: str
    reason: str
    """The refusal, with both versions and the command that upgrades the machine."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Status(Message):
    descriptor: Descriptor
    uptime_s: float
    nodes: int
    sessions_running: int
    sessions: int
    store: str
    resident_bytes: int
    unix_s: float = 0.0
    """The orchestrator's wall clock, only for clients to detect clock skew."""
    others: tuple[str, ...] = ()
    """Addresses of the other living orchestrators on its store."""
    community: str = ""
    """Id of the orchestrator's community; '' = there is none."""
    mirror: tuple[MirrorState, ...] = ()
    """Status of the store's mirror; empty if it has none."""
    idle: str = ""
    """Why sessions do not use the PNode that :class:`GetStatus` names."""
    idle_code: str = ""
    """``no_torch`` if a session does not use that PNode because it lacks torch."""
    group_idle: str = ""
    """Why sessions do not use the group machines of that PNode."""
    features: tuple[str, ...] = ()
    """Entries of ``dcnr.model.recipe.recipe.FEATURES`` that the orchestrator knows. Only clients of 0.6.0 read them."""
    standbys: tuple[StandbyState, ...] = ()
    """The standbys that the charter names. A standby lists itself first."""
    is_standby: bool = False
    """Whether a standby has answered. ``others`` then has the addresses of the store's orchestrators."""
    waits_for: str = ""
    """At a standby that does not reach the store: that store with its addresses, as a phrase that follows "waits for" in messages."""
    splits: tuple[SplitComparison, ...] = ()
    unaudited: tuple[UnauditedModel, ...] = ()
    replica_warnings: tuple[str, ...] = ()
    """For each requested model that has no replica, a failing split, or none that may read documents: the cause, and what would help."""
    domains: tuple[DomainState, ...] = ()
    """The certificates that running gateways have reported. Those of standbys are in ``standbys``."""
    unconfirmed_people: int = 0
    """Number of people who have joined by a link, and wait for a producer's confirmation."""
    expiry_warnings: tuple[str, ...] = ()
    """For the charter and each certificate of an operator that is about to expire or has: when, and the command that renews it."""
    training_warnings: tuple[str, ...] = ()
    """The unchecked steps of the current release."""
    single_copy: SingleCopy | None = None
    """What only the store has; ``None`` = nothing, or this is a standby."""
    set_aside: int = 0
    """Number of decisions that were set aside after a takeover or restore, and wait for a governor."""
    version: str = ""
    """The orchestrator's version of DCNR."""
    disk: DiskSpace | None = None
    """The disk of the store, or of a standby's mirror; ``None`` = it is a bucket, or does not answer."""
    charter_expires_unix_s: int = 0
    """When the charter expires; 0 = never."""
    lacks_organizer: bool = False
    """Whether the community has people, and none of them is an organizer."""
    too_old: tuple[TooOld, ...] = ()
    store_full: bool = False
    """Whether new data is refused for lack of space."""
    keeps_governor_key: bool = False
    """Whether a governor's key is on this server, which it should leave. It is only set for ``GetStatus.people``."""

    @property
    def serving_warnings(self) -> tuple[str, ...]:
        return *(model.warning for model in self.unaudited), *self.replica_warnings
