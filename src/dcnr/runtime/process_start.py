"""The start time of a process, independent of the wall clock. Together with the process id it identifies a process. The usual start time is
derived from the machine's boot time, which shifts when the clock is corrected."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import psutil

_TOLERANCE_S = 1.0
"""Tolerance for times of day, which change with small corrections of the clock."""


def start_of(pid: int) -> str:
    """The start of a process as stored by the operating system. Raises :class:`psutil.NoSuchProcess`."""
    if sys.platform != "linux":
        # Other systems store the time of day once and never change it.
        command = ["/bin/ps", "-o", "lstart=", "-p", str(pid)]
        shown = subprocess.run(command, capture_output=True, text=True, env={"TZ": "UTC", "LC_ALL": "C"}, check=False)
        if not shown.stdout.strip():
            raise psutil.NoSuchProcess(pid)
        return shown.stdout.strip()
    try:
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    except (FileNotFoundError, ProcessLookupError) as error:
        raise psutil.NoSuchProcess(pid) from error
    # Field 22, in clock ticks since the machine's start, which has an id; see proc_pid_stat(5).
    return f"{Path('/proc/sys/kernel/random/boot_id').read_text().strip()} {int(fields[19])}"


def is_start_of(pid: int, recorded: object) -> bool:
    """Whether ``recorded`` (a wall-clock number in other versions) is the start of the process ``pid``. Raises :class:`psutil.Error`."""
    if isinstance(recorded, int | float):
        return abs(psutil.Process(pid).create_time() - recorded) < _TOLERANCE_S
    return start_of(pid) == recorded
