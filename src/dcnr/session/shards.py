"""Into how many slices the sums and updates of a session with contributors are cut, and how many bytes they take on a line."""

from __future__ import annotations

import math
from typing import Final

from dcnr.model.network import Network

SHARDS_MOST: Final = 32
"""Of one sum, one update, or the complete weights."""
_SAVED_BITS: Final = 3.6
"""By how many bits the code of one gradient or change is shorter than ``gradient_bits``, for each value."""
_DOUBLING_BITS: Final = 1.05
"""What each doubling of the microbatches in a sum adds. Both are fitted to a small GPT with a tied embedding, early in its training, when
gradients are alike. Independent ones would add half a bit."""


def trained_values(network: Network) -> int:
    """Number of values in a sum or an update: the elements of all parameters that are trained."""
    trained = (info for vnode, info in network.vnodes.items() if info.trainable and network.uses(vnode))
    return sum(spec.elements for info in trained for spec in info.parameters)


def shard_count(values: int, slice_values: int) -> int:
    """Number of slices with at most ``slice_values`` values each. Large models have larger slices instead of more."""
    return max(min(-(-values // slice_values), SHARDS_MOST), 1)


def sum_bytes(values: int, bits: int, microbatches: int) -> int:
    """Expected size of all slices of a sum of this many microbatches. ``bits``: the ``gradient_bits`` of the recipe."""
    return math.ceil(values * (bits - _SAVED_BITS + _DOUBLING_BITS * math.log2(max(microbatches, 1))) / 8)


def update_bytes(values: int, bits: int) -> int:
    """Expected size of all slices of an update."""
    return math.ceil(values * (bits - _SAVED_BITS) / 8)
