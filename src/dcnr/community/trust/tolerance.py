"""Tolerances for comparing honest results of two numeric classes, which round differently."""

from __future__ import annotations

from collections.abc import Sequence
from math import inf, sqrt

from dcnr.model.metrics import is_plain_entropy
from dcnr.model.model import Model, Segment
from dcnr.model.node_type import compute_dtype
from dcnr.model.types import CATALOGUE
from dcnr.protocol.messages.frames import Direction

SKETCH = 32
"""Length of the projection of a tensor difference that auditors report (``Deviation.sketch``). It preserves the norm to about an eighth."""

TOLERANCES = {"float64": 2e-14, "float32": 5e-6, "bfloat16": 0.2}
"""Tolerated relative error by dtype: at least eight times the largest difference between kernels that ``dcnr bench tolerance`` has
measured. In bfloat16 kernels may also round at other places, so this is more than twice the complete rounding error."""
SUMMED = 2048
"""Number of terms in the longest sums with which :data:`TOLERANCES` were measured. The number of layers makes no difference."""


SUM_TOLERANCE = 0.01
"""Tolerated relative distance between two sums of the same quantized gradients in a mixed session, and between their losses. Quantization
magnifies a difference of 5e-6 to about 1e-3, because it flips whole units. TF32 and bfloat16 exceed the tolerance."""
FLIPS_FORGIVEN = 8
"""Number of flipped units, the largest ones, that do not count for the distance of two sums. One can be more than 1 % of a small model."""
LOGIT_ERROR = 4e-6
"""Absolute rounding error of a float32 log-probability. Divided by the loss, it is the relative error of a cross entropy's gradient."""
GPU_MARGIN = 10.0
"""Multiple of the tolerance up to which a GPU's wrong sum may be due to its rounding, so that its PNode is not accused."""
_KINKS = ("relu", "maxpool2d")
"""Node types whose gradients jump, so that the rounding of one activation can change a small sum by any share."""
FAR = 1e9
"""Distance of sums that cannot be compared. JSON has no infinity."""


def loss_distance(ours: Sequence[float], theirs: Sequence[float], *, microbatches: int) -> float:
    """Returns the largest difference between the losses and activation metrics of microbatches, as a multiple of the tolerance. A loss
    is a microbatch's share of the mean of a step with so many ``microbatches``."""
    if len(ours) != len(theirs):
        return FAR
    floor = 10 * LOGIT_ERROR / microbatches
    distances = (abs(one - other) / (SUM_TOLERANCE * abs(one) + floor) for one, other in zip(ours, theirs, strict=True))
    return max((each if each < FAR else FAR for each in distances), default=0.0)


def may_be_rounding(model: Model, *, gpu: bool, reported: float, measured: float) -> bool:
    """Whether a sum of another numeric class may be honest although it exceeds the tolerance, so that it is discarded without an accusation.
    ``reported`` and ``measured``: the distances of its losses and its gradients, as multiples of the tolerance."""
    kinds = {info.node.type for info in model.vnodes.values()}
    jumps = any(kind in _KINKS or CATALOGUE[kind].package for kind in kinds)
    return max(reported, 0.0 if jumps else measured) <= (GPU_MARGIN if gpu else 1)


def why_not_mixed(model: Model) -> str:
    """Returns why honest machines could not keep :data:`SUM_TOLERANCE` with this model; '' = they can."""
    for vnode, info in model.vnodes.items():
        if compute_dtype(info.settings) == "bfloat16":
            return f"VNode {vnode} computes in bf16, whose rounding cannot be told from a wrong result: add --precision float32"
    return ""


def tolerance(model: Model, segment: Segment, direction: Direction, loss: float) -> float:
    """The largest relative error of a tensor that leaves a segment, if the same tensors enter it. It can be infinite.

    ``loss``: the mean loss of the microbatch, if the segment has costs. The gradient of a cross entropy is the difference between a
    probability and 1, so its relative error grows as the loss falls. Other costs may compare numbers of any size, so that nothing is
    known about the error of their gradients.
    """
    infos = [model.vnodes[vnode] for vnode in segment.vnodes]
    specs = [spec for info in infos for spec in (*info.inputs, *info.outputs)]
    weights = [spec for vnode in segment.states for spec in model.vnodes[vnode].parameters if len(spec.shape) > 1]
    lengths = [max(spec.shape, default=1) for spec in specs]
    lengths += [spec.elements // min(spec.shape[:2]) for spec in weights]
    # Rounding errors of a sum grow with the root of its length, at most. In bfloat16 the result is rounded far more than the sum.
    longer = sqrt(max(1.0, max(lengths) / SUMMED))
    # A cost computes in float32 also where it takes and returns bfloat16.
    dtypes = {compute_dtype(info.settings) for info in infos} | {spec.dtype for spec in specs}
    bound = max(TOLERANCES[dtype] * (1.0 if dtype == "bfloat16" else longer) for dtype in dtypes if dtype in TOLERANCES)
    if direction is Direction.FORWARD or not segment.costs:
        return bound
    costs = (model.vnodes[model.definition.costs[index].node_id].node for index in segment.costs)
    return bound / min(loss, 1.0) if loss > 0 and all(map(is_plain_entropy, costs)) else inf
