"""The start time of a process, independent of the wall clock. Together with the process id it identifies a process. The usual start time is
derived from the machine's boot time, which shifts when the clock is corrected."""

from __future__ import annotations

import psutil

from dcnr.base.platform import processes

_TOLERANCE_S = 1.0
"""Tolerance for times of day, which change with small corrections of the clock."""


start_of = processes.start_of


def is_start_of(pid: int, recorded: object) -> bool:
    """Whether ``recorded`` (a wall-clock number in other versions) is the start of the running process ``pid``. Raises
    :class:`psutil.Error`."""
    process = psutil.Process(pid)
    if process.status() == psutil.STATUS_ZOMBIE:  # In a container, nothing may ever reap an orphan.
        return False
    if isinstance(recorded, int | float):
        return abs(process.create_time() - recorded) < _TOLERANCE_S
    return start_of(pid) == recorded
