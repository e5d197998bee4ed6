"""The messages between peers, as plain dataclasses. ``proto/dcnr/v1`` defines the same in protobuf.

The wire adapter maps each class to the proto message of the same name, field by field. Rules: fields are
only ever added; sequences are tuples; bytes that grow with a network (definitions, records) are JSON.

Fences. A *command* of an orchestrator carries ``(session, epoch)``; a host refuses an epoch lower than the
highest it has accepted. A *frame* between VNodes carries the instances of both ends. A serving session
(``serve-<nonce>``) and an audit (``audit-<nonce>``) have no log: their epoch and instances are 0, and the nonce in the name is the
fence.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from dcnr.ids import (
    DatasetId,
    Epoch,
    Incarnation,
    Instance,
    LogIndex,
    NetworkId,
    PeerId,
    SessionId,
    Sha256,
    VNodeId,
)
from dcnr.machine import TensorRef
from dcnr.protocol.auditing import AuditTally as AuditTally
from dcnr.protocol.auditing import Compare as Compare
from dcnr.protocol.auditing import Compared as Compared
from dcnr.protocol.auditing import Credit as Credit
from dcnr.protocol.auditing import CreditList as CreditList
from dcnr.protocol.auditing import Deviation as Deviation
from dcnr.protocol.auditing import Fault as Fault
from dcnr.protocol.auditing import Feed as Feed
from dcnr.protocol.auditing import KeptTensor as KeptTensor
from dcnr.protocol.auditing import ListCredit as ListCredit
from dcnr.protocol.auditing import Quarantined as Quarantined
from dcnr.protocol.auditing import Receipt as Receipt
from dcnr.protocol.auditing import Settled as Settled
from dcnr.protocol.auditing import Unaudited as Unaudited
from dcnr.protocol.auditing import Unusual as Unusual
from dcnr.protocol.data_parallel import Computed as Computed
from dcnr.protocol.data_parallel import Contribute as Contribute
from dcnr.protocol.data_parallel import Contribution as Contribution
from dcnr.protocol.data_parallel import ContributorState as ContributorState
from dcnr.protocol.data_parallel import Gather as Gather
from dcnr.protocol.data_parallel import Published as Published
from dcnr.protocol.data_parallel import StepContribution as StepContribution
from dcnr.protocol.data_parallel import Sum as Sum
from dcnr.protocol.data_parallel import Weights as Weights
from dcnr.protocol.data_parallel import Work as Work
from dcnr.protocol.frames import Direction as Direction
from dcnr.protocol.frames import FrameStatus as FrameStatus
from dcnr.protocol.gossip import AgedRecord as AgedRecord
from dcnr.protocol.gossip import CompareViews as CompareViews
from dcnr.protocol.gossip import FindPeers as FindPeers
from dcnr.protocol.gossip import PeerRecords as PeerRecords
from dcnr.protocol.gossip import PeerVersion as PeerVersion
from dcnr.protocol.gossip import PeerVersions as PeerVersions
from dcnr.protocol.gossip import Probe as Probe
from dcnr.protocol.gossip import ProbeAnswer as ProbeAnswer
from dcnr.protocol.gossip import WantRecords as WantRecords
from dcnr.protocol.inference import AnswerAudited as AnswerAudited
from dcnr.protocol.inference import Answered as Answered
from dcnr.protocol.inference import AnswerReported as AnswerReported
from dcnr.protocol.inference import Ask as Ask
from dcnr.protocol.inference import AuditAnswer as AuditAnswer
from dcnr.protocol.inference import FollowReplicas as FollowReplicas
from dcnr.protocol.inference import Replica as Replica
from dcnr.protocol.inference import Replicas as Replicas
from dcnr.protocol.inference import ReportAnswer as ReportAnswer
from dcnr.protocol.inference import Sampling as Sampling
from dcnr.protocol.inference import TokenLogprobs as TokenLogprobs
from dcnr.protocol.joining import BlockPeer as BlockPeer
from dcnr.protocol.joining import CharterPublished as CharterPublished
from dcnr.protocol.joining import CommunityNews as CommunityNews
from dcnr.protocol.joining import CreateInvite as CreateInvite
from dcnr.protocol.joining import Introduce as Introduce
from dcnr.protocol.joining import Introduced as Introduced
from dcnr.protocol.joining import InviteCreated as InviteCreated
from dcnr.protocol.joining import InviteInfo as InviteInfo
from dcnr.protocol.joining import InviteList as InviteList
from dcnr.protocol.joining import InviteRevoked as InviteRevoked
from dcnr.protocol.joining import Join as Join
from dcnr.protocol.joining import Joined as Joined
from dcnr.protocol.joining import ListInvites as ListInvites
from dcnr.protocol.joining import PeerBlocked as PeerBlocked
from dcnr.protocol.joining import Proof as Proof
from dcnr.protocol.joining import PublishCharter as PublishCharter
from dcnr.protocol.joining import RevokeInvite as RevokeInvite
from dcnr.protocol.reaching import CannotReach as CannotReach
from dcnr.protocol.reaching import NewAddresses as NewAddresses
from dcnr.protocol.references import CostTargets as CostTargets
from dcnr.protocol.references import Location as Location
from dcnr.protocol.references import Neighbour as Neighbour
from dcnr.protocol.references import RowsRef as RowsRef
from dcnr.protocol.references import StateRef as StateRef
from dcnr.protocol.registration import Capabilities as Capabilities
from dcnr.protocol.registration import Descriptor as Descriptor
from dcnr.protocol.registration import EndedSession as EndedSession
from dcnr.protocol.registration import Heartbeat as Heartbeat
from dcnr.protocol.registration import Inventory as Inventory
from dcnr.protocol.registration import Leave as Leave
from dcnr.protocol.registration import LineSpeed as LineSpeed
from dcnr.protocol.registration import Message as Message
from dcnr.protocol.registration import Orchestrators as Orchestrators
from dcnr.protocol.registration import Progress as Progress
from dcnr.protocol.registration import Register as Register
from dcnr.protocol.registration import Registered as Registered
from dcnr.protocol.registration import ServingState as ServingState
from dcnr.protocol.registration import Signed as Signed
from dcnr.protocol.registration import Unneeded as Unneeded
from dcnr.protocol.registration import WorkerRestart as WorkerRestart
from dcnr.protocol.releases import CreateRelease as CreateRelease
from dcnr.protocol.releases import DeleteRelease as DeleteRelease
from dcnr.protocol.releases import ListReleases as ListReleases
from dcnr.protocol.releases import PrepareRelease as PrepareRelease
from dcnr.protocol.releases import PromoteSession as PromoteSession
from dcnr.protocol.releases import ReleaseDeleted as ReleaseDeleted
from dcnr.protocol.releases import ReleaseEntry as ReleaseEntry
from dcnr.protocol.releases import ReleaseList as ReleaseList
from dcnr.protocol.releases import ReleasePrepared as ReleasePrepared
from dcnr.protocol.releases import ReleaseProgress as ReleaseProgress
from dcnr.protocol.releases import RollBackModel as RollBackModel
from dcnr.protocol.reporting import Adopted as Adopted
from dcnr.protocol.reporting import Done as Done
from dcnr.protocol.reporting import Loaded as Loaded
from dcnr.protocol.reporting import Loss as Loss
from dcnr.protocol.reporting import MetricValue as MetricValue
from dcnr.protocol.reporting import ReportBatch as ReportBatch
from dcnr.protocol.reporting import SnapshotAnswer as SnapshotAnswer
from dcnr.protocol.reporting import SnapshotFailed as SnapshotFailed
from dcnr.protocol.reporting import StaleEpoch as StaleEpoch
from dcnr.protocol.reporting import StepSummaries as StepSummaries
from dcnr.protocol.reporting import StepSummary as StepSummary
from dcnr.protocol.reporting import Stored as Stored
from dcnr.protocol.reporting import TaskAnswer as TaskAnswer
from dcnr.protocol.reporting import TaskFailed as TaskFailed
from dcnr.protocol.reporting import TicketAnswer as TicketAnswer
from dcnr.protocol.reporting import Updated as Updated
from dcnr.protocol.reporting import Withdrawn as Withdrawn
from dcnr.protocol.shards import Addition as Addition
from dcnr.protocol.shards import Exchange as Exchange
from dcnr.protocol.shards import Exchanged as Exchanged
from dcnr.protocol.shards import Outcome as Outcome
from dcnr.protocol.shards import Slice as Slice
from dcnr.protocol.shards import Summand as Summand
from dcnr.protocol.shards import Transfer as Transfer
from dcnr.protocol.trusting import CertificateInfo as CertificateInfo
from dcnr.protocol.trusting import CertificateList as CertificateList
from dcnr.protocol.trusting import Certified as Certified
from dcnr.protocol.trusting import Certify as Certify
from dcnr.protocol.trusting import ListCertificates as ListCertificates
from dcnr.protocol.twins import Replaced as Replaced
from dcnr.protocol.twins import Twin as Twin

# --- commands: orchestrator to PNode -----------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class Tickets(Message):
    """Orders a PNode to host VNodes: one message per host and placement.

    The host drops every older instance of the session, persists its fence, reserves memory for the
    VNodes placed on it, and answers :class:`TicketAnswer`. State is loaded at the first frame.
    """

    session: SessionId
    epoch: Epoch
    owner: PeerId
    instance: Instance
    """Index of the ``Place`` or ``Rollback`` entry; 0 for serving."""
    network: NetworkId
    definition: bytes
    """Canonical JSON of the network."""
    record: bytes
    """Canonical JSON of the session's record (for serving: of the session that was trained)."""
    placement: tuple[Location, ...]
    """All VNodes of the placement in the file's order, not only this host's."""
    neighbours: tuple[Neighbour, ...]
    window: int
    base_step: int
    """Version of the states in ``states``; 0 = init."""
    states: tuple[StateRef, ...]
    """States of this host's VNodes with parameters."""
    serving: bool = False
    trained: SessionId = SessionId("")
    """Serving: the session whose checkpoint this is. An audit: the session of which steps are computed again."""
    results: tuple[OutputRef, ...] = ()
    """Serving: outputs that are sent to the owner as :class:`TensorFrame` with ``edge = -1 - position``."""
    rows: int = 1
    """Rows of a microbatch."""
    time_to_live_s: float = 0.0
    top_k: int = 0
    """Evaluation: count the targets that have the highest score, and those among the ``top_k`` highest; 0 = do not count."""
    authority: tuple[Signed, ...] = ()
    """In a community: the signed header of the ``Acquire`` entry of the epoch. The same in the commands below."""
    receipts: bool = False
    """Sign a receipt for every step, and keep the received tensors until the step is settled."""
    twins: tuple[Twin, ...] = ()
    """PNodes to which the tensors for another one are sent, too."""
    held_back: bool = False
    """This PNode is a twin: it sends no tensors until :class:`Replaced`."""
    compared: bool = False
    """An audit by another numeric class: keep what would be sent, for :class:`Compare`."""
    batched: bool = False
    """The owner takes :class:`ReportBatch`. A :class:`Done` may come late: it knows that a segment is done from those to which that
    has sent gradients."""
    contributed: bool = False
    """This PNode is an updater: it gets sums of gradients (:class:`Gather`) instead of microbatches."""
    shelf_token: str = ""
    """For an updater: gives others access to the objects that it takes and publishes."""
    model_name: str = ""
    """As in :attr:`SessionInfo.model_name`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OutputRef(Message):
    vnode: VNodeId
    slot: int
    last_position: bool = False
    """Only the last position of axis 1 is wanted (generation)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Withdraw(Message):
    """Release every instance of the session that is older than ``before``; the host keeps its fence."""

    session: SessionId
    epoch: Epoch
    before: Instance
    forget_snapshots: bool = False
    """The session has ended: delete local snapshots."""
    authority: tuple[Signed, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ModelPart(Message):
    """A part of a model that is split over several PNodes: these VNodes of the form that is served."""

    host: Neighbour
    vnodes: tuple[VNodeId, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class ServeModel(Message):
    """Orders a PNode to answer questions to a model, as its heartbeats report (:class:`ServingState`). Repeated while it is wanted: a PNode
    ends what no orchestrator has asked for within ``time_to_live_s``, when the running answers are finished."""

    serving: str
    """Digest of what is served. It is the same at all orchestrators, so that they share one process, and its caches."""
    token: str
    """The permission that an :class:`Ask` needs. Those of several orchestrators are valid at the same time, and of each the last two."""
    definition: bytes
    """Canonical JSON of the network."""
    rewrites: tuple[str, ...]
    """With which it was trained: ``states`` are those of its VNodes after them."""
    session: SessionId
    """Whose objects they are."""
    states: tuple[StateRef, ...]
    precision: str
    """Of the weights: ``fp16`` or ``float32``."""
    time_to_live_s: float
    vocabulary: int = 0
    """Number of tokens that the tokenizer has. Others are never drawn. 0 = all that the model has."""
    name: str = ""
    """Of the model, for people."""
    parts: tuple[ModelPart, ...] = ()
    """All of them in their order, if the model is split. The PNode of the first one is asked. Each gets the states that its part needs."""
    positions: int = 0
    """Number of positions that each part caches; 0 = as many as there is memory for."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EndServing(Message):
    """This orchestrator does not need a model there any more. If no other one does, running answers finish, and new ones are refused."""

    serving: str


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenMicrobatch(Message):
    """Start (step, microbatch) at a segment that has inputs or targets by reference."""

    session: SessionId
    epoch: Epoch
    instance: Instance
    step: int
    microbatch: int
    rows: tuple[RowsRef, ...]
    """One reference, or none if ``inline`` is given."""
    valid_targets: tuple[CostTargets, ...]
    inline: tuple[InlineTensor, ...] = ()
    done_step: int = 0
    """All steps up to this one are done everywhere, so their reports need not be repeated."""
    accepted_silently: bool = False
    """Only a refusal is answered. PNodes that do not know this field answer always."""


@dataclass(frozen=True, slots=True, kw_only=True)
class InlineTensor(Message):
    """A small input tensor by value (generation's prefix, explicit tensors). ``data`` is little endian, row-major."""

    column: str
    """The name of the network's input."""
    shape: tuple[int, ...]
    dtype: str
    data: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class StepClose(Message):
    """The clipping factor of a step. It is deterministic, so a new owner sends the same one."""

    session: SessionId
    epoch: Epoch
    instance: Instance
    step: int
    grad_scale: float


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotAt(Message):
    """Keep the state after ``step`` and store it. ``step`` is not yet opened. An auditor also stores what enters the step after it. A
    repetition renews the token."""

    session: SessionId
    epoch: Epoch
    step: int
    token: str
    guard: tuple[Neighbour, ...] = ()
    """Another PNode that also keeps the state; empty = it is uploaded to the store."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Committed(Message):
    """The checkpoint of ``step`` is committed: older snapshots may be deleted."""

    session: SessionId
    epoch: Epoch
    step: int
    manifest: Sha256


@dataclass(frozen=True, slots=True, kw_only=True)
class Guard(Message):
    """Store states of this session for other PNodes, and return them. ``token`` gives access."""

    session: SessionId
    epoch: Epoch
    token: str
    authority: tuple[Signed, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Drain(Message):
    """Hand over what is hosted and accept nothing new (``on``), or become available again."""

    on: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class MoveRefused(Message):
    """Tells a leaving PNode that there is no other place for the session's VNodes, so that it does not wait."""

    session: SessionId
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class HomeCopied(Message):
    """Tells a PNode that another process with its identity was refused, which must run in a copy of its home. ``hostname`` and
    ``addresses`` are those of the other process."""

    hostname: str
    addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Marked(Message):
    """The mark of ``step`` is complete: older states that are not in a commit may be deleted."""

    session: SessionId
    epoch: Epoch
    step: int
    keep: tuple[Sha256, ...] = ()
    """States of the mark that this PNode keeps for others."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Abandoned(Message):
    session: SessionId
    epoch: Epoch
    step: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Adopt(Message):
    """A new owner takes over a running session. The epoch changes, the instances do not. ``acquire`` is its log entry, and
    ``token`` gives access to the session's objects. Repeated on every new link until :class:`Adopted` arrives."""

    session: SessionId
    epoch: Epoch
    owner: PeerId
    acquire: bytes
    token: str = ""
    authority: tuple[Signed, ...] = ()
    batched: bool = False
    """As in :class:`Tickets`."""
    shelf_token: str = ""
    """The same. The previous owner's token stays valid."""


# --- between PNodes ----------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class TensorFrame(Message):
    """A tensor on an edge: activations in its direction, gradients in the opposite one.

    The key (session, source instance, target instance, edge, direction, step, microbatch) is delivered at least
    once and consumed once. The same key with another digest is a divergence.
    """

    session: SessionId
    edge: int
    """Index in the network's edges; negative: a serving result (see ``Tickets.results``)."""
    direction: Direction
    step: int
    microbatch: int
    source_instance: Instance
    target_instance: Instance
    target_incarnation: Incarnation
    tensor: TensorRef


@dataclass(frozen=True, slots=True, kw_only=True)
class FrameAck(Message):
    session: SessionId
    edge: int
    direction: Direction
    step: int
    microbatch: int
    source_instance: Instance
    target_instance: Instance
    status: FrameStatus
    reason: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class PartData(Message):
    """What the process with a part of a model tells that with another one, number ``part``. Only they read it."""

    serving: str
    part: int
    data: bytes


# --- clients -----------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class Refusal(Message):
    """A refusal with its reason. ``kind`` is the error class that the client raises."""

    kind: str
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class CreateNetwork(Message):
    definition: bytes
    """Canonical JSON (``dcnr.model.graph.canonical_json``)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkCreated(Message):
    network: NetworkId


@dataclass(frozen=True, slots=True, kw_only=True)
class ListNetworks(Message):
    pass


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkInfo(Message):
    network: NetworkId
    name: str
    parameters: int
    vnodes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkList(Message):
    networks: tuple[NetworkInfo, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class GetNetwork(Message):
    network: str
    """Id, unique prefix of it, or name."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkDefinition(Message):
    network: NetworkId
    definition: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class CreateSession(Message):
    network: NetworkId
    dataset: DatasetId
    recipe: bytes
    """Canonical JSON of a :class:`~dcnr.session.recipe.Recipe`."""
    nonce: str
    """Drawn by the client: the same request sent twice makes one session."""
    init_from: str = ""
    """``SESSION[@STEP]``: a commit of another session with the initial weights; empty = init(seed)."""
    name: str = ""
    """Accepted in place of the session's id."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionCreated(Message):
    session: SessionId


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionQuery(Message):
    """``session`` is an id, a unique prefix of one, or empty for all (newest last)."""

    session: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class SegmentTime(Message):
    """Measured compute times of a segment under the newest placement: means over ``microbatches``, without transfers."""

    segment: int
    peer: PeerId
    forward_s: float
    backward_s: float
    microbatches: int


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionInfo(Message):
    session: SessionId
    network: NetworkId
    network_name: str
    dataset: DatasetId
    state: str
    """starting, waiting, running, recovering, suspended, stopped, finished, failed."""
    reason: str
    step: int
    steps: int
    loss: float
    committed_step: int
    epoch: Epoch
    created_unix_s: float
    placement: tuple[Location, ...]
    record: bytes = field(repr=False)
    measured: tuple[SegmentTime, ...] = ()
    """Measured times, without segments that have not finished a microbatch."""
    owner: PeerId = PeerId("")
    """The orchestrator that owns the session. Only the owner controls it and reports its events."""
    owner_addresses: tuple[str, ...] = ()
    name: str = ""
    validation: str = ""
    """Data of the newest ``evaluated`` event as a JSON object; '' = nothing was evaluated."""
    twins: tuple[Twin, ...] = ()
    """PNodes that compute the same as those in ``placement``."""
    audits: tuple[AuditTally, ...] = ()
    """By PNode; none without a community."""
    unaudited: tuple[Unaudited, ...] = ()
    faults: tuple[Fault, ...] = ()
    learning_rate: float = 0.0
    """The highest of the schedule, or that of the steps which were added last. 0 = the orchestrator is too old to tell it."""
    model_name: str = ""
    """The name under which the model was imported; '' = it was not imported. People see it in place of ``network_name``, which the import
    generates from family and size."""
    init_release: str = ""
    """The name of the release with whose weights the session began; '' = none."""

    @property
    def shown_model(self) -> str:
        """The name by which people know the session's model."""
        return self.model_name or self.network_name


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionList(Message):
    sessions: tuple[SessionInfo, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class ControlSession(Message):
    session: str
    action: str
    """``stop``, ``suspend``, ``resume``, ``extend`` or ``delete``."""
    steps: int = 0
    """For ``extend``: the new total."""
    learning_rate: float = 0.0
    """For ``extend``: the rate of the added steps; 0 = the one with which the schedule ended."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CollectGarbage(Message):
    """Lists unused objects of a session in the store and, with ``delete``, deletes them."""

    session: str
    delete: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Garbage(Message):
    session: SessionId
    keys: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class RecallStates(Message):
    """Asks PNodes to store states of a session again, if they still have them. The orchestrator passes it on with a ``token``."""

    session: SessionId
    objects: tuple[Sha256, ...]
    token: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Recalling(Message):
    pnodes: int
    """How many were asked."""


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
class ValidateSession(Message):
    """Computes the loss of the newest commit on all held-out rows. It is a streaming call, because it may take long."""

    session: str
    top_k: int = 0
    """The k of the top-k accuracy; 0 = as in the session's own evaluations."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Validated(Message):
    """``rows``: number of held-out rows, of which older orchestrators leave out the last ones if they do not fill a microbatch;
    ``loss``: mean over their valid targets."""

    session: SessionId
    step: int
    loss: float
    rows: int
    top_k: int = 0
    """0 = the accuracy is unknown; 1 = only ``accuracy`` is known."""
    accuracy: float = 0.0
    top_k_accuracy: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Controlled(Message):
    session: SessionId
    state: str


@dataclass(frozen=True, slots=True, kw_only=True)
class FollowSession(Message):
    """Stream of :class:`EventRecord`: StepDone from ``after_step`` + 1 on, and every other event from now on.

    ``step_done`` events are sent once each and in order, across rollbacks. The client drops those that it has seen.
    """

    session: str
    after_step: int = 0
    evaluations: bool = False
    """Also send all earlier ``evaluated`` events of the session. Older orchestrators ignore this."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FollowEvents(Message):
    """Stream of :class:`EventRecord`: the stored events after ``after``, then new ones if ``follow``."""

    after: int = 0
    follow: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class EventRecord(Message):
    sequence: int
    unix_s: float
    kind: str
    session: str
    data: str
    """JSON object."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ListNodes(Message):
    pass


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeInfo(Message):
    descriptor: Descriptor
    capabilities: Capabilities
    colour: str
    """green, yellow, red or gone."""
    silent_s: float
    memory_free_bytes: int
    vnodes: tuple[str, ...]
    """The hosted VNodes as ``session/vnode``."""
    tasks_done: int = 0
    leaving: bool = False
    """The PNode leaves or is drained."""
    unreachable: tuple[CannotReach, ...] = ()
    """PNodes to which it could not connect of late."""
    quarantine: str = ""
    """Why the community gives it no work."""
    quarantine_s: float = 0.0
    """For how much longer."""
    operator: str = ""
    """Key of the operator who certifies it."""
    untrusted: bool = False
    """In a community: no operator certifies it, or it is excluded."""
    excluded: bool = False
    """The community accepts no connection from it: ``dcnr nodes block``, ``dcnr invite revoke --members``."""
    servings: tuple[ServingState, ...] = ()
    """Models for which it answers questions."""
    contributions: tuple[ContributorState, ...] = ()
    """Sessions whose microbatches it could compute."""
    paused: bool = False
    """Its volunteer has paused it. Then it counts as gone if it hosted what could not move elsewhere."""
    upload_bytes_per_s: float = 0.0
    """The speed of its line with which placement counts; 0 = that of a local one."""
    upload_source: str = ""
    """Where that speed is from: measured, limited or assumed."""
    computed_flops: float = 0.0
    """What it has computed for steps that are done, as far as this orchestrator has seen since its start. Nothing of it is validated."""
    idle: str = ""
    """Why unfinished sessions do not use it, as far as that is known."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeList(Message):
    nodes: tuple[NodeInfo, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class GetStatus(Message):
    mirrored: str = ""
    """``community`` or ``work``: first wait for a moment until the mirror has this part of the store."""
    peer: PeerId = PeerId("")
    """A PNode that wants to know why it is not used."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MirrorState(Message):
    url: str
    behind_s: float
    """The mirror has all that the store had so long ago; -1 = it was not complete since the orchestrator's start."""
    problem: str
    copied_bytes: int
    """By this process."""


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
    """The orchestrator's wall clock, so that clients can compare clocks. Nothing is decided by it. 0 = an older orchestrator, which
    does not send it."""
    others: tuple[str, ...] = ()
    """Addresses of the other living orchestrators on its store."""
    community: str = ""
    """Its id; '' = there is none."""
    mirror: tuple[MirrorState, ...] = ()
    """One, if the store has a mirror."""
    idle: str = ""
    """:attr:`NodeInfo.idle` of the PNode that :class:`GetStatus` names."""
    group_idle: str = ""
    """The same for the members of its group."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Locate(Message):
    session: str
    vnode: VNodeId


@dataclass(frozen=True, slots=True, kw_only=True)
class Located(Message):
    peer: PeerId
    addresses: tuple[str, ...]
    instance: Instance
    log_index: LogIndex


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadSession(Message):
    """Everything that a client needs to check or load a session: record, log, manifests, and a token for its objects."""

    session: str


@dataclass(frozen=True, slots=True, kw_only=True)
class CommitInfo(Message):
    step: int
    manifest: Sha256


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionFiles(Message):
    session: SessionId
    record: bytes
    definition: bytes
    entries: tuple[bytes, ...]
    commits: tuple[CommitInfo, ...]
    """Commits that are not dropped, ascending."""
    token: str
    """Token for the session's objects."""
    rows_token: str
    """Token for rows of the dataset."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Generate(Message):
    """Stream of :class:`Generated`. ``target`` is a session, or a network (then its newest session with a commit)."""

    target: str
    prompt: tuple[int, ...]
    max_tokens: int
    temperature: float
    top_p: float
    seed: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Generated(Message):
    """One token; the first record has ``token = -1`` and names the session, step and dataset (for its tokenizer)."""

    token: int
    session: SessionId
    step: int
    dataset: DatasetId


@dataclass(frozen=True, slots=True, kw_only=True)
class Forward(Message):
    """One batch of explicit tensors through a network: stream of :class:`Forwarded`.

    ``target`` is a session, or a network: then its newest session with a commit, else its newest session, else none
    (initial weights of seed 0). Further batches of a request must name the checkpoint of the first answer.
    """

    target: str
    inputs: tuple[InlineTensor, ...]
    """``column`` is the input's name. Shapes begin with the rows."""
    rows: int
    """Largest number of rows in any batch of the request."""
    step: int = -1
    """Step of the checkpoint that answered an earlier batch, 0 = initial weights; -1 = the newest."""
    last: bool = True
    """No further batch follows, so reserved memory can be released."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Forwarded(Message):
    """A piece of an output. Outputs are sent one after the other, each in order. The first record has an empty ``output`` and
    only contains session and step."""

    session: SessionId
    step: int
    output: str = ""
    shape: tuple[int, ...] = ()
    """Shape of the complete output, rows first."""
    dtype: str = ""
    data: bytes = b""
    """Little endian, row-major."""
