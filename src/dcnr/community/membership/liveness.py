"""A timeout failure detector, as a pure function of time: a peer is green, yellow or red (lost)."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from dcnr.base.limits import Limits
from dcnr.protocol.machine import Instant

_SILENCE_FACTOR = 2.0
"""Multiple of a peer's longest recent silence that is tolerated beyond ``red_after_s``: heartbeats wait behind other
bytes."""


class Colour(StrEnum):
    GREEN = "green"
    YELLOW = "yellow"
    RED = "red"
    GONE = "gone"


@dataclass(slots=True, kw_only=True)
class Pulse:
    """Failure detector for one peer: the time of its last message, and since when its link is down (``None`` = it is up)."""

    heard_at: Instant
    down_since: Instant | None = None
    usual_s: float = 0.0
    """Longest recent gap between two messages of the peer, decaying. The failure timeout grows with it, to tolerate slow connections."""

    def heard(self, now: Instant, limits: Limits) -> None:
        """Record a message from the peer, and update the usual gap."""
        silent_s = now - self.heard_at
        if 0 <= silent_s <= self._patience_s(limits):
            # A gap of one second decays in ten. A gap beyond the timeout does not count as usual.
            self.usual_s = max(silent_s, self.usual_s - silent_s / 10)
        self.heard_at = now

    def _patience_s(self, limits: Limits) -> float:
        """Returns the adaptive timeout: how long the peer may be silent."""
        return min(max(limits.red_after_s, _SILENCE_FACTOR * self.usual_s), limits.red_most_s)

    def colour(self, now: Instant, limits: Limits) -> Colour:
        """Returns a peer's liveness: green, yellow (late, or link down) or red (lost: silent for too long, or its link stayed closed)."""
        silent_s = now - self.heard_at
        if silent_s > self._patience_s(limits):
            return Colour.RED
        if self.down_since is not None and now - self.down_since > limits.link_grace_s:
            return Colour.RED
        if self.down_since is not None or silent_s > limits.yellow_after_s:
            return Colour.YELLOW
        return Colour.GREEN

    def deadline(self, limits: Limits) -> Instant:
        """Returns the time just after which the peer counts as lost if no message arrives, for setting a timer."""
        red = self.heard_at + self._patience_s(limits)
        if self.down_since is not None:
            red = min(red, self.down_since + limits.link_grace_s)
        return Instant(red + 0.001)

    def shift(self, gap_s: float, now: Instant) -> None:
        """Discount a pause of ``gap_s`` of this process from the peer's silence, by advancing its timestamps, but not beyond ``now``."""
        self.heard_at = min(Instant(self.heard_at + gap_s), now)
        if self.down_since is not None:
            self.down_since = min(Instant(self.down_since + gap_s), now)
