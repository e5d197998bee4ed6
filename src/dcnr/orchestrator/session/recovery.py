"""Times the phases of a session's recovery from a lost PNode."""

from __future__ import annotations

from collections.abc import Callable

from dcnr.orchestrator.effects import Effects
from dcnr.protocol.machine import Instant
from dcnr.protocol.session import events


class RecoveryTimer:
    """Emits the duration of each recovery phase, from the last message of a lost PNode until the interrupted step is done."""

    def __init__(self, effects: Effects, emit: Callable[[events.RecoveryPhase], None]) -> None:
        self._effects = effects
        self._emit = emit
        self._regain_step = 0
        """The step whose completion ends the recovery; 0 = no recovery is in progress."""
        self._since = effects.now

    def begin(self, heard_at: Instant, done_step: int) -> None:
        """Start timing a recovery from ``heard_at``, the last message of the lost PNode. Further losses count as the same recovery."""
        if not self._regain_step:
            self._since, self._regain_step = heard_at, done_step + 1
            self.reached("detected")

    def reached(self, part: str) -> None:
        """Emit the duration of the recovery phase that has just ended, if a recovery is in progress."""
        if self._regain_step:
            took_s, self._since = self._effects.now - self._since, self._effects.now
            self._emit(events.RecoveryPhase(phase=part, ms=round(1000 * took_s, 3)))

    def step_done(self, step: int) -> None:
        if step >= self._regain_step:
            self.reached("regained")
            self.end()

    def end(self) -> None:
        self._regain_step = 0
