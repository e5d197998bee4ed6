"""Iterative peer lookup as in Kademlia, among peers that know only a few others each: ask the closest ones for closer ones."""

from __future__ import annotations

from collections.abc import Iterable

from dcnr.community.membership.view import ViewEntry, place_of
from dcnr.ids import PeerId

CLOSEST = 8
"""Kademlia's k: a search for a peer gives up once this many reachable peers with the ids closest to the target have answered."""
AT_ONCE = 3
"""Number of peers that a lookup queries in parallel."""
PATIENCE_ROUNDS = 4
"""Gossip rounds after which a queried peer counts as unreachable. It may have to be dialed first."""


class Lookup:
    """One iterative lookup of the peer ``target``, which starts from the peers in ``known``."""

    def __init__(self, target: PeerId, known: Iterable[ViewEntry]) -> None:
        self.target = target
        self.found: ViewEntry | None = None
        self._place = place_of(target)
        self._peers: dict[PeerId, ViewEntry] = {}
        self._asked: dict[PeerId, int] = {}
        """Gossip round in which this Kademlia lookup first queried each peer, to time out those that do not answer."""
        self._answered: set[PeerId] = set()
        self._out_of_reach: set[PeerId] = set()
        self._add(known)

    def answered(self, peer: PeerId, known: Iterable[ViewEntry]) -> None:
        """Add the peers that ``peer`` has returned for the query."""
        if peer in self._asked:
            self._answered.add(peer)
            self._add(known)

    def _add(self, known: Iterable[ViewEntry]) -> None:
        for entry in known:
            self._peers.setdefault(entry.record.peer, entry)
            if entry.record.peer == self.target:
                self.found = entry

    def to_ask(self, round_number: int) -> list[ViewEntry]:
        """Returns the peers to query in this round; none = the lookup is over."""
        for peer, since in self._asked.items():
            if round_number - since >= PATIENCE_ROUNDS and peer not in self._answered:
                self._out_of_reach.add(peer)
        reachable = [known for peer, known in self._peers.items() if peer not in self._out_of_reach]
        reachable.sort(key=lambda known: known.place ^ self._place)
        waiting = [known for known in reachable[:CLOSEST] if known.record.peer not in self._answered][:AT_ONCE]
        for known in waiting:
            self._asked.setdefault(known.record.peer, round_number)
        return waiting
