"""Weighted fair queuing of people's completions.

The slots are divided by weighted max-min fairness. A completion within its person's share starts at once, even if others hold more than
their share: the replica's scheduler then preempts those (:mod:`dcnr.compute.inference.scheduler`).

Among equal claims, as when there are more people than slots, the earliest virtual finish time wins (self-clocked fair queuing: Golestani,
1994). It is fixed when a completion arrives, and lies further ahead the more its person has asked for. Later arrivals get later times, so
nobody starves.
"""

from __future__ import annotations

import asyncio
import heapq
import math
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from itertools import count, islice
from typing import NamedTuple

from dcnr.gateway.queue_places import Waiter


@dataclass(slots=True, kw_only=True, eq=False)
class _Completion:
    finish: float
    """Virtual finish time of the completion."""
    arrival: int
    waiter: Waiter | None
    admitted: asyncio.Event = field(default_factory=asyncio.Event)


class _Claim(NamedTuple):
    """A completion's claim to a slot. The smallest claims get the slots."""

    ahead: float
    """Number of the person's earlier completions, divided by the person's weight."""
    finish: float
    arrival: int
    completion: _Completion


@dataclass(slots=True, kw_only=True)
class _Person:
    weight: float
    completions: list[_Completion] = field(default_factory=list)
    """The person's running completions and then the waiting ones, each in the order of their arrival."""

    def claims(self) -> Iterator[_Claim]:
        for ahead, each in enumerate(self.completions):
            finish = -math.inf if each.admitted.is_set() else each.finish
            yield _Claim(ahead / self.weight, finish, each.arrival, each)


class FairQueue:
    """Shares ``slots`` running completions among people, and orders the others."""

    def __init__(self, slots: int) -> None:
        self._slots = slots
        self.waiting = 0
        """Number of completions that have not been admitted yet."""
        self._now = 0.0
        """Virtual time: the finish time of the completion that was admitted last."""
        self._finish: dict[str, float] = {}
        """Virtual time up to which each person has been served or is queued."""
        self._people: dict[str, _Person] = {}
        """The people with running or waiting completions."""
        self._arrivals = count()

    def load(self) -> int:
        """Returns the number of running and waiting completions."""
        return sum(len(person.completions) for person in self._people.values())

    def resize(self, slots: int) -> None:
        """Sets the number of slots. Further ones are filled at once, and running completions keep theirs."""
        if slots != self._slots:
            self._slots = slots
            self._admit()

    def charge(self, person: str, cost: float) -> float:
        """Adds to what a person has used, in completions divided by the person's weight. Returns the person's new finish time."""
        self._finish[person] = max(self._now, self._finish.get(person, 0.0)) + cost
        return self._finish[person]

    @asynccontextmanager
    async def slot(
        self, person: str, cost: float, weight: float = 1.0, waiter: Waiter | None = None
    ) -> AsyncIterator[None]:
        """Waits for a slot, and holds it during the block. ``cost``: as in :meth:`charge`."""
        completion = _Completion(finish=self.charge(person, cost), arrival=next(self._arrivals), waiter=waiter)
        own = self._people.setdefault(person, _Person(weight=weight)).completions
        own.append(completion)
        self.waiting += 1
        self._admit()
        try:
            await completion.admitted.wait()
            yield
        finally:
            own.remove(completion)
            if not own:
                del self._people[person]
            if not completion.admitted.is_set():
                self.waiting -= 1
                self.charge(person, -cost)
            self._admit()

    def unadmitted(self) -> list[Waiter | None]:
        """The request of each waiting completion, in the order of their claims."""
        return [completion.waiter for *_, completion in self._claims() if not completion.admitted.is_set()]

    def _claims(self) -> Iterable[_Claim]:
        return heapq.merge(*(person.claims() for person in self._people.values()))

    def _admit(self) -> None:
        """Starts the waiting completions that are within their people's shares."""
        for *_, completion in list(islice(self._claims(), self._slots)):
            if not completion.admitted.is_set():
                self._now = max(self._now, completion.finish)
                self.waiting -= 1
                completion.admitted.set()
        if not self.waiting:
            self._finish.clear()  # What was used while nobody had to wait is not held against anybody.
