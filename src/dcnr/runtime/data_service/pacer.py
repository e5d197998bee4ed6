"""Rate limiter for transfers, which leaves bandwidth to other programs."""

from __future__ import annotations

import asyncio
import math
import sys

_PIECE_S = 0.025
"""Seconds that one chunk of a rate-limited transfer takes. A heartbeat waits for one chunk of every transfer: 1.6 s with 64 of them."""
_PIECE_LEAST_BYTES = 512
"""Minimum chunk size: smaller chunks would mostly consist of their headers."""


class Pacer:
    """Rate limiter shared by several transfers, with ``bytes_per_s`` in total. Without a limit it never waits. The transfers also count
    against the limiter ``within``."""

    def __init__(self, bytes_per_s: float = math.inf, within: Pacer | None = None) -> None:
        self._within = within
        self.total_bytes = 0
        """Bytes that have passed this limiter, with or without a limit."""
        self.set_rate(bytes_per_s)

    def set_rate(self, bytes_per_s: float) -> None:
        """Changes the limit, also for running transfers from their next chunk on."""
        if not bytes_per_s > 0:
            raise ValueError(f"bytes_per_s must be above 0, found {bytes_per_s}")
        self._bytes_per_s, self._free_at = bytes_per_s, 0.0
        self._piece_bytes = max(_PIECE_LEAST_BYTES, int(min(bytes_per_s * _PIECE_S, sys.maxsize)))

    @property
    def piece_bytes(self) -> int:
        """Largest chunk that a sender should take at a time, so that other senders do not wait long."""
        return self._piece_bytes if self._within is None else min(self._piece_bytes, self._within.piece_bytes)

    async def take(self, size: int) -> None:
        """Wait until the rate allows more bytes, then account for ``size`` bytes."""
        if wait_s := self._charge(size):
            await asyncio.sleep(wait_s)
        if self._within is not None:
            await self._within.take(size)

    def count(self, size: int) -> None:
        """Charge urgent bytes to the rate limit without waiting. Later transfers wait longer instead."""
        self._charge(size)
        if self._within is not None:
            self._within.count(size)

    def _charge(self, size: int) -> float:
        """Accounts for ``size`` bytes, and returns the seconds until the rate allows them."""
        self.total_bytes += size
        if self._bytes_per_s == math.inf:
            return 0.0
        now = asyncio.get_running_loop().time()
        begin = max(now, self._free_at)
        self._free_at = begin + size / self._bytes_per_s
        return begin - now
