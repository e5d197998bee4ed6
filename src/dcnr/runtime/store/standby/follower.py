"""A standby's side of its store: finds an orchestrator, reports to it, replicates the store, and delivers the queue."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from typing import Any, NoReturn, Protocol

from dcnr.base.limits import Limits
from dcnr.community.membership.reachability import has_domain
from dcnr.errors import DCNRError, NoCapacity, Refused, Unreachable
from dcnr.ids import PeerId
from dcnr.protocol import messages as m
from dcnr.protocol.machine import CommitCopied, Event
from dcnr.protocol.session.standby import QUEUE, REBASED, MirrorCompleted, StoreSeen
from dcnr.runtime.data_service.pacer import Pacer
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.store.replication import markers
from dcnr.runtime.store.replication.objects import first, listed
from dcnr.runtime.store.standby import history, queue
from dcnr.runtime.store.standby.feeds import Feeds
from dcnr.runtime.store.standby.remote import RemoteStore, in_epoch
from dcnr.runtime.store.standby.replication import Replication, Turn
from dcnr.runtime.store.standby.reports import Standbys
from dcnr.runtime.store.standby.served import ServedMirror

_ROUND_S = 1.0
"""Pause before an address is tried again, and between two looks at the queue."""
_LISTING_SHARE = 0.05
"""Largest share of its time that a standby's replication spends listing the store's keys. It is ten times the share of a local mirror,
because most of a remote listing's time is its round trip."""


class Connection(Protocol):
    """A client of the orchestrator or standby at one address. Its calls raise :class:`DCNRError`."""

    async def call(self, message: m.Message, timeout_s: float | None = None) -> Any: ...

    def stream(self, message: m.Message) -> AsyncGenerator[Any]: ...

    async def close(self) -> None: ...


class Host(Protocol):
    """The process in which a :class:`Follower` runs."""

    def connect(self, address: str) -> Connection: ...

    def is_orchestrator(self, address: str) -> bool:
        """Whether the peer that has just answered at an address has the key of an orchestrator."""

    async def met(self, address: str) -> None:
        """Called when an orchestrator or a standby answers again, at which the process can test its reachability."""

    def own_state(self) -> m.StandbyState:
        """Returns the standby's id, addresses, gateway and the age of its copy."""

    def reader(self, remote: RemoteStore, lane: str) -> Store:
        """Returns the store from which a lane of the replication reads."""

    def post(self, event: Event) -> None: ...

    def tell(self, sentence: str) -> None: ...

    def restart(self) -> None:
        """Ends the state machine and the follower, and starts new ones, because the mirror has another history now."""


