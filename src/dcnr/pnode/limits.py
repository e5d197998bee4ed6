"""A volunteer's limits, and the policy that follows from them: when the PNode rests, and how much processor time it may use.

The limits decide when the PNode computes, never what. :mod:`dcnr.pnode.process.limiter` measures the machine and carries out the decisions.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass, replace

DAYS = "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday"
DAY_MINUTES, WEEK_MINUTES = 24 * 60, 7 * 24 * 60

IDLE_LOAD = 0.25
"""Share of the processor that other programs may use while it counts as idle. BOINC has the same default."""
HEADROOM = 1.25
"""Multiple of the processor time of other programs that a yielding PNode leaves to them, so that their share can grow."""
BUSY_S, CALM_S = 10.0, 30.0
"""Time for which other programs must use the processor until the PNode rests, and leave it until it resumes. Resuming costs a download."""
THROTTLED_S = 3.0
"""Time for which other programs must throttle a PNode until its status says so. It stops saying so ``CALM_S`` after them."""
SHARE_LEAST = 0.01
"""Share of its threads' processor time that a yielding PNode keeps until it rests, so that its workers do not count as hanging."""
AWAY_RESTS, AWAY_WINDOW_S = 2, 86400.0
"""A PNode that has begun to rest this often within this time is often away."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Hours:
    """The hours of the week in which a PNode may compute, in local time."""

    minutes: frozenset[int]
    """The allowed minutes, counted from Monday 00:00."""
    text: str

    def next_start(self, minute: int) -> str:
        """Formats the first allowed minute from ``minute`` on, such as ``Monday 18:00``."""
        start = min(self.minutes, key=lambda allowed: (allowed - minute) % WEEK_MINUTES)
        return f"{DAYS[start // DAY_MINUTES]} {start % DAY_MINUTES // 60:02}:{start % 60:02}"


@dataclass(frozen=True, slots=True, kw_only=True)
class VolunteerLimits:
    """The limits of one PNode. ``None`` = not set. Sizes are in bytes, and rates in bytes per second."""

    cpu: float | None = None
    """Share of the processor time of the PNode's compute threads, from 0 to 1."""
    memory: int | None = None
    disk: int | None = None
    up: int | None = None
    down: int | None = None
    traffic: int | None = None
    """Bytes sent and received per calendar month."""
    hours: Hours | None = None
    mains_only: bool = False
    idle_only: bool = False
    keep_awake: bool = False
    keep_serving: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Conditions:
    """The state of a volunteer's machine, as far as limits depend on it."""

    unix_s: float
    week_minute: int
    """Local time, in minutes from Monday 00:00."""
    on_battery: bool = False
    load: float = 0.0
    """Share of the whole processor that other programs use, from 0 to 1."""
    month_bytes: int = 0
    """The PNode's traffic in this calendar month."""
    busy: bool = False
    """Whether the load of other programs has lasted for long enough to make the PNode rest. :class:`RestPolicy` decides it."""
    paused: bool = False
    """Whether the volunteer has paused the PNode by hand."""
    exceeded: str = ""
    """The limit that the PNode's accepted work exceeds: ``memory``, ``disk``, or ''."""


@dataclass(slots=True)
class _Debounced:
    """A condition that turns on when it has been observed for ``on_s``, and off when it has been absent for ``off_s``."""

    on_s: float
    off_s: float
    holds: bool = False
    contradicted_s: float = 0.0
    """Time for which observations have contradicted ``holds``, less the time for which they have agreed since."""

    def observe(self, observed: bool, elapsed_s: float, *, at_once: bool = False) -> None:
        self.contradicted_s = max(self.contradicted_s + (elapsed_s if observed != self.holds else -elapsed_s), 0.0)
        if at_once or self.contradicted_s >= (self.off_s if self.holds else self.on_s):
            self.holds, self.contradicted_s = observed, 0.0


