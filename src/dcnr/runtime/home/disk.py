"""Measures the free space of a file system, which may be one on a network that does not answer."""

from __future__ import annotations

import shutil
from concurrent.futures import Future, ThreadPoolExecutor, wait
from pathlib import Path

from dcnr.protocol.messages.health import DiskSpace

_PATIENCE_S = 0.05
"""Time for which a measurement may block its caller. A local disk takes microseconds."""


def disk_space(folder: Path) -> DiskSpace | None:
    """Measures the file system of a folder; ``None`` = the folder is away."""
    try:
        usage = shutil.disk_usage(folder)
    except OSError:
        return None
    return DiskSpace(free_bytes=usage.free, size_bytes=usage.total)


class DiskWatch:
    """Measures the file system of a folder on demand, with one call at a time in a thread of its own."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._thread = ThreadPoolExecutor(1, "disk-space")
        self._running: Future[DiskSpace | None] | None = None
        self._last: DiskSpace | None = None

    def space(self) -> DiskSpace | None:
        """Returns a new measurement, or the previous one if that is late; ``None`` while it is still late at the next call."""
        if self._running is not None:
            if not self._running.done():
                return None
            self._last = self._running.result()
        self._running = self._thread.submit(disk_space, self._folder)
        wait([self._running], _PATIENCE_S)
        return self._running.result() if self._running.done() else self._last
