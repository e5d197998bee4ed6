"""Measures how often a session loses contributors, and finds those that are too slow to be worth that risk.

A contributor that is lost while it uploads its gradient sum delays the step until another one has computed, uploaded and reduced it. On
slow uplinks that costs more than a slow CPU saves beside fast machines or GPUs.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from dcnr.ids import PeerId
from dcnr.orchestrator.data_parallel.load_balancing import Throughput
from dcnr.protocol.machine import Instant

UPLOADS_LOST = 2.0
"""Delay of a step by one lost gradient sum, in times for its upload."""
KEPT_LEAST = 8
"""Number of fastest contributors that always get microbatches, so that some can take over from a straggler."""
MEMORY_S = 3600.0
"""Time in which the weight of a measurement halves."""


class Churn:
    """The rate at which a session's contributors are lost, as a moving average."""

    def __init__(self, now: Instant) -> None:
        self._losses = self._contributor_s = 0.0
        self._at = now

    def observe(self, now: Instant, contributors: int, *, lost: int = 0) -> None:
        """Records that the session has had so many ``contributors`` since the last call, and has now ``lost`` some."""
        seconds, self._at = now - self._at, now
        weight = 0.5 ** (seconds / MEMORY_S)
        self._losses = weight * self._losses + lost
        self._contributor_s = weight * self._contributor_s + contributors * seconds

    def not_worth_it(
        self, speeds: Mapping[PeerId, Throughput], microbatches: int, is_kept: Callable[[PeerId], bool]
    ) -> set[PeerId]:
        """Returns the slowest contributors, whose expected delay of a step exceeds the time that they would save. It never includes the
        kept or the fastest ones. One loss alone says nothing."""
        if self._losses <= 1 or not self._contributor_s:
            return set()
        per_s, rate = self._losses / self._contributor_s, sum(speed.rate for speed in speeds.values())
        spared = set()
        for peer in sorted(speeds, key=lambda peer: (-speeds[peer].rate, peer))[: KEPT_LEAST - 1 : -1]:
            speed = speeds[peer]
            saved_s = microbatches / (rate - speed.rate) - microbatches / rate
            if per_s * UPLOADS_LOST * speed.upload_s**2 > saved_s and not is_kept(peer):
                spared.add(peer)
                rate -= speed.rate
        return spared
