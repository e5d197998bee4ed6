"""Estimates the remaining time of a session from the steps that it had done whenever somebody looked."""

from __future__ import annotations

from collections import deque

_LEAST_STEPS = 3
"""Steps after which a session's speed is known well enough."""
_LOOKS_KEPT = 20
"""Looks from which the speed is computed, so that it follows the machines that come and go."""


class TimeLeft:
    """The measured speed of one placement of a session. Another placement may have other machines, so it is measured anew."""

    def __init__(self) -> None:
        self._placement: tuple[str, int] | None = None
        self._looks: deque[tuple[int, float]] = deque(maxlen=_LOOKS_KEPT)
        """The steps that were seen done, each with the time of the first such look."""

    def estimate(self, placement: tuple[str, int], step: int, steps: int, now: float) -> float | None:
        """Notes that ``step`` of ``steps`` is done, and returns the remaining seconds; ``None`` = the speed is not known yet.
        ``placement`` is the session's id with its instance."""
        if placement != self._placement:
            self._placement = placement
            self._looks.clear()
        if not self._looks or step > self._looks[-1][0]:
            self._looks.append((step, now))
        first, begun = self._looks[0]
        return (steps - step) * (now - begun) / (step - first) if step - first >= _LEAST_STEPS else None
