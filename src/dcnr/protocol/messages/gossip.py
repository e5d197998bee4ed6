"""The messages by which the peers of a community keep track of each other (:mod:`dcnr.community.membership.gossip`)."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import PeerId
from dcnr.protocol.messages.base import Message, Signed


@dataclass(frozen=True, slots=True, kw_only=True)
class AgedRecord(Message):
    """A peer's signed description of itself (:class:`~dcnr.community.membership.identity.PeerRecord`), with its age."""

    record: Signed
    age_s: int
    """Seconds since the peer signed its record. Everybody who passes it on rounds up, so that a record never gets younger."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerRecords(Message):
    """Carries peer records. The first message on every link has the sender's own record."""

    records: tuple[AgedRecord, ...]
    target: str = ""
    """Target of the :class:`FindPeers` that this message answers."""
    pass_on: bool = False
    """Whether the receiver is to forward the record to its orchestrators, because the sender has no link to one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerVersion(Message):
    """Version of the record that an orchestrator has of a peer."""

    peer: PeerId
    boot: int
    nonce: str
    """The beginning of :attr:`Incarnation.nonce`, to recognise another process with the same key."""
    sequence: int
    gone: bool = False
    """Whether the peer counts as dead, until it signs a record with a higher sequence."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerVersions(Message):
    """Versions of the peer records that an orchestrator has. Acknowledges the receiver's own record, or answers :class:`CompareViews`."""

    versions: tuple[PeerVersion, ...]
    view: str = ""
    """Id of the membership view of the sender's incarnation; '' = this is no answer to :class:`CompareViews`."""
    after: int = 0
    until: int = 0
    """Number of the last change of the sender's membership view in this message, which has all changes after number ``after``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CompareViews(Message):
    """Asks another orchestrator how its membership view has changed since its last answer. Repeated until there is an answer."""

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
    """Liveness probe of ``peer``, or without one of the receiver. The probed peer refutes a suspicion (``sequence`` above 0) with a record
    of a higher sequence, and answers other probes with :class:`ProbeAnswer`."""

    peer: PeerId = PeerId("")
    boot: int = 0
    sequence: int = 0
    """Sequence number of the peer's newest record that the sender knows."""
    addresses: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ProbeAnswer(Message):
    """Confirms that the sender is alive, and so is ``peer``, if it is named: an orchestrator has just heard from it."""

    peer: PeerId = PeerId("")
