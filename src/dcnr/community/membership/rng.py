"""Seeded random numbers for state machines, which have no randomness of their own."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence


class SeededRandom:
    """A counter-based random number generator: the same seed gives the same numbers."""

    def __init__(self, seed: int) -> None:
        self._seed = seed
        self._count = 0

    def word(self) -> int:
        """Returns 64 random bits."""
        self._count += 1
        return int.from_bytes(hashlib.blake2b(f"{self._seed}/{self._count}".encode(), digest_size=8).digest(), "little")

    def share(self) -> float:
        """Returns a uniform random number in [0, 1)."""
        return self.word() / 2**64

    def sample[T](self, values: Sequence[T], count: int) -> list[T]:
        """At most ``count`` of the values, each at most once, in random order."""
        if len(values) <= count:
            return self.sample_all(values)
        chosen: dict[int, None] = {}
        while len(chosen) < count:
            chosen[self.word() % len(values)] = None
        return [values[index] for index in chosen]

    def sample_all[T](self, values: Sequence[T]) -> list[T]:
        """All values in random order (Fisher and Yates)."""
        shuffled = list(values)
        for last in range(len(shuffled) - 1, 0, -1):
            other = self.word() % (last + 1)
            shuffled[last], shuffled[other] = shuffled[other], shuffled[last]
        return shuffled
