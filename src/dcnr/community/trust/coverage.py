"""Tracks which of a session's steps the ledger has settled, whichever PNodes have computed them."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.protocol.ranges import union

RANGES_MOST = 256
"""Step ranges kept per session. Gaps between them are rare; beyond this number, the oldest steps count as not settled."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Coverage:
    """The settled steps of a session, as sorted and disjoint (first, last) pairs. ``instance``: the newest placement that has any."""

    instance: int = 0
    ranges: tuple[tuple[int, int], ...] = ()

    def with_steps(self, instance: int, first: int, last: int) -> Coverage:
        """Adds settled steps of a placement. A newer placement computes the steps from ``first`` on again, so older ones lose them."""
        if instance < self.instance:
            return self
        kept = self._until(first - 1) if instance > self.instance else self.ranges
        return Coverage(instance=instance, ranges=union((*kept, (first, last)))[-RANGES_MOST:])

    def count(self, *, instance: int, base_step: int) -> int:
        """Number of settled steps that still count in the placement ``instance``, which has started after ``base_step``."""
        ranges = self._until(base_step) if instance > self.instance else self.ranges
        return sum(last - first + 1 for first, last in ranges)

    def _until(self, step: int) -> tuple[tuple[int, int], ...]:
        return tuple((first, min(last, step)) for first, last in self.ranges if first <= step)
