"""The KV cache: attention keys and values in float32, with one contiguous, growing buffer per slot (sequence)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import torch
from torch import Tensor

BLOCK: Final = 64
"""Positions per KV cache block, by which a sequence's cache grows. Attention reads whole blocks, so chunking changes no bit."""
_SHIFT: Final = 16
"""Padding after each row of keys, in elements. With a stride that is a power of two, all rows would share few CPU cache lines."""


class KVCache:
    """The KV cache of one decoder. ``kinds``: (layers, KV heads, head size) for each group of attention layers with equal sizes."""

    def __init__(self, kinds: Sequence[tuple[int, int, int]], slots: int) -> None:
        self._kinds = tuple(kinds)
        self.lengths = [0] * slots
        """Number of tokens whose keys and values each slot (sequence) of the KV cache holds."""
        self.keys: list[list[Tensor]] = [[] for _ in range(slots)]
        """Cached keys by slot and group of layers, [layers, heads, size, positions]: transposed, because matmuls read them faster so."""
        self.values: list[list[Tensor]] = [[] for _ in range(slots)]
        """Cached attention values by slot (sequence) and group of layers with equal sizes, [layers, heads, positions, size]."""

    @property
    def position_bytes(self) -> int:
        """Bytes of keys and values per cached token."""
        return sum(8 * count * heads * size for count, heads, size in self._kinds)

    def free(self, slot: int) -> None:
        self.lengths[slot] = 0
        self.keys[slot], self.values[slot] = [], []

    def copy(self, source: int, target: int, length: int) -> None:
        """Replaces the content of slot ``target`` with the first ``length`` positions of slot ``source``."""
        assert source != target, "the beginning of a slot is already in it"
        assert length <= self.lengths[source], "only what is there can be copied"
        self.free(target)
        self.extend(target, length)
        self._fill(target, self.keys[source], self.values[source], length)
        self.lengths[target] = length

    def extend(self, slot: int, length: int) -> None:
        """Grows a slot to at least ``length`` positions. A long one grows by an eighth, because growing copies its content."""
        capacity = self.values[slot][0].shape[2] if self.values[slot] else 0
        if length <= capacity:
            return
        new_capacity = -(-max(length, capacity + capacity // 8) // BLOCK) * BLOCK
        keys, values = self.keys[slot], self.values[slot]
        # Zeros, because masked positions are multiplied by 0, which does not remove infinities.
        self.keys[slot] = [torch.zeros(count, heads, size, new_capacity + _SHIFT) for count, heads, size in self._kinds]
        self.values[slot] = [torch.zeros(count, heads, new_capacity, size) for count, heads, size in self._kinds]
        self._fill(slot, keys, values, self.lengths[slot])

    def _fill(self, slot: int, keys: Sequence[Tensor], values: Sequence[Tensor], length: int) -> None:
        for into, source in zip(self.keys[slot], keys, strict=False):
            into[..., :length] = source[..., :length]
        for into, source in zip(self.values[slot], values, strict=False):
            into[:, :, :length] = source[:, :, :length]
