"""Client requests that create, control, inspect and follow training sessions."""

from __future__ import annotations

from dataclasses import dataclass, field

from dcnr.ids import DatasetId, Epoch, Instance, LogIndex, NetworkId, PeerId, SessionId, Sha256, VNodeId
from dcnr.protocol.messages.auditing import AuditTally, Fault, Unaudited
from dcnr.protocol.messages.base import CallerReader, ForwardedPeer, Message
from dcnr.protocol.messages.hosting import Twin
from dcnr.protocol.messages.references import Location


@dataclass(frozen=True, slots=True, kw_only=True)
class CreateSession(Message):
    network: NetworkId
    dataset: DatasetId
    recipe: bytes
    """Canonical JSON of a :class:`~dcnr.model.recipe.recipe.Recipe`."""
    nonce: str
    """Idempotency key drawn by the client: the same request sent twice creates one session."""
    init_from: str = ""
    """Source of the initial weights: a release, or a checkpoint as ``SESSION[@STEP]``; empty = they follow from the seed."""
    name: str = ""
    """Name of the session, accepted in place of its id."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionCreated(Message):
    session: SessionId


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionQuery(Message):
    """Asks for the status of sessions. ``session`` is a name, an id or a unique prefix of one, or empty for all (newest last)."""

    session: str = ""
    reader: CallerReader = None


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
    """Status of the session: starting, waiting, running, recovering, suspended, stopped, finished or failed."""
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
    """Measured compute times of the segments that have finished a microbatch."""
    owner: PeerId = PeerId("")
    """The orchestrator that owns the session. Only the owner controls it and reports its events."""
    owner_addresses: tuple[str, ...] = ()
    name: str = ""
    validation: str = ""
    """Data of the newest ``evaluated`` event as a JSON object; '' = nothing was evaluated."""
    twins: tuple[Twin, ...] = ()
    """Redundant twins of the hosts in ``placement``; in data-parallel training, the second updater."""
    audits: tuple[AuditTally, ...] = ()
    """Audit counts per PNode; empty without a community."""
    unaudited: tuple[Unaudited, ...] = ()
    faults: tuple[Fault, ...] = ()
    learning_rate: float = 0.0
    """Peak learning rate of the schedule, or that of the steps added last."""
    model_name: str = ""
    """Name under which the model was imported, shown in place of the generated ``network_name``; '' = it was not imported."""
    init_release: str = ""
    """The name of the release with whose weights the session began; '' = none."""
    settled_steps: int = 0
    """Number of the session's steps whose audits are over."""
    distrusted: tuple[PeerId, ...] = ()
    """The PNodes that are distrusted at present, because a trusted one has contradicted them in this session."""
    audience: str = ""
    """Who may take part in an unfinished session, as a value of :class:`~dcnr.community.trust.readers.Audience`; '' without a community."""
    left_out: str = ""
    """Which connected PNodes may not read the session, and what would add them, as a sentence; '' = none."""
    steps_to_replay: int = 0
    """Number of the steps up to ``step`` that a running session has yet to compute again after a rollback."""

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
    """New total number of steps, for ``extend``."""
    learning_rate: float = 0.0
    """Learning rate of the added steps, for ``extend``; 0 = the rate with which the schedule ended."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Controlled(Message):
    session: SessionId
    state: str
    single_copy: bool = False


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
class FollowSession(Message):
    """Subscribes to a session's events: a stream of :class:`EventRecord` with the steps after ``after_step`` and all other events from now
    on. ``step_done`` events are sent once each and in order, across rollbacks. The client drops those that it has seen."""

    session: str
    after_step: int = 0
    evaluations: bool = False
    """Whether all earlier ``evaluated`` events of the session are sent too."""
    reader: CallerReader = None


@dataclass(frozen=True, slots=True, kw_only=True)
class FollowEvents(Message):
    """Reads the orchestrator's event log: a stream of :class:`EventRecord` after number ``after``, then new events if ``follow``."""

    after: int = 0
    follow: bool = False
    reader: CallerReader = None


@dataclass(frozen=True, slots=True, kw_only=True)
class EventRecord(Message):
    sequence: int
    unix_s: float
    kind: str
    session: str
    data: str
    """The event's payload as a JSON object."""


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
    """Asks for all that a client needs to verify or load a session: record, log, manifests, and access tokens."""

    session: str
    reader: CallerReader = None
    caller: ForwardedPeer = ""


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
    """The session's checkpoints that still exist, by ascending step."""
    token: str
    """Access token for the session's objects."""
    rows_token: str
    """Access token for the dataset's examples."""
