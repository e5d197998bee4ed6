"""Asynchronous replication of a store to its mirror: the orchestrator never waits for it, and knows the replication lag."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field

from dcnr.base.limits import Limits
from dcnr.community.people import log as people
from dcnr.errors import DCNRError, StoreUnavailable
from dcnr.ids import SessionId
from dcnr.protocol.machine import CommitCopied, Event, StoreContinued
from dcnr.protocol.messages import MirrorState
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.store.format import raise_format
from dcnr.runtime.store.replication import layout, markers
from dcnr.runtime.store.replication.copying import Copier

OpenStore = Callable[[str, bool], Awaitable[Store]]
"""Callback that opens the store at a URL, and creates it if its second argument is true."""

_PAUSE_MOST_S = 30.0
_RELIST_S = 300.0
_FRESHNESS_S = 60.0
_HURRIED_ROUNDS = 10
"""Most rounds of copying within one mirror interval, while clients wait for the mirror."""


@dataclass(slots=True, kw_only=True, eq=False)
class Lane:
    """A part of the store that is replicated independently, so that an exclusion does not wait for a large checkpoint or evidence."""

    prefixes: tuple[str, ...]
    without: tuple[str, ...] = ()
    asked: asyncio.Event = field(default_factory=asyncio.Event)
    complete_at: float | None = None
    """Loop time up to which the mirror has everything that the store had."""
    problem: str = ""
    copied_bytes: int = 0


@dataclass(eq=False, repr=False, kw_only=True)
class Mirror:
    """Replicates ``store``, which ``source`` describes, to ``url`` in the background. ``post`` gets events for the orchestrator.
    ``unix_s``: the wall clock, for display. ``tell`` gets a warning when the copying stops, and when it resumes."""

    store: Store
    source: markers.PrimaryStore
    url: str
    open: OpenStore
    limits: Limits
    post: Callable[[Event], None]
    unix_s: Callable[[], float]
    tell: Callable[[str], None]
    listing_share: float = 0.005
    """Largest share of its time that the replication spends listing the store's keys. Slow listings lengthen its pauses."""

    def __post_init__(self) -> None:
        self._work = Lane(prefixes=(*layout.WORK, layout.EVIDENCE, people.SNAPSHOTS))
        self._lanes = {
            "community": Lane(prefixes=layout.COMMUNITY, without=(layout.EVIDENCE,)),
            "work": self._work,
            "people": Lane(prefixes=(people.PREFIX,)),
        }
        self._changed = asyncio.Event()
        self._create = False
        self._stopped: set[Lane] = set()
        """The separately mirrored parts of the store whose last round failed, to warn the user once, and say when all have recovered."""
        self._opening: asyncio.Task[Store] | None = None
        self._freshness_written = -_FRESHNESS_S, -1
        """Loop time at which the mirror's freshness timestamp was last written, and the bytes copied by then."""

    async def reach(self, *, create: bool) -> None:
        """Try briefly to open the mirror. Raises :class:`UsageError` if the place cannot be the mirror, and ``ContinuedElsewhere``."""
        self._create = create
        try:
            async with asyncio.timeout(self.limits.store_open_s):
                await self._opened()
        except TimeoutError:
            self._stop(self._work, f"{self.url} does not answer")
        except StoreUnavailable as error:
            self._stop(self._work, str(error))

    def _stop(self, lane: Lane, reason: str) -> None:
        if not self._stopped:
            self.tell(f"the mirror gets nothing for now: {reason}")
        self._stopped.add(lane)

    def _resume(self, lane: Lane) -> None:
        if self._stopped == {lane}:
            self.tell("the mirror gets copies again")
        self._stopped.discard(lane)

    async def _opened(self) -> Store:
        """Open the mirror, with one attempt at a time: an attempt on a hanging file system never ends."""
        if self._opening is None or self._opening.done():
            self._opening = asyncio.create_task(self._claimed())
            self._opening.add_done_callback(lambda task: task.cancelled() or task.exception())
        return await asyncio.shield(self._opening)

    async def _claimed(self) -> Store:
        mirror = await self.open(self.url, self._create)
        if self._create:
            await markers.claim(mirror, self.source)
        elif not await markers.is_copy(mirror, self.source.stores):
            raise StoreUnavailable(f"{self.url} is not the mirror of this store any more: name one with --mirror")
        await raise_format(mirror)
        self._create = False  # A folder that is missing later may be on a disk that is not mounted.
        return mirror

    async def run(self) -> None:
        """Replicate until this is canceled, or the mirror was promoted to a store."""
        lanes = [asyncio.create_task(self._copy(lane)) for lane in self._lanes.values()]
        try:
            await asyncio.gather(*lanes)
        except markers.ContinuedElsewhere:
            self.post(StoreContinued())
        finally:
            for task in (*lanes, self._opening):
                if task is not None:
                    task.cancel()

    async def _copy(self, lane: Lane) -> None:
        while True:
            try:
                await self._rounds(lane, await self._opened())
            except markers.ContinuedElsewhere:
                raise
            except DCNRError as error:
                self._stop(lane, str(error))
                self._ended(lane, str(error))
            await self._pause(lane, self.limits.mirror_interval_s)

    async def _rounds(self, lane: Lane, mirror: Store) -> None:
        now = asyncio.get_running_loop().time
        copier = self._copier(lane, mirror)
        listed_at, before, listing_s = now(), lane.copied_bytes, 0.0
        while True:
            lane.asked.clear()
            began = now()
            if began > listed_at + _RELIST_S:
                copier.forget()
                listed_at = began
            keys = await copier.listed()
            earlier_s, listing_s = listing_s, now() - began
            # One slow listing only shows that the machine was busy.
            pause_s = min(min(earlier_s, listing_s) / self.listing_share, _PAUSE_MOST_S)
            problems = await self._round(lane, copier, keys)
            lane.copied_bytes = before + copier.copied_bytes
            if not problems:
                lane.complete_at = began
            self._ended(lane, "".join(problems[:1]))
            await self._write_freshness(mirror)
            self._resume(lane)
            await self._pause(lane, max(pause_s, self.limits.mirror_interval_s))

    def _copier(self, lane: Lane, mirror: Store) -> Copier:
        return Copier(self.store, mirror, lane.prefixes, self._hold, without=lane.without, limits=self.limits)

    async def _round(self, lane: Lane, copier: Copier, keys: set[str]) -> list[str]:
        return await copier.round(keys)

    def _hold(self, session: SessionId, step: int) -> None:
        self.post(CommitCopied(session=session, step=step))

    def _ended(self, lane: Lane, problem: str) -> None:
        lane.problem = problem
        self._changed.set()
        self._changed = asyncio.Event()

    async def _pause(self, lane: Lane, seconds: float) -> bool:
        """Sleep between two rounds of mirroring. A client that waits for the mirror shortens that, but not so much as to load the store.
        Returns whether one waits."""
        least_s = self.limits.mirror_interval_s / _HURRIED_ROUNDS
        await asyncio.sleep(least_s)
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds - least_s):
                await lane.asked.wait()
        asked = lane.asked.is_set()
        lane.asked.clear()
        return asked

    async def _write_freshness(self, mirror: Store) -> None:
        """Write the time up to which the mirror is complete, so that a failover can report how old it is."""
        now, state = asyncio.get_running_loop().time(), self.state()
        if state.behind_s >= 0 and (
            now > self._freshness_written[0] + _FRESHNESS_S or state.copied_bytes != self._freshness_written[1]
        ):
            self._freshness_written = now, state.copied_bytes
            await mirror.put_hint(markers.COPIED, str(int(self.unix_s() - state.behind_s)).encode())

    def state(self, lanes: tuple[Lane, ...] = ()) -> MirrorState:
        lanes = lanes or tuple(self._lanes.values())
        times = [lane.complete_at for lane in lanes if lane.complete_at is not None]
        return MirrorState(
            url=self.url,
            behind_s=asyncio.get_running_loop().time() - min(times) if len(times) == len(lanes) else -1.0,
            problem=next((lane.problem for lane in lanes if lane.problem), ""),
            copied_bytes=sum(lane.copied_bytes for lane in lanes),
        )

    async def has(self, part: str) -> None:
        """Waits until the mirror has a part of the store as it is now, whatever problems its lane meets."""
        lane, asked_at = self._lanes.get(part, self._work), asyncio.get_running_loop().time()
        lane.asked.set()
        while lane.complete_at is None or lane.complete_at < asked_at:
            await self._changed.wait()

    async def caught_up(self, part: str) -> MirrorState:
        """Wait briefly until the mirror has the store's ``community``, ``people`` or ``work`` objects. Returns its status (then 0 s lag)."""
        lane = self._lanes.get(part, self._work)
        with suppress(TimeoutError):
            async with asyncio.timeout(self.limits.mirror_wait_s):
                await self.has(part)
                return MirrorState(url=self.url, behind_s=0.0, problem="", copied_bytes=lane.copied_bytes)
        return self.state((lane,))
