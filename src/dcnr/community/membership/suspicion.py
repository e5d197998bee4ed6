"""The suspicion mechanism of the failure detector: peers that may be dead, and when that counts as proven.

A suspicion is no verdict: others are asked to reach the peer, which refutes it by signing a newer record. The more peers suspect it
independently, the sooner there is a verdict. The more of its own probes go unanswered, the longer this process waits, because it is
probably the slow one. Both rules are from Dadgar, Phillips and Currey, "Lifeguard: Local Health Awareness for More Accurate Failure
Detection" (2017), which improves SWIM (Das, Gupta and Motivala, 2002).
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field

from dcnr.community.membership.view import ViewEntry, network_of
from dcnr.ids import PeerId
from dcnr.protocol.machine import Instant

ASKED_LEAST, ASKED_MOST = 2, 6
"""Rounds of unanswered probes before a suspected peer counts as dead: if enough peers suspect it independently, and if none does."""
ACCUSERS = 3
"""Number of peers that must independently suspect a peer for it to be declared dead after the fewest probes."""
OPEN_MOST = 8
"""Most peers that one other peer may have reported as possibly dead at a time. Further reports of it open no new suspicion."""
CLAIMS_MOST, CLAIMS_OF_NETWORK, CLAIMS_OF_PEER = 16, 4, 2
"""Most unknown peers that are examined at a time: in all, per subnet, and per peer that names them. Anybody can invent peers."""
AGE_ERROR_S = 3.0
"""Tolerance for the age of a record, which every peer that forwards it rounds up."""
HEALTH_MOST = 8
"""Highest health score: the most rounds that a slow process skips between its probes."""


class Health:
    """Lifeguard's local health score: how slow this process, or its connection, seems to be. 0 is healthy."""

    def __init__(self) -> None:
        self.score = 0

    def better(self) -> None:
        self.score = max(0, self.score - 1)

    def worse(self) -> None:
        self.score = min(HEALTH_MOST, self.score + 1)


@dataclass(slots=True, kw_only=True)
class Suspicion:
    known: ViewEntry
    """The suspected peer, with the record that no longer proves that it is alive."""
    since: Instant
    accusers: set[PeerId] = field(default_factory=set)
    asked: int = 0

    def is_refuted(self, known: ViewEntry) -> bool:
        """Whether a record shows that the peer is alive. Older ones, which were late, do not."""
        newer = known.record.age_order > self.known.record.age_order
        return newer and known.born >= self.since - AGE_ERROR_S

    @property
    def proven(self) -> bool:
        """Whether the suspect was probed often enough without an answer to count as dead."""
        share = math.log(min(len(self.accusers), ACCUSERS) + 1) / math.log(ACCUSERS + 1)
        return self.asked >= ASKED_MOST - (ASKED_MOST - ASKED_LEAST) * share


class Suspicions(dict[PeerId, Suspicion]):
    """The open suspicions by peer, in the order in which they are examined."""

    def suspect(self, now: Instant, known: ViewEntry, accuser: PeerId) -> bool:
        """Record that ``accuser`` ('' = this process) suspects the peer ``known`` to be dead. Returns whether the suspicion is new."""
        if (suspicion := self.get(known.record.peer)) is not None:
            suspicion.accusers.add(accuser)
            return False
        if accuser and sum(accuser in other.accusers for other in self.values()) >= OPEN_MOST:
            return False
        self[known.record.peer] = Suspicion(known=known, since=now, accusers={accuser})
        return True

    def claim(self, now: Instant, known: ViewEntry, source: PeerId) -> None:
        """Queue for probing an unknown or dead peer whose record ``source`` brought. Limited per source and subnet, against fakes."""
        if known.record.peer in self or len(self) >= CLAIMS_MOST:
            return
        network = network_of(known.record.addresses)
        if sum(source in claim.accusers for claim in self.values()) >= CLAIMS_OF_PEER:
            return
        if sum(network == network_of(claim.known.record.addresses) for claim in self.values()) >= CLAIMS_OF_NETWORK:
            return
        self[known.record.peer] = Suspicion(known=known, since=now, accusers={source})
