"""Applies a volunteer's limits to a running PNode, and keeps its totals. :mod:`dcnr.pnode.limits` decides."""

from __future__ import annotations

import asyncio
import logging
import math
import os
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from dcnr.base.limits import LIMITS
from dcnr.errors import UsageError
from dcnr.pnode.activity import Activity
from dcnr.pnode.limits import Conditions, RestPolicy, VolunteerLimits, over_traffic
from dcnr.pnode.process import settings
from dcnr.pnode.process.awake import AwakeKeeper
from dcnr.pnode.process.options import PNodeOptions
from dcnr.runtime.home import sensors
from dcnr.runtime.home.throttle import Throttle
from dcnr.runtime.home.totals import Totals

if TYPE_CHECKING:
    from dcnr.runtime.transport.grpc.link import BandwidthLimits

logger = logging.getLogger("dcnr.pnode.process.main")

_YIELDING_POLL_S, _POLL_S, _RESTING_POLL_S = 0.2, 1.0, 2.0
"""Interval at which the limits and the machine are checked: by a PNode that works and yields to other programs, by others, and by one that
rests."""
_SAVE_S, _IDLE_SAVE_S = 10.0, 300.0
"""Interval at which the totals are saved, with work and without. A killed PNode loses what it has counted since."""
_ABORT_AFTER_S = LIMITS.pause_patience_s + 0.5
"""Time after the start of a rest at which a data-parallel worker process that is still in a long kernel is killed."""


class LimitedPNode(Protocol):
    """The PNode that a :class:`Limiter` controls."""

    pace: BandwidthLimits
    throttle: Throttle

    def activity(self) -> Activity: ...

    def status(self) -> str:
        """The sentence that says what the PNode does."""

    def disk_bytes(self) -> int: ...

    def rest(self, reason: str) -> None:
        """Pauses the PNode with this status sentence; '' resumes it."""

    def offer(self, limits: VolunteerLimits, *, often_away: bool, relays: bool) -> None:
        """Applies the limits on resources, and tells the orchestrators."""

    def abort_workers(self) -> None: ...


def conditions_of(home: Path, limits: VolunteerLimits, totals: Totals, unix_s: float) -> Conditions:
    """Measures what any process can know of the PNode with this home. It blocks."""
    return Conditions(
        unix_s=unix_s,
        week_minute=sensors.week_minute(unix_s),
        on_battery=(limits.mains_only or limits.keep_serving) and sensors.on_battery(),
        busy=totals.busy,
        month_bytes=totals.month_bytes if totals.month == sensors.month(unix_s) else 0,
        paused=os.path.exists(home / settings.PAUSED),
    )


