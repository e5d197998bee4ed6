"""Session control between an owner and its hosts: tickets, withdrawal, failover to a twin, and takeover by a new owner."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import Epoch, Instance, NetworkId, PeerId, SessionId, VNodeId
from dcnr.protocol.messages.base import Message, Signed
from dcnr.protocol.messages.references import Location, Neighbour, OutputRef, StateRef


@dataclass(frozen=True, slots=True, kw_only=True)
class Twin(Message):
    """A host and its redundant twin. Both get every tensor and compute the same, but only ``peer`` sends its results."""

    peer: PeerId
    twin: PeerId


@dataclass(frozen=True, slots=True, kw_only=True)
class Tickets(Message):
    """Orders a PNode to host VNodes: one message per host and placement. The host drops every older instance of the session, persists its
    fence, reserves memory for its VNodes, and answers :class:`TicketAnswer`. States are loaded at the first frame."""

    session: SessionId
    epoch: Epoch
    owner: PeerId
    instance: Instance
    """Fencing token of the placement: the index of its ``Place``, ``Rollback`` or ``Move`` log entry; 0 for a read-only placement."""
    network: NetworkId
    definition: bytes
    """Canonical JSON of the model."""
    record: bytes
    """Canonical JSON of the session's record; for a read-only placement, of the session that has trained the weights."""
    placement: tuple[Location, ...]
    """All VNodes of the placement in the file's order, not only this host's."""
    neighbours: tuple[Neighbour, ...]
    window: int
    base_step: int
    """Step after which the ``states`` were saved; 0 = initial weights."""
    states: tuple[StateRef, ...]
    """States of this host's VNodes with parameters."""
    serving: bool = False
    trained: SessionId = SessionId("")
    """The training session whose checkpoint is served, or whose steps an audit recomputes."""
    results: tuple[OutputRef, ...] = ()
    """Model outputs that the hosts of a read-only placement send to the orchestrator, as ``TensorFrame`` with ``edge = -1 - position``."""
    rows: int = 1
    """Examples per microbatch."""
    time_to_live_s: float = 0.0
    top_k: int = 0
    """For an evaluation, count top-1 and top-``top_k`` hits; 0 = do not count."""
    authority: tuple[Signed, ...] = ()
    """Proof of ownership in a community: the signed header of the epoch's ``Acquire`` entry. Other commands carry it too."""
    receipts: bool = False
    """Whether the host signs a receipt for every step, and retains the tensors that it receives for audits, until ``Settled``."""
    twins: tuple[Twin, ...] = ()
    """Twins of other hosts: each gets a copy of the tensors for its host."""
    held_back: bool = False
    """Whether this PNode is a twin, which sends no tensors until :class:`Replaced`."""
    compared: bool = False
    """Whether the PNode audits a host of another numeric class, and so keeps its own output tensors for ``Compare``."""
    batched: bool = False
    """Whether the owner accepts ``ReportBatch``. A ``Done`` may then come late: the owner infers it from the upstream segments."""
    preemptible: bool = False
    """Whether this is an idle audit, which takes only unused memory, and which the PNode drops when other work arrives. It needs
    the feature ``streamed-audits``."""
    contributed: bool = False
    """Whether this PNode is an updater in data-parallel training: it gets gradient sums (``Gather``) instead of microbatches."""
    shelf_token: str = ""
    """Access token for an updater's snapshot store, in which it receives gradient shards and publishes weights."""
    model_name: str = ""
    """Name under which the model was imported; '' = it was not imported."""
    numeric_class: str = ""
    """The numeric class in which an updater computes; '' = its ``contributing_class``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TicketAnswer(Message):
    session: SessionId
    epoch: Epoch
    instance: Instance
    accepted: bool
    reason: str = ""
    reason_code: str = ""
    missing_bytes: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Loaded(Message):
    """Reports that a host has loaded its states, which ends a phase of the recovery."""

    session: SessionId
    instance: Instance
    vnodes: tuple[VNodeId, ...]
    local: int
    """Number of states that were loaded from the home's snapshots."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Withdraw(Message):
    """Orders a host to release the session's placements that are older than ``before``. It goes on refusing older epochs."""

    session: SessionId
    epoch: Epoch
    before: Instance
    forget_snapshots: bool = False
    """Whether the host deletes its local snapshots too, because the session has ended."""
    authority: tuple[Signed, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Withdrawn(Message):
    session: SessionId
    epoch: Epoch
    before: Instance


@dataclass(frozen=True, slots=True, kw_only=True)
class StaleEpoch(Message):
    session: SessionId
    current: Epoch
    owner: PeerId


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskFailed(Message):
    """Reports that a VNode could not compute or read its inputs. If the VNode is unknown, ``vnode`` is the segment's first.

    ``cause`` is ``compute``, ``member`` (a group machine is lost), ``hang`` (the worker process hung), ``data`` (examples could not be
    read), ``state`` (a state object is unreadable or damaged), ``inputs`` (the audited PNode did not give an auditor its tensors),
    ``unreachable`` (an auditor could not connect to it), ``ticket`` (a receiver in a read-only placement has dropped its ticket) or
    ``divergence`` (same frame key, other digest; ``reason`` names both senders).
    """

    session: SessionId
    instance: Instance
    vnode: VNodeId
    step: int
    microbatch: int
    cause: str
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Replaced(Message):
    """Failover: twin ``by`` replaces host ``lost`` and sends the tensors that it has held back. ``by`` is empty if ``lost`` was a twin."""

    session: SessionId
    epoch: Epoch
    instance: Instance
    lost: PeerId
    by: PeerId


@dataclass(frozen=True, slots=True, kw_only=True)
class Adopt(Message):
    """Tells a host that a new owner has taken over the running session: the epoch changes, the instances do not. ``acquire`` is the owner's
    log entry, and ``token`` gives access to the session's objects. Repeated on every new link until :class:`Adopted` arrives."""

    session: SessionId
    epoch: Epoch
    owner: PeerId
    acquire: bytes
    token: str = ""
    authority: tuple[Signed, ...] = ()
    batched: bool = False
    """Whether the new owner accepts ``ReportBatch``, as in :class:`Tickets`."""
    shelf_token: str = ""
    """The new owner's access token for snapshot stores. The previous owner's token stays valid."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Adopted(Message):
    """A host's answer to :class:`Adopt`. Before it, on the same link, the host repeats all reports that the owner may need: losses since
    the newest commit, and everything about steps from ``kept_from`` on. ``instance`` 0 = it hosts nothing."""

    session: SessionId
    epoch: Epoch
    instance: Instance
    versions: tuple[tuple[VNodeId, int], ...] = ()
    """Weight version (the last applied step) of each of the host's trained VNodes."""
    open_microbatches: tuple[tuple[int, int], ...] = ()
    """The newest (step, microbatch) that was opened here, if there is one. All before it were opened too."""
    snapshot_at: int = 0
    """Step of a snapshot that the host has planned or uploaded, and whose outcome no owner has told it yet; 0 = none."""
    kept_from: int = 0
    scales: tuple[tuple[int, float], ...] = ()
    """(step, gradient clipping factor) pairs that the host knows since the newest checkpoint, which the new owner lacks."""
