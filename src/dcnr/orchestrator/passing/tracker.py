"""Tracks which PNode has and wants which weights of releases, and sends the orders of the :mod:`~dcnr.orchestrator.passing.swarm`.

Nothing here is stored: PNodes report their caches on every new link, so a restarted orchestrator continues where the downloads are.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterable
from dataclasses import dataclass

from dcnr.community.trust.readers import PUBLIC_DATA, TRUSTED_DATA
from dcnr.ids import PeerId, Sha256
from dcnr.orchestrator.community.rules import reads
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.passing.swarm import ORIGIN, Route, Swarm
from dcnr.orchestrator.releases import StoredReleases
from dcnr.protocol import messages as m
from dcnr.protocol.machine import PiecesHashed, StoreHashPieces
from dcnr.protocol.session.pieces import Piece, cut, piece_token
from dcnr.protocol.session.tokens import SECRET_BYTES_MOST

_CHECK_S = 2.0
"""Interval at which deadlines and the reachability of PNodes are checked while somebody downloads."""


@dataclass(slots=True, kw_only=True)
class _Cache:
    """What is known of one PNode's weight cache."""

    secret: bytes
    objects: frozenset[Sha256]
    wanted: dict[Sha256, set[int]]
    """The objects that the PNode is waiting for, each with the offsets of the pieces that it has."""
    route: Route
    has: int = 0
    wants: int = 0


