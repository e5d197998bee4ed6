"""Failure detection between the orchestrators of one store: each renews its own lease there and watches the others'.

Wall clocks are never compared. A lease ages only while this process can read the store and sees it unchanged, so an unavailable store or a
paused observer does not make others look dead. A mistake only causes an early takeover, which the log makes safe.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from dcnr.ids import PeerId, SessionId
from dcnr.machine import Instant, StoreFailed, StoreGet, StoreGot, StoreHint, StoreList
from dcnr.membership.discovery import DialTarget
from dcnr.model.graph import json_bytes
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.store_health import READS, WRITES, StoreHealth

PREFIX = "orchestrators/"
ROUNDS = 6
"""Number of polls of the other leases per ``lease_s``. The own lease is renewed at every second one."""
_ENFORCES_VOTES = "enforces_votes"
"""Field of a lease by which an orchestrator says that it knows the charter's demand for a vote."""
_ENFORCES_AUDITS = "enforces_audits"
"""Field of a lease by which an orchestrator says that it knows the charter's demand for audited training."""
_JOIN_LINKS = "join_links"
"""Field of a lease by which an orchestrator says that it knows unconfirmed people and their submissions."""
_MODERATES = "moderates"
"""Field of a lease by which an orchestrator says that it applies the log entries of documents and moderation."""


def lease_key(peer: PeerId) -> str:
    return f"{PREFIX}{peer}/beat"


@dataclass(slots=True, kw_only=True)
class _ObservedLease:
    """The newest lease of another orchestrator, and for how long it has not been renewed."""

    stamp: tuple[Any, ...] = ()
    addresses: tuple[str, ...] = ()
    unchanged_s: float = 0.0
    blind_s: float = 0.0
    """For how long the other orchestrator has reported in its lease that no PNode is connected to it."""
    read_at: Instant | None = None


