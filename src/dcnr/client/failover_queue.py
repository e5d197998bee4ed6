"""Orders the requests that resume on another replica after a failover."""

from __future__ import annotations

import asyncio
import heapq

_TOGETHER_S = 0.05
"""Delay before failed-over requests resume, so that all that lost the same PNode are queued and the shortest goes first."""


class FailoverQueue:
    """Resumes requests after a failover in turns, shortest first. Each needs a new prefill; all at once would wait for the longest one."""

    def __init__(self) -> None:
        self._taken = 0
        self._waiting: list[tuple[int, int, asyncio.Future[None]]] = []
        self._count = 0

    async def acquire(self, length: int, concurrency: int) -> None:
        """Waits until a request may resume on another replica: ``concurrency`` at a time, the shortest prefill (``length``) first."""
        self._count += 1
        turn = asyncio.get_running_loop().create_future()
        heapq.heappush(self._waiting, (length, self._count, turn))
        # Requests that were lost together should all be queued before the first one resumes.
        asyncio.get_running_loop().call_later(_TOGETHER_S, self._next, concurrency)
        try:
            await turn
        except asyncio.CancelledError:
            if turn.done() and not turn.cancelled():
                self.release()
            raise

    def release(self) -> None:
        """Frees a request's slot in the failover queue, so that the next waiting request resumes on a replica."""
        self._taken -= 1
        self._next(self._taken + 1)

    def _next(self, concurrency: int) -> None:
        while self._waiting and self._taken < concurrency:
            turn = heapq.heappop(self._waiting)[2]
            if not turn.done():
                turn.set_result(None)
                self._taken += 1