class WeightTracker:
    """The orchestrator's side of :mod:`dcnr.protocol.messages.passing`."""

    def __init__(self, effects: Effects, releases: StoredReleases) -> None:
        self._effects, self._releases = effects, releases
        self._swarm = Swarm(effects.limits, lambda: effects.awake, self._order)
        self._caches: dict[PeerId, _Cache] = {}
        self._pieces: dict[int, tuple[Piece, Sha256]] = {}
        """The pieces that a PNode has wanted of the existing releases, with their hashes, by the number under which the swarm knows them."""
        self._numbers: dict[Sha256, dict[int, int]] = {}
        """Number of each piece, by object and offset."""
        self._unknown: dict[Sha256, None] = {}
        """Wanted objects that are not cut into pieces yet."""
        self._cutting = self._checking = False
        releases.on_deleted.append(lambda: effects.flows.start(self._forget_deleted()))

    def heard(self, peer: PeerId, message: m.CachedWeights | m.PieceFetched) -> None:
        if isinstance(message, m.CachedWeights):
            self._reported(peer, message)
            return
        cache, number = self._caches.get(peer), self._numbers.get(message.sha256, {}).get(message.offset)
        if cache is None or number is None or message.sha256 not in cache.wanted:
            return
        if not message.failure:
            cache.has |= 1 << number
        size_bytes = self._pieces[number][0].size_bytes
        self._swarm.fetched(peer, number, message.source, size_bytes, failed=bool(message.failure))

    def forget(self, peer: PeerId) -> None:
        """Forgets a PNode whose link has closed or is new. Orders may be lost, and it reports its cache again."""
        if self._caches.pop(peer, None) is not None:
            self._swarm.remove(peer)

    def _reported(self, peer: PeerId, message: m.CachedWeights) -> None:
        most = self._effects.limits.cache_report_objects
        cache = self._caches[peer] = _Cache(
            secret=message.secret[:SECRET_BYTES_MOST],
            objects=frozenset(message.objects[:most]),
            wanted={each.sha256: set(each.offsets) for each in message.wanted[:most]},
            route=self._route(peer),
        )
        self._decline_private(peer, cache, [sha256 for sha256 in cache.wanted if sha256 in self._numbers])
        for sha256 in (*message.objects[:most], *cache.wanted):
            if sha256 in self._numbers:
                self._count(cache, sha256)
            elif sha256 in cache.wanted:
                self._unknown[sha256] = None
        self._update(peer, cache)
        if cache.wanted and not self._checking:
            self._follow_routes()
        self._swarm.advance()
        if self._unknown and not self._cutting:
            self._cutting = True
            self._effects.flows.start(self._cut_unknown())
        if cache.wanted and not self._checking:
            self._checking = True
            self._effects.flows.start(self._check())

    def _decline_private(self, peer: PeerId, cache: _Cache, objects: Iterable[Sha256]) -> None:
        """Sends an untrusted PNode to the data service for private weights, which checks its standing at each use. PNodes give private
        pieces only to trusted ones, and those of 0.6.0 check nothing but a token that does not expire."""
        node = self._effects.nodes.get(peer)
        if node is not None and reads(self._effects, node, TRUSTED_DATA):
            return
        private = tuple(sha256 for sha256 in objects if self._releases.object_privacy(sha256) != PUBLIC_DATA)
        for sha256 in private:
            del cache.wanted[sha256]
            for number in self._numbers.get(sha256, {}).values():
                cache.wants &= ~(1 << number)
        if private:
            self._effects.send(peer, m.NotPassed(objects=private))

    def standing_changed(self, peer: PeerId) -> None:
        """Orders no more pieces of private weights for a PNode that has lost its trust."""
        if (cache := self._caches.get(peer)) is not None:
            self._decline_private(peer, cache, [sha256 for sha256 in cache.wanted if sha256 in self._numbers])
            self._update(peer, cache)

    def _count(self, cache: _Cache, sha256: Sha256) -> None:
        """Adds the pieces of an object to those that a PNode has and wants."""
        arrived = cache.wanted.get(sha256)
        for offset, number in self._numbers[sha256].items():
            cache.wants |= (arrived is not None) << number
            cache.has |= (sha256 in cache.objects if arrived is None else offset in arrived) << number

    def _route(self, peer: PeerId) -> Route:
        """Returns where a PNode may upload and download. One that counts as lost or is paused does neither."""
        node = self._effects.nodes.get(peer)
        if node is None or not node.usable:
            return Route()
        limits = self._effects.limits
        least = limits.passed_at_once * limits.piece_bytes / limits.piece_timeout_s
        in_time = not 0 < node.capabilities.upload_limit_bytes_per_s < least  # Else its uploads would be wasted.
        return Route.of(node.descriptor.addresses, local=node.local, shares=node.available and in_time)

    def _update(self, peer: PeerId, cache: _Cache) -> None:
        self._swarm.update(peer, cache.route, cache.has, cache.wants if cache.route.reads else 0)

    def _follow_routes(self) -> None:
        for peer, cache in self._caches.items():
            if (route := self._route(peer)) != cache.route:
                cache.route = route
                self._update(peer, cache)

    async def _check(self) -> None:
        """Follows changes of the PNodes' reachability and enforces deadlines, until nobody waits."""
        while self._cutting or any(cache.wants & ~cache.has for cache in self._caches.values()):
            await self._effects.pause(_CHECK_S)
            self._follow_routes()
            self._swarm.check()
        self._checking = False

    async def _cut_unknown(self) -> None:
        """Cuts the wanted objects into pieces, one after the other, so that the first ones are sent while the rest is hashed."""
        while self._unknown:
            objects = list(self._unknown)
            await self._releases.fresh()
            sizes = self._releases.weights()
            self._decline([sha256 for sha256 in objects if sha256 not in sizes])
            for sha256 in filter(sizes.__contains__, objects):
                await self._cut(sha256, sizes[sha256])
        self._cutting = False

    async def _cut(self, sha256: Sha256, size_bytes: int) -> None:
        effects, piece_bytes = self._effects, self._effects.limits.piece_bytes
        digests: tuple[Sha256, ...] = (sha256,)
        if size_bytes > piece_bytes:
            hashed: PiecesHashed = await effects.from_store(
                lambda id: StoreHashPieces(id=id, sha256=sha256, size_bytes=size_bytes, piece_bytes=piece_bytes)
            )
            digests = hashed.digests
        if len(digests) != math.ceil(size_bytes / piece_bytes):
            self._decline([sha256])
            return
        del self._unknown[sha256]
        self._numbers[sha256] = {}
        free = (number for number in itertools.count() if number not in self._pieces)  # Keeps the bit masks short.
        for piece, digest in zip(cut(sha256, size_bytes, piece_bytes), digests, strict=True):
            number = self._numbers[sha256][piece.offset] = next(free)
            self._pieces[number] = piece, digest
        for peer, cache in self._caches.items():
            if sha256 in cache.wanted:
                self._decline_private(peer, cache, [sha256])
            if sha256 in cache.objects or sha256 in cache.wanted:
                self._count(cache, sha256)
                self._update(peer, cache)
        self._swarm.advance()

    async def _forget_deleted(self) -> None:
        """Drops the pieces of deleted releases. Those that a PNode is still downloading go later."""
        while True:
            unused = self._numbers.keys() - self._releases.weights().keys()
            if not unused and not self._cutting:
                return
            unused -= {sha256 for cache in self._caches.values() for sha256 in cache.wanted}
            numbers = [number for sha256 in sorted(unused) for number in self._numbers.pop(sha256).values()]
            mask = sum(1 << number for number in numbers)
            if mask:
                for peer, cache in self._caches.items():
                    cache.has &= ~mask
                    self._update(peer, cache)
            for number in numbers:
                del self._pieces[number]
                self._swarm.forget(number)
            await self._effects.pause(self._effects.limits.home_scan_s)

    def _decline(self, objects: list[Sha256]) -> None:
        declined = set(objects)
        for sha256 in objects:
            del self._unknown[sha256]
        for peer, cache in self._caches.items() if objects else ():
            if wanted := tuple(sha256 for sha256 in cache.wanted if sha256 in declined):
                self._effects.send(peer, m.NotPassed(objects=wanted))

    def _order(self, peer: PeerId, number: int, source: PeerId) -> None:
        piece, digest = self._pieces[number]
        node = None if source == ORIGIN else self._effects.nodes.get(source)
        is_public = self._releases.object_privacy(piece.sha256) == PUBLIC_DATA
        order = m.FetchPiece(
            sha256=piece.sha256,
            offset=piece.offset,
            size_bytes=piece.size_bytes,
            digest=digest,
            source=source,
            addresses=() if node is None else node.descriptor.addresses,
            token="" if node is None else piece_token(self._caches[source].secret, piece.sha256, public=is_public),
        )
        self._effects.send(peer, order)
