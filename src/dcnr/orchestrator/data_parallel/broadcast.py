"""Peer-to-peer broadcast of published weights to the contributors.

Updaters that sent the weights to everybody would be the bottleneck. So every PNode that has a shard passes it on, the rarest one first, as
in BitTorrent. Each PNode then sends about as much as it receives, and one with a faster uplink sends more.
"""

from __future__ import annotations

import hashlib
import heapq
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field
from functools import cache, partial
from typing import Protocol

from dcnr.base.limits import Limits
from dcnr.ids import PeerId
from dcnr.orchestrator.data_parallel.transfers import OrderId, TransferOrders
from dcnr.protocol import messages as m

_REACHABLE_SHARE = 0.5
"""Share of directly reachable recipients from which they alone pass shards on, which spares the relays. Each then sends two copies."""


class Topology(Protocol):
    """The facts about a session's PNodes from which the weight broadcast chooses its sources."""

    def updaters(self) -> Sequence[PeerId]: ...

    def storing(self) -> PeerId | None:
        """The updater whose uplink is busy with a checkpoint."""

    def reachable(self, peer: PeerId) -> bool:
        """Whether others can connect to a PNode without a relay."""

    def relayed(self, peer: PeerId) -> bool:
        """Whether others can connect to a PNode through a relay."""

    def later(self, then: Callable[[], None]) -> None:
        """Call ``then`` when a failed transfer may be retried."""


@dataclass(slots=True, kw_only=True, eq=False)
class _WeightShard:
    object: m.Slice
    step: int
    complete: bool
    """Whether the shard belongs to full weights, not to a delta."""
    holders: dict[PeerId, None] = field(default_factory=dict)
    sent: int = 0
    """Number of downloads of this weight shard that were ordered. The shard with the fewest is sent first."""
    waiting: set[PeerId] = field(default_factory=set)
    queue: list[tuple[bool, bytes, PeerId]] = field(default_factory=list)
    """Heap of the PNodes that wait to download this weight shard, directly reachable ones first. It may hold some that no longer wait."""


@dataclass(slots=True, kw_only=True)
class _Recipient:
    wanted: list[_WeightShard] = field(default_factory=list)
    getting: dict[_WeightShard, tuple[OrderId, PeerId]] = field(default_factory=dict)
    """The weight shards that this PNode is downloading, each with its transfer order and the PNode that sends it."""
    failing: bool = False
    """Whether the recipient's last download failed. It then gets one shard at a time, so that it does not occupy all sources."""
    pausing: bool = False


