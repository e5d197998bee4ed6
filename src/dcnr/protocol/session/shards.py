"""The number of shards of gradient sums and weight updates in data-parallel training, and their expected size on the wire."""

from __future__ import annotations

import math
from typing import Final

from dcnr.model.model import Model

SHARDS_MOST: Final = 32
"""Maximum number of shards of one gradient sum, one update, or the complete weights."""
_SAVED_BITS: Final = 3.4
"""Bits per value that compression saves on a quantized gradient or update, compared with the bits of the recipe."""
_SPARSE_BITS: Final = 1.2
"""Bits per value of an update with 4 bits, of which seven values in ten are zero."""
_DOUBLING_BITS: Final = 0.7
"""Bits per value that each doubling of the microbatches in a sum adds; independent gradients would add half a bit. The three
constants are fitted to the entropy coder's sizes over the runs of ``dcnr bench convergence``. LoRA's sums are about half a bit smaller."""


def trained_values(model: Model) -> int:
    """Number of values in a gradient sum or a weight update: the elements of all parameters that are trained."""
    trained = (info for vnode, info in model.vnodes.items() if info.trainable and model.uses(vnode))
    return sum(spec.elements for info in trained for spec in info.parameters)


def shard_count(values: int, shard_values: int) -> int:
    """Returns the number of shards with at most ``shard_values`` values each. Large models have larger shards instead of more."""
    return max(min(-(-values // shard_values), SHARDS_MOST), 1)


def sum_bytes(values: int, bits: int, microbatches: int) -> int:
    """Returns the expected size of all shards of a gradient sum over this many microbatches. ``bits``: the recipe's ``gradient_bits``."""
    return math.ceil(values * (bits - _SAVED_BITS + _DOUBLING_BITS * math.log2(max(microbatches, 1))) / 8)


def shard_bytes_most(values: int, shards: int, microbatches: int) -> int:
    """Returns a size that no honest shard of a gradient sum exceeds: 64 bits per value, its header, and the framing of its blocks."""
    return 8 * -(-values // shards) + 16 * microbatches + (64 << 10)


def exchanged_bytes(values: int) -> int:
    """Estimates the disk space of a contributor: the complete weights in float32, and three times as much for sums and weight updates."""
    return 16 * values


def update_bytes(values: int, bits: int) -> int:
    """Returns the expected size of all shards of a weight update."""
    return math.ceil(values * max(bits - _SAVED_BITS, _SPARSE_BITS) / 8)
