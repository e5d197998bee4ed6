"""A standby's replication: the lanes of a mirror, one more for ``current``, and their priority over all other work."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from dcnr.runtime.ports import Store
from dcnr.session import release
from dcnr.store.mirror import layout
from dcnr.store.mirror.copying import Copier, Damaged
from dcnr.store.mirror.mirror import Lane, Mirror
from dcnr.store.mirror.objects import read
from dcnr.store.standby.served import ServedMirror

Turn = Callable[[], Awaitable[object]]


class CurrentCopier(Copier):
    """Copies the release that is current in the store, and then shows the store's release log to the standby."""

    def __init__(self, store: Store, mirror: Store, served: ServedMirror) -> None:
        super().__init__(store, mirror, (), lambda session, step: None)
        self._served = served

    async def round(self, keys: set[str]) -> list[str]:
        entries, releases = list(self._served.release_log.values()), release.Releases()
        while (data := await read(self._store, release.entry_key(len(entries) + 1))) is not None:
            entries.append(data)
        if len(entries) > len(self._served.release_log):
            for entry in entries:
                releases.take(entry)
            self._mirrored = set()  # Another lane copies and deletes releases too.
            try:
                if releases.current:
                    await self._copy(release.description_key(releases.current))
            except Damaged as error:
                return [str(error)]
            await self._served.extend(entries)
        return []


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
        self._quiet = asyncio.Event()
        """Set while no urgent lane is copying."""
        self._readers = {lane: self.reader(name, None) for lane, name in self._urgent.items()}
        self._readers[self._work] = self.reader("work", self._quiet.wait)

    @property
    def served_at(self) -> float | None:
        """Loop time up to which the mirror has all that serving needs."""
        times = [lane.complete_at for lane in self._urgent if lane.complete_at is not None]
        return min(times) if len(times) == len(self._urgent) else None

    def _copier(self, lane: Lane, mirror: Store) -> Copier:
        if not lane.prefixes:
            return CurrentCopier(self._readers[lane], mirror, self.served)
        return Copier(self._readers[lane], mirror, lane.prefixes, self._hold, without=lane.without, limits=self.limits)

    async def _round(self, lane: Lane, copier: Copier, keys: set[str]) -> list[str]:
        if lane is self._work:
            return await copier.round(keys)
        self._copying.add(lane)
        self._quiet.clear()
        try:
            return await copier.round(keys)
        finally:
            self._copying.discard(lane)
            if not self._copying:
                self._quiet.set()