class Leases:
    """Renews this orchestrator's lease and polls the others. ``after_round`` gets the sessions that others claim, after every poll."""

    def __init__(
        self,
        *,
        effects: Effects,
        seed: int,
        addresses: tuple[str, ...],
        after_round: Callable[[frozenset[SessionId]], None],
    ) -> None:
        self._effects = effects
        self._seed = seed
        self._addresses = addresses
        self._after_round = after_round
        self._me = effects.author.peer
        self._counter = 0
        self._rounds = 0
        self._observed: dict[PeerId, _ObservedLease] = {}
        self.owned: Callable[[], list[SessionId]] = list
        self.alone = False
        """Whether the store has no lease of another orchestrator."""
        self.store_health = StoreHealth(effects)

    @property
    def _pause_s(self) -> float:
        return self._effects.limits.lease_s / ROUNDS

    # --- queries --------------------------------------------------------------------------------------------

    def addresses(self, peer: PeerId) -> tuple[str, ...]:
        """The addresses of an orchestrator; empty if it has never been seen."""
        return self._addresses if peer == self._me else self._observed.get(peer, _ObservedLease()).addresses

    def others(self) -> tuple[str, ...]:
        """Addresses of the other living orchestrators."""
        return tuple(
            sorted(
                a
                for p, s in self._observed.items()
                if s.stamp and s.unchanged_s < self._lease_s(p)
                for a in s.addresses
            )
        )

    def candidates(self) -> tuple[DialTarget, ...]:
        """The other orchestrators on this store: a :class:`~dcnr.membership.discovery.Source`."""
        return tuple(DialTarget(peer=peer, addresses=lease.addresses) for peer, lease in self._observed.items())

    def expired(self, peer: PeerId, patience_s: float) -> bool:
        """Whether another orchestrator has not renewed its lease for the lease duration plus ``patience_s``."""
        if peer == self._me:
            return False
        lease = self._observed.setdefault(peer, _ObservedLease())
        return lease.unchanged_s >= self._lease_s(peer) + patience_s

    async def without_votes(self) -> list[str]:
        """Addresses of the living orchestrators that are too old to enforce a charter's demand for a vote."""
        return await self._without(_ENFORCES_VOTES)

    async def without_audited_training(self) -> list[str]:
        """Addresses of the living orchestrators that would let untrusted PNodes train without a trusted auditor."""
        return await self._without(_ENFORCES_AUDITS)

    async def without_moderation(self) -> list[str]:
        """Addresses of the living orchestrators that would skip the log entries of documents and moderation."""
        return await self._without(_MODERATES)

    async def without_join_links(self) -> list[str]:
        """Addresses of the living orchestrators that would freeze datasets and withdraw submissions without those of unconfirmed people."""
        return await self._without(_JOIN_LINKS)

    async def _without(self, field: str) -> list[str]:
        older = []
        for key in await self._effects.listed(PREFIX):
            peer = PeerId(key.split("/")[1])
            if key == lease_key(peer) and peer != self._me and not self.expired(peer, 0.0):
                data = await self._effects.read(key)
                stamp, addresses, *_ = _parse(data)
                if stamp and not json.loads(data or b"").get(field):
                    older.append(", ".join(addresses) or peer)
        return older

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

    # --- the round ------------------------------------------------------------------------------------------

    def poll(self) -> None:
        """Renews the own lease if it is due, reads the others, and schedules the next poll."""
        self._rounds += 1
        if self._rounds % 2:
            self._write()
        self._effects.after(self._pause_s, self.poll)
        self._effects.flows.start(self._read())

    def _write(self) -> None:
        self._counter += 1
        author = self._effects.author
        value = {
            "incarnation": [author.incarnation.boot, author.incarnation.nonce],
            "counter": self._counter,
            "addresses": list(self._addresses),
            "sessions": list(self.owned()),
            "blind": not any(node.usable for node in self._effects.nodes.values()),
            _ENFORCES_VOTES: True,
            _ENFORCES_AUDITS: True,
            _MODERATES: True,
            _JOIN_LINKS: True,
        }
        self.store_health.tried(WRITES)
        self._effects.out.append(StoreHint(key=lease_key(self._me), data=json_bytes(value), reported=True))

    async def _read(self) -> None:
        self.store_health.tried(READS)
        listed = await self._effects.asked(lambda id: StoreList(id=id, prefix=PREFIX))
        self.store_health.answered(READS, listed.reason if isinstance(listed, StoreFailed) else "")
        if isinstance(listed, StoreFailed):
            return
        peers = {PeerId(key.split("/")[1]) for key in listed.keys if key.endswith("/beat")} - {self._me}
        self.alone = not peers
        for peer in [p for p in self._observed if p not in peers]:
            self._observe(peer, (), (), blind=False)  # It has never written a lease, or the store does not list it yet.
        owned: set[SessionId] = set()
        await self._effects.flows.together([self._read_lease(peer, owned) for peer in sorted(peers)])
        self._after_round(frozenset(owned))

    async def _read_lease(self, peer: PeerId, owned: set[SessionId]) -> None:
        event = await self._effects.asked(lambda id: StoreGet(id=id, key=lease_key(peer)))
        if isinstance(event, StoreGot):
            stamp, addresses, sessions, blind = _parse(event.data)
            self._observe(peer, stamp, addresses, blind=blind)
            owned.update(sessions)

    def _observe(self, peer: PeerId, stamp: tuple[Any, ...], addresses: tuple[str, ...], *, blind: bool) -> None:
        lease, now = self._observed.setdefault(peer, _ObservedLease()), self._effects.now
        since_s = min(now - lease.read_at, 2 * self._pause_s) if lease.read_at is not None else 0.0
        lease.unchanged_s += since_s
        lease.blind_s = lease.blind_s + since_s if blind else 0.0
        if stamp != lease.stamp:
            lease.stamp, lease.addresses, lease.unchanged_s = stamp, addresses, 0.0
        lease.read_at = now


def last_start(data: bytes) -> int:
    """The boot number of the orchestrator that wrote a stored lease; 0 = the lease is invalid."""
    stamp = _parse(data)[0]
    return int(stamp[0]) if stamp else 0


def _parse(data: bytes | None) -> tuple[tuple[Any, ...], tuple[str, ...], tuple[SessionId, ...], bool]:
    """Parses a stored lease: stamp, addresses, owned sessions, whether it has no PNode. An invalid lease counts as missing."""
    try:
        value = json.loads(data or b"")
        boot, nonce = value["incarnation"]
        stamp = (int(boot), str(nonce), int(value["counter"]))
        addresses = tuple(str(a) for a in value["addresses"])
        return stamp, addresses, tuple(SessionId(str(s)) for s in value["sessions"]), bool(value.get("blind"))
    except (ValueError, TypeError, KeyError, OverflowError, RecursionError):
        return (), (), (), False
