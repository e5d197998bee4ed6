"""Weighted fair queuing of people's completions (self-clocked: Golestani, 1994).

A waiting completion has a virtual finish time, which is fixed when it arrives and lies further ahead the more its person has asked for. The
earliest one runs next. Later arrivals get later times, so nobody starves.
"""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import count


class FairQueue:
    """Lets ``slots`` completions run at once, and orders the others."""

    def __init__(self, slots: int) -> None:
        self.slots = slots
        self._running = 0
        self._now = 0.0
        """Virtual time: the finish time of the completion that was admitted last."""
        self._finish: dict[str, float] = {}
        """Virtual time up to which each person has been served or is queued."""
        self._waiting: list[tuple[float, int, asyncio.Future[None]]] = []
        self._arrivals = count()

    @property
    def waiting(self) -> int:
        return len(self._waiting)

    def charge(self, person: str, cost: float) -> float:
        """Adds to what a person has used, in completions divided by the person's weight. Returns the person's new finish time."""
        self._finish[person] = max(self._now, self._finish.get(person, 0.0)) + cost
        return self._finish[person]

    @asynccontextmanager
    async def slot(self, person: str, cost: float) -> AsyncIterator[None]:
        """Waits for a free slot, and holds it during the block."""
        admitted: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        heapq.heappush(self._waiting, entry := (self.charge(person, cost), next(self._arrivals), admitted))
        self._admit()
        try:
            await admitted
            yield
        finally:
            if not admitted.cancelled():
                self._running -= 1
            elif entry in self._waiting:
                self._waiting.remove(entry)
                heapq.heapify(self._waiting)
                self.charge(person, -cost)
            self._admit()

    def _admit(self) -> None:
        if self._running < self.slots and len(self._waiting) <= 1:
            self._finish.clear()  # What was used while nobody had to wait is not held against anybody.
        while self._waiting and self._running < self.slots:
            finish, _, admitted = heapq.heappop(self._waiting)
            if not admitted.cancelled():
                self._now, self._running = max(self._now, finish), self._running + 1
                admitted.set_result(None)
