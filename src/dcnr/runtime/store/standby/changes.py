"""The change feeds of an orchestrator: the keys of the decisions that it has written or read, which standbys fetch without a listing."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from itertools import islice

from dcnr.community.people import log as people
from dcnr.errors import AlreadyExists
from dcnr.ids import Sha256
from dcnr.runtime.driver.forwarding_store import ForwardingStore
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.store.replication import layout

DECISIONS, CURRENT = "decisions", "current"
PARTS = {DECISIONS: ("people", "community"), CURRENT: ("current",)}
"""The feeds, each with the lanes of a standby's replication that cover it. There are two, so that no submission waits for weights."""
_DECISION_PREFIXES = (
    *("charter/", "community/certificates/", "community/excluded/", "community/invites/", "community/members/"),
    people.PREFIX,
)
_KEYS_KEPT = 2000
"""Most keys that a feed remembers: some 100 kB in a reply. A standby that is further behind lists the store."""


def feed_of(key: str) -> str:
    """Returns the name of the feed of a store key; '' = none. Texts have none, because log entries name them. Labels have one."""
    if key.startswith("releases/log/"):
        return CURRENT
    return DECISIONS if key.startswith(_DECISION_PREFIXES) and not key.startswith(people.TEXT_PREFIXES) else ""


class Feed:
    """A numbered sequence of store keys. ``position`` is the number of the newest."""

    def __init__(self) -> None:
        self.position = 0
        self._keys: dict[str, int] = {}

    def add(self, key: str) -> int:
        """Appends a key unless it is a recent one, and returns its number."""
        if key not in self._keys:
            self.position += 1
            self._keys[key] = self.position
            if len(self._keys) > _KEYS_KEPT:
                del self._keys[next(iter(self._keys))]
        return self._keys[key]

    def after(self, position: int) -> tuple[str, ...] | None:
        """Returns the keys whose numbers are above ``position``; ``None`` = some are forgotten."""
        count = self.position - position
        if not 0 <= count <= len(self._keys):
            return None
        return tuple(islice(self._keys, len(self._keys) - count, None))


class Changes:
    """The feeds of one start of an orchestrator, whose ``epoch`` differs from that of every other start.

    Keys that were only read count too: a repeated request writes nothing, and relies on what an earlier one, perhaps at another
    orchestrator, has written.
    """

    def __init__(self, epoch: str, unix_s: Callable[[], float]) -> None:
        self.epoch, self.unix_s = epoch, unix_s
        self.feeds = {name: Feed() for name in PARTS}
        self.unconfirmed: dict[str, deque[tuple[int, float]]] = {name: deque() for name in PARTS}
        """For each feed, the number and Unix time of each decision that this process has written, and no standby has confirmed."""
        self.other_writes = 0
        """Number of creations and deletions of lasting objects that the feed of decisions does not cover."""
        self._changed = asyncio.Event()

    def read(self, key: str) -> None:
        if name := feed_of(key):
            self.feeds[name].add(key)
            self.notify()

    def created(self, key: str) -> None:
        name = feed_of(key)
        if name and not key.startswith((people.TOMBSTONES, people.LABELS)):  # Their log entry is counted.
            self.unconfirmed[name].append((self.feeds[name].add(key), self.unix_s()))
        self.read(key)
        if name != DECISIONS:
            self.count_write(key)

    def count_write(self, key: str) -> None:
        """Notes a deletion, or a creation that the feed of decisions does not cover."""
        if key.startswith((*layout.COMMUNITY, *layout.WORK)):
            self.other_writes += 1

    def notify(self) -> None:
        """Wakes all that wait in :meth:`until`."""
        self._changed.set()
        self._changed = asyncio.Event()

    async def until(self, reached: Callable[[], bool], patience_s: float) -> bool:
        """Waits for a condition on the feeds or their confirmations, and returns whether it holds."""
        with suppress(TimeoutError):
            async with asyncio.timeout(patience_s):
                while not reached():
                    await self._changed.wait()
        return reached()


class RecordedStore(ForwardingStore):
    """Wraps an orchestrator's store, and records its changes."""

    def __init__(self, store: Store, changes: Changes) -> None:
        super().__init__(store)
        self._changes = changes

    async def get(self, key: str, start: int = 0, length: int | None = None) -> bytes:
        data = await super().get(key, start, length)
        self._changes.read(key)
        return data

    async def create(self, key: str, data: bytes) -> None:
        try:
            await super().create(key, data)
        except AlreadyExists:
            self._changes.read(key)
            raise
        self._changes.created(key)

    async def create_from(self, key: str, chunks: AsyncIterator[bytes], sha256: Sha256) -> None:
        await super().create_from(key, chunks, sha256)
        self._changes.created(key)

    async def delete(self, key: str) -> None:
        await super().delete(key)
        self._changes.count_write(key)
