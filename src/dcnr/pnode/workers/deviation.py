"""Measures the rounding differences between two machines' results of the same computation."""

from __future__ import annotations

import math

import numpy as np

from dcnr.community.trust.tolerance import SKETCH
from dcnr.compute.training.philox import signs
from dcnr.compute.training.tensors import Tensor, dtype_name, to_array
from dcnr.protocol.messages import Deviation

_CHUNK = 1 << 20
"""Elements that are converted to float64 at once, which limits the temporary memory. A multiple of ``SKETCH``."""


@np.errstate(invalid="ignore", over="ignore")
def deviation(ours: Tensor, theirs: Tensor) -> Deviation:
    """Returns the relative L2 error of ``theirs``, infinite for unequal integers or non-finite values, and a sketch of the difference.

    The count sketch (Charikar, Chen and Farach-Colton, 2002) adds every element to one of a few sums, with a random sign.
    """
    if theirs.shape != ours.shape:  # With trimmed padding, a PNode may have sent a sequence of another length.
        theirs = np.full(ours.shape, math.nan, np.float32)
    sketch = np.zeros(SKETCH)
    norm = difference = 0.0
    finite = True
    left, right = ours.reshape(-1), theirs.reshape(-1)
    draw = signs("deviation")
    for first in range(0, len(left), _CHUNK):
        one, other = (to_array(part[first : first + _CHUNK]).astype(np.float64) for part in (left, right))
        usable = np.isfinite(other)
        if not usable.all():
            finite, other = False, np.where(usable, other, 0.0)
        apart = other - one
        norm += float(one @ one)
        difference += float(apart @ apart)
        padded = np.zeros(-(-len(apart) // SKETCH) * SKETCH)
        padded[: len(apart)] = apart * draw(len(apart))
        sketch += padded.reshape(-1, SKETCH).sum(axis=0)
    scale = math.sqrt(norm) or 1.0
    exact = "float" in dtype_name(ours) or difference == 0.0
    known = finite and exact and (norm > 0.0 or difference == 0.0) and math.isfinite(difference)
    return Deviation(
        error=math.sqrt(difference) / scale if known else math.inf, sketch=tuple((sketch / scale).tolist())
    )
