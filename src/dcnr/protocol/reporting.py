"""What PNodes answer to their orchestrators and report about the sessions that they host."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import Epoch, Instance, PeerId, SessionId, Sha256, VNodeId
from dcnr.protocol.registration import Message, Signed


@dataclass(frozen=True, slots=True, kw_only=True)
class TicketAnswer(Message):
    session: SessionId
    epoch: Epoch
    instance: Instance
    accepted: bool
    reason: str = ""
    missing_bytes: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Withdrawn(Message):
    session: SessionId
    epoch: Epoch
    before: Instance


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskAnswer(Message):
    """The answer to :class:`~dcnr.protocol.messages.OpenMicrobatch`: accepted, or refused with the reason."""

    session: SessionId
    instance: Instance
    step: int
    microbatch: int
    accepted: bool
    reason: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class StaleEpoch(Message):
    session: SessionId
    current: Epoch
    owner: PeerId


@dataclass(frozen=True, slots=True, kw_only=True)
class MetricValue(Message):
    """A value of one of the network's metrics."""

    name: str
    value: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Done(Message):
    """A segment has finished its last task for a microbatch and freed its tensors.

    ``squares``: sums of squares of the activations for the network's ``activation_rms`` metrics.
    """

    session: SessionId
    instance: Instance
    segment: int
    step: int
    microbatch: int
    forward_s: float = 0.0
    """Measured compute seconds, for placement and ``explain``."""
    backward_s: float = 0.0
    squares: tuple[MetricValue, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Loss(Message):
    """The loss of one microbatch at one cost VNode: sum over its valid targets / valid targets of the step, without the cost's weight."""

    session: SessionId
    instance: Instance
    vnode: VNodeId
    step: int
    microbatch: int
    loss: float
    correct: tuple[int, ...] = ()
    """Evaluation with ``Tickets.top_k``: the targets that have the highest score and, if it is above 1, those among the
    ``top_k`` highest. Empty if the cost has no classes, or if the PNode does not count them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StepSummary(Message):
    """A VNode's folded gradient of one step: sum of squares in float64, and whether it is finite."""

    vnode: VNodeId
    grad_sq: float
    finite: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class StepSummaries(Message):
    session: SessionId
    instance: Instance
    step: int
    summaries: tuple[StepSummary, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Updated(Message):
    """VNodes have applied the update of ``step``. Those in ``not_finite`` have non-finite weights, which are never stored.

    ``metrics``: those of gradients and weights that the network names at these VNodes.
    """

    session: SessionId
    instance: Instance
    step: int
    vnodes: tuple[VNodeId, ...]
    not_finite: tuple[VNodeId, ...] = ()
    update_s: float = 0.0
    metrics: tuple[MetricValue, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ReportBatch(Message):
    """Reports of one host that mean the same as one after the other."""

    session: SessionId
    instance: Instance
    losses: tuple[Loss, ...] = ()
    done: tuple[Done, ...] = ()
    summaries: tuple[StepSummaries, ...] = ()
    updated: tuple[Updated, ...] = ()

    def reports(self) -> tuple[Loss | Done | StepSummaries | Updated, ...]:
        return (*self.losses, *self.done, *self.summaries, *self.updated)


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotAnswer(Message):
    session: SessionId
    epoch: Epoch
    step: int
    accepted: bool
    reason: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Stored(Message):
    """The state of a VNode after ``step`` is in the store. Repeated until Committed or Abandoned.

    By an auditor, without ``vnode``: a tensor that has entered ``step`` is in the store."""

    session: SessionId
    instance: Instance
    step: int
    vnode: VNodeId
    sha256: Sha256
    size_bytes: int
    statement: tuple[Signed, ...] = ()
    """In a community: the same, signed (:class:`~dcnr.trust.receipts.StoredState`)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotFailed(Message):
    session: SessionId
    instance: Instance
    step: int
    reason: str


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
class Loaded(Message):
    """A host has loaded its states, which ends a phase of the recovery."""

    session: SessionId
    instance: Instance
    vnodes: tuple[VNodeId, ...]
    local: int
    """Number of states that were loaded from the home's snapshots."""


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
