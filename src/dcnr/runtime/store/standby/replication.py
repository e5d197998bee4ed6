"""A standby's replication: the lanes of a mirror, one more for ``current``, and their priority over all other work."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass

from dcnr.community.people.log import LABELS, TEXT_PREFIXES
from dcnr.errors import NoCapacity, Unavailable
from dcnr.protocol.session import release
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.store.mirror.mirror import Lane, Mirror
from dcnr.runtime.store.replication import layout
from dcnr.runtime.store.replication.copying import Copier, Damaged
from dcnr.runtime.store.replication.objects import exists, read
from dcnr.runtime.store.standby.served import ServedMirror

Turn = Callable[[], Awaitable[object]]
"""Waits until a lane of low priority may read from the store."""

_RELIST_S = 600.0
"""Interval at which a lane lists the store although the change feeds show nothing, to find what was repaired or lost on either side."""
_RELIST_S_PER_KEY = 0.1
"""Lengthens that interval for a large lane, because a bucket bills each 1,000 listed keys."""


class CurrentCopier(Copier):
    """Copies the release that is current in the store, and then shows the store's release log to the standby."""

    def __init__(self, store: Store, mirror: Store, served: ServedMirror) -> None:
        super().__init__(store, mirror, (), lambda session, step: None)
        self._served = served

    async def round(self, keys: set[str]) -> list[str]:
        entries = list(self._served.release_log.values())
        while (data := await read(self.store, release.entry_key(len(entries) + 1))) is not None:
            entries.append(data)
        releases = _replayed(entries)
        # A rebase may have cut the log back to an entry whose release was never copied.
        lacks_current = releases.current and not await exists(self.mirror, release.description_key(releases.current))
        if len(entries) > len(self._served.release_log) or lacks_current:
            try:
                await self._copy_current(releases)
            except Damaged as error:
                return [str(error)]
            await self._served.show(entries)
        return []

    async def _copy_current(self, releases: release.Releases) -> None:
        """Copies the current release, and evicts others while the disk has no room for it."""
        while releases.current:
            self._mirrored = set()  # Another lane copies and deletes releases too.
            try:
                await self._copy(release.description_key(releases.current))
                return
            except NoCapacity:
                if not await self._evict(releases):
                    raise

    async def _evict(self, releases: release.Releases) -> bool:
        """Deletes the oldest release that is not served, not being copied and not the base of another. Returns whether there was one."""
        described = [key for key in map(release.description_key, releases.known) if await exists(self.mirror, key)]
        served = release.description_key(_replayed(self._served.release_log.values()).current)
        kept = {served, *self.mirrored, *await self._named(described)}
        if victim := next((key for key in described if key not in kept), ""):
            parts = await self._named([victim]) - await self._named(set(described) - {victim}) - self.mirrored
            await self._delete([victim])
            await self._delete([key for key in parts if key.startswith(release.WEIGHTS)])
        return bool(victim)


def _replayed(entries: Iterable[bytes]) -> release.Releases:
    releases = release.Releases()
    for entry in entries:
        releases.take(entry)
    return releases


@dataclass(eq=False, repr=False, kw_only=True)
class Replication(Mirror):
    """Copies a remote store. ``reader`` returns the store for a lane, given its name and what the lane awaits before each read."""

    served: ServedMirror
    reader: Callable[[str, Turn | None], Store]

    def __post_init__(self) -> None:
        super().__post_init__()
        self._work.prefixes = (*layout.WORK, layout.EVIDENCE)  # A standby writes its own snapshots, to save the uplink.
        self._lanes["current"] = Lane(prefixes=())
        self._urgent = {lane: name for name, lane in self._lanes.items() if lane is not self._work}
        """The lanes that serving needs, with their names."""
        self._copying: set[Lane] = set(self._urgent)
        self._key_counts: dict[Lane, int] = {}
        self._covered: set[Lane] = set()
        """The lanes that the change feeds have kept complete during their present pause."""
        self._quiet = asyncio.Event()
        """Set while no urgent lane is copying."""
        self._readers = {lane: self.reader(name, None) for lane, name in self._urgent.items()}
        self._readers[self._work] = self.reader("work", self._quiet.wait)

    @property
    def served_at(self) -> float | None:
        """Loop time up to which the mirror has all that serving needs."""
        times = [lane.complete_at for lane in self._urgent if lane.complete_at is not None]
        return min(times) if len(times) == len(self._urgent) else None

    async def has_people(self) -> None:
        """Waits until the mirror has the people's objects that the store has now, however long a round takes. Raises :class:`Unavailable`."""
        lane, asked_at = self._lanes["people"], asyncio.get_running_loop().time()
        lane.asked.set()
        while lane.complete_at is None or lane.complete_at < asked_at:
            await self._changed.wait()
            if lane.problem:
                raise Unavailable(lane.problem)

    def covered(self, part: str, since: float, until: float) -> None:
        """Notes that between two loop times, a part of the store has got nothing that the mirror lacks."""
        lane = self._lanes[part]
        if lane.complete_at is not None and lane.complete_at >= since and not lane.problem:
            lane.complete_at = max(lane.complete_at, until)
            self._covered.add(lane)
        else:
            self._covered.discard(lane)

    async def _pause(self, lane: Lane, seconds: float) -> bool:
        """Pauses for as long as the change feeds cover the lane."""
        now = asyncio.get_running_loop().time
        relist_at = now() + max(_RELIST_S, self._key_counts.get(lane, 0) * _RELIST_S_PER_KEY)
        while True:
            self._covered.discard(lane)
            asked = await super()._pause(lane, seconds)
            if asked or lane not in self._covered or now() > relist_at:
                return asked
            await self._write_freshness(self.store)

    def _copier(self, lane: Lane, mirror: Store) -> Copier:
        if not lane.prefixes:
            return CurrentCopier(self._readers[lane], mirror, self.served)
        copier = Copier(
            self._readers[lane], mirror, lane.prefixes, self._hold, without=lane.without, limits=self.limits
        )
        # The store serves without a damaged text or label, and so does the standby.
        copier.dispensable += (*TEXT_PREFIXES, LABELS)
        return copier

    async def _round(self, lane: Lane, copier: Copier, keys: set[str]) -> list[str]:
        self._key_counts[lane] = len(keys)
        if lane is self._work:
            return await copier.round(keys)
        copier.forget()  # The change feeds write the mirror too.
        self._copying.add(lane)
        self._quiet.clear()
        try:
            return await copier.round(keys)
        finally:
            self._copying.discard(lane)
            if not self._copying:
                self._quiet.set()
