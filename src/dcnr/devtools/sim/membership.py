"""A simulator for membership alone: the real :class:`~dcnr.community.membership.gossip.Gossip` of a whole community in virtual time, in seconds.

It simulates latency, message loss, partitions, and peers that join, are killed, lose power, or are hostile.
"""

from __future__ import annotations

import hashlib
import random
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache
from heapq import heappop, heappush
from typing import Any

from dcnr.base.limits import LIMITS, Limits
from dcnr.community.membership.callers import ORCHESTRATOR
from dcnr.community.membership.community import Community
from dcnr.community.membership.discovery import REMEMBERED, DialTarget, remembered_bytes
from dcnr.community.membership.gossip import Gossip, Presence
from dcnr.community.membership.identity import RECORD, PeerRecord, Signer, Verify, peer_of, sign
from dcnr.community.trust.charter import Charter, Charters, id_of
from dcnr.devtools.sim.wire import FRAMING_BYTES, wire_bytes
from dcnr.ids import Incarnation, PeerId, sha256_of
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Close, Dial, Effect, Instant, LinkDown, LinkUp, Persist, Received, Send

LATENCY_S = (0.005, 0.15)
DIAL_BYTES = 4000
"""Bytes that each side sends to open a link between PNodes: TCP and TLS handshakes with a 500-byte certificate, introduction, first frames.
Links to orchestrators exist anyway and are not counted."""
SLOW_S = 3.0
"""Largest extra delay of a message from or to a slow peer."""
RETRANSMISSION_S = 1.0
PATIENCE_S = 30.0
"""Time after a partition begins or heals during which declaring a live peer dead does not count as a false positive."""


class CheapKey:
    """Stands in for an Ed25519 key: signing and verifying take 1 microsecond, and everybody could forge a signature."""

    def __init__(self, seed: bytes) -> None:
        self.key = hashlib.blake2b(seed, digest_size=32).digest()

    def sign(self, data: bytes) -> bytes:
        return hashlib.blake2b(data, key=self.key, digest_size=64).digest()


def verify_cheaply(key: bytes, signature: bytes, data: bytes) -> bool:
    return hashlib.blake2b(data, key=key[:64], digest_size=64).digest() == signature


class SharedCommunity(Community):
    """One ``Community`` object for all peers. Each signed record is decoded only once, which saves most of the memory."""

    def __init__(self, charters: Charters, verify: Verify) -> None:
        super().__init__(charters, verify)
        self._decoded = lru_cache(1 << 17)(super().record)

    def record(self, signed: m.Signed) -> PeerRecord:
        return self._decoded(signed)


def founded(orchestrators: Sequence[Signer], verify: Verify) -> SharedCommunity:
    """Create a community with these orchestrators. The signatures of its charter are not checked."""
    names = tuple(signer.key.hex() for signer in orchestrators)
    charter = Charter(name="simulated", keys=names[:1], orchestrators=names, open=True)
    payload = charter.to_bytes()
    charters = Charters(id_of(payload), lambda envelope: (envelope, frozenset(names[:1])))
    charters.offer([payload])
    return SharedCommunity(charters, verify)


class InviteAddresses:
    """Discovery source with the orchestrator addresses of an invite. Real PNodes dial them in :mod:`dcnr.pnode.links`."""

    def __init__(self, addresses: Iterable[str]) -> None:
        self._candidates = tuple(DialTarget(addresses=(address,)) for address in addresses)

    def candidates(self) -> Sequence[DialTarget]:
        return self._candidates


@dataclass(slots=True, kw_only=True, eq=False)
class GossipPeer:
    """One gossiping process. A restart creates a new one with the same key."""

    signer: Signer
    record: PeerRecord
    gossip: Gossip
    out: list[Effect]
    born: float
    orchestrates: bool
    hostile: bool = False
    slow: bool = False
    alive: bool = True
    died: float = 0.0
    side: int = 0
    """The peer's side of a partition. Peers on different sides cannot reach each other."""
    links: dict[PeerId, GossipPeer] = field(default_factory=dict)
    idle: int = 0
    """Number of the peer's links to other PNodes, which exist only for gossip."""
    sent_bytes: int = 0
    home: dict[str, bytes] = field(default_factory=dict)
    noticed_s: dict[PeerId, float] = field(default_factory=dict)
    """Seconds that each orchestrator took to detect this peer's death."""
    seen: int = 0
    """Position in an orchestrator's log of membership changes up to which the simulator has compared them with the truth."""

    @property
    def id(self) -> PeerId:
        return self.record.peer


