"""The steps of pipeline-parallel training: the owner's commands and the hosts' reports. Evaluations and forward passes use them too."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import Epoch, Instance, SessionId, VNodeId
from dcnr.protocol.messages.base import Message
from dcnr.protocol.messages.references import CostTargets, InlineTensor, RowsRef


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenMicrobatch(Message):
    """Starts a microbatch at a host whose segments read inputs or targets from the dataset."""

    session: SessionId
    epoch: Epoch
    instance: Instance
    step: int
    microbatch: int
    rows: tuple[RowsRef, ...]
    """The microbatch's examples: one reference, or none if ``inline`` is given."""
    valid_targets: tuple[CostTargets, ...]
    inline: tuple[InlineTensor, ...] = ()
    done_step: int = 0
    """Newest step that is done at all hosts. Reports up to it need not be repeated."""
    accepted_silently: bool = False
    """Whether the host omits the acknowledgment of this microbatch, and answers only to refuse it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskAnswer(Message):
    """The answer to :class:`OpenMicrobatch`: accepted, or refused with the reason."""

    session: SessionId
    instance: Instance
    step: int
    microbatch: int
    accepted: bool
    reason: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class MetricValue(Message):
    """A value of one of the model's metrics."""

    name: str
    value: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Done(Message):
    """Reports that a segment has finished its last task for a microbatch and freed its tensors. ``squares``: sums of squares of the
    activations, for the model's ``activation_rms`` metrics."""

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
    """Top-1 hits of an evaluation, then top-k hits if ``Tickets.top_k`` > 1. Empty without classes, or if the PNode does not count."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StepSummary(Message):
    """Squared norm (in float64) of a VNode's accumulated gradient of one step, and whether it is finite."""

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
    """Tells hosts a step's gradient clipping factor, so that they can update. It is deterministic, so a new owner sends the same one."""

    session: SessionId
    epoch: Epoch
    instance: Instance
    step: int
    grad_scale: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Updated(Message):
    """Reports that VNodes have applied the optimizer update of ``step``. Those in ``not_finite`` have non-finite weights, which are never
    stored. ``metrics``: the model's gradient and weight metrics at these VNodes."""

    session: SessionId
    instance: Instance
    step: int
    vnodes: tuple[VNodeId, ...]
    not_finite: tuple[VNodeId, ...] = ()
    update_s: float = 0.0
    metrics: tuple[MetricValue, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ReportBatch(Message):
    """Several reports of one host in one message, equivalent to sending them one by one."""

    session: SessionId
    instance: Instance
    losses: tuple[Loss, ...] = ()
    done: tuple[Done, ...] = ()
    summaries: tuple[StepSummaries, ...] = ()
    updated: tuple[Updated, ...] = ()

    def reports(self) -> tuple[Loss | Done | StepSummaries | Updated, ...]:
        return (*self.losses, *self.done, *self.summaries, *self.updated)
