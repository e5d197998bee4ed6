"""The tasks of a compute worker, which refer to data by handles. A worker runs its tasks in the given order.

``states`` are handles of VNode states (weights, running gradient sums, optimizer state). A task reads the states it
names, except :class:`Load` (creates), :class:`Backward` (adds to the gradient sums), :class:`Update` (writes).
Every TensorRef and handle in a result counts as one reference, which the machine releases with ``Release``.
"""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import Sha256, VNodeId
from dcnr.machine import Handle, TensorRef
from dcnr.model.network import Network, Segment
from dcnr.protocol.messages import Deviation, MetricValue
from dcnr.session.recipe import Recipe
from dcnr.trust.bounds import TensorMeasure

States = tuple[tuple[VNodeId, Handle], ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Load:
    """Create a VNode's state from the bytes of a state object or, with ``source`` None, its initial state.

    The bytes must contain exactly the tensors that definition and recipe require.
    ``training`` False = weights only. Result: :class:`Loaded`.
    """

    network: Network
    recipe: Recipe
    vnode: VNodeId
    source: Handle | None
    training: bool
    begin: bool = False
    """Use only the weights of the object, with a new optimizer state: it may be that of another session."""
    hashes: bool = False
    """Hash the state, as it would be stored."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Loaded:
    state: Handle
    sha256: Sha256 = Sha256("")
    """With ``Load.hashes``: of the state object."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Forward:
    """Run a segment's forward on one microbatch. Result: :class:`ForwardDone`.

    ``inputs`` in the order: ``segment.in_edges``, then ``segment.inputs``, then the target of each of
    ``segment.costs`` (left out where ``targets`` is False: serving without costs). ``first_row`` is the position in the batch of
    the first row (dropout masks follow from (seed, VNode, step, row)). ``valid_targets`` per cost, of the whole step.
    """

    network: Network
    recipe: Recipe
    segment: Segment
    states: States
    inputs: tuple[TensorRef, ...]
    valid_targets: tuple[int, ...]
    step: int
    microbatch: int
    first_row: int
    training: bool
    results: tuple[tuple[VNodeId, int, bool], ...] = ()
    """For serving: the requested outputs, as (node, slot, whether only the last position of axis 1 is needed)."""
    top_k: int = 0
    """For evaluation: count the targets that have the highest score, and those among the ``top_k`` highest; 0 = do not."""
    measured: tuple[TensorRef, ...] = ()
    """Inputs whose measures are wanted."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ForwardDone:
    """``outputs``: one per ``segment.out_edges``, with digests; ``results``: the same per requested result.

    ``saved`` is the data for backward, ``None`` if there is no backward. ``losses``: one per ``segment.costs``, unweighted.
    ``squares``: in training, per activation that a metric of the network names, the metric and its sum of squares.
    """

    outputs: tuple[TensorRef, ...]
    results: tuple[TensorRef, ...]
    saved: Handle | None
    losses: tuple[float, ...]
    seconds: float
    squares: tuple[MetricValue, ...] = ()
    correct: tuple[tuple[int, ...], ...] = ()
    """With ``Forward.top_k``: one per ``segment.costs``, see :class:`~dcnr.protocol.messages.Loss`."""
    measures: tuple[TensorMeasure, ...] = ()
    """One per ``Forward.measured``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Backward:
    """Local vector-Jacobian product of a segment. Adds weight gradients to the running sums of ``step`` in
    ``states`` (microbatch 0 sets them), one sum per use of a tied weight. Takes over ``saved``'s count. Result: :class:`BackwardDone`.
    ``grads`` in the order of ``segment.grads_in``. Where the recipe computes weight gradients apart from backward, this
    keeps what they are made of; before it returns, the sums hold those of all but the last ``apart_most`` microbatches.
    """

    network: Network
    segment: Segment
    saved: Handle
    states: States
    grads: tuple[TensorRef, ...]
    step: int
    microbatch: int
    apart_most: int = 0
    measured: tuple[TensorRef, ...] = ()
    """Gradients whose measures are wanted."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BackwardDone:
    """``grads``: one per ``segment.grads_out``, with digests."""

    grads: tuple[TensorRef, ...]
    seconds: float
    measures: tuple[TensorMeasure, ...] = ()
    """One per ``Backward.measured``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Summarize:
    """SessionState the uses of each state (order of ``nodes``) and sum the squares in float64. Result: :class:`Summarized`."""

    network: Network
    states: States
    step: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Summarized:
    """(VNode, sum of squares, finite) in the order of ``states``."""

    summaries: tuple[tuple[VNodeId, float, bool], ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Update:
    """Scale the summed gradients, apply each VNode's optimizer. Result: :class:`UpdateDone`.

    ``grad_scale`` is the step's one factor. Where the recipe clips by VNode it is 1, and is multiplied by each VNode's own.
    """

    network: Network
    recipe: Recipe
    states: States
    step: int
    grad_scale: float
    hashes: bool = False
    """Hash the new states, as they would be stored."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UpdateDone:
    """VNodes whose new weights are not finite, and values of the network's metrics here."""

    not_finite: tuple[VNodeId, ...]
    seconds: float
    metrics: tuple[MetricValue, ...] = ()
    hashes: tuple[tuple[VNodeId, Sha256], ...] = ()
    """With ``Update.hashes``: of the state object of each VNode."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Snapshot:
    """The current states as objects that later updates do not change. Result: :class:`SnapshotDone`; each handle is passed to a
    ``Keep`` effect."""

    states: States


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotDone:
    copies: States


@dataclass(frozen=True, slots=True, kw_only=True)
class Compare:
    """Measure how far each of ``theirs`` is from the one of ``ours`` at the same place. Result: :class:`CompareDone`."""

    ours: tuple[TensorRef, ...]
    theirs: tuple[TensorRef, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class CompareDone:
    deviations: tuple[Deviation, ...]


def handles_of(result: object) -> tuple[Handle, ...]:
    """All handles in a result."""
    match result:
        case Loaded(state=state):
            return (state,)
        case ForwardDone(outputs=outputs, results=results, saved=saved):
            handles = tuple(t.handle for t in (*outputs, *results))
            return handles if saved is None else (*handles, saved)
        case BackwardDone(grads=grads):
            return tuple(t.handle for t in grads)
        case SnapshotDone(copies=copies):
            return tuple(handle for _, handle in copies)
        case _:
            return ()


Task = Load | Forward | Backward | Summarize | Update | Snapshot | Compare


@dataclass(frozen=True, slots=True, kw_only=True)
class KeptObject:
    """The name of a stored snapshot."""

    sha256: Sha256
    size_bytes: int
