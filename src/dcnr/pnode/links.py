"""A PNode's connections: which peers it dials, its reconnection backoff, and which orchestrators it knows."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass

from dcnr.base.limits import Limits
from dcnr.community.membership.rng import SeededRandom
from dcnr.ids import Incarnation, PeerId
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Dial, Effect, Emit, Instant, LinkDown, LinkUp

_REASONS_MOST = 8
"""Most reasons that are logged while an orchestrator cannot be joined. Some contain numbers that change."""


@dataclass(slots=True, kw_only=True)
class LinkState:
    """State of the connection to a peer or to a bootstrap address."""

    addresses: tuple[str, ...]
    up: bool = False
    registered: bool = True
    """Whether this PNode has registered at the peer. ``False`` at first for an orchestrator that has dialed this PNode."""
    incarnation: Incarnation | None = None
    dialling: bool = False
    dial_at: Instant | None = None
    pause_s: float
    missed_since: Instant | None = None
    """Time since which this PNode has needed a connection to the peer, for tensors or a split model, without having one."""
    reason: str = ""
    """Reason for the last failure to reach this peer."""
    address: str = ""
    """Address at which this orchestrator was last reached."""


class LinkManager:
    """Dials peers and orchestrators, with exponential backoff. ``bootstrap`` are addresses of orchestrators; ``seed`` seeds the jitter."""

    def __init__(self, *, bootstrap: tuple[str, ...], limits: Limits, seed: int, out: list[Effect]) -> None:
        self._limits = limits
        self._draws = SeededRandom(seed)
        self._out = out
        self._bootstrap: dict[str, PeerId | None] = dict.fromkeys(bootstrap)
        self._bootstrap_links = {a: self._link((a,), Instant(0.0)) for a in bootstrap}
        self._away: dict[str, set[str]] = {}
        """The reasons that were logged for each orchestrator that cannot be joined, by its address."""
        self.away = ""
        """Reason for the last failed attempt to reach an orchestrator."""
        self._links: dict[PeerId, LinkState] = {}
        self.is_standby: Callable[[PeerId | None], bool] = lambda peer: False
        self._given = frozenset(bootstrap)
        """Addresses from ``--bootstrap``, which are retried forever. Other orchestrators are dialed as long as an orchestrator names them."""

    def _link(self, addresses: tuple[str, ...], dial_at: Instant | None) -> LinkState:
        return LinkState(addresses=addresses, dial_at=dial_at, pause_s=self._limits.redial_first_s)

    def deadline(self, peers: Collection[PeerId]) -> list[Instant | None]:
        """Returns the times of the pending dial attempts. ``peers``: the peers that frames are waiting for."""
        return [
            *(x.dial_at for p, x in self._links.items() if p in peers and not x.up and not x.dialling),
            *(x.dial_at for a, x in self._bootstrap_links.items() if not x.dialling and not self._linked(a)),
        ]

    def dial(self, now: Instant, peers: Collection[PeerId]) -> None:
        """Dials the peers ``peers``, and the orchestrators at their bootstrap addresses, as far as the backoff allows."""
        for peer, link in self._links.items():
            if link.up or peer not in peers:
                link.missed_since = None
            elif link.missed_since is None:
                link.missed_since = now
            if link.up or link.dialling or peer not in peers or not link.addresses:
                continue
            if link.dial_at is None or link.dial_at <= now:
                link.dialling = True
                self._out.append(Dial(peer=peer, addresses=link.addresses))
        for address, link in self._bootstrap_links.items():
            due = link.dial_at is not None and link.dial_at <= now
            if due and not link.dialling and not self._linked(address):
                link.dialling = True
                self._out.append(Dial(peer=PeerId(""), addresses=(address,)))

    def _linked(self, address: str) -> bool:
        peer = self._bootstrap[address]
        return peer is not None and peer in self._links and self._links[peer].up and self._links[peer].registered

    def _back_off(self, now: Instant, link: LinkState) -> None:
        link.dial_at = Instant(now + link.pause_s * (0.5 + 0.5 * self._draws.share()))
        link.pause_s = min(2 * link.pause_s, self._limits.redial_most_s)

    def orchestrators(self) -> list[PeerId]:
        """Returns the connected orchestrators."""
        return [p for p in self._bootstrap.values() if p is not None and p in self._links and self._links[p].up]

    def known(self) -> tuple[str, ...]:
        """Returns the direct addresses of all known orchestrators, for commands and the next start: connected ones first, standbys last."""
        direct = (address for address in self._bootstrap if "/" not in address)
        return tuple(
            sorted(direct, key=lambda one: (self.is_standby(self._bootstrap[one]), not self._linked(one), one))
        )

    def linked_addresses(self) -> tuple[str, ...]:
        """Returns the addresses of connected orchestrators, first those that the connections use: an orchestrator may have moved."""
        used = {link.address for link in self._links.values()}
        linked = filter(self._linked, self._bootstrap)
        return tuple(sorted(linked, key=lambda one: (self.is_standby(self._bootstrap[one]), one not in used)))

    def missed(self, now: Instant) -> tuple[PeerId, ...]:
        """Returns the peers that have been unreachable for ``link_grace_s`` while a frame waited for them."""
        return tuple(
            peer
            for peer, link in self._links.items()
            if link.missed_since is not None and now - link.missed_since >= self._limits.link_grace_s
        )

    def reason(self, peer: PeerId) -> str:
        """Returns why there is no connection to a peer."""
        return self._links[peer].reason

    def up(self, now: Instant, event: LinkUp) -> None:
        known = self._bootstrap_links.get(event.address) if event.role == "orchestrator" else None
        if event.role == "orchestrator" and known is None and event.address:
            self._add(now, event.address)  # It was found by gossip, or has dialled this PNode.
        if known is not None and not event.registered:
            self._bootstrap[event.address] = event.peer
            known.dial_at = now
        elif known is not None:
            known.dialling = False
            known.pause_s = self._limits.redial_first_s
            self._away.pop(event.address, None)
            self._bootstrap[event.address] = event.peer
            self._out.append(Emit(kind="joined", data={"address": event.address, "orchestrator": event.peer}))
        link = self._links.setdefault(event.peer, self._link((event.address,) if event.address else (), None))
        link.up = True
        link.registered = event.registered
        link.address = event.address or link.address
        link.dialling = False
        link.incarnation = event.incarnation
        link.pause_s = self._limits.redial_first_s

    def down(self, now: Instant, event: LinkDown) -> None:
        failed = self._bootstrap_links.get(event.address) if event.peer == "" else None
        if failed is not None:
            failed.dialling = False
            self._back_off(now, failed)
            self.away = event.reason
            logged = self._away.setdefault(event.address, set())
            if event.reason not in logged and len(logged) < _REASONS_MOST:
                # Not at every attempt: a PNode may wait for days. But an orchestrator may come back, and refuse it.
                logged.add(event.reason)
                data = {
                    "address": event.address,
                    "reason": event.reason,
                    "next": "this PNode tries again until it answers",
                }
                self._out.append(Emit(kind="orchestrator_away", data=data))
            return
        for address, peer in self._bootstrap.items():
            if peer == event.peer:
                self._bootstrap_links[address].dial_at = now
        link = self._links.get(event.peer)
        if link is None:
            return
        link.up = False
        link.dialling = False
        link.reason = event.reason
        self._back_off(now, link)

    def know(self, neighbour: m.Neighbour) -> None:
        """Records the current addresses of a neighbor that a ticket names."""
        link = self._links.setdefault(neighbour.peer, self._link(neighbour.addresses, None))
        link.addresses = neighbour.addresses

    def moved(self, message: m.NewAddresses) -> None:
        """Records a neighbor's new addresses. If it is connected through a relay, a direct connection replaces that one."""
        link = self._links.get(message.peer)
        if link is None:
            return
        link.addresses = message.addresses
        if link.up:
            self._out.append(Dial(peer=message.peer, addresses=message.addresses))
        else:
            link.dial_at = None

    def learn_orchestrators(self, now: Instant, peer: PeerId, addresses: tuple[str, ...]) -> None:
        """Connects to all orchestrators that the orchestrator ``peer`` names, because any of them can take a session over."""
        if peer not in self.orchestrators():
            return
        for address in [a for a in self._bootstrap if a not in self._given and a not in addresses]:
            if not self._linked(address) and not self._bootstrap_links[address].dialling:
                del self._bootstrap[address], self._bootstrap_links[address]
        for address in addresses:
            self._add(now, address)

    def _add(self, now: Instant, address: str) -> None:
        """Dial an orchestrator at a new address."""
        if address in self._bootstrap:
            return
        if len(self._bootstrap) >= self._limits.orchestrators_known:
            # The home keeps all addresses, so those of a standby whose address changes daily would crowd out its newest.
            dead = [known for known in self._bootstrap if known in self._away and not self._linked(known)]
            if not dead:
                return
            del self._away[dead[-1]], self._bootstrap[dead[-1]], self._bootstrap_links[dead[-1]]
        self._bootstrap[address] = None
        self._bootstrap_links[address] = self._link((address,), now)
