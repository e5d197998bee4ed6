"""The age of a standby's copy of the store, which bounds how long it serves without the store.

No clock can be trusted alone: the monotonic one stops while the machine sleeps and starts anew with it, and the wall clock can be set. So the
age grows by whichever has advanced more, never decreases, and is saved together with the wall clock.
"""

from __future__ import annotations

import json
import math
from contextlib import suppress

from dcnr.model.graph import json_bytes
from dcnr.protocol.machine import Effect, Instant, Persist

AGE = "copy-age.json"
"""File in a standby's home with the age of its copy."""
_SAVE_S = 30.0
"""Interval at which the age is saved. A crash loses no time unless the wall clock is set back before the next start."""
_STEP_S = 2.0
"""Difference between the two clocks from which the wall clock counts as set."""


class CopyAge:
    """The age of the copy of the store with the id ``store``. ``saved``: the content of :data:`AGE`. Effects are appended to ``out``."""

    def __init__(self, saved: bytes | None, store: str, out: list[Effect]) -> None:
        self._store, self._out = store, out
        self._saved_s, self._saved_unix_s = math.inf, 0.0
        with suppress(ValueError, TypeError, KeyError):
            value = json.loads(saved or b"")
            if value["store"] == store:
                self._saved_s, self._saved_unix_s = float(value["age_s"]), float(value["unix_s"])
        self._saved_at: Instant | None = None
        self._gain_s = 0.0
        """By how much the newest complete copy is younger than the one whose age was saved."""
        self.seconds = self._saved_s
        """The age of the copy; infinite if it was never complete."""
        self.unknown = False
        """Whether the wall clock is earlier than before the restart, so that the time in between is unknown."""
        self._offset_s = math.inf
        """The wall clock minus the monotonic clock, which grows when the machine sleeps."""
        self._woke_at = -math.inf

    def advance(self, now: Instant, unix_s: float) -> None:
        if unix_s - now > self._offset_s + _STEP_S:
            self._woke_at = now
        self._offset_s = unix_s - now
        if self.seconds == math.inf:
            return
        if self._saved_at is None:
            self._saved_at, self.unknown = now, unix_s < self._saved_unix_s - _SAVE_S
        self.unknown &= unix_s < self._saved_unix_s
        running_s, wall_s = now - self._saved_at, unix_s - self._saved_unix_s
        self.seconds = self._saved_s + max(running_s, wall_s) - self._gain_s
        if running_s > _SAVE_S or (abs(wall_s - running_s) > _STEP_S and not self.unknown):
            self._save(now, self._saved_unix_s if self.unknown else unix_s)

    def copied(self, now: Instant, unix_s: float, store: str, age_s: float) -> None:
        """Records a complete copy that is ``age_s`` old. Call :meth:`advance` first."""
        if now - age_s < self._woke_at:  # The monotonic clock has measured that age, so it lacks the sleep.
            return
        gain_s, self.seconds = self.seconds - age_s, min(self.seconds, age_s)
        if gain_s > _SAVE_S or self.unknown:
            self._store, self.seconds, self.unknown = store, age_s, False
            self._save(now, unix_s)
        else:
            self._gain_s += max(gain_s, 0.0)

    def _save(self, now: Instant, unix_s: float) -> None:
        self._saved_s, self._saved_unix_s, self._saved_at, self._gain_s = self.seconds, unix_s, now, 0.0
        data = json_bytes({"store": self._store, "age_s": self.seconds, "unix_s": unix_s})
        self._out.append(Persist(key=AGE, data=data))