class Limiter:
    """Reads the limits in a PNode's home and the state of the machine every second, and acts on them. Raises :class:`UsageError`."""

    def __init__(self, pnode: LimitedPNode, options: PNodeOptions) -> None:
        self._pnode, self._options, self._home = pnode, options, options.home
        self._tell: Callable[[str], None] = options.tell or logger.warning
        self.settings: dict[str, Any] = settings.load(self._home)
        self.limits = settings.parse_limits(self.settings)
        self.totals = Totals.load(self._home)
        self.totals.first_unix_s = self.totals.first_unix_s or sensors.unix_s()
        self.totals.doing = self.totals.warning = ""  # The status of the previous start has ended.
        self._policy = RestPolicy(yields=options.yields, rests=self.totals.rests)
        self._load, self._awake = sensors.ProcessorLoad(), AwakeKeeper()
        self._offered: tuple[VolunteerLimits, bool, bool] | None = None
        self._counted = 0.0, 0, 0
        """This process's processor time, sent bytes and received bytes that are in the totals."""
        self._updated_at = time.monotonic()
        self._saved_at = self._worked_at = -math.inf
        self._abort: asyncio.TimerHandle | None = None
        self._settings_problem = ""
        self.throttling = ""
        """Why the PNode computes more slowly than it could, for its status."""

    async def run(self) -> None:
        """Applies the limits until the task is canceled."""
        try:
            while True:
                activity = self._pnode.activity()
                working_s = _YIELDING_POLL_S if self._policy.measures_load(self.limits) else _POLL_S
                await asyncio.sleep(working_s if activity.working else _RESTING_POLL_S if activity.paused else _POLL_S)
                await self.update()
        finally:
            self._awake.release()
            self._count(sensors.unix_s(), 0.0, working=False)
            with suppress(OSError):
                self.totals.save(self._home)

    async def update(self) -> None:
        """Measures the machine once, and acts."""
        pnode, policy, now, unix_s = self._pnode, self._policy, time.monotonic(), sensors.unix_s()
        elapsed_s, self._updated_at = now - self._updated_at, now
        activity = pnode.activity()
        if working := activity.working:
            self._worked_at = now
        processor_time = self._count(unix_s, elapsed_s, working=working)
        conditions = await asyncio.to_thread(self._measure, unix_s, processor_time, pnode.throttle.pids())
        conditions, limits, before = replace(conditions, exceeded=activity.exceeded), self.limits, policy.reason
        policy.update(limits, conditions, elapsed_s)
        if policy.reason != before:
            self._rest(policy.reason, begins=not before)
        offered = limits, policy.often_away(limits, unix_s), not over_traffic(limits, conditions)
        if offered != self._offered:
            self._offered = offered
            pnode.offer(limits, often_away=offered[1], relays=offered[2])
        threads, cores = self._options.threads, os.cpu_count() or 1
        budget = policy.cpu_budget(limits, conditions.load, threads=threads, cores=cores)
        pnode.throttle.limit(budget if working or activity.servings else math.inf)
        self.throttling = policy.throttling(limits, budget / threads, elapsed_s)
        await self._awake.update(limits, activity, now, on_battery=conditions.on_battery)
        await self._record(now, unix_s)

    def _measure(self, unix_s: float, processor_time: tuple[float, float], pids: list[int]) -> Conditions:
        """Reads the settings and the sensors. It blocks."""
        try:
            if (current := settings.load(self._home)) != self.settings:
                self.limits, self.settings = settings.parse_limits(current), current
            self._settings_problem = ""
        except (UsageError, OSError) as error:
            self._settings_problem = f"the limits stay as they were: {error}"
        limits = self.limits
        load = self._load.measure(*processor_time, pids) if self._policy.measures_load(limits) else 0.0
        return replace(conditions_of(self._home, limits, self.totals, unix_s), load=load)

    def _rest(self, reason: str, *, begins: bool) -> None:
        self._pnode.rest(reason)
        if self._abort is not None and not reason:
            self._abort.cancel()
        if begins:
            self._abort = asyncio.get_running_loop().call_later(_ABORT_AFTER_S, self._pnode.abort_workers)

    def _count(self, unix_s: float, elapsed_s: float, *, working: bool) -> tuple[float, float]:
        """Adds what the PNode has given since the last call to the totals. Returns its user and system time."""
        totals, pace, processor_time = self.totals, self._pnode.pace, self._pnode.throttle.processor_time()
        before, counted = self._counted, (sum(processor_time), pace.up.total_bytes, pace.down.total_bytes)
        self._counted = counted
        totals.running_s += elapsed_s
        if working:
            totals.working_s += elapsed_s
        totals.processor_s += counted[0] - before[0]
        totals.add_traffic(sensors.month(unix_s), counted[1] - before[1], counted[2] - before[2])
        return processor_time

    async def _record(self, now: float, unix_s: float) -> None:
        """Saves the totals when the status has changed, or when it is due."""
        totals, doing = self.totals, self._pnode.status()
        warning = self._settings_problem or self._awake.warning
        if warning not in ("", totals.warning):
            self._tell(warning)
        due = now - self._saved_at >= (_SAVE_S if self._worked_at >= self._saved_at else _IDLE_SAVE_S)
        if due or (doing, warning, self._policy.busy) != (totals.doing, totals.warning, totals.busy):
            totals.doing_unix_s = totals.doing_unix_s if doing == totals.doing else unix_s
            totals.doing, totals.warning, totals.rests = doing, warning, self._policy.rests
            totals.busy, totals.disk_bytes, self._saved_at = self._policy.busy, self._pnode.disk_bytes(), now
            with suppress(OSError):  # The status line reports a full disk.
                await asyncio.to_thread(replace(totals).save, self._home)
