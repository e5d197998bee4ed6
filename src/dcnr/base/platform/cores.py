"""The number of cores that this process may use."""

from __future__ import annotations

import os
import sys


def usable_cores() -> int:
    """Returns the number of logical cores that this process may use."""
    return len(os.sched_getaffinity(0)) if sys.platform == "linux" else os.cpu_count() or 1


def pinned_cores() -> tuple[int, ...]:
    """Returns the logical cores of this process's CPU affinity; empty = it may use all."""
    cores = os.sched_getaffinity(0) if sys.platform == "linux" else ()
    return () if len(cores) == os.cpu_count() else tuple(sorted(cores))


def physical_cores() -> int:
    """Returns the number of usable cores without SMT, from which matrix multiplications gain nothing."""
    import psutil

    return min(usable_cores(), psutil.cpu_count(logical=False) or usable_cores())
