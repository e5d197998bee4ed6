"""The deterministic data shuffle: which example ("row") of the dataset is at each position of each batch. No order has to be stored.

Each data epoch is a pseudo-random permutation of 0..N-1: a four-round Feistel network over the next even power of two, with cycle walking
(Black and Rogaway, 2002).
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, replace


def permuted(index: int, total: int, seed: int, data_epoch: int) -> int:
    """Maps ``index`` (0 <= index < total) to an example, by the shuffle of one pass over the dataset (``data_epoch``)."""
    half_bits = max(1, ((total - 1).bit_length() + 1) // 2)
    mask = (1 << half_bits) - 1
    value = index
    while True:
        left, right = value >> half_bits, value & mask
        for turn in range(4):
            word = hashlib.blake2b(f"{seed}/{data_epoch}/{turn}/{right}".encode(), digest_size=8).digest()
            left, right = right, left ^ (int.from_bytes(word, "little") & mask)
        value = (left << half_bits) | right
        if value < total:
            return value


def dataset_row(position: int, total: int, seed: int) -> int:
    """Returns the index of the example at ``position`` = (step - 1) * batch_size + index in the batch, counted across data epochs."""
    data_epoch, index = divmod(position, total)
    return permuted(index, total, seed, data_epoch)


def microbatch_rows(
    *, step: int, microbatch: int, batch_size: int, rows: int, total: int, seed: int
) -> tuple[int, ...]:
    """Returns the dataset indexes of the examples of one microbatch, in their order in the batch."""
    first = (step - 1) * batch_size + microbatch * rows
    return tuple(dataset_row(first + r, total, seed) for r in range(rows))


@dataclass(frozen=True, slots=True, kw_only=True)
class RowOrder:
    """A cursor in the shuffled order of a session's examples. ``position`` counts as in :func:`dataset_row`."""

    total: int
    seed: int
    batch_size: int
    rows: int
    """Examples per microbatch."""
    steps: int
    position: int = 0

    def after(self, step: int, microbatch: int) -> RowOrder:
        """Returns a cursor at the first example after the given microbatch."""
        return replace(self, position=(step - 1) * self.batch_size + (microbatch + 1) * self.rows)

    def following(self, count: int) -> tuple[int, ...]:
        """Returns the dataset indexes of the next examples, at most ``count``."""
        last = min(self.position + count, self.steps * self.batch_size)
        return tuple(dataset_row(position, self.total, self.seed) for position in range(self.position, last))