class RestPolicy:
    """Decides whether a PNode rests. ``yields``: it gives way to other programs also without ``idle_only``. ``rests``: the Unix times at
    which its newest rests began."""

    def __init__(self, *, yields: bool, rests: Iterable[float] = ()) -> None:
        self._yields = yields
        self.rests = list(rests)
        self.reason = ""
        """The status sentence of the resting PNode; '' = it may compute."""
        self._busy, self._yielding = _Debounced(BUSY_S, CALM_S), _Debounced(THROTTLED_S, CALM_S)
        self._first = True

    @property
    def busy(self) -> bool:
        """Whether other programs make the PNode rest."""
        return self._busy.holds

    def update(self, limits: VolunteerLimits, conditions: Conditions, elapsed_s: float) -> None:
        """Decides anew, ``elapsed_s`` after the previous call."""
        most = IDLE_LOAD if limits.idle_only else 1 / HEADROOM if self._yields else math.inf
        self._busy.observe(conditions.load > most, elapsed_s, at_once=most == math.inf)
        before, self.reason = self.reason, rest_reason(limits, replace(conditions, busy=self.busy))
        if self.reason and not (before or self._first or conditions.exceeded):
            self.rests = [*self.rests, conditions.unix_s][-AWAY_RESTS:]
        self._first = False

    def measures_load(self, limits: VolunteerLimits) -> bool:
        return self._yields or limits.idle_only

    def often_away(self, limits: VolunteerLimits, unix_s: float) -> bool:
        """Whether the PNode is expected to rest again soon, by its limits or by its recent rests."""
        scheduled = limits.hours is not None and len(limits.hours.minutes) < WEEK_MINUTES
        recent = sum(0 <= unix_s - began < AWAY_WINDOW_S for began in self.rests)
        return scheduled or limits.idle_only or recent >= AWAY_RESTS

    def cpu_budget(self, limits: VolunteerLimits, load: float, *, threads: int, cores: int) -> float:
        """The number of cores that the PNode may keep busy on average; ``inf`` = it is not throttled.

        A low priority does not suffice for yielding: Linux compares it only within one terminal session or cgroup.
        """
        budget = threads * (limits.cpu or 1.0)
        if self.measures_load(limits):
            budget = min(budget, max(cores * (1 - HEADROOM * load), threads * SHARE_LEAST))
        return budget if budget < threads else math.inf

    def throttling(self, limits: VolunteerLimits, share: float, elapsed_s: float) -> str:
        """Says why the PNode may only use ``share`` of its threads' time, for its status; '' = it is not throttled. Call it after each
        :meth:`cpu_budget`. The text has no measured number, because the volunteer gets a line for each change."""
        allowed = limits.cpu or 1.0
        yields = share < allowed and not math.isclose(share, allowed)
        self._yielding.observe(yields, elapsed_s, at_once=not self.measures_load(limits))
        if self._yielding.holds:
            return "throttled, because other programs need the processor"
        return f"throttled to {100 * allowed:g} % by `dcnr limits --cpu`" if allowed < 1 else ""


def rest_reason(limits: VolunteerLimits, conditions: Conditions) -> str:
    """The status sentence of a PNode that must rest; '' = it may compute."""
    if conditions.paused:
        also = rest_reason(limits, replace(conditions, paused=False))
        return "paused until `dcnr pause --undo`" + (also and f", and also {also}")
    if over_traffic(limits, conditions):
        return "resting until next month: its traffic limit is reached. `dcnr limits --traffic` changes it"
    if limits.hours is not None and conditions.week_minute not in limits.hours.minutes:
        return f"resting until {limits.hours.next_start(conditions.week_minute)}: its hours are {limits.hours.text}"
    if limits.mains_only and conditions.on_battery:
        return "resting: this machine runs on battery. `dcnr limits --no-mains-only` lets it compute anyway"
    if conditions.busy:
        return f"resting: other programs need the processor. It resumes {CALM_S:.0f} s after them"
    limit = conditions.exceeded
    return limit and f"resting: its work exceeds its {limit} limit. `dcnr limits --{limit}` raises it"


def over_traffic(limits: VolunteerLimits, conditions: Conditions) -> bool:
    return limits.traffic is not None and conditions.month_bytes >= limits.traffic
