"""The peers to which a peer has links, and those to which it tries to open one."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from dcnr.base.limits import Limits
from dcnr.community.membership.callers import ORCHESTRATOR
from dcnr.community.membership.discovery import DialTarget
from dcnr.community.membership.rate_limit import TokenBucket
from dcnr.community.membership.reachability import host_of
from dcnr.community.membership.rng import SeededRandom
from dcnr.community.membership.view import ViewEntry
from dcnr.ids import PeerId
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Close, Dial, Effect, Instant, LinkUp, Send

FLOODS = "it sends too many messages, or invalid ones"
EXCLUDED_S = 300.0
"""Time for which a peer that exceeds the gossip rate limit gets no new link."""
PAUSE_ROUNDS, LONG_PAUSE_ROUNDS = 3.0, 8.0
"""Longest dial backoff in gossip rounds, before and after :data:`MANY_ATTEMPTS`. A healed network is linked again within ten rounds."""
MANY_ATTEMPTS = 50
_GOSSIP_MESSAGES_PER_S = 20.0
"""Rate limit for the gossip messages and records from one peer. Two are usual; a record takes 0.1 ms to verify."""
_GOSSIP_BURST = 400.0
"""Burst size for the gossip of one peer, as after a long silence. A peer that exceeds it loses its link."""


@dataclass(slots=True, kw_only=True)
class Contact:
    """The gossip's state for one directly connected peer: its liveness, its rate limit, and whether it has our current record."""

    orchestrates: bool
    host: str
    """The peer's IP address, if that is certain."""
    since: Instant
    heard_at: Instant
    known: ViewEntry | None
    """The connected peer's entry in the membership table, with its signed record; ``None`` = no record is known yet."""
    unanswered: int = 0
    """Number of consecutive probes that the peer has not answered."""
    to_confirm: int = 0
    """Sequence number of this process's peer record that the linked orchestrator has not acknowledged yet, so it is resent; 0 = none."""
    resends: int = 0
    """Times that this process has resent its peer record to the linked orchestrator without an acknowledgment, for the backoff."""
    resend_in: int = 0
    """Gossip rounds until this process resends its unacknowledged peer record to the linked orchestrator."""
    refuted: int = 0
    """Gossip round in which this linked peer, which counts as dead, was last asked for a newer record. It is asked once per round."""
    allowance: TokenBucket


@dataclass(slots=True, kw_only=True)
class _Attempts:
    count: int
    next_at: Instant


@dataclass(eq=False, repr=False, kw_only=True)
class Contacts(dict[PeerId, Contact]):
    """The linked peers by id. ``orchestrates``: this peer is an orchestrator. ``emit`` logs an event; effects are appended to ``out``."""

    orchestrates: bool
    limits: Limits
    rng: SeededRandom
    emit: Callable[[str, Mapping[str, Any]], None]
    out: list[Effect]

    def __post_init__(self) -> None:
        self.orchestrators: dict[PeerId, Contact] = {}
        self._attempts: dict[str, _Attempts] = {}
        """Dial attempts and their backoff, by peer id or address."""
        self._excluded: dict[PeerId, Instant] = {}
        """Peers that exceeded this process's gossip rate limit, each with the time until which its links are refused."""

    def up(self, now: Instant, event: LinkUp, known: ViewEntry | None) -> Contact | None:
        """Add the peer of a new link. Returns ``None``, and closes the link, if the peer is banned for flooding."""
        peer = event.peer
        if self._excluded.get(peer, now) > now:
            self.out.append(Close(peer=peer, reason=FLOODS))
            return None
        contact = self[peer] = Contact(
            orchestrates=event.role == ORCHESTRATOR,
            host=host_of(event.address),
            since=now,
            heard_at=now,
            known=known,
            allowance=TokenBucket(_GOSSIP_MESSAGES_PER_S, _GOSSIP_BURST, now),
        )
        if contact.orchestrates:
            self.orchestrators[peer] = contact
        self._attempts.pop(peer, None)
        self._attempts.pop(event.address, None)
        return contact

    def lose(self, peer: PeerId) -> Contact | None:
        self.orchestrators.pop(peer, None)
        return self.pop(peer, None)

    def pnodes(self) -> list[PeerId]:
        return [peer for peer in self if peer not in self.orchestrators]

    def send(self, peer: PeerId, message: m.Message) -> None:
        self.out.append(Send(peer=peer, message=message))

    def close(self, peer: PeerId, reason: str, reason_code: str = "") -> None:
        self.lose(peer)
        self.out.append(Close(peer=peer, reason=reason, reason_code=reason_code))

    def affords(self, now: Instant, peer: PeerId, cost: float = 1.0) -> bool:
        """Charge a message to a peer's rate limit, and return whether to handle it. A peer that exceeds the limit loses its link."""
        contact = self.get(peer)
        if contact is None:
            return False
        if contact.orchestrates or contact.allowance.take(now, cost):
            return True
        self._excluded[peer] = Instant(now + EXCLUDED_S)
        self.close(peer, FLOODS)
        self.emit("peer_floods", {"peer": peer, "reason": FLOODS})
        return False

    # --- opening links --------------------------------------------------------------------------------------

    def may_dial(self, now: Instant, peer: str) -> bool:
        """Whether there is no link, and enough time has passed since the last attempt."""
        attempts = self._attempts.get(peer)
        return peer not in self and (attempts is None or attempts.next_at <= now)

    def dial(self, now: Instant, candidate: DialTarget) -> bool:
        """Dial a peer, unless it is linked or its backoff, which grows with each attempt, is not over. Returns whether it was dialed."""
        # A PNode registers at an orchestrator first, which its driver does if the peer is not named.
        registers = candidate.role == ORCHESTRATOR and not self.orchestrates
        key = candidate.peer or "".join(candidate.addresses[:1])
        if not candidate.addresses or not (candidate.peer or registers) or not self.may_dial(now, key):
            return False
        count = self.attempts(key) + 1
        pause_rounds = min(2.0 * count, PAUSE_ROUNDS if count < MANY_ATTEMPTS else LONG_PAUSE_ROUNDS)
        pause_s = self.limits.gossip_interval_s * pause_rounds
        next_at = Instant(now + pause_s * (0.5 + 0.5 * self.rng.share()))
        self._attempts[key] = _Attempts(count=count, next_at=next_at)
        self.out.append(Dial(peer=PeerId("") if registers else candidate.peer, addresses=candidate.addresses))
        return True

    def attempts(self, peer: str) -> int:
        """Returns the number of failed attempts to open a link to a peer."""
        attempts = self._attempts.get(peer)
        return 0 if attempts is None else attempts.count

    def sweep(self, now: Instant) -> None:
        """Drop old dial attempts and expired bans."""
        lifetime_s = self.limits.record_lifetime_s
        self._attempts = {key: a for key, a in self._attempts.items() if now - a.next_at < lifetime_s}
        self._excluded = {peer: until for peer, until in self._excluded.items() if until > now}
