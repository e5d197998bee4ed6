"""Tells a page the place of its request among all that wait for their first token.

A request waits first in the gateway's fair queue, then for a replica to load, and then in the replica's scheduler, whose keepalives
report its place there. Until one does, the order of arrival at the gateway stands in.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from dcnr.compute.completions.outputs import DECODING
from dcnr.compute.completions.text_stream import TextChunk

PAGE_HEADER = "DCNR-Page"
"""The header with the random id of an open page. Its requests wait for a loading model, and it can ask for their place."""


@dataclass(slots=True, kw_only=True, eq=False)
class Waiter:
    """One HTTP request, as the queues know it."""

    person: str = ""
    page: str = ""
    """Id of the page that has sent the request; '' = another program has."""
    reported: int = 0
    """The place that a replica has reported last, or ``DECODING``; 0 = none has."""
    entered_at: float = 0.0
    """Monotonic time at which the request began to wait for its model."""

    @property
    def is_patient(self) -> bool:
        """Whether the request waits for a slow download. Only a page can show why it waits, so other programs get an error."""
        return bool(self.page)

    def note(self, chunk: TextChunk) -> None:
        self.reported = DECODING if chunk.tokens else chunk.queue_place or self.reported


class QueuePlaces:
    """The requests for which a gateway is generating."""

    def __init__(self) -> None:
        self._models: dict[Waiter, str] = {}
        """The name of each request's model, in the order of arrival."""

    def enter(self, waiter: Waiter, model: str) -> None:
        """Gives a request the last place, unless it has one."""
        if waiter not in self._models:
            self._models[waiter] = model
            waiter.reported, waiter.entered_at = 0, time.monotonic()

    @contextmanager
    def leaving(self, waiter: Waiter) -> Iterator[None]:
        """Frees the place that a request takes during the block."""
        try:
            yield
        finally:
            self._models.pop(waiter, None)

    def place(self, asker: Waiter, unadmitted: Sequence[Waiter | None]) -> int:
        """The place of the newest request of the asker's page, from 1; 0 = none waits. ``unadmitted``: the fair queue, in its order."""
        own = [one for one in self._models if (one.person, one.page) == (asker.person, asker.page)]
        if not (own and asker.page):
            return 0
        waiter = own[-1]
        rivals = (one for one, model in self._models.items() if model == self._models[waiter])
        queued = set(unadmitted)
        admitted = [one for one in rivals if one.reported != DECODING and one not in queued]
        if waiter in queued:
            # Only the replicas know of the requests of other gateways.
            ahead = max([len(admitted), *(one.reported for one in admitted)])
            return ahead + unadmitted.index(waiter) + 1
        if waiter.reported == DECODING:
            return 0
        return waiter.reported or admitted.index(waiter) + 1
