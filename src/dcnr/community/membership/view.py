"""The peers that a peer knows: their newest signed records, each with its age.

A PNode keeps few of them (:attr:`~dcnr.base.limits.Limits.view_peers`), an orchestrator all. Ids are numbers whose distance is their
exclusive or, as in Kademlia (Maymounkov and Mazieres, "Kademlia: A Peer-to-Peer Information System Based on the XOR Metric", 2002).
A full view keeps peers at all distances, so that a search for any id gets closer with every peer that it asks.
"""

from __future__ import annotations

import ipaddress
import math
from bisect import bisect_left, insort
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from enum import Enum
from functools import lru_cache
from itertools import takewhile
from typing import Any

from dcnr.base.limits import Limits
from dcnr.community.membership.community import Community
from dcnr.community.membership.identity import PEER_CHARACTERS, PeerRecord
from dcnr.community.membership.reachability import host_of, parse_relayed
from dcnr.errors import ProtocolError
from dcnr.ids import PeerId
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant

PLACE_BITS = 128
"""Leading bits of a peer id that give its position in the Kademlia key space. Ids of the first release have no more."""
NONCE_CHARACTERS = 8
"""Length of the nonce prefix in a :class:`~dcnr.protocol.messages.gossip.PeerVersion`, which is short because many of them are sent."""
CROWD_SHARE = 8
"""A subnet with more than 1/``CROWD_SHARE`` of a full view is evicted from first: addresses in one subnet are cheap."""


@lru_cache(4096)
def place_of(peer: str) -> int:
    """Returns the position of a peer id in the Kademlia key space. Raises :class:`ProtocolError` for a malformed id."""
    digits = PLACE_BITS // 4
    if len(peer) not in (digits, PEER_CHARACTERS) or not set(peer) <= set("0123456789abcdef"):
        raise ProtocolError(
            f"a peer id has {digits} or {PEER_CHARACTERS} hexadecimal characters, found {peer[:PEER_CHARACTERS]!r}"
        )
    return int(peer[:digits], 16)


@lru_cache(4096)
def network_of(addresses: tuple[str, ...]) -> str:
    """Returns the subnet of the first address: IPv4 /24, IPv6 /48, or the host name. A peer behind a relay counts as its own subnet."""
    address = addresses[0] if addresses else ""
    if parse_relayed(address):
        return address
    host = host_of(address)
    try:
        packed = ipaddress.ip_address(host).packed
    except ValueError:
        return host
    return packed[: 3 if len(packed) == 4 else 6].hex()


@dataclass(slots=True, kw_only=True)
class ViewEntry:
    """An entry of the view: a peer with its newest signed record."""

    signed: m.Signed
    record: PeerRecord
    place: int
    born: Instant
    """When the record was signed, at the latest."""
    confirmed: bool = False
    """Whether the addresses in the record are verified to be the peer's own."""
    gone_at: Instant | None = None
    """Time since which the peer counts as dead. A record that was signed later revives it."""
    change: int = 0
    """Value of the membership table's change counter when this peer's entry last changed, so that orchestrators sync only newer ones."""
    rival: str = ""
    """Nonce of another process with the same key, about which both were notified."""

    @property
    def gone(self) -> bool:
        return self.gone_at is not None

    def age_s(self, now: Instant) -> int:
        return max(0, math.ceil(now - self.born))

    def aged(self, now: Instant) -> m.AgedRecord:
        return m.AgedRecord(record=self.signed, age_s=self.age_s(now))

    def version(self) -> m.PeerVersion:
        return m.PeerVersion(
            peer=self.record.peer,
            boot=self.record.incarnation.boot,
            nonce=self.record.incarnation.nonce[:NONCE_CHARACTERS],
            sequence=self.record.sequence,
            gone=self.gone,
        )


class RecordChange(Enum):
    """How a received record changes the view."""

    NOTHING = "nothing"
    RENEWED = "renewed"
    """The record has the same content, but was signed later."""
    CHANGED = "changed"
    """The peer was unknown or dead, or was started again, or has other addresses."""
    RIVAL = "rival"
    """Another process has the same key and boot counter."""


