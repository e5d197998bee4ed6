"""Keys and values of the answers in progress, by slot."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import torch
from torch import Tensor

BLOCK: Final = 64
"""Positions by which a cache grows. Attention reads whole blocks, so what it computes for a position depends on the position alone."""
_SHIFT: Final = 16
"""Elements between the rows of keys in addition to their length. With a power of two, all rows would share few cache lines."""


class KVCache:
    """``kinds``: (number of attentions, heads of keys and values, size of a head), for all attentions that have the same sizes."""

    def __init__(self, kinds: Sequence[tuple[int, int, int]], slots: int) -> None:
        self._kinds = tuple(kinds)
        self.lengths = [0] * slots
        """Positions that a slot holds."""
        self.keys: list[list[Tensor]] = [[] for _ in range(slots)]
        """Per slot and kind [attentions, heads, size, positions]: transposed, because products read them faster so."""
        self.values: list[list[Tensor]] = [[] for _ in range(slots)]
        """Per slot and kind [attentions, heads, positions, size]."""

    @property
    def position_bytes(self) -> int:
        """Memory of a position."""
        return sum(8 * count * heads * size for count, heads, size in self._kinds)

    def free(self, slot: int) -> None:
        self.lengths[slot] = 0
        self.keys[slot], self.values[slot] = [], []

    def copy(self, source: int, target: int, length: int) -> None:
        """Begin ``target`` anew with the first ``length`` positions of ``source``."""
        assert source != target, "the beginning of a slot is already in it"
        assert length <= self.lengths[source], "only what is there can be copied"
        self.free(target)
        self.extend(target, length)
        self._fill(target, self.keys[source], self.values[source], length)
        self.lengths[target] = length

    def extend(self, slot: int, length: int) -> None:
        """Make room for ``length`` positions. A long cache grows by an eighth, because what it holds is copied."""
        capacity = self.values[slot][0].shape[2] if self.values[slot] else 0
        if length <= capacity:
            return
        new_capacity = -(-max(length, capacity + capacity // 8) // BLOCK) * BLOCK
        keys, values = self.keys[slot], self.values[slot]
        # Zeros, because hidden positions are multiplied by 0, which does not remove infinities.
        self.keys[slot] = [torch.zeros(count, heads, size, new_capacity + _SHIFT) for count, heads, size in self._kinds]
        self.values[slot] = [torch.zeros(count, heads, new_capacity, size) for count, heads, size in self._kinds]
        self._fill(slot, keys, values, self.lengths[slot])

    def _fill(self, slot: int, keys: Sequence[Tensor], values: Sequence[Tensor], length: int) -> None:
        for into, source in zip(self.keys[slot], keys, strict=False):
            into[..., :length] = source[..., :length]
        for into, source in zip(self.values[slot], values, strict=False):
            into[:, :, :length] = source[:, :, :length]
