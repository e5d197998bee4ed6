"""Tolerances for comparing honest results of two numeric classes, which round differently."""

from __future__ import annotations

from math import inf, sqrt

from dcnr.model.metrics import is_plain_entropy
from dcnr.model.network import Network, Segment
from dcnr.model.node_type import compute_dtype
from dcnr.protocol.frames import Direction

SKETCH = 32
"""Length of the projection of a tensor difference that auditors report (``Deviation.sketch``). It preserves the norm to about an eighth."""

TOLERANCES = {"float64": 2e-14, "float32": 5e-6, "bfloat16": 0.2}
"""Tolerated relative error by dtype: at least eight times the largest difference between kernels that ``dcnr bench tolerance`` has
measured. In bfloat16 kernels may also round at other places, so this is more than twice the complete rounding error."""
SUMMED = 2048
"""Number of terms in the longest sums with which :data:`TOLERANCES` were measured. The number of layers makes no difference."""


def tolerance(network: Network, segment: Segment, direction: Direction, loss: float) -> float:
    """The largest relative error of a tensor that leaves a segment, if the same tensors enter it. It can be infinite.

    ``loss``: the mean loss of the microbatch, if the segment has costs. The gradient of a cross entropy is the difference between a
    probability and 1, so its relative error grows as the loss falls. Other costs may compare numbers of any size, so that nothing is
    known about the error of their gradients.
    """
    infos = [network.vnodes[vnode] for vnode in segment.vnodes]
    specs = [spec for info in infos for spec in (*info.inputs, *info.outputs)]
    weights = [spec for vnode in segment.states for spec in network.vnodes[vnode].parameters if len(spec.shape) > 1]
    lengths = [max(spec.shape, default=1) for spec in specs]
    lengths += [spec.elements // min(spec.shape[:2]) for spec in weights]
    # Rounding errors of a sum grow with the root of its length, at most. In bfloat16 the result is rounded far more than the sum.
    longer = sqrt(max(1.0, max(lengths) / SUMMED))
    # A cost computes in float32 also where it takes and returns bfloat16.
    dtypes = {compute_dtype(info.settings) for info in infos} | {spec.dtype for spec in specs}
    bound = max(TOLERANCES[dtype] * (1.0 if dtype == "bfloat16" else longer) for dtype in dtypes if dtype in TOLERANCES)
    if direction is Direction.FORWARD or not segment.costs:
        return bound
    costs = (network.vnodes[network.definition.costs[index].node_id].node for index in segment.costs)
    return bound / min(loss, 1.0) if loss > 0 and all(map(is_plain_entropy, costs)) else inf
