"""Keeps a PNode's machine from sleeping when :mod:`dcnr.pnode.awake` says so, and finds out in advance whether the system allows that."""

from __future__ import annotations

import asyncio

from dcnr.base.platform import sleep
from dcnr.pnode.activity import Activity
from dcnr.pnode.awake import AwakePolicy, awake_option
from dcnr.pnode.limits import VolunteerLimits

RETRY_S = 60.0
"""Time after which a refused inhibitor is tried again. A login or a new polkit rule may have allowed it since."""


class AwakeKeeper:
    """The sleep inhibitor of a PNode. It is only turned on the event loop's thread, because on Windows it belongs to a thread."""

    def __init__(self) -> None:
        self._policy, self._inhibitor = AwakePolicy(), sleep.SleepInhibitor()
        self._tested_at: float | None = None
        self._refusal = ""
        self.warning = ""
        """Why the volunteer's option has no effect, and the remedy; '' = no reason is known."""

    async def update(self, limits: VolunteerLimits, activity: Activity, now: float, *, on_battery: bool) -> None:
        option = awake_option(limits)
        if not option:
            self._tested_at, self._refusal = None, ""
        elif self._tested_at is None or (self.warning and now - self._tested_at >= RETRY_S):
            self.release()
            self._tested_at, self._refusal = now, await asyncio.to_thread(sleep.refusal)
        awake = self._policy.decide(limits, activity, now, on_battery=on_battery)
        self._inhibitor.turn(awake and not self._refusal)
        problem = self._refusal or self._inhibitor.problem
        self.warning = problem and f"{option} has no effect, because {problem}"

    def release(self) -> None:
        self._inhibitor.turn(False)
