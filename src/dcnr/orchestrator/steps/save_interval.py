"""How often to save: Young's optimal checkpoint interval, from the cost of a save and the failure rate."""

from __future__ import annotations

import math

from dcnr.protocol.machine import Instant


class SaveInterval:
    """Decides when the next save is worth its cost: after sqrt(2 C M), where C is the duration of the last save and M the observed mean
    time between failures (J. W. Young, "A first order approximation to the optimum checkpoint interval", 1974). Before the first failure,
    one per ``prior_s`` is assumed."""

    def __init__(
        self,
        now: Instant,
        *,
        prior_s: float,
        least_s: float,
        cost_factor: float = math.inf,
        urgent_factor: float = math.inf,
    ) -> None:
        """The interval is at least ``least_s``, and at most ``cost_factor`` times the cost of a save. ``urgent_factor`` takes the place of
        ``cost_factor`` for saves that are needed for another purpose than recovery."""
        self._prior_s = prior_s
        self._least_s = least_s
        self._cost_factor = cost_factor
        self._urgent_factor = urgent_factor
        self._began_at = now
        self._losses = 0
        self._next_at = self._urgent_at = Instant(now + least_s)

    def lost(self) -> None:
        """Records a failure after which steps were computed again from the last save."""
        self._losses += 1

    def saved(self, now: Instant, cost_s: float) -> None:
        between_s = (now - self._began_at + self._prior_s) / (self._losses + 1)
        pause_s = math.sqrt(2 * cost_s * between_s)
        if cost_s:
            pause_s = min(pause_s, self._cost_factor * cost_s)
        self._next_at = Instant(now + max(pause_s, self._least_s))
        self._urgent_at = Instant(now + max(self._urgent_factor * cost_s, self._least_s)) if cost_s else self._next_at

    def put_off(self, until: Instant, urgent_until: Instant | None = None) -> None:
        """Postpones the next checkpoint or peer snapshot after a failed one."""
        self._next_at = until
        self._urgent_at = until if urgent_until is None else urgent_until

    def due(self, now: Instant, *, urgent: bool = False) -> bool:
        return now >= (min(self._urgent_at, self._next_at) if urgent else self._next_at)
