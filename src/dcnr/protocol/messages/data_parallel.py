"""The messages of data-parallel training, in which any number of PNodes, the contributors, compute microbatches.

The PNodes of the placement are the updaters: they run the optimizer. The owner assigns microbatches (:class:`Work`), and each contributor
reports its progress (:class:`Contribution`). Both describe a state, so a lost or repeated message does no harm. Gradient sums and weight
deltas travel in shards (:mod:`dcnr.protocol.messages.shards`).
"""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import Epoch, Instance, PeerId, SessionId, VNodeId
from dcnr.protocol.messages.base import Message, Signed
from dcnr.protocol.messages.pipeline import MetricValue
from dcnr.protocol.messages.references import CostTargets, StateRef
from dcnr.protocol.messages.shards import Slice, Summand
from dcnr.protocol.ranges import Ranges


@dataclass(frozen=True, slots=True, kw_only=True)
class Contribute(Message):
    """Makes a PNode a contributor until a ``Withdraw`` of ``instance``. Repeated on a new link and after a placement; the newest counts."""

    session: SessionId
    epoch: Epoch
    owner: PeerId
    instance: Instance
    """Index of the log entry that has placed the updaters."""
    definition: bytes
    """Canonical JSON of the model."""
    record: bytes
    """Canonical JSON of the session's record."""
    updates: bool
    """Whether this PNode is one of the updaters."""
    token: str
    """Access token for the session's shards, here and at other PNodes."""
    authority: tuple[Signed, ...] = ()
    model_name: str = ""
    """Name under which the model was imported; '' = it was not imported."""
    frozen: tuple[StateRef, ...] = ()
    """The release's objects of the model's frozen VNodes. The PNode answers when it has them."""
    numeric_class: str = ""
    """The numeric class in which the PNode computes; '' = its ``contributing_class``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Weights(Message):
    """The shards that produce one version of the weights: a delta from the previous version, or the complete weights."""

    step: int
    """Step whose update has produced this version."""
    version: str
    """Version hash of the weights: it covers the step and their values."""
    before: str
    """Version hash of the weights to which this delta applies; empty = the shards have the complete weights."""
    slices: tuple[Slice, ...]

    @property
    def complete(self) -> bool:
        return not self.before


@dataclass(frozen=True, slots=True, kw_only=True)
class Work(Message):
    """A contributor's assignment of microbatches for one step, replacing the previous one. With a delay, two steps run at a time."""

    session: SessionId
    epoch: Epoch
    number: int
    """Sequence number of the assignment under this owner's epoch. The contributor ignores one that is lower than the newest."""
    step: int
    version: str
    """Version hash of the weights with which the microbatches are computed."""
    weights: tuple[Weights, ...]
    """Updates that bring the PNode to the newest weights, in order: from its version, or from complete weights. Empty if it has them."""
    sum: int
    """Number of the gradient sum into which the contributor accumulates, from 1 in each step. Sums with lower numbers are closed."""
    compute: Ranges
    """Microbatches that the contributor is to add to its open sum, in order, finished ones included. No other is added, even if running."""
    repeat: Ranges
    """Backup copies of a straggler's microbatches, computed last. Each gradient is kept apart until ``compute`` lists it."""
    deliver: tuple[int, ...]
    """Numbers of the sums to deliver to the updaters. Other closed sums are discarded, as if their microbatches had never run."""
    slices: int
    """Number of shards per gradient sum."""
    valid_targets: tuple[CostTargets, ...]
    """Number of valid targets of the whole step, per cost."""
    rows_token: str
    """Access token for the dataset's examples."""
    gpu: bool = False
    """Whether the microbatches may be computed on the PNode's GPU: only in a mixed session, and never for an audit."""
    gpu_failure: str = ""
    """Why the owner has stopped using the PNode's GPU, which the PNode then ends; '' = it has not."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Computed(Message):
    """Result of one microbatch at a contributor, whether its gradient was added to a sum or is kept apart."""

    microbatch: int
    losses: tuple[float, ...]
    """Loss per cost, in the model's order, as in :class:`~dcnr.protocol.messages.pipeline.Loss`."""
    squares: tuple[float, ...]
    """Sums of squares of the activations, for the model's ``activation_rms`` metrics in their order."""
    finite: bool
    """Whether the gradients are finite. If not, nothing was added."""
    seconds: float
    """Measured duration of the microbatch."""
    gpu: bool = False
    """Whether the GPU has computed the microbatch."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Sum(Message):
    """A contributor's sum of the quantized gradients of some microbatches."""

    number: int
    microbatches: Ranges
    """Microbatches that the sum contains, as ascending (first, last) pairs."""
    slices: tuple[Slice, ...] = ()
    """The sum's shards. Reported once when they are written, and again after each :class:`Contribute` and :class:`Work`."""
    receipt: tuple[Signed, ...] = ()
    """Signed :class:`dcnr.community.trust.sums.SumReceipt`, sent with the shards in a community."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StepContribution(Message):
    """A contributor's progress in one step."""

    step: int
    number: int
    """Sequence number of the contributor's newest :class:`Work` for the step; it adds no microbatch outside that. 0 = none in this epoch."""
    computed: tuple[Computed, ...]
    """The contributor's finished microbatches since its last report; all of the step's after a ``Contribute`` or a ``Work`` for it."""
    sums: tuple[Sum, ...]
    """All gradient sums of the step that are still needed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Contribution(Message):
    """A contributor's progress report: sent on :class:`Work`, when its last microbatch begins and ends, when it has
    loaded weights or written a sum, and periodically."""

    session: SessionId
    epoch: Epoch
    instance: Instance
    """Placement (its log index) named by the newest :class:`Contribute` that the contributor has received."""
    number: int
    """Number of the newest :class:`Work` that the PNode has received; 0 = none has come in this epoch."""
    version: str
    """Version hash of the newest weights that this PNode has; empty = none."""
    steps: tuple[StepContribution, ...]
    threads: int
    """Number of microbatches that the PNode computes concurrently."""
    refusal: str = ""
    """Why the PNode does not contribute; '' = it does."""
    missing_bytes: int = 0
    """Memory that the PNode lacks in order to contribute."""
    gpu_lanes: int = 0
    """Number of microbatches in flight that keep the PNode's GPU busy; 0 = no GPU has passed the session's self-test."""
    gpu_failure: str = ""
    """Why the CPU has taken over from the GPU; '' = it has not."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Gather(Message):
    """Orders an updater to run the optimizer on ``summands``, which cover each microbatch of ``step`` exactly once in each shard. Repeated
    on a new link. The answer is :class:`Published`, even if the step was done before."""

    session: SessionId
    epoch: Epoch
    instance: Instance
    step: int
    """Step whose update the updater is to apply. For the step from which the placement starts, it only publishes the weights."""
    summands: tuple[Summand, ...]
    slices: int
    """Number of shards of each gradient sum and of the published weights."""
    complete: bool
    """Whether the updater publishes complete weights besides the delta. For a finished step, it only answers if that is the newest."""
    loss: float = 0.0
    """Loss of the step. A new owner gets it back with :class:`Published`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Published(Message):
    """Reports that an updater has the weights after ``step``, ready for others to fetch."""

    session: SessionId
    instance: Instance
    step: int
    version: str
    """Version hash of the new weights; empty if a weight is not finite, so that there is nothing to publish."""
    weights: tuple[Weights, ...]
    """The step's weight delta, and the complete weights if they are available."""
    loss: float = 0.0
    """Loss of the step, echoed from :class:`Gather`."""
    grad_scale: float = 1.0
    """The gradient clipping factor."""
    not_finite: tuple[VNodeId, ...] = ()
    """VNodes with gradients or weights that are not finite."""
    metrics: tuple[MetricValue, ...] = ()
    """Values of the model's gradient and weight metrics."""
    update_s: float = 0.0
    earlier: str = ""
    """Version hash of the weights that the next step computes with. It differs from ``version`` only with a delay."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ContributorState(Message):
    """A PNode's status in a data-parallel session, for display."""

    session: SessionId
    state: str
    """What the PNode does in the data-parallel session, or why it is idle, as text for users."""
    computes: bool
    """Whether the PNode computes microbatches."""
    second_updater: str = ""
    """Requirements for a second updater, or why the session gets none. Only set at the session's only updater."""
