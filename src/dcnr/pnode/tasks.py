"""The tasks that a pipeline stage runs on the compute thread, in the given order. They refer to data by handles.

``states`` are handles of VNode states (weights, accumulated gradients, optimizer state). A task only reads them, except :class:`Load`
(creates), :class:`Backward` (accumulates gradients) and :class:`Update` (writes). Every TensorRef and handle in a result counts as one
reference, which the state machine releases with ``Release``.
"""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.community.trust.bounds import TensorMeasure
from dcnr.ids import Sha256, VNodeId
from dcnr.model.model import Model, Segment
from dcnr.model.recipe.recipe import Recipe
from dcnr.protocol.machine import Handle, TensorRef
from dcnr.protocol.messages import Deviation, MetricValue

States = tuple[tuple[VNodeId, Handle], ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Load:
    """Create a VNode's state from a state object or, with ``source`` None, its initial state. Result: :class:`Loaded`.

    The object must contain exactly the tensors that model and recipe require. ``training`` False = weights only.
    """

    model: Model
    recipe: Recipe
    vnode: VNodeId
    source: Handle | None
    training: bool
    begin: bool = False
    """Whether to take only the object's weights, with a fresh optimizer state: the object may come from another session."""
    hashes: bool = False
    """Whether to return the hash that the loaded state would have as a stored object, for the host's receipts."""
    files: tuple[tuple[VNodeId, str], ...] = ()
    """For a frozen VNode of an int8 base, in place of ``source``: the paths in the weight cache of all frozen VNodes of its stage."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Loaded:
    state: Handle
    sha256: Sha256 = Sha256("")
    """Hash that the loaded VNode state has as a stored object, for receipts; '' unless ``Load.hashes`` is set."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Forward:
    """Run a segment's forward pass on one microbatch. Result: :class:`ForwardDone`.

    ``inputs`` are ``segment.in_edges``, then ``segment.inputs``, then the target of each of ``segment.costs``. ``first_row`` is the first
    example's position in the batch, on which dropout masks depend. ``valid_targets``: per loss, counted over the whole step.
    """

    model: Model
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
    """Outputs that an inference request wants, as (node, slot, whether only the last position of axis 1 is needed)."""
    top_k: int = 0
    """The k for an evaluation's top-1 and top-k accuracy counts; 0 = do not count."""
    measured: tuple[TensorRef, ...] = ()
    """Received activations whose norm and direction the anomaly detector needs."""
    spare_bytes: int = 0
    """With an int8 base, the memory beyond the stage's estimate in which this microbatch may keep activations instead of recomputing them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ForwardDone:
    """Result of a forward pass: ``outputs`` per ``segment.out_edges``, and ``results`` per requested output, both with digests.

    ``saved`` is the autograd graph, ``None`` if there is no backward pass. ``losses``: one per ``segment.costs``, unweighted. ``squares``:
    in training, the sum of squares of each activation that a metric of the model names.
    """

    outputs: tuple[TensorRef, ...]
    results: tuple[TensorRef, ...]
    saved: Handle | None
    losses: tuple[float, ...]
    seconds: float
    squares: tuple[MetricValue, ...] = ()
    correct: tuple[tuple[int, ...], ...] = ()
    """Top-1 and top-k hit counts for each of ``segment.costs``, if ``Forward.top_k`` is set."""
    measures: tuple[TensorMeasure, ...] = ()
    """Norm and direction of each received activation in ``Forward.measured``, for the anomaly detector."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Backward:
    """Run a segment's backward pass on one microbatch, with gradient accumulation in ``states``. Result: :class:`BackwardDone`.

    Microbatch 0 starts the sums, one per use of a tied weight. ``grads`` follow ``segment.grads_in``. Takes over the reference of
    ``saved``. If the recipe defers weight gradients, at most those of the last ``max_pending`` microbatches are pending on return.
    """

    model: Model
    segment: Segment
    saved: Handle
    states: States
    grads: tuple[TensorRef, ...]
    step: int
    microbatch: int
    max_pending: int = 0
    measured: tuple[TensorRef, ...] = ()
    """Received gradients whose norm the anomaly detector needs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BackwardDone:
    """Result of a backward pass: one input gradient per ``segment.grads_out``, with digests."""

    grads: tuple[TensorRef, ...]
    seconds: float
    measures: tuple[TensorMeasure, ...] = ()
    """Norm of each received gradient in ``Backward.measured``, for the anomaly detector."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Summarize:
    """Compute each VNode's squared gradient norm for clipping, in float64, over all its uses. Result: :class:`Summarized`."""

    model: Model
    states: States
    step: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Summarized:
    """Result of :class:`Summarize`: (VNode, squared gradient norm, whether it is finite), in the order of ``states``."""

    summaries: tuple[tuple[VNodeId, float, bool], ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Update:
    """Run the optimizer step of each VNode on its accumulated, clipped gradients. Result: :class:`UpdateDone`.

    ``grad_scale`` is the step's global clipping factor. If the recipe clips per VNode it is 1, and is multiplied by each VNode's own.
    """

    model: Model
    recipe: Recipe
    states: States
    step: int
    grad_scale: float
    hashes: bool = False
    """Whether to return the hashes that the new states would have as stored objects."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UpdateDone:
    """Result of an optimizer step: the VNodes whose new weights are not finite, and the values of the model's metrics on this PNode."""

    not_finite: tuple[VNodeId, ...]
    seconds: float
    metrics: tuple[MetricValue, ...] = ()
    hashes: tuple[tuple[VNodeId, Sha256], ...] = ()
    """Hash of each VNode's state object, if ``Update.hashes`` is set."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Snapshot:
    """Take copy-on-write snapshots of the states. Result: :class:`SnapshotDone`, whose handles are passed to ``Keep`` effects."""

    states: States


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotDone:
    copies: States


@dataclass(frozen=True, slots=True, kw_only=True)
class Compare:
    """Measure the deviation of each tensor in ``theirs`` from its counterpart in ``ours``. Result: :class:`CompareDone`."""

    ours: tuple[TensorRef, ...]
    theirs: tuple[TensorRef, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class CompareDone:
    deviations: tuple[Deviation, ...]


def handles_of(result: object) -> tuple[Handle, ...]:
    """Returns all handles in the result of a task."""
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
