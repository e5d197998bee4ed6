"""The measurements on which a volunteer's limits depend: local time, power source, and the processor time of other programs."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import psutil

POWER_SUPPLIES = Path("/sys/class/power_supply")


def unix_s() -> float:
    return time.time()


def week_minute(unix_s: float) -> int:
    """The local time, in minutes from Monday 00:00."""
    local = time.localtime(unix_s)
    return (24 * local.tm_wday + local.tm_hour) * 60 + local.tm_min


def month(unix_s: float) -> str:
    """The calendar month in local time, such as ``2026-12``."""
    return time.strftime("%Y-%m", time.localtime(unix_s))


def on_battery() -> bool:
    """Whether this machine runs on battery. One that does not tell counts as connected to mains power."""
    if sys.platform != "linux":
        battery = psutil.sensors_battery()
        return battery is not None and battery.power_plugged is False
    # psutil would take the battery of a wireless mouse for that of the machine.
    supplies = [supply for supply in map(_properties, POWER_SUPPLIES.glob("*")) if supply.get("scope") != "Device"]
    connected = any(
        supply.get("online", "0") != "0" and supply.get("type") not in ("Battery", "UPS") for supply in supplies
    )
    return not connected and any(supply.get("status") == "Discharging" for supply in supplies)


def _properties(supply: Path) -> dict[str, str]:
    """Reads the properties of a power supply that tell the power source. Linux has a file for each that the supply knows."""
    found = {}
    for name in ("type", "scope", "online", "status"):
        with suppress(OSError):
            found[name] = (supply / name).read_text(encoding="utf-8").strip()
    return found


class ProcessorLoad:
    """Measures the share of the processor that other programs use. On Linux, programs with a low priority do not count."""

    def __init__(self) -> None:
        self._before: tuple[float, float] | None = None
        self._niced = sys.platform == "linux" and psutil.Process().nice() > 0
        self._threads: dict[int, float] = {}
        """User time of each thread of the PNode that had a low priority at the previous measurement."""
        self._niced_s = 0.0

    def measure(self, own_user_s: float, own_system_s: float, pids: Iterable[int]) -> float:
        """Returns the share since the previous call, from 0 to 1. The arguments are the PNode's own processor time so far, and the ids of
        its processes."""
        times = psutil.cpu_times()
        others_s = (
            times.user + times.system - own_system_s - (0.0 if self._niced else own_user_s - self._niced_user_s(pids))
        )
        total_s = sum(getattr(times, kind, 0.0) for kind in ("user", "system", "nice", "idle", "iowait"))
        before, self._before = self._before, (others_s, total_s)
        if before is None or total_s <= before[1]:
            return 0.0
        return min(max((others_s - before[0]) / (total_s - before[1]), 0.0), 1.0)

    def _niced_user_s(self, pids: Iterable[int]) -> float:
        """Returns the user time so far of the PNode's threads with a low priority, which Linux leaves out of the machine's user time."""
        if sys.platform != "linux":
            return 0.0
        before, self._threads = self._threads, {}
        for pid in pids:
            with suppress(OSError, psutil.Error):  # It has ended.
                self._threads |= _niced_threads(pid)
        self._niced_s += sum(max(user_s - before.get(thread, 0.0), 0.0) for thread, user_s in self._threads.items())
        return self._niced_s


def _niced_threads(pid: int) -> dict[int, float]:
    """Returns the user time of each thread of a Linux process that has a low priority."""
    niced = set()
    for thread in map(int, os.listdir(f"/proc/{pid}/task")):
        with suppress(psutil.NoSuchProcess):
            if psutil.Process(thread).nice() > 0:
                niced.add(thread)
    return {one.id: one.user_time for one in psutil.Process(pid).threads() if one.id in niced} if niced else {}