@dataclass(slots=True, eq=False)
class StoreLink:
    """The connection to an orchestrator of the store, for as long as it answers the reports."""

    connection: Connection
    lost: asyncio.Event = field(default_factory=asyncio.Event)
    epoch: str = ""
    """The start of the orchestrator with which the link was made."""
    feeds: asyncio.Future[object] | None = None
    """The task that follows the orchestrator's change feeds, unless its link at another address has one."""

    def end(self) -> None:
        self.lost.set()
        if self.feeds is not None:
            self.feeds.cancel()

    async def during[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Runs ``work``. Raises :class:`Unreachable` when the link is lost first: a frozen process keeps its connections open."""
        task, lost = asyncio.ensure_future(work), asyncio.ensure_future(self.lost.wait())
        try:
            await asyncio.wait({task, lost}, return_when=asyncio.FIRST_COMPLETED)
        finally:
            lost.cancel()
            task.cancel()
            await asyncio.wait({task})
        if task.cancelled():
            raise Unreachable("the store's orchestrator has stopped answering")
        return task.result()


@dataclass(eq=False, repr=False, kw_only=True)
class Follower:
    """Follows the store whose orchestrators are at ``addresses``. ``source``: the store that ``mirror`` copies; ``None`` = none yet."""

    host: Host
    peer: PeerId
    mirror: Store
    served: ServedMirror
    source: markers.PrimaryStore | None
    addresses: tuple[str, ...]
    standbys: Standbys
    limits: Limits
    pacer: Pacer
    unix_s: Callable[[], float]
    diverged: str = ""
    """Why the store that answers is not followed: it is unrelated to the one that this standby has copied."""
    foreign: str = ""
    """Why the store that answers is not followed: this standby's charter names another, as after two takeovers, or the mirror
    cannot be rebased on it."""
    excluded_at: set[str] = field(default_factory=set)
    """The addresses at which this standby was refused as excluded, since a store has last accepted it."""

    def __post_init__(self) -> None:
        self._links: dict[str, StoreLink] = {}
        self._linked, self._claimed = asyncio.Event(), asyncio.Event()
        self._replication: Replication | None = None
        self._feeds: Feeds | None = None
        self._adopting, self._restarting = asyncio.Lock(), False
        self._copying: dict[str, m.HeldCheckpoint] = {}
        self._served_at: float | None = None
        self._seen: StoreSeen | None = None
        self._waiting, self._undelivered = 0, ""

    @property
    def link(self) -> StoreLink | None:
        return next(iter(self._links.values()), None)

    async def next_link(self) -> StoreLink:
        while (link := self.link) is None:
            await self._linked.wait()
        return link

    async def call(self, message: m.Message) -> Any:
        """Calls the store's orchestrator. Raises its errors, and :class:`Unreachable`."""
        if (link := self.link) is None:
            raise Unreachable(self.diverged or "the store does not answer")
        return await link.during(link.connection.call(in_epoch(message, link.epoch)))

    @asynccontextmanager
    async def connected(self, address: str) -> AsyncIterator[Connection]:
        connection = self.host.connect(address)
        try:
            yield connection
        finally:
            await connection.close()

    def state(self) -> m.StandbyState:
        problem = self.diverged or self.foreign
        state = replace(self.host.own_state(), waiting=self._waiting, problem=problem, silent_s=0.0)
        if self._replication is None:
            return state
        copied = self._replication.state()
        return replace(state, behind_s=copied.behind_s, problem=problem or self._undelivered or copied.problem)

    def others(self) -> list[m.StandbyState]:
        return [state for state in self.standbys.states() if state.peer != self.peer]

    async def run(self) -> None:
        """Runs until it is canceled."""
        self._publish()
        async with asyncio.TaskGroup() as tasks:
            self._replicator = tasks.create_task(self._replicate())
            for work in (self._deliver(), self.standbys.run()):
                tasks.create_task(work)
            following: dict[str, asyncio.Task[None]] = {}
            while True:
                # Another standby is watched too, because it may become the store.
                others = (address for other in self.others() for address in other.direct)
                known = dict.fromkeys((*self.addresses, *self.standbys.promoted(), *others))
                for address in [address for address in following if address not in known]:
                    following.pop(address).cancel()
                following |= {each: tasks.create_task(self._follow(each)) for each in known if each not in following}
                await asyncio.sleep(_ROUND_S)

    # --- reports --------------------------------------------------------------------------------------------

    async def _follow(self, address: str) -> None:
        while True:
            # Reports have their own connection, so that they do not wait behind downloads.
            async with self.connected(address) as reports, self.connected(address) as connection:
                link = StoreLink(connection)
                try:
                    await self._report(address, reports, link)
                except DCNRError as error:
                    if error.reason_code == "excluded":
                        self.excluded_at.add(address)
                finally:
                    self._links.pop(address, None)
                    link.end()
                    self._publish()
            await asyncio.sleep(_ROUND_S)

    async def _report(self, address: str, reports: Connection, link: StoreLink) -> None:
        confirmed: tuple[str, ...] = ()
        met = False
        while True:
            copying, copy_of = tuple(self._copying.values()), "" if self.source is None else self.source.stores[-1]
            report = m.ReportStandby(
                state=self.state(), confirmed=confirmed, copying=copying, wait=met, copy_of=copy_of
            )
            reply: m.StandbyReported = await reports.call(report, self.limits.standby_silence_s)
            for state in (*reply.standbys, self.state()):
                self.standbys.heard(state)
            if reply.stores and address not in self._links:
                await self._adopt(address, reply, link)
            if reply.stores and reply.epoch != link.epoch:
                raise Unreachable("the orchestrator has restarted, perhaps on a store that was rolled back")
            if reply.stores:
                self._move_to(*self._links, *reply.orchestrators)
            self._publish()
            self._follow_changes(reply, reports, link)
            if not met:
                await self.host.met(address)
                met = True
            copied = await asyncio.gather(*(self._copied(id.partition("/")[0]) for id in reply.wanted))
            confirmed = tuple(id for id, done in zip(reply.wanted, copied, strict=True) if done)
            self._tell_completion()

    def _follow_changes(self, reply: m.StandbyReported, reports: Connection, link: StoreLink) -> None:
        if self._feeds is None or not reply.stores:
            return
        self._feeds.orchestrators = reply.orchestrators
        if reply.epoch and not self._feeds.follows(reply.epoch):
            link.feeds = self._feeds.start(reply, reports.call)

    async def _adopt(self, address: str, reply: m.StandbyReported, link: StoreLink) -> None:
        """Accepts the store at an address as the one to follow. Raises :class:`Refused` if it is not."""
        if not self.host.is_orchestrator(address):
            reason = (
                f"this standby's charter does not name the orchestrator at {address}. If two standbys have taken over, "
                "`dcnr charter propose` there writes the version that ends the fork"
            )
            self.foreign = "" if self._links else reason
            raise Refused(reason)
        remote = RemoteStore(link.connection.call, reply.stores[-1], self.mirror, self.pacer)
        async with self._adopting:  # The store may answer at several addresses.
            if self._restarting:
                raise Refused("the standby restarts")
            copied = None if self.source is None else self.source.stores
            if copied is None and not await listed(self.mirror):
                self.source = await history.claim(self.mirror, address, reply.stores)
                self._claimed.set()
            elif copied is None or history.has_replaced(reply.stores, copied):
                await self._rebase(address, reply.stores, remote, f"the store is now at {address}")
            elif reply.stores != copied:
                self._refuse_unrelated(address)
            elif self._replicator.done() or await history.is_rolled_back(remote, self.mirror):
                await self._rebase(address, reply.stores, remote, f"the store at {address} was restored from a backup")
        self.excluded_at.clear()
        link.epoch = reply.epoch
        self._links[address], self.diverged, self.foreign = link, "", ""

    def _refuse_unrelated(self, address: str) -> NoReturn:
        reason = (
            f"the store at {address} is not the one that this standby has copied. `dcnr store take-over` continues from this standby's "
            "copy instead"
        )
        if reason != self.diverged:
            self.host.tell(f"{reason}. To copy that store, end this standby and delete {self.mirror.url}")
        self.diverged = reason
        raise Refused(reason)

    async def _rebase(self, address: str, stores: tuple[str, ...], remote: RemoteStore, cause: str) -> NoReturn:
        """Stops copying, sets aside what the store at an address lacks, and restarts to follow it. Raises :class:`DCNRError`."""
        self._replicator.cancel()
        self._replication = self._feeds = None
        while self._links:
            self._links.popitem()[1].end()
        try:
            if self.host.own_state().age_s >= 0:
                await first(self.mirror, REBASED, b"")
            count = await history.rebase(self.mirror, remote, f"{int(self.unix_s())}")
            await history.claim(self.mirror, address, stores)
        except DCNRError as error:
            self.foreign = f"{cause}, and what it lacks cannot be set aside: {error}"
            raise
        if count:
            self.host.tell(
                f"{cause}, and lacks changes that this copy has. They are delivered; `dcnr status` shows if any need a governor"
            )
        else:
            self.host.tell(f"{cause}, and has all decisions and submissions of this copy")
        self._move_to(address)
        self._restarting = True
        self.host.restart()
        raise Refused("the standby restarts")

    def _move_to(self, *addresses: str) -> None:
        """Replaces the store's addresses, except those with a domain name, which lead to a restored server too."""
        self.addresses = tuple(dict.fromkeys((*addresses, *filter(has_domain, self.addresses))))

    def _publish(self) -> None:
        """Tells the waiting tasks and the state machine whether the store answers."""
        if self._links:
            self._linked.set()
        else:
            self._linked.clear()
        if (seen := StoreSeen(addresses=self.addresses, answers=bool(self._links))) != self._seen:
            self._seen = seen
            self.host.post(seen)

    # --- replication and delivery ---------------------------------------------------------------------------

    async def _replicate(self) -> None:
        if self.source is None:
            await self._claimed.wait()
        assert self.source is not None
        id = self.source.stores[-1]

        async def opened(url: str, create: bool) -> Store:
            return self.mirror

        def reader(lane: str, turn: Turn | None) -> Store:
            return self.host.reader(RemoteStore(self.call, id, self.mirror, self.pacer, turn), lane)

        await self.next_link()
        self._replication = Replication(
            store=self.mirror,
            source=self.source,
            url=self.mirror.url,
            open=opened,
            limits=replace(self.limits, mirror_interval_s=self.limits.standby_interval_s),
            post=self._replicating,
            unix_s=self.unix_s,
            tell=lambda sentence: None,  # The host reports the store's loss, and `state` has other problems.
            listing_share=_LISTING_SHARE,
            served=self.served,
            reader=reader,
        )
        self._feeds = Feeds(
            self.peer, self._replication, lambda call: RemoteStore(call, id, self.mirror, self.pacer), self.limits
        )
        await self._replication.run()

    def _replicating(self, event: Event) -> None:
        if not isinstance(event, CommitCopied):
            self.host.post(event)
        elif event.step:
            self._copying[event.session] = m.HeldCheckpoint(session=event.session, step=event.step)
        else:
            self._copying.pop(event.session, None)

    async def _copied(self, part: str) -> bool:
        """Waits briefly for a part of the store as it is now, and returns whether the mirror has it."""
        return self._replication is not None and (await self._replication.caught_up(part)).behind_s == 0

    def _tell_completion(self) -> None:
        at = None if self._replication is None else self._replication.served_at
        if at is not None and at != self._served_at and self.source is not None:
            self._served_at = at
            self.host.post(MirrorCompleted(store=self.source.stores[-1], age_s=asyncio.get_running_loop().time() - at))

    async def _deliver(self) -> None:
        while True:
            try:
                self._waiting = len(await self.mirror.list(QUEUE))
                link = self.link
                if self._waiting and link is not None and self._replication is not None:
                    await link.during(queue.deliver(self.mirror, link.connection.call, self._replication.has_people))
                    self._waiting = len(await self.mirror.list(QUEUE))
                self._undelivered = ""
            except DCNRError as error:
                self._undelivered = f"its queue is not delivered: {error}"
                if isinstance(error, NoCapacity | Refused):  # That lasts until a governor acts.
                    await asyncio.sleep(self.limits.standby_interval_s)
            await asyncio.sleep(_ROUND_S)
