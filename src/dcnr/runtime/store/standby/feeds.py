"""A standby's side of the change feeds (:mod:`dcnr.runtime.store.standby.changes`): copies and confirms each decision as it is made, and tells
the replication when a listing would find nothing."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass

from dcnr.base.limits import Limits
from dcnr.community.people import log as people
from dcnr.community.people.submissions import Submissions, texts_of
from dcnr.errors import CorruptObject, DCNRError, NotFound
from dcnr.ids import PeerId
from dcnr.protocol import messages as m
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.store.replication import layout, markers, objects
from dcnr.runtime.store.standby.changes import CURRENT, DECISIONS, PARTS
from dcnr.runtime.store.standby.remote import Call, RemoteStore, in_epoch
from dcnr.runtime.store.standby.replication import Replication


async def copy_decisions(remote: RemoteStore, mirror: Store, keys: Iterable[str]) -> None:
    """Copies the objects of a feed, after the log entries before them and the texts that they name. Raises :class:`DCNRError`."""
    await markers.still_a_mirror(mirror)
    contents: dict[str, bytes] = {}
    missing: set[str] = set()
    for key in keys:
        # An entry that a listing has brought may still lack its texts.
        if (data := await objects.read(mirror, key)) is not None:
            contents[key] = data
        while key and key not in missing and not await objects.exists(mirror, key):
            missing.add(key)
            key = layout.before(key)
    remote.expect(missing)
    for key in sorted(missing):
        contents[key] = await remote.get(key)
    entries = [data for key, data in contents.items() if key.startswith(Submissions.prefix())]
    await _copy_texts(remote, mirror, [text for entry in entries for text in texts_of(entry)])
    for key in layout.roots(missing):
        await objects.first(mirror, key, contents[key])
    for text in sorted(layout.withdrawn_texts(contents)):
        await mirror.delete(text)


async def _copy_texts(remote: RemoteStore, mirror: Store, keys: Sequence[str]) -> None:
    missing = [key for key in sorted(keys) if not await objects.exists(mirror, key)]
    remote.expect(missing)
    for key in missing:
        with suppress(NotFound, CorruptObject):  # It is withdrawn, or the store serves without it too.
            await objects.copy(remote, key, mirror)
            if await objects.exists(mirror, people.tombstone_key(people.submission_of(key))):
                await mirror.delete(key)


@dataclass(slots=True, kw_only=True)
class _Coverage:
    """The loop times between which the feed of one orchestrator has covered its writes."""

    addresses: tuple[str, ...]
    decisions_since: float = math.inf
    quiet_since: float = math.inf
    """Since when the orchestrator has written nothing but decisions."""
    until: float = -math.inf


class Feeds:
    """Follows the feeds of all orchestrators of the store. ``remote`` makes a reader from a connection's call."""

    def __init__(
        self, peer: PeerId, replication: Replication, remote: Callable[[Call], RemoteStore], limits: Limits
    ) -> None:
        self._peer, self._replication, self._remote, self._limits = peer, replication, remote, limits
        self._coverages: dict[str, _Coverage] = {}
        self._broken_at = -math.inf
        """When a feed has last ended, whose last writes may be unknown."""
        self.orchestrators: tuple[str, ...] = ()
        """The addresses of the store's living orchestrators."""

    def follows(self, epoch: str) -> bool:
        return epoch in self._coverages

    def start(self, reply: m.StandbyReported, call: Call) -> asyncio.Future[object]:
        """Follows the orchestrator that has sent ``reply``, until the returned task is canceled."""
        coverage = self._coverages[reply.epoch] = _Coverage(addresses=reply.own_addresses)

        def ended(task: asyncio.Future[object]) -> None:
            del self._coverages[reply.epoch]
            self._broken_at = asyncio.get_running_loop().time()
            if not task.cancelled():
                task.result()  # A bug is logged at once.

        task = asyncio.ensure_future(self._follow_all(reply.epoch, call, coverage))
        task.add_done_callback(ended)
        return task

    async def _follow_all(self, epoch: str, call: Call, coverage: _Coverage) -> object:
        return await asyncio.gather(self._follow(DECISIONS, epoch, call, coverage), self._follow(CURRENT, epoch, call))

    async def _follow(self, feed: str, epoch: str, call: Call, coverage: _Coverage | None = None) -> None:
        now, remote = asyncio.get_running_loop().time, self._remote(lambda read: call(in_epoch(read, epoch)))
        request, other_writes = m.FollowChanges(peer=self._peer, feed=feed), 0
        while True:
            asked_at = now()
            try:
                reply: m.StoreChanges = await call(request)
                replied_at = now()
                if not reply.complete or (reply.keys and feed == CURRENT):
                    await asyncio.gather(*map(self._replication.has, PARTS[feed]))
                elif reply.keys:
                    await copy_decisions(remote, self._replication.store, reply.keys)
            except DCNRError:  # The lanes report what is wrong.
                request = m.FollowChanges(peer=self._peer, feed=feed)
                await asyncio.sleep(self._limits.standby_interval_s)
                continue
            request = m.FollowChanges(peer=self._peer, feed=feed, epoch=epoch, position=reply.position)
            if coverage is not None:
                if not reply.complete:
                    coverage.decisions_since = replied_at
                if not reply.complete or reply.other_writes != other_writes:
                    coverage.quiet_since = replied_at
                coverage.until, other_writes = asked_at, reply.other_writes
                self._spare_listings()

    def _spare_listings(self) -> None:
        """Tells the replication during which times its lanes had nothing to find, if the feeds cover every orchestrator."""
        coverages = self._coverages.values()
        if not set(self.orchestrators) <= {address for coverage in coverages for address in coverage.addresses}:
            return
        until = min(coverage.until for coverage in coverages)
        decisions_since = max(self._broken_at, *(coverage.decisions_since for coverage in coverages))
        quiet_since = max(self._broken_at, *(coverage.quiet_since for coverage in coverages))
        self._replication.covered("people", decisions_since, until)
        for lane in ("community", "current", "work"):
            self._replication.covered(lane, quiet_since, until)
