"""Measures the distance between two sums of the same quantized gradients, which machines of different numeric classes have computed."""

from __future__ import annotations

import math

import numpy as np

from dcnr.community.trust.tolerance import FAR, FLIPS_FORGIVEN, LOGIT_ERROR, SUM_TOLERANCE
from dcnr.pnode.workers.data_parallel.entropy_coding import Array


class SumDistance:
    """Accumulates the L2 distance of two dequantized gradient sums, piece by piece. ``ours`` is the reference, ``theirs`` may be anything."""

    def __init__(self) -> None:
        self._values = self._rows = 0.0
        """Squared distances of the sums' values, and of their rows' norms, from which the next quantization scales are chosen."""
        self._norm = self._terms = 0.0
        """Squared norms of our sum, and of the gradients in it, which may cancel each other."""
        self._units = 0.0
        """Squared distance that rounding would cause if every value of our sum had a relative error of 1 and flipped single units."""
        self._flips = np.zeros(0)
        """The largest squared scales among the values that differ."""

    def add_values(self, ours: Array, theirs: Array, scales: Array) -> None:
        """Adds a piece of the sums' integers, with the quantization scale of each."""
        own, weights = ours.astype(np.float64), np.square(scales, dtype=np.float64)
        apart = theirs - own
        self._values += float(np.square(apart) @ weights)
        self._norm += float(np.square(own) @ weights)
        self._units += float(np.abs(own) @ weights)
        self._flips = np.sort(np.concatenate([self._flips, weights[apart != 0]]))[-FLIPS_FORGIVEN:]

    def add_squares(self, ours: Array, theirs: Array, scales: Array) -> None:
        """Adds a piece of the per-row sums of squares, with the quantization scale of each row."""
        weights = np.square(scales, dtype=np.float64)
        self._terms += float(ours @ weights)
        self._rows += math.inf if (theirs < 0).any() else float(np.square(np.sqrt(theirs) - np.sqrt(ours)) @ weights)

    def in_tolerances(self, loss: float) -> float:
        """Returns the distance as a multiple of the tolerance. That grows at a low mean ``loss``, where gradients are small differences
        between a probability and 1."""
        error = LOGIT_ERROR / max(loss, LOGIT_ERROR)
        allowed = (SUM_TOLERANCE**2 + error**2) * max(self._norm, self._terms) + error * self._units
        apart = max(self._values, self._rows) - float(self._flips.sum())
        if apart <= 0:
            return 0.0
        return min(math.sqrt(apart / allowed), FAR) if allowed else FAR