class WeightBroadcast:
    """Schedules the downloads of weight shards between PNodes. Call :meth:`advance` after every change."""

    def __init__(self, topology: Topology, orders: TransferOrders, limits: Limits) -> None:
        self._topology, self._orders, self._limits = topology, orders, limits
        self._objects: dict[m.Slice, _WeightShard] = {}
        self._receivers: dict[PeerId, _Recipient] = {}
        self._sending: Counter[tuple[PeerId, bool]] = Counter()
        """Uploads in progress per source. Full weights count separately, so that a step does not wait for a PNode that joins."""
        self._free: dict[PeerId, None] = {}
        """The PNodes whose chance to upload a weight shard has changed, so that the next ``advance`` looks for downloads for them."""

    def published(self, updater: PeerId, weights: m.Weights) -> None:
        for each in weights.slices:
            shard = _WeightShard(object=each, step=weights.step, complete=weights.complete)
            self._objects.setdefault(each, shard).holders[updater] = None
        self._free[updater] = None

    def keep(self, weights: Iterable[m.Weights]) -> None:
        """Forget all weight shards except those of ``weights`` and those that a PNode still has to download."""
        self._objects = {each: self._objects[each] for one in weights for each in one.slices} | {
            shard.object: shard for receiver in self._receivers.values() for shard in receiver.wanted
        }

    def want(self, peer: PeerId, path: Sequence[m.Weights]) -> None:
        """Set the weight objects that a contributor must download, and cancel its other downloads."""
        receiver = self._receivers.setdefault(peer, _Recipient())
        needed = [self._objects[each] for weights in path for each in weights.slices]
        self._give_up(peer, receiver, set(receiver.wanted).difference(needed))
        receiver.wanted = needed
        self._queue(peer, receiver)

    def lost(self, peer: PeerId) -> None:
        """Remove a PNode as a recipient and, unless it is an updater, as a source."""
        if (receiver := self._receivers.pop(peer, None)) is not None:
            self._give_up(peer, receiver, set(receiver.wanted))
        if peer in self._topology.updaters() or not any(peer in shard.holders for shard in self._objects.values()):
            return
        for shard in self._objects.values():
            shard.holders.pop(peer, None)
        for other, receiver in self._receivers.items():
            if stopped := {shard for shard, (_, source) in receiver.getting.items() if source == peer}:
                self._give_up(other, receiver, stopped)
                self._queue(other, receiver)

    def end(self) -> None:
        """Cancel all downloads of weight shards."""
        for peer, receiver in self._receivers.items():
            self._give_up(peer, receiver, set(receiver.wanted))
        self._receivers = {}

    def _give_up(self, peer: PeerId, receiver: _Recipient, objects: Collection[_WeightShard]) -> None:
        for shard in receiver.wanted:
            if shard in objects:
                shard.waiting.discard(peer)
                if shard in receiver.getting:
                    self._orders.cancel(self._ended(receiver, shard)[0])

    def _ended(self, receiver: _Recipient, shard: _WeightShard) -> tuple[OrderId, PeerId]:
        order, source = receiver.getting.pop(shard)
        self._sending[source, shard.complete] -= 1
        self._free[source] = None
        return order, source

    def _queue(self, peer: PeerId, receiver: _Recipient) -> None:
        if receiver.pausing:
            return
        missing = [shard for shard in receiver.wanted if peer not in shard.holders]
        if receiver.failing:
            missing = missing[:1]
        for shard in missing:
            if peer in shard.waiting or shard in receiver.getting:
                continue
            if not shard.waiting:
                self._free |= shard.holders
            shard.waiting.add(peer)
            # First the PNodes that can pass it on, in another order for each shard.
            place = hashlib.sha256(f"{shard.object.sha256} {peer}".encode()).digest()
            heapq.heappush(shard.queue, (not self._topology.reachable(peer), place, peer))

    def advance(self) -> None:
        """Order downloads of weight shards from the PNodes that have them and have upload slots free."""
        free, self._free = self._free, {}
        awaited = [shard for shard in self._objects.values() if shard.waiting] if free else []
        if not awaited:
            return
        updaters, storing = self._topology.updaters(), self._topology.storing()
        lacks_sources = cache(self._lacks_sources)  # It looks at all recipients.
        # The uplinks of the updaters are needed for shards that nobody else has.
        for source in sorted(free, key=lambda peer: peer in updaters):
            if (
                source in updaters
                or self._topology.reachable(source)
                or (self._topology.relayed(source) and lacks_sources())
            ):
                others = [peer for peer in updaters if peer != source] if source == storing else []
                held = (shard for shard in awaited if source in shard.holders)
                self._use(source, [shard for shard in held if shard.holders.keys().isdisjoint(others)])

    def _lacks_sources(self) -> bool:
        """Whether so few recipients are directly reachable that those behind relays have to pass shards on too."""
        reachable = sum(map(self._topology.reachable, self._receivers))
        return reachable < _REACHABLE_SHARE * len(self._receivers)

    def _use(self, source: PeerId, objects: Sequence[_WeightShard]) -> None:
        most = self._limits.passed_at_once
        while able := [shard for shard in objects if shard.waiting and self._sending[source, shard.complete] < most]:
            shard = min(able, key=lambda shard: (shard.sent, shard.step))
            while (peer := heapq.heappop(shard.queue)[2]) not in shard.waiting:
                pass
            shard.waiting.remove(peer)
            shard.sent += 1
            self._sending[source, shard.complete] += 1
            order = self._orders.get(peer, shard.step, shard.object, source, partial(self._got, peer, shard))
            self._receivers[peer].getting[shard] = order, source

    def _got(self, peer: PeerId, shard: _WeightShard, outcome: m.Outcome) -> None:
        receiver = self._receivers[peer]
        _, source = self._ended(receiver, shard)
        failed_before, receiver.failing = receiver.failing, bool(outcome.failure)
        if not outcome.failure:
            shard.holders[peer] = None
            self._free[peer] = None
            if failed_before:
                self._queue(peer, receiver)
            return
        updaters = self._topology.updaters()
        # An updater has to remain. The others are asked again when they publish the next time.
        if source not in updaters or any(each != source and each in shard.holders for each in updaters):
            shard.holders.pop(source, None)
            self._free |= shard.holders  # An updater that stores a checkpoint may have left it to the source.
        for each in receiver.wanted:
            each.waiting.discard(peer)

        def again() -> None:
            receiver.pausing = False
            if self._receivers.get(peer) is receiver:
                self._queue(peer, receiver)

        if not receiver.pausing:
            receiver.pausing = True
            self._topology.later(again)
