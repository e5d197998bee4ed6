"""What a PNode knows of its own quarantine, or of the distrust that only keeps inference requests from it."""

from __future__ import annotations

from dcnr.pnode.activity import ADVICE
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Effect, Emit, Instant

_NOTICE_JITTER_S = 2.0
"""Latency moves the end of a quarantine by less than this between two notices, which is no change of status."""


class Quarantine:
    """Keeps the newest notice that the community gives this PNode no work ``until`` some time, and reports it once."""

    def __init__(self, out: list[Effect]) -> None:
        self._out = out
        self._notice: m.Quarantined | None = None
        self.until = Instant(0.0)

    def in_force(self, now: Instant) -> m.Quarantined | None:
        return self._notice if now < self.until else None

    def heard(self, now: Instant, notice: m.Quarantined) -> None:
        """Takes a notice. All orchestrators repeat it, with the time left."""
        until, has_ended = Instant(now + notice.seconds), notice.seconds <= 0
        if self._notice is not None and self._notice.reason == notice.reason:
            if has_ended and notice.only_inference:  # The next distrust has the same reason.
                self._notice, self.until = None, Instant(0.0)
            elif has_ended or abs(until - self.until) > _NOTICE_JITTER_S:
                self.until = until
        elif not has_ended:
            self._notice, self.until = notice, until
            advice = {"reason": notice.reason, "seconds": round(notice.seconds), "next": ADVICE}
            self._out.append(Emit(kind="distrusted" if notice.only_inference else "quarantined", data=advice))

    def reconnected(self, now: Instant) -> None:
        """Ends the notice, which may have expired while this machine slept. If not, the orchestrator repeats it."""
        if self._notice is not None:
            self.until = now
