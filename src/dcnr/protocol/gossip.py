"""The messages by which the peers of a community keep track of each other (:mod:`dcnr.membership.gossip`)."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import PeerId
from dcnr.protocol.base import Message, Signed


@dataclass(frozen=True, slots=True, kw_only=True)
class AgedRecord(Message):
    """What a peer says of itself (:class:`~dcnr.membership.identity.PeerRecord`)."""

    record: Signed
    age_s: int
    """Seconds since the peer signed it. Everybody who passes it on rounds up, so that a record never gets younger."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerRecords(Message):
    """The first message on every link has the sender's own record."""

    records: tuple[AgedRecord, ...]
    target: str = ""
    """Answers the :class:`FindPeers` with this target."""
    pass_on: bool = False
    """The sender has no link to an orchestrator and asks the receiver to pass its record on to those that it knows."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerVersion(Message):
    """Which record of a peer an orchestrator has."""

    peer: PeerId
    boot: int
    nonce: str
    """The beginning of :attr:`Incarnation.nonce`, to recognise another process with the same key."""
    sequence: int
    gone: bool = False
    """The peer counts as dead, until it signs a record with a higher sequence."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerVersions(Message):
    """Confirms the receiver's own record, or answers :class:`CompareViews`."""

    versions: tuple[PeerVersion, ...]
    view: str = ""
    """Names the view of this start of the sender; '' = this is no answer to :class:`CompareViews`."""
    after: int = 0
    until: int = 0
    """These are all changes after number ``after``, up to this one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CompareViews(Message):
    """Asks another orchestrator for the changes of its view since the last answer. Repeated until there is an answer."""

    view: str
    after: int


@dataclass(frozen=True, slots=True, kw_only=True)
class WantRecords(Message):
    """Asks for the records of these peers."""

    peers: tuple[PeerId, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class FindPeers(Message):
    """Asks for the records of the peers whose ids are closest to ``target``; '' = those of the orchestrators."""

    target: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Probe(Message):
    """Asks whether a peer is alive.

    Without ``peer``, the receiver itself is meant. It answers a suspicion (``sequence`` above 0) with a record of a higher
    sequence, other probes with :class:`ProbeAnswer`.
    """

    peer: PeerId = PeerId("")
    boot: int = 0
    sequence: int = 0
    """The newest record that the sender knows."""
    addresses: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ProbeAnswer(Message):
    """The sender is alive, and so is ``peer``, if it is named: an orchestrator has just heard from it."""

    peer: PeerId = PeerId("")
