"""How long each part of a recovery takes, for followers of a session."""

from __future__ import annotations

from collections.abc import Callable

from dcnr.machine import Instant
from dcnr.orchestrator.effects import Effects
from dcnr.session import events


class RecoveryTimer:
    """Reports how long each part of a recovery takes, from the last sign of life of a lost PNode until the interrupted step is done."""

    def __init__(self, effects: Effects, emit: Callable[[events.RecoveryPhase], None]) -> None:
        self._effects = effects
        self._emit = emit
        self._regain_step = 0
        """0 = no recovery is in progress."""
        self._since = effects.now

    def begin(self, heard_at: Instant, done_step: int) -> None:
        """A PNode is lost, ``heard_at`` for the last time. If others are lost before the end, it is one recovery."""
        if not self._regain_step:
            self._since, self._regain_step = heard_at, done_step + 1
            self.reached("detected")

    def reached(self, part: str) -> None:
        """Report the end of a part, if a recovery is in progress."""
        if self._regain_step:
            took_s, self._since = self._effects.now - self._since, self._effects.now
            self._emit(events.RecoveryPhase(phase=part, ms=round(1000 * took_s, 3)))

    def step_done(self, step: int) -> None:
        if step >= self._regain_step:
            self.reached("regained")
            self.end()

    def end(self) -> None:
        self._regain_step = 0
