"""Client requests that create, control, inspect and follow training sessions."""

from __future__ import annotations

from dataclasses import dataclass, field

from dcnr.ids import DatasetId, Epoch, Instance, LogIndex, NetworkId, PeerId, SessionId, Sha256, VNodeId
from dcnr.protocol.auditing import AuditTally, Fault, Unaudited
from dcnr.protocol.base import Message
from dcnr.protocol.hosting import Twin
from dcnr.protocol.references import Location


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
class Controlled(Message):
    session: SessionId
    state: str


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
