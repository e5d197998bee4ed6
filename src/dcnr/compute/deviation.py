"""Measures the rounding differences between two machines' results of the same computation."""

from __future__ import annotations

import math

import numpy as np
import torch
from torch import Tensor

from dcnr.compute.philox import signs
from dcnr.protocol.messages import Deviation
from dcnr.trust.tolerance import SKETCH

_CHUNK = 1 << 20
"""Elements that are converted to float64 at once, which limits the temporary memory. A multiple of ``SKETCH``."""


@np.errstate(invalid="ignore", over="ignore")
def deviation(ours: Tensor, theirs: Tensor) -> Deviation:
    """Returns the relative L2 error of ``theirs``, infinite for unequal integers or non-finite values, and a sketch of the difference.

    The count sketch (Charikar, Chen and Farach-Colton, 2002) adds every element to one of a few sums, with a random sign.
    """
    if theirs.shape != ours.shape:  # With trimmed padding, a PNode may have sent a sequence of another length.
        theirs = torch.full(ours.shape, math.nan)
    sketch = np.zeros(SKETCH)
    norm = difference = 0.0
    finite = True
    left, right = ours.reshape(-1), theirs.reshape(-1)
    draw = signs("deviation")
    for first in range(0, left.numel(), _CHUNK):
        one, other = (part[first : first + _CHUNK].double().numpy() for part in (left, right))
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
    exact = ours.is_floating_point() or difference == 0.0
    known = finite and exact and (norm > 0.0 or difference == 0.0) and math.isfinite(difference)
    return Deviation(
        error=math.sqrt(difference) / scale if known else math.inf, sketch=tuple((sketch / scale).tolist())
    )
