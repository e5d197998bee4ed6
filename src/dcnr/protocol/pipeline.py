"""The steps of pipeline-parallel training: the owner's commands and the hosts' reports. Evaluations and forward passes use them too."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import Epoch, Instance, SessionId, VNodeId
from dcnr.protocol.base import Message
from dcnr.protocol.references import CostTargets, InlineTensor, RowsRef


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
class TaskAnswer(Message):
    """The answer to :class:`~dcnr.protocol.messages.OpenMicrobatch`: accepted, or refused with the reason."""

    session: SessionId
    instance: Instance
    step: int
    microbatch: int
    accepted: bool
    reason: str = ""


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
class StepClose(Message):
    """The clipping factor of a step. It is deterministic, so a new owner sends the same one."""

    session: SessionId
    epoch: Epoch
    instance: Instance
    step: int
    grad_scale: float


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
