"""A cache of interrupted transfers, so that a retry can resume them."""

from __future__ import annotations

import asyncio
from collections.abc import Hashable

from dcnr.base.limits import Limits


class Interrupted[T]:
    """Holds at most ``interrupted_most`` interrupted transfers, each for ``interrupted_kept_s``."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._kept: dict[Hashable, tuple[T, asyncio.TimerHandle]] = {}

    def keep(self, key: Hashable, transfer: T) -> None:
        self.take(key)
        timer = asyncio.get_running_loop().call_later(self._limits.interrupted_kept_s, self.take, key)
        self._kept[key] = transfer, timer
        if len(self._kept) > self._limits.interrupted_most:
            self.take(next(iter(self._kept)))

    def take(self, key: Hashable) -> T | None:
        """Remove and return the interrupted transfer with this key, if any, so that only one caller resumes it."""
        if key not in self._kept:
            return None
        transfer, timer = self._kept.pop(key)
        timer.cancel()
        return transfer
