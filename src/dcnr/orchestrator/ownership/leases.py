"""Failure detection between the orchestrators of one store: each renews its own lease there and watches the others'.

Wall clocks are never compared. A lease ages only while this process can read the store and sees it unchanged, so an unavailable store or a
paused observer does not make others look dead. A mistake only causes an early takeover, which the log makes safe.

A bucket bills each request, so a community's orchestrator there is *idle* while no session runs. Its lease then states a long duration, and is
renewed early after each write to the store, so that the leases tell everybody when to read anything else (:mod:`dcnr.orchestrator.pace`).
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

from dcnr.community.membership.discovery import DialTarget
from dcnr.ids import PeerId, SessionId
from dcnr.model.graph import json_bytes
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.store_health import READS, WRITES, StoreHealth
from dcnr.protocol.machine import Instant, StoreFailed, StoreGet, StoreGot, StoreHint, StoreList
from dcnr.protocol.session.leases import (
    PREFIX,
    StoredLease,
    lease_key,
    parse_lease,
)

ROUNDS = 6
"""Number of polls of the other leases per ``lease_s``. The own lease is renewed at every second one."""
_IDLE_RENEWALS = 3
"""Number of renewals per ``idle_lease_s``, each with a listing of the leases."""


@dataclass(slots=True, kw_only=True)
class _ObservedLease:
    """The newest lease of another orchestrator, and for how long it has not been renewed."""

    stamp: tuple[Any, ...] = ()
    addresses: tuple[str, ...] = ()
    duration_s: float = 0.0
    unchanged_s: float = 0.0
    blind_s: float = 0.0
    """For how long the other orchestrator has reported in its lease that no PNode is connected to it."""
    link_lost: bool = False
    """Whether the link to the other orchestrator has closed since the lease was last read."""
    read_at: Instant | None = None


class Leases:
    """Renews this orchestrator's lease and polls the others. ``after_round`` gets the sessions that others claim, after every poll.
    ``may_idle``: whether the leases become slow while no session runs."""

    def __init__(
        self,
        *,
        effects: Effects,
        seed: int,
        addresses: tuple[str, ...],
        after_round: Callable[[frozenset[SessionId]], None],
        owned: Callable[[], list[SessionId]] = list,
        has_sessions: Callable[[], bool] = bool,
        may_idle: bool = False,
    ) -> None:
        self._effects = effects
        self._seed = seed
        self.own_addresses = addresses
        self._after_round = after_round
        self._me = effects.author.peer
        self._counter = 0
        self._rounds = 0
        self._observed: dict[PeerId, _ObservedLease] = {}
        self.may_idle = may_idle
        self._fast_until = self._list_at = self._read_at = 0.0
        self._has_written = False
        """Whether this orchestrator has written to the store since its last renewal."""
        self._linked: set[PeerId] = set()
        self._owned = owned
        self._has_sessions = has_sessions
        """Returns whether a session of any orchestrator has not ended."""
        self.alone = False
        """Whether the store has no lease of another orchestrator."""
        self.store_health = StoreHealth(effects)

    @property
    def _pause_s(self) -> float:
        return self._effects.limits.lease_s / ROUNDS

    # --- queries --------------------------------------------------------------------------------------------

    def addresses(self, peer: PeerId) -> tuple[str, ...]:
        """The addresses of an orchestrator; empty if it has never been seen."""
        return self.own_addresses if peer == self._me else self._observed.get(peer, _ObservedLease()).addresses

    def others(self) -> tuple[str, ...]:
        """Addresses of the other living orchestrators."""
        return tuple(sorted(address for lease in self._living().values() for address in lease.addresses))

    def _living(self) -> dict[PeerId, _ObservedLease]:
        return {
            peer: lease
            for peer, lease in self._observed.items()
            if lease.stamp and lease.unchanged_s < max(self._lease_s(peer), lease.duration_s)
        }

    def candidates(self) -> tuple[DialTarget, ...]:
        """The other orchestrators on this store: a :class:`~dcnr.community.membership.discovery.Source`."""
        return tuple(DialTarget(peer=peer, addresses=lease.addresses) for peer, lease in self._observed.items())

    def expired(self, peer: PeerId, patience_s: float) -> bool:
        """Whether a session's owner has not renewed its lease for ``lease_s`` plus ``patience_s``. The duration in the lease does not
        count, because the owner may have failed between the session's start and its first fast renewal."""
        if peer == self._me:
            return False
        lease = self._observed.setdefault(peer, _ObservedLease())
        return lease.unchanged_s >= self._lease_s(peer) + patience_s

    def blind(self, peer: PeerId) -> bool:
        """Whether another living orchestrator has had no PNode for a whole lease duration."""
        return peer != self._me and self._observed.get(peer, _ObservedLease()).blind_s >= self._lease_s(peer)

    def reset_expiry(self, peer: PeerId) -> None:
        """Restarts the expiry clock of another orchestrator's lease, after other evidence that it is alive."""
        lease = self._observed.setdefault(peer, _ObservedLease())
        lease.unchanged_s = lease.blind_s = 0.0

    def _lease_s(self, peer: PeerId) -> float:
        """The lease duration that this observer grants ``peer``, with jitter, so that one of several observers is usually first."""
        word = hashlib.blake2b(f"{self._seed}/{peer}".encode(), digest_size=4).digest()
        return self._effects.limits.lease_s + self._pause_s * int.from_bytes(word, "little") / 2**32

    # --- the pace -------------------------------------------------------------------------------------------

    def hurry(self) -> None:
        """Makes the leases fast for ``idle_after_s``."""
        self._fast_until = self._effects.awake + self._effects.limits.idle_after_s

    def link_up(self, peer: PeerId) -> None:
        """Handles a new link to another orchestrator of this store, which may have just started."""
        self._linked.add(peer)
        self.hurry()

    def link_down(self, peer: PeerId) -> None:
        """Shortens the slow lease of an orchestrator whose link has closed. A failed dial says nothing new."""
        if peer in self._linked:
            self._linked.remove(peer)
            self.hurry()
            self._observed.setdefault(peer, _ObservedLease()).link_lost = True

    def written(self) -> None:
        """Notes a write to the store, of which the next renewal tells the other orchestrators."""
        self._has_written = True

    def _is_idle(self) -> bool:
        if not self.may_idle or self._effects.awake < self._fast_until or self.store_health.in_doubt:
            return False
        return not self._has_sessions()

    # --- the round ------------------------------------------------------------------------------------------

    def poll(self) -> None:
        """Renews the own lease and reads the others, as far as that is due, and schedules the next poll."""
        effects, limits, pace = self._effects, self._effects.limits, self._effects.pace
        if not self._rounds:
            self.hurry()
        self._rounds += 1
        was_idle, pace.idle = pace.idle, self._is_idle()
        if pace.idle != was_idle or (pace.idle and effects.awake >= self._list_at):
            self._list_at = effects.awake + limits.idle_lease_s / _IDLE_RENEWALS
            renews = lists = True
        else:
            lists = not pace.idle
            renews = self._rounds % 2 == 1 and (self._has_written or not pace.idle)
        if renews:
            self._write()
        effects.after(self._pause_s, self.poll)
        if lists or effects.awake >= self._read_at:
            self._read_at = effects.awake + limits.idle_poll_s
            self.store_health.tried(READS)
            effects.flows.start(self._read_all() if lists else self._read_living())

    def _write(self) -> None:
        author, limits, pace = self._effects.author, self._effects.limits, self._effects.pace
        self._counter += 1
        self._has_written = False
        pace.renewals += 1
        value = {
            "incarnation": [author.incarnation.boot, author.incarnation.nonce],
            "counter": self._counter,
            "duration_s": limits.idle_lease_s if pace.idle else limits.lease_s,
            "addresses": list(self.own_addresses),
            "sessions": list(self._owned()),
            "blind": not any(node.usable for node in self._effects.nodes.values()),
        }
        self.store_health.tried(WRITES)
        self._effects.out.append(StoreHint(key=lease_key(self._me), data=json_bytes(value), reported=True))

    async def _read_all(self) -> None:
        listed = await self._effects.asked(lambda id: StoreList(id=id, prefix=PREFIX))
        self.store_health.answered(READS, listed.reason if isinstance(listed, StoreFailed) else "")
        if isinstance(listed, StoreFailed):
            return
        peers = {PeerId(key.split("/")[1]) for key in listed.keys if key.endswith("/beat")} - {self._me}
        self.alone = not peers
        for peer in [p for p in self._observed if p not in peers]:
            self._observe(peer, StoredLease())  # It has never written a lease, or the store does not list it yet.
        await self._read(peers)

    async def _read_living(self) -> None:
        """Reads the leases of the living and the linked orchestrators, or else the own one, by which a stalled store is noticed."""
        failure = await self._read((self._living().keys() | self._linked) or {self._me})
        self.store_health.answered(READS, failure)

    async def _read(self, peers: Iterable[PeerId]) -> str:
        """Reads leases and ends the round. Returns why a read has failed; '' = none has."""
        owned: set[SessionId] = set()
        failure = ""

        async def read(peer: PeerId) -> None:
            nonlocal failure
            event = await self._effects.asked(lambda id: StoreGet(id=id, key=lease_key(peer)))
            if not isinstance(event, StoreGot):
                failure = event.reason
            elif peer != self._me:
                stored = parse_lease(event.data)
                self._observe(peer, stored)
                owned.update(stored.sessions)

        await self._effects.flows.together([read(peer) for peer in sorted(peers)])
        self._after_round(frozenset(owned))
        return failure

    def _observe(self, peer: PeerId, stored: StoredLease) -> None:
        lease, now = self._observed.setdefault(peer, _ObservedLease()), self._effects.now
        pause_s = self._effects.limits.idle_poll_s if self._is_idle() else self._pause_s
        since_s = min(now - lease.read_at, 2 * pause_s) if lease.read_at is not None else 0.0
        lease.unchanged_s += since_s
        lease.blind_s = lease.blind_s + since_s if stored.blind else 0.0
        if stored.stamp != lease.stamp:
            lease.stamp, lease.addresses, lease.duration_s = stored.stamp, stored.addresses, stored.duration_s
            lease.unchanged_s = 0.0
            self._effects.pace.renewals += 1
        if lease.link_lost:  # If the orchestrator is alive, it hurries too.
            lease.duration_s = min(lease.duration_s, lease.unchanged_s + self._effects.limits.idle_after_s)
        lease.link_lost, lease.read_at = False, now
