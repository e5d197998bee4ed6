"""Decides when a PNode's training pauses for inference requests."""

from __future__ import annotations

from dcnr.base.limits import Limits
from dcnr.pnode.activity import Activity

_PAUSE_PER_TRAINING = 3.0
"""Seconds of pause that a second of training earns. If requests never cease, training keeps a quarter of the time, and responses take at
most a third longer."""
_TURN_S = 1.0
"""Least time for which training runs after it has been paused for too long. Longer turns would delay single responses by more."""


def may_pause(activity: Activity, *, threads: int, cores: float) -> bool:
    """Whether training gives way to requests. ``threads``: those of training and inference together. A PNode that hands its work over
    has only seconds for that, and so does not pause it."""
    does_both = bool(activity.servings and (activity.hosted or activity.contributes))
    return does_both and threads > cores and not (activity.departing or activity.paused)


class PausePolicy:
    """A token bucket of pause time, which training fills, so that requests cannot starve it."""

    def __init__(self, limits: Limits) -> None:
        self.paused = False
        self._most_s = limits.training_pause_s
        self._balance_s = 0.0

    def update(self, elapsed_s: float, *, allowed: bool, answering: bool) -> None:
        """Decides :attr:`paused`, ``elapsed_s`` after the previous call. ``allowed`` is the result of :func:`may_pause`."""
        if not allowed:
            self.paused, self._balance_s = False, 0.0
        elif self.paused:
            self._balance_s = max(self._balance_s - elapsed_s, 0.0)
            self.paused = answering and self._balance_s > 0
        else:
            self._balance_s = min(self._balance_s + _PAUSE_PER_TRAINING * elapsed_s, self._most_s)
            self.paused = answering and self._balance_s >= _PAUSE_PER_TRAINING * _TURN_S
