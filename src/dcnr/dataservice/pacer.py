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
    """Rate limiter shared by several transfers, with ``bytes_per_s`` in total. Without a limit it never waits."""

    def __init__(self, bytes_per_s: float = math.inf) -> None:
        if not bytes_per_s > 0:
            raise ValueError(f"bytes_per_s must be above 0, found {bytes_per_s}")
        self._bytes_per_s = bytes_per_s
        self._free_at = 0.0
        self.piece_bytes = max(_PIECE_LEAST_BYTES, int(min(bytes_per_s * _PIECE_S, sys.maxsize)))
        """Largest chunk that a sender should take at a time, so that other senders do not wait long."""

    async def take(self, size: int) -> None:
        """Wait until the rate allows more bytes, then account for ``size`` bytes."""
        if self._bytes_per_s == math.inf:
            return
        now = asyncio.get_running_loop().time()
        begin = max(now, self._free_at)
        self._free_at = begin + size / self._bytes_per_s
        if begin > now:
            await asyncio.sleep(begin - now)

    def count(self, size: int) -> None:
        """Charge urgent bytes to the rate limit without waiting. Later transfers wait longer instead."""
        if self._bytes_per_s != math.inf:
            self._free_at = max(asyncio.get_running_loop().time(), self._free_at) + size / self._bytes_per_s
