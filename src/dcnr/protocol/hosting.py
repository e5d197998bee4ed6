"""Session control between an owner and its hosts: tickets, withdrawal, failover to a twin, and takeover by a new owner."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import Epoch, Instance, NetworkId, PeerId, SessionId, VNodeId
from dcnr.protocol.base import Message, Signed
from dcnr.protocol.references import Location, Neighbour, OutputRef, StateRef


@dataclass(frozen=True, slots=True, kw_only=True)
class Twin(Message):
    """``twin`` computes the same as ``peer``. Both get every tensor, but only ``peer`` sends its own."""

    peer: PeerId
    twin: PeerId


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
class TicketAnswer(Message):
    session: SessionId
    epoch: Epoch
    instance: Instance
    accepted: bool
    reason: str = ""
    missing_bytes: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Loaded(Message):
    """A host has loaded its states, which ends a phase of the recovery."""

    session: SessionId
    instance: Instance
    vnodes: tuple[VNodeId, ...]
    local: int
    """Number of states that were loaded from the home's snapshots."""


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
    """A VNode could not compute, or its inputs could not be read. If the VNode is unknown, ``vnode`` is the segment's first.

    ``cause`` is ``compute``, ``member`` (a machine of the PNode's group is lost), ``hang`` (its worker process hung),
    ``data`` (rows could not be read), ``state`` (a state object could not be read or
    is damaged), ``ticket`` (of a serving set: a receiver has dropped its ticket) or ``divergence`` (same key, other
    digest; ``reason`` names both senders).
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
    """A host or a twin is not needed any more. ``by``: the twin that takes its place and sends what it has held back; empty =
    ``lost`` was a twin."""

    session: SessionId
    epoch: Epoch
    instance: Instance
    lost: PeerId
    by: PeerId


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


@dataclass(frozen=True, slots=True, kw_only=True)
class Adopted(Message):
    """A host's answer to :class:`~dcnr.protocol.messages.Adopt`. Before it, on the same link, the host repeats all reports that the owner may need: losses
    since the newest commit, and everything about steps from ``kept_from`` on. ``instance`` 0 = it hosts nothing."""

    session: SessionId
    epoch: Epoch
    instance: Instance
    versions: tuple[tuple[VNodeId, int], ...] = ()
    """Versions of the host's VNodes that are trained."""
    open_microbatches: tuple[tuple[int, int], ...] = ()
    """The newest (step, microbatch) that was opened here, if there is one. All before it were opened too."""
    snapshot_at: int = 0
    """Step of a planned or stored snapshot without an answer; 0 = none."""
    kept_from: int = 0
    scales: tuple[tuple[int, float], ...] = ()
    """(step, clipping factor) since the newest commit."""
