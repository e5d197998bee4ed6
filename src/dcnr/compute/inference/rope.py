"""The cosines and sines of rotary position embeddings (RoPE), with the same bits on every machine.

Math libraries differ in their last bits, so frequencies are computed with ``decimal``, and the angles' functions by a Taylor series.
"""

from __future__ import annotations

import math
from decimal import Context, Decimal, localcontext
from typing import Final, NamedTuple

import numpy as np

from dcnr.compute.kernels.binding import NDArray
from dcnr.model.node_type import LLAMA3_ROTATIONS, YARN_ROTATIONS

_TAU: Final = Decimal(math.tau)
_TERMS: Final = 12
"""Terms of each Taylor series. For angles up to pi, the first one left out is below 1e-11."""
_LEAST_GROWTH = 256
"""Least number of positions that a :class:`RopeTable` computes ahead. A long one grows by an eighth."""


class Rope(NamedTuple):
    """The settings of an attention layer's RoPE. ``size``: the features of a head that it covers, of which the first ``pairs`` rotate."""

    size: int
    theta: float
    scaling: float
    kind: str
    original_len: int
    pairs: int

    def frequencies(self) -> NDArray:
        """The rotations per position of each pair, in float64."""
        with localcontext(Context(prec=30)):
            log_theta, frequencies = Decimal(self.theta).ln(), []
            for index in range(self.pairs):
                frequency = (-2 * index * log_theta / self.size).exp() / _TAU
                fast = min(max(self._ramp(index, frequency, log_theta), Decimal(0)), Decimal(1))
                frequencies.append(float(frequency * (fast + (1 - fast) / Decimal(self.scaling))))
        return np.array(frequencies)

    def _ramp(self, index: int, frequency: Decimal, log_theta: Decimal) -> Decimal:
        """1 or more for a rotation that is not scaled, 0 or less for one that is scaled fully, as in :mod:`dcnr.compute.library`."""
        if self.kind == "linear":
            return Decimal(0)
        if self.kind == "llama3":
            least, most = map(Decimal, LLAMA3_ROTATIONS)
            return (frequency * self.original_len - least) / (most - least)
        last, first = (
            self.size * (self.original_len / (Decimal(count) * _TAU)).ln() / (2 * log_theta) for count in YARN_ROTATIONS
        )
        begin, end = max(math.floor(first), 0), min(math.ceil(last), self.size - 1)
        return 1 - (index - begin) / Decimal(end - begin or "0.001")


def cos_sin(frequencies: NDArray, positions: NDArray) -> NDArray:
    """Returns the cosines and sines of the positions' angles as float32 [positions, 2, frequencies]."""
    whole = positions[:, None] * frequencies
    angle = (whole - np.rint(whole)) * math.tau
    square, cos, sin = angle * angle, np.zeros_like(angle), np.zeros_like(angle)
    for term in reversed(range(_TERMS)):
        cos = 1 / math.factorial(2 * term) - square * cos
        sin = 1 / math.factorial(2 * term + 1) - square * sin
    return np.stack([cos, sin * angle], 1).astype(np.float32)


class RopeTable:
    """The results of :func:`cos_sin` for all positions so far. It grows with the sequences."""

    def __init__(self, rope: Rope) -> None:
        self._frequencies = rope.frequencies()
        self._table = cos_sin(self._frequencies, np.arange(0))

    def __getitem__(self, positions: NDArray) -> NDArray:
        if (last := int(positions.max())) >= len(self._table):
            end = last + 1 + max(_LEAST_GROWTH, last // 8)
            more = cos_sin(self._frequencies, np.arange(len(self._table), end))
            self._table = np.concatenate([self._table, more])
        rows: NDArray = self._table[positions]
        return rows
