"""The messages of a session whose microbatches are computed by any number of PNodes, called contributors.

The PNodes of the placement update the weights: they are the updaters. The owner tells each contributor what to compute
(:class:`Work`), and each tells what it has done (:class:`Contribution`). Both describe a state, so one that is lost or repeated does no
harm. Sums of gradients and changes of the weights travel in slices (:mod:`dcnr.protocol.shards`).
"""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import Epoch, Instance, PeerId, SessionId, VNodeId
from dcnr.protocol.base import Message, Signed
from dcnr.protocol.pipeline import MetricValue
from dcnr.protocol.ranges import Ranges
from dcnr.protocol.references import CostTargets
from dcnr.protocol.shards import Slice, Summand


@dataclass(frozen=True, slots=True, kw_only=True)
class Contribute(Message):
    """Orders a PNode to compute microbatches of a session. Repeated on a new link and after a placement: the newest one counts.
    It ends with a :class:`~dcnr.protocol.messages.Withdraw` of ``instance``."""

    session: SessionId
    epoch: Epoch
    owner: PeerId
    instance: Instance
    """Index of the entry that has placed the updaters."""
    definition: bytes
    """Canonical JSON of the network."""
    record: bytes
    """Canonical JSON of the session's record."""
    updates: bool
    """This PNode is one of the updaters."""
    token: str
    """Gives access to the slices of the session, here and at other PNodes."""
    authority: tuple[Signed, ...] = ()
    model_name: str = ""
    """As in :attr:`~dcnr.protocol.messages.SessionInfo.model_name`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Weights(Message):
    """Objects that lead to a version of the weights."""

    step: int
    """The weights are those after it."""
    version: str
    """The name of the weights: a hash of the step and of their values."""
    before: str
    """The version that the slices change; empty = they have the complete weights."""
    slices: tuple[Slice, ...]

    @property
    def complete(self) -> bool:
        return not self.before


@dataclass(frozen=True, slots=True, kw_only=True)
class Work(Message):
    """What a contributor shall compute. It replaces the one before for the same step. With a delay, two steps are computed at a time."""

    session: SessionId
    epoch: Epoch
    number: int
    """In the epoch. Those with a lower one than the newest are ignored."""
    step: int
    """The step of the microbatches."""
    version: str
    """The weights with which they are computed."""
    weights: tuple[Weights, ...]
    """What leads to the newest ones, in this order: from the version that the PNode has, or from complete weights. Empty if it has them."""
    sum: int
    """The number of the sum to which the gradients are added, from 1 in each step. Those with a lower one get nothing more."""
    compute: Ranges
    """(first, last) of the microbatches that this sum shall have, in this order, with those that it has. What is not named is not
    added, even if it is being computed."""
    repeat: Ranges
    """To compute after them, because another PNode is slow. Each gradient is kept apart until ``compute`` names it."""
    deliver: tuple[int, ...]
    """Numbers of the sums that the updaters shall get. Others with a number below ``sum`` are forgotten, as if their microbatches had never
    been computed."""
    slices: int
    """Number of slices of each sum."""
    valid_targets: tuple[CostTargets, ...]
    """Of the whole step."""
    rows_token: str
    """Gives access to the rows of the dataset."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Computed(Message):
    """A microbatch, whether its gradient was added or is kept apart."""

    microbatch: int
    losses: tuple[float, ...]
    """By cost, in the network's order: as in :class:`~dcnr.protocol.pipeline.Loss`."""
    squares: tuple[float, ...]
    """Sums of squares of the activations, for the network's ``activation_rms`` metrics in their order."""
    finite: bool
    """Whether the gradients are. If not, nothing was added."""
    seconds: float
    """Measured, from its begin to its end."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Sum(Message):
    """A sum of gradients."""

    number: int
    microbatches: Ranges
    """(first, last) of those that it has, ascending."""
    slices: tuple[Slice, ...] = ()
    """Told once when they are written, and again after each :class:`Contribute` and :class:`Work`."""
    receipt: tuple[Signed, ...] = ()
    """In a community, with the slices: a :class:`dcnr.trust.sums.SumReceipt`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StepContribution(Message):
    """What a contributor has done for a step."""

    step: int
    number: int
    """Of the newest :class:`Work` for it: nothing will be added that this does not name. 0 = none has come in this epoch."""
    computed: tuple[Computed, ...]
    """Since the last report; all of the step after each :class:`Contribute` and each :class:`Work` for it."""
    sums: tuple[Sum, ...]
    """All that are still needed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Contribution(Message):
    """What a contributor has done. Sent when it has got :class:`Work`, when it has begun its last microbatch, when a sum is
    written, and otherwise from time to time."""

    session: SessionId
    epoch: Epoch
    instance: Instance
    """Of the newest :class:`Contribute`."""
    number: int
    """Of the newest :class:`Work`; 0 = none has come in this epoch."""
    version: str
    """The newest weights that this PNode has; empty = none."""
    steps: tuple[StepContribution, ...]
    threads: int
    """Number of microbatches that it computes at a time."""
    refusal: str = ""
    """Why it does not contribute."""
    missing_bytes: int = 0
    """Memory that it does not have for it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Gather(Message):
    """Orders an updater to update the weights with these sums, which have each microbatch of ``step`` once in each slice. Repeated on a new link. The
    answer is :class:`Published`, also if the step was done before."""

    session: SessionId
    epoch: Epoch
    instance: Instance
    step: int
    """The step of the base: nothing is updated, only published."""
    summands: tuple[Summand, ...]
    slices: int
    """Number of slices of sums and of what is published."""
    complete: bool
    """Publish complete weights, too. Also asked for a step that is done, and then only answered if it is the newest one."""
    loss: float = 0.0
    """Of the step. A new owner gets it back with :class:`Published`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Published(Message):
    """An updater has the weights after ``step``."""

    session: SessionId
    instance: Instance
    step: int
    version: str
    """Empty if a weight is not finite: then there is nothing to publish."""
    weights: tuple[Weights, ...]
    """The changes of this step, and complete weights if they are there."""
    loss: float = 0.0
    """Of the step, as :class:`Gather` had it."""
    grad_scale: float = 1.0
    """The clipping factor."""
    not_finite: tuple[VNodeId, ...] = ()
    """VNodes with gradients or weights that are not finite."""
    metrics: tuple[MetricValue, ...] = ()
    """Those of gradients and weights that the network names."""
    update_s: float = 0.0
    earlier: str = ""
    """The version that the next step reads. It is another one only with a delay."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ContributorState(Message):
    """What a PNode does for a session whose microbatches any PNode may compute, for people."""

    session: SessionId
    state: str
    """What it does, or why it does nothing."""
    computes: bool
    """It contributes."""
    second_updater: str = ""
    """If this PNode is the session's only updater: what a second one needs, or why the session does not get one."""