class View:
    """The membership table of the peer ``me``: the newest records of at most ``most`` other peers."""

    def __init__(self, *, me: PeerId, community: Community, most: int, limits: Limits) -> None:
        self.changes = 0
        """Change counter of the membership table. Orchestrators synchronize by asking each other for the changes after a number."""
        self._me = place_of(me)
        self._community = community
        self._most = most
        self._limits = limits
        self._peers: dict[PeerId, ViewEntry] = {}
        """The entries by peer id, in the order of their last changes."""
        self._places: list[tuple[int, PeerId]] = []

    def __len__(self) -> int:
        return len(self._peers)

    def __iter__(self) -> Iterator[ViewEntry]:
        return iter(self._peers.values())

    def get(self, peer: PeerId) -> ViewEntry | None:
        return self._peers.get(peer)

    def read(self, now: Instant, aged: m.AgedRecord) -> ViewEntry:
        """Verify a peer record received by gossip, and return a table entry for it, without storing it. Raises :class:`ProtocolError`."""
        record = self._community.record(aged.record)
        limits = self._limits
        if len(record.addresses) > limits.addresses_most or any(
            len(address) > limits.address_characters for address in record.addresses
        ):
            raise ProtocolError(f"peer {record.peer} has too many or too long addresses")
        if aged.age_s < 0:
            raise ProtocolError(f"the record of peer {record.peer} is from the future: {aged.age_s} s old")
        return ViewEntry(signed=aged.record, record=record, place=place_of(record.peer), born=Instant(now - aged.age_s))

    def put(self, known: ViewEntry, *, direct: bool) -> RecordChange:
        """Store a peer's record in the membership table if it is newer and there is room. ``direct``: it proves the peer alive."""
        record = known.record
        old = self._peers.get(record.peer)
        if old is None:
            if len(self._peers) >= self._most and not self._make_room(known):
                return RecordChange.NOTHING
            self._peers[record.peer] = known
            insort(self._places, (known.place, record.peer))
            self.touch(known)
            return RecordChange.CHANGED
        if old.signed.key != known.signed.key:
            return RecordChange.NOTHING  # An id of the first release is bound to the first key with which it is seen.
        here, there = old.record.incarnation, record.incarnation
        if here.boot == there.boot and here.nonce != there.nonce and not old.gone:
            return RecordChange.RIVAL
        confirmed = known.confirmed or (old.confirmed and old.record.addresses == record.addresses)
        if record.age_order <= old.record.age_order:
            if record == old.record:
                old.born, old.confirmed = min(old.born, known.born), confirmed
            return RecordChange.NOTHING
        back = old.gone_at is not None and (direct or known.born > old.gone_at)
        changed = back or here != there or old.record.addresses != record.addresses
        old.signed, old.record, old.born, old.confirmed = known.signed, record, known.born, confirmed
        if back:
            old.gone_at = None
        if not changed:
            return RecordChange.RENEWED
        self.touch(old)
        return RecordChange.CHANGED

    def touch(self, known: ViewEntry) -> None:
        """Mark a peer's entry in the membership table as changed, so that other orchestrators get it at their next synchronization."""
        self.changes += 1
        known.change = self.changes
        peer = known.record.peer
        self._peers[peer] = self._peers.pop(peer)

    def mark_dead(self, now: Instant, known: ViewEntry) -> None:
        if known.gone_at is None:
            known.gone_at = now
            self.touch(known)

    def changed_after(self, number: int, most: int) -> list[ViewEntry]:
        """Returns up to ``most`` entries of the membership table that changed after its change ``number``, oldest first."""
        newest_first = takewhile(lambda known: known.change > number, reversed(self._peers.values()))
        return list(newest_first)[::-1][:most]

    def closest(self, target: int, count: int, fit: Callable[[ViewEntry], bool]) -> list[ViewEntry]:
        """Returns the ``count`` peers that pass ``fit`` and are closest to ``target`` by XOR distance, the closest first."""
        places = self._places
        # Ids that begin with the same bits are next to each other, and closer than all others.
        bits = max(0, len(places).bit_length() - count.bit_length())
        while True:
            free = PLACE_BITS - bits
            first = target >> free << free
            begin, end = bisect_left(places, (first, "")), bisect_left(places, (first + (1 << free), ""))
            nearest = [known for _, peer in places[begin:end] if fit(known := self._peers[peer])]
            if len(nearest) >= count or bits == 0:
                nearest.sort(key=lambda known: known.place ^ target)
                return nearest[:count]
            bits -= 1

    def sweep(self, now: Instant, keep: Callable[[PeerId], bool]) -> None:
        """Drop expired records, except those to ``keep``. Dead peers stay longer, so that an old copy cannot revive them if clocks differ."""
        lifetime_s = self._limits.record_lifetime_s
        for peer, known in list(self._peers.items()):
            if now - known.born > (1.1 * lifetime_s if known.gone else lifetime_s) and not keep(peer):
                self._drop(peer)

    def _drop(self, peer: PeerId) -> None:
        known = self._peers.pop(peer)
        del self._places[bisect_left(self._places, (known.place, peer))]

    def _make_room(self, new: ViewEntry) -> bool:
        """Evict a peer that is dead, in a crowded subnet, or at a distance at which many are known. Returns False if that is ``new``."""
        peers = [*self._peers.values(), new]
        distances = [(known.place ^ self._me).bit_length() for known in peers]
        networks = [network_of(known.record.addresses) for known in peers]
        at_distance, in_network = Counter(distances), Counter(networks)

        def burden(index: int) -> tuple[Any, ...]:
            known, network = peers[index], in_network[networks[index]]
            crowded = network > self._most // CROWD_SHARE
            # The older a record, the less it says.
            return known.gone, crowded, at_distance[distances[index]], network, -known.born, known.place

        worst = peers[max(range(len(peers)), key=burden)]
        if worst is not new:
            self._drop(worst.record.peer)
        return worst is not new
