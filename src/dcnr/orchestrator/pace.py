"""Lets an idle orchestrator skip its regular reads of a store that bills each request. :mod:`~.ownership.leases` sets the pace."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(slots=True)
class Pace:
    idle: bool = False
    """Whether the leases are slow. Every write to the store is then followed by a renewal of its writer's lease."""
    renewals: int = 0
    """Number of lease renewals that this orchestrator has made or seen."""


class Poll:
    """A regular read of the store, for what orchestrators have written."""

    def __init__(self, pace: Pace) -> None:
        self._pace = pace
        self._renewals = -1

    def is_due(self) -> bool:
        """Whether the store may have changed since the last call. The caller must then read it."""
        before, self._renewals = self._renewals, self._pace.renewals
        return not self._pace.idle or before != self._renewals
