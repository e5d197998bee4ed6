"""The calls of standbys at the store's orchestrator, and the wait of its clients for them."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing
from dataclasses import dataclass, field, replace

from dcnr.base.limits import Limits
from dcnr.community.membership.identity import is_peer_id
from dcnr.community.trust.takeover import DELIVERY_DAYS, replaced_at
from dcnr.errors import ProtocolError, Refused, Unavailable
from dcnr.ids import PeerId
from dcnr.protocol import messages as m
from dcnr.protocol.session.lineage import IDENTITY_KEY
from dcnr.runtime.driver.ports import ClientCalls, Store
from dcnr.runtime.store.standby import set_aside
from dcnr.runtime.store.standby.barrier import Barrier, feed_for
from dcnr.runtime.store.standby.changes import CURRENT, DECISIONS, Changes
from dcnr.runtime.store.standby.hand_over import is_handed_over
from dcnr.runtime.store.standby.reports import Standbys
from dcnr.runtime.store.standby.single_copy import SingleCopyCount
from dcnr.runtime.store.standby.source import Source

_PART_CHARACTERS = 20
"""Length to which the id of a confirmation cuts the name of a part of the store, which a client has chosen."""
_DAY_S = 86400
_BUCKET_PROBE_S = 10.0
"""Least time between two reads with which reports test a bucket, because each is billed."""


@dataclass(eq=False, repr=False, kw_only=True)
class WithStandbys:
    """Wraps an orchestrator's handler of client calls: answers those of standbys, lets every decision wait for one, and adds their states
    to ``Status``.

    ``stores``: the ids of the store and its predecessors. ``ready`` says whether the orchestrator answers requests.
    """

    calls: ClientCalls
    standbys: Standbys
    store: Store
    stores: tuple[str, ...]
    changes: Changes
    limits: Limits
    ready: Callable[[], bool] = lambda: False
    _asked: int = 0
    _wanted: dict[str, set[PeerId]] = field(default_factory=dict)
    """The confirmations for which requests for the status wait, each with the standbys that have given it."""
    _probed_at: float = -math.inf

    def __post_init__(self) -> None:
        self._source = Source(self.store, self.stores[-1])
        self._barrier = Barrier(self.changes, self.standbys, self.limits)
        self.single_copy = SingleCopyCount(self.store, self.changes, self._barrier, self.standbys)

    async def run(self) -> None:
        """Watches the standbys until this is canceled."""
        await asyncio.gather(self.standbys.run(), self.single_copy.run())

    def stream(self, message: m.Message) -> AsyncIterator[m.Message]:
        return self._acknowledged(message) if feed_for(message) else self.calls.stream(message)

    async def _acknowledged(self, promotion: m.Message) -> AsyncGenerator[m.Message]:
        async with aclosing(self.calls.stream(promotion)) as replies:  # type: ignore[type-var]
            async for reply in replies:
                is_last = isinstance(reply, m.ReleaseProgress) and reply.releases
                yield await self._barrier.acknowledge(feed_for(promotion), reply) if is_last else reply

    async def call(self, message: m.Message, *, local: bool = False) -> m.Message:
        match message:
            case m.ListStore() | m.ReadStore():
                if message.epoch not in ("", self.changes.epoch):
                    raise Unavailable("the orchestrator has restarted")
                return await self._source.answer(message)
            case m.ReportStandby():
                return await self._report(message)
            case m.FollowChanges():
                return await self._barrier.follow(message)
            case m.CompareStore():
                self._check_sender(message.by)
                return await self._compare(message)
            case m.DeliverSetAside():
                self._check_sender(message.by)
                return await self._barrier.acknowledge(DECISIONS, await self.calls.call(message))
            case m.AcceptSetAside():  # It may promote a release.
                reply = await self._barrier.acknowledge(DECISIONS, await self.calls.call(message))
                return await self._barrier.acknowledge(CURRENT, reply)
            case m.CreateCopyInvite(standby=peer) if is_peer_id(peer):
                self.standbys.expect_copy(peer)
                return await self._barrier.acknowledge(DECISIONS, await self.calls.call(message))
            case m.InspectStandby():
                await self.store.size(IDENTITY_KEY)
                return m.StandbyCopy(state=m.StandbyState(peer=PeerId("")), store_answers=True)
            case m.GetStatus(mirrored=part):
                reply, confirmed = await asyncio.gather(self.calls.call(message, local=local), self._confirmed(part))
                if not isinstance(reply, m.Status):
                    return reply
                states = tuple(replace(state, confirmed=state.peer in confirmed) for state in self.standbys.states())
                return replace(reply, standbys=states, single_copy=self.single_copy.state())
            case _:
                return await self._barrier.acknowledge(feed_for(message), await self.calls.call(message, local=local))

    async def _report(self, message: m.ReportStandby) -> m.StandbyReported:
        """Raises :class:`~dcnr.errors.DCNRError` if this orchestrator or its store does not work, so that the standby serves by itself."""
        peer = message.state.peer
        if not self.ready():
            raise Unavailable("the orchestrator has just started and is still reading its store")
        state = replace(message.state, silent_s=0.0)
        if message.copy_of not in ("", self.stores[-1]):  # It has yet to learn that this store has replaced that one.
            state = replace(state, behind_s=-1.0, age_s=-1.0)
        self.standbys.heard(state)
        self.standbys.hold(peer, message.copying)
        self.standbys.publish()
        self._barrier.heard(peer)
        for id in filter(self._wanted.__contains__, message.confirmed):
            self._wanted[id].add(peer)
            self.changes.notify()

        def wanted() -> tuple[str, ...]:
            return tuple(id for id, given in self._wanted.items() if peer not in given)

        await self.changes.until(lambda: not message.wait or bool(wanted()), self.limits.standby_report_s)
        await self._probe()
        status = await self.calls.call(m.GetStatus())
        if not isinstance(status, m.Status):
            raise Unavailable("the orchestrator is ending")
        return m.StandbyReported(
            stores=self.stores,
            orchestrators=(*status.descriptor.addresses, *status.others),
            standbys=self.standbys.states(),
            wanted=wanted(),
            epoch=self.changes.epoch,
            own_addresses=status.descriptor.addresses,
        )

    def _check_sender(self, key: str) -> None:
        """Raises :class:`Refused` if the key is that of a store which was replaced too long ago."""
        community = self.standbys.community
        if not key or key in community.charter.standbys:
            return
        if self.changes.unix_s() > replaced_at(community.charters, key) + DELIVERY_DAYS * _DAY_S:
            raise Refused(f"a replaced store may only deliver for {DELIVERY_DAYS} days after the takeover")

    async def _compare(self, message: m.CompareStore) -> m.StoreDifferences:
        keys = message.keys
        if not len(message.sha256s) == len(keys) <= set_aside.COMPARED_KEYS or not all(map(is_handed_over, keys)):
            raise ProtocolError(f"expected at most {set_aside.COMPARED_KEYS} keys of decisions, each with a hash")
        hashes = dict(zip(keys, message.sha256s, strict=True))
        return m.StoreDifferences(keys=tuple(await set_aside.differing(self.store, hashes)))

    async def _probe(self) -> None:
        """Raises :class:`~dcnr.errors.StoreError` if the store does not work."""
        now = asyncio.get_running_loop().time()
        if not self.store.url.startswith("s3:") or now > self._probed_at + _BUCKET_PROBE_S:
            await self.store.size(IDENTITY_KEY)
            self._probed_at = now

    async def _confirmed(self, part: str) -> set[PeerId]:
        """Waits briefly until the living standbys have copied a part of the store as it is now. Returns those that have."""
        living = {state.peer for state in self.standbys.states() if self.standbys.is_living(state)}
        awaited = {peer for peer in living if not self._barrier.is_asleep(peer)}
        if not part or not awaited:
            return set()
        self._asked += 1
        id = f"{part[:_PART_CHARACTERS]}/{self.changes.epoch}-{self._asked}"
        given = self._wanted[id] = set()
        self.changes.notify()
        patience_s = self.limits.mirror_wait_s + self.limits.dial_timeout_s / 2
        try:
            await self.changes.until(lambda: awaited <= given, patience_s)
        finally:
            del self._wanted[id]
        return given
