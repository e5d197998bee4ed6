"""Decides when a PNode keeps its machine from sleeping. :mod:`dcnr.pnode.process.awake` carries that out."""

from __future__ import annotations

import math

from dcnr.pnode.activity import Activity
from dcnr.pnode.limits import VolunteerLimits

AWAKE_S = 60.0
"""Time for which the machine stays awake after the last work or replica, which bridges recoveries and gaps between requests."""


def awake_option(limits: VolunteerLimits) -> str:
    """Returns the option with which the volunteer has asked to keep the machine awake; '' = none."""
    if limits.keep_serving:
        return "--keep-serving"
    return "--keep-awake" if limits.keep_awake else ""


class AwakePolicy:
    """The rules of ``--keep-awake`` and ``--keep-serving``."""

    def __init__(self) -> None:
        self._worked_at = self._hosted_at = -math.inf

    def decide(self, limits: VolunteerLimits, activity: Activity, now: float, *, on_battery: bool) -> bool:
        """Returns whether the machine must stay awake at the monotonic time ``now``. Call it regularly."""
        if activity.working:
            self._worked_at = now
        hosts = any(serving.state != "failed" for serving in activity.servings)
        # Training and outages unload a replica for a while, and nothing would wake the machine afterwards.
        awaits_replica = now - self._hosted_at < AWAKE_S and (activity.working or not activity.linked)
        if hosts or awaits_replica:
            self._hosted_at = now
        if activity.paused and not activity.working:
            return False
        computes = limits.keep_awake and now - self._worked_at < AWAKE_S
        serves = limits.keep_serving and not on_battery and now - self._hosted_at < AWAKE_S
        return computes or serves