class SimulatedCommunity:
    """A community of gossiping peers in virtual time. Its ``orchestrators`` start first, and PNodes know the addresses of the first two.
    ``loss`` is the share of messages that are lost, ``slow`` the share of PNodes on busy machines."""

    def __init__(
        self,
        *,
        orchestrators: int,
        seed: int,
        loss: float = 0.0,
        slow: float = 0.0,
        limits: Limits = LIMITS,
        new_key: Callable[[bytes], Signer] = CheapKey,
        verify: Verify = verify_cheaply,
    ) -> None:
        self.now = 0.0
        self.loss = loss
        self.slow = slow
        self.limits = limits
        self.random = random.Random(seed)
        self.peers: dict[PeerId, GossipPeer] = {}
        """The newest simulated process of each peer, dead ones included."""
        self.events: list[tuple[PeerId, str]] = []
        self.messages = 0
        self.mistakes = 0
        """Number of false positives: an orchestrator declared a peer dead that was alive and reachable."""
        self.revived = 0
        """Number of times that an orchestrator counted a peer as alive after it had detected its death."""
        self._new_key = new_key
        self._seed = seed
        self._queue: list[tuple[float, int, Callable[..., object], tuple[Any, ...]]] = []
        self._count = 0
        self._started = 0
        self._at: dict[str, GossipPeer] = {}
        self._split_at = 0.0
        self._stolen: list[m.AgedRecord] = []
        keys = [self._next_key() for _ in range(orchestrators)]
        self.community = founded(keys, verify)
        self.bootstrap: tuple[str, ...] = ()
        """Orchestrator addresses that an invite contains."""
        first = self.start(keys[0], role=ORCHESTRATOR)
        # Orchestrators know each other from the store.
        known = remembered_bytes([DialTarget(peer=first.id, addresses=first.record.addresses)])
        others = [self.start(key, role=ORCHESTRATOR, home={REMEMBERED: known}) for key in keys[1:]]
        self.orchestrators = [first, *others]
        self.bootstrap = tuple(a for peer in self.orchestrators[:2] for a in peer.record.addresses)

    # --- processes ------------------------------------------------------------------------------------------

    def _next_key(self) -> Signer:
        self._started += 1
        return self._new_key(f"{self._seed}/{self._started}".encode())

    def start(
        self,
        signer: Signer | None = None,
        *,
        role: str = "pnode",
        hostile: bool = False,
        home: dict[str, bytes] | None = None,
        boot: int = 1,
        peer: PeerId | None = None,
    ) -> GossipPeer:
        """Start a process, with a new key, or that of an earlier one and its ``home``."""
        signer = signer or self._next_key()
        self._count += 1
        number = self._count
        address = f"10.{number >> 16 & 255}.{number >> 8 & 255}.{number & 255}:7400"
        record = PeerRecord(
            peer=peer or peer_of(signer.key),
            incarnation=Incarnation(boot=boot, nonce=f"{self.random.getrandbits(128):032x}"),
            sequence=1,
            role=role,
            addresses=(address,),
            certificate=sha256_of(signer.key),
            community=self.community.id,
        )
        out: list[Effect] = []
        home = {} if home is None else home
        gossip = Gossip(
            presence=Presence(
                record=sign(signer, RECORD, record.to_bytes()), signer=signer, remembered=home.get(REMEMBERED)
            ),
            community=self.community,
            registered=self._registered if role == ORCHESTRATOR else lambda peer: (),
            in_use=lambda peer: False,
            emit=lambda kind, data: self.events.append((record.peer, kind)),
            sources=[InviteAddresses(self.bootstrap)],
            limits=self.limits,
            seed=number,
            out=out,
        )
        started = GossipPeer(
            signer=signer,
            record=record,
            gossip=gossip,
            orchestrates=role == ORCHESTRATOR,
            out=out,
            born=self.now,
            hostile=hostile,
            slow=role != ORCHESTRATOR and self.random.random() < self.slow,
            home=home,
        )
        self.peers[record.peer] = started
        self._at[address] = started
        self.after(0.0, self._tick, started)
        return started

    def _registered(self, peer: PeerId) -> tuple[str, ...]:
        """Return the addresses with which a PNode is registered. Every PNode registers with all orchestrators."""
        known = self.peers.get(peer)
        return () if known is None else known.record.addresses

    def kill(self, peer: GossipPeer, *, silently: bool = False) -> None:
        """End a process. ``silently``: its machine has lost power, so that nobody closes its connections."""
        peer.alive, peer.died = False, self.now
        for address in peer.record.addresses:
            self._at.pop(address, None)
        for other in list(peer.links.values()):
            after = self.limits.red_after_s + self.random.random() if silently else self._latency()
            self.after(after, self._unlink, other, peer)

    def churn(self, per_hour: float, until: float) -> None:
        """Replace the share ``per_hour`` of the PNodes every hour, at random times. Half of the replacements are restarts of dead PNodes."""
        pnodes = [peer for peer in self.living() if not peer.orchestrates]
        wait_s = self.random.expovariate(per_hour * len(pnodes) / 3600)
        if self.now + wait_s < until:
            self.after(wait_s, self._replace, per_hour, until)

    def _replace(self, per_hour: float, until: float) -> None:
        pnodes = [peer for peer in self.living() if not peer.orchestrates]
        self.kill(self.random.choice(pnodes), silently=self.random.random() < 0.5)
        away = [peer for peer in self.peers.values() if not peer.alive and not peer.orchestrates]
        if self.random.random() < 0.5:
            self.restart(self.random.choice(away))
        else:
            self.start()
        self.churn(per_hour, until)

    def restart(self, peer: GossipPeer) -> GossipPeer:
        """Start a process of the same home, at another address."""
        boot = peer.record.incarnation.boot + 1
        started = self.start(peer.signer, role=peer.record.role, home=peer.home, boot=boot, peer=peer.id)
        started.side = peer.side
        if peer in self.orchestrators:
            self.orchestrators[self.orchestrators.index(peer)] = started
        return started

    def split(self, side_of: Callable[[GossipPeer], int]) -> None:
        """Partition the network into sides, or heal the partition."""
        self._split_at = self.now
        for peer in self.peers.values():
            peer.side = side_of(peer)
        for peer in self.peers.values():
            for other in list(peer.links.values()):
                if peer.side != other.side:
                    self.after(self.limits.red_after_s + self.random.random(), self._unlink, peer, other)

    # --- what is known --------------------------------------------------------------------------------------

    def living(self, older_s: float = 0.0) -> list[GossipPeer]:
        """Return the honest peers that have been running for at least ``older_s``."""
        return [p for p in self.peers.values() if p.alive and not p.hostile and self.now - p.born >= older_s]

    def known_share(self, older_s: float) -> float:
        """The share of living peers that every living orchestrator counts as alive."""
        living = {peer.id for peer in self.living(older_s)}
        known = set(living)
        for orchestrator in self.orchestrators:
            if orchestrator.alive:
                known &= {orchestrator.id, *(record.peer for record in orchestrator.gossip.living())}
        return len(known) / len(living)

    # --- virtual time ---------------------------------------------------------------------------------------

    def run(self, duration_s: float) -> None:
        """Advance virtual time by ``duration_s``."""
        end = self.now + duration_s
        queue = self._queue
        while queue and queue[0][0] <= end:
            self.now, _, act, arguments = heappop(queue)
            act(*arguments)
        self.now = end

    def after(self, delay_s: float, act: Callable[..., object], *arguments: Any) -> None:
        self._count += 1
        heappush(self._queue, (self.now + delay_s, self._count, act, arguments))

    def _latency(self) -> float:
        return self.random.uniform(*LATENCY_S)

    def _tick(self, peer: GossipPeer) -> None:
        if not peer.alive:
            return
        peer.gossip.time_passed(Instant(self.now))
        # Keepalives on the links that exist only for gossip.
        alive = int(peer.idle * FRAMING_BYTES * self.limits.gossip_interval_s / self.limits.heartbeat_interval_s)
        peer.sent_bytes += alive
        if peer.hostile:
            self._do_harm(peer)
        self._perform(peer)
        if peer.orchestrates:
            self._evaluate(peer)
        deadline = peer.gossip.deadline()
        assert deadline is not None
        self.after(deadline - self.now, self._tick, peer)

    def _perform(self, peer: GossipPeer) -> None:
        for effect in peer.out:
            if isinstance(effect, Send):
                self._send(peer, effect.peer, effect.message)
            elif isinstance(effect, Dial):
                self._dial(peer, effect)
            elif isinstance(effect, Persist):
                peer.home[effect.key] = effect.data
            elif isinstance(effect, Close) and (other := self._drop(peer, effect.peer)) is not None:
                self.after(self._latency(), self._unlink, other, peer, effect.reason, effect.reason_code)
        peer.out.clear()

    def _send(self, peer: GossipPeer, target: PeerId, message: m.Message) -> None:
        other = peer.links.get(target)
        if other is None:
            return
        self.messages += 1
        peer.sent_bytes += wire_bytes(message)
        if self.random.random() >= self.loss and peer.side == other.side:
            delay_s = self._latency() + (self.random.random() * SLOW_S if peer.slow or other.slow else 0.0)
            self.after(delay_s, self._deliver, other, peer, message)

    def _deliver(self, peer: GossipPeer, source: GossipPeer, message: m.Message) -> None:
        if peer.alive and peer.links.get(source.id) is source:
            if peer.hostile and not source.hostile and isinstance(message, m.PeerRecords):
                self._stolen += message.records  # Hostile peers share what any of them has seen.
                del self._stolen[:-1000]
            received = Received(peer=source.id, incarnation=source.record.incarnation, message=message)
            peer.gossip.handle(Instant(self.now), received)
            self._perform(peer)

    def _dial(self, peer: GossipPeer, dial: Dial) -> None:
        other = self._at.get(dial.addresses[0])
        reachable = other is not None and other.side == peer.side and dial.peer in ("", other.id)
        took_s = 2 * self._latency()
        while self.random.random() < self.loss:
            took_s += RETRANSMISSION_S
        if reachable and took_s < self.limits.dial_timeout_s:
            self.after(took_s, self._link, peer, other, dial)
        else:
            self.after(self.limits.dial_timeout_s, self._refuse, peer, dial)

    def _link(self, peer: GossipPeer, other: GossipPeer, dial: Dial) -> None:
        if not (peer.alive and other.alive):
            self._refuse(peer, dial)
            return
        if other.id in peer.links:
            return
        for one, two, address in ((peer, other, dial.addresses[0]), (other, peer, peer.record.addresses[0])):
            one.links[two.id] = two
            if not (one.orchestrates or two.orchestrates):
                one.idle += 1
                one.sent_bytes += DIAL_BYTES
            up = LinkUp(peer=two.id, incarnation=two.record.incarnation, role=two.record.role, address=address)
            one.gossip.handle(Instant(self.now), up)
        self._perform(peer)
        self._perform(other)

    def _refuse(self, peer: GossipPeer, dial: Dial) -> None:
        if peer.alive and dial.peer not in peer.links:
            peer.gossip.handle(
                Instant(self.now), LinkDown(peer=dial.peer, reason="no answer", address=dial.addresses[0])
            )
            self._perform(peer)

    def _drop(self, peer: GossipPeer, target: PeerId) -> GossipPeer | None:
        other = peer.links.pop(target, None)
        if other is not None:
            peer.idle -= not (peer.orchestrates or other.orchestrates)
        return other

    def _unlink(self, peer: GossipPeer, other: GossipPeer, reason: str = "silent", reason_code: str = "") -> None:
        if peer.alive and peer.links.get(other.id) is other:
            self._drop(peer, other.id)
            peer.gossip.handle(Instant(self.now), LinkDown(peer=other.id, reason=reason, reason_code=reason_code))
            self._perform(peer)

    def _evaluate(self, orchestrator: GossipPeer) -> None:
        """Compare an orchestrator's membership view with the truth, and count detections and false positives."""
        view = orchestrator.gossip.view
        for known in view.changed_after(orchestrator.seen, len(view)):
            peer = self.peers.get(known.record.peer)
            if peer is None or peer.record.incarnation != known.record.incarnation:
                continue
            if peer.side != orchestrator.side:
                continue
            if known.gone and peer.alive:
                self.mistakes += self.now - self._split_at > PATIENCE_S
            elif known.gone:
                peer.noticed_s.setdefault(orchestrator.id, self.now - peer.died)
            elif not peer.alive and orchestrator.id in peer.noticed_s:
                self.revived += 1
        orchestrator.seen = view.changes

    # --- hostile peers --------------------------------------------------------------------------------------

    def _do_harm(self, peer: GossipPeer) -> None:
        """Send a hostile peer's lies on all its links: replayed and forged records, invented peers, false suspicions and verdicts."""
        if not self._stolen:
            return
        stolen = self.random.choice(self._stolen)
        victim = self.community.record(stolen.record)
        key = self._new_key(self.random.randbytes(8))
        invented = replace(
            victim, peer=peer_of(key.key), incarnation=Incarnation(boot=1, nonce="0" * 32), addresses=("10.255.0.1:1",)
        )
        forged = replace(stolen.record, body=victim.to_bytes().replace(b"pnode", b"pnodf"))
        seen = m.PeerVersion(
            peer=victim.peer, boot=victim.incarnation.boot, nonce="", sequence=victim.sequence + 1, gone=True
        )
        lies: list[m.Message] = [
            m.PeerRecords(records=(m.AgedRecord(record=stolen.record, age_s=0),)),
            m.PeerRecords(records=(m.AgedRecord(record=sign(key, RECORD, invented.to_bytes()), age_s=0),)),
            m.PeerRecords(records=(m.AgedRecord(record=forged, age_s=0),)),
            m.Probe(peer=victim.peer, boot=victim.incarnation.boot, sequence=victim.sequence),
            m.PeerVersions(versions=(seen,)),
            m.ProbeAnswer(peer=victim.peer),
        ]
        for target in peer.links:
            peer.out.append(Send(peer=target, message=self.random.choice(lies)))
