"""Decides when a GPU gets its memory back from the CPU, if that memory holds only one copy of the weights."""

from __future__ import annotations

import math
from typing import Final

_DOUBLINGS_MOST: Final = 5


class CpuTurn:
    """The CPU's turn, which lasts ``return_s`` after the last request that needs it. That doubles while only such requests arrive."""

    def __init__(self) -> None:
        self._needed_at, self.reason = -math.inf, ""
        self._interruptions = 0
        """How often the GPU was stopped since the last request that suited it."""
        self._drains_until = math.inf

    def extend(self, now: float, reason: str) -> None:
        """Notes that a request needs the CPU now."""
        self._needed_at, self.reason, self._drains_until = now, reason, math.inf

    def count_interruption(self) -> None:
        self._interruptions += 1

    def shorten(self) -> None:
        """Notes that a request suits the GPU."""
        self._interruptions = 0

    def lasts(self, now: float, return_s: float) -> bool:
        doublings = min(max(self._interruptions - 1, 0), _DOUBLINGS_MOST)
        return now <= self._needed_at + return_s * (1 << doublings)

    def may_drain(self, now: float, return_s: float) -> bool:
        """Whether the CPU may go on with responses that suit the GPU, after its turn. With overlapping ones, it would never end."""
        self._drains_until = min(self._drains_until, now + return_s)
        return now < self._drains_until

    def begin(self) -> None:
        """Notes that the GPU has stopped, for whatever reason."""
        self._drains_until = math.inf
