"""The requests of standbys (:mod:`dcnr.runtime.store.standby`): reports, reads of the store, delivery of their queues, and takeover.

A standby makes every call itself, so it works behind a NAT. Every request is idempotent.
"""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import PeerId, SessionId
from dcnr.protocol.messages.base import CallerKey, CallerPeer, Message
from dcnr.protocol.messages.domains import DomainState
from dcnr.protocol.messages.health import DiskSpace


@dataclass(frozen=True, slots=True, kw_only=True)
class StandbyState(Message):
    """The newest known state of a standby that the charter names."""

    peer: CallerPeer
    """In a :class:`ReportStandby` it is the caller, so that no standby confirms a removal for another."""
    addresses: tuple[str, ...] = ()
    """Addresses at which PNodes reach the standby, also through relays; empty = not known yet."""
    url: str = ""
    """Address of the standby's gateway; '' = other machines are not known to reach it."""
    behind_s: float = -1.0
    """Replication lag of the standby's whole mirror; -1 = it has not been complete since the standby's start."""
    age_s: float = -1.0
    """Age of the standby's copy of the charter, members, people and ``current``; -1 = there is none, so it cannot serve."""
    problem: str = ""
    """Why the standby's mirror is incomplete."""
    waiting: int = 0
    """Number of submissions, withdrawals and audit findings that the standby has yet to deliver."""
    silent_s: float = -1.0
    """Time since the standby's last report; -1 = it has sent none to this process. The lag and the age include this time."""
    confirmed: bool = False
    """Whether the standby has confirmed the part of the store that ``GetStatus.mirrored`` names."""
    domains: tuple[DomainState, ...] = ()
    """The certificate of the standby's ``--domain``; empty if it has none."""
    copy_only: bool = False
    """Whether the standby only keeps a copy beside a PNode, and serves nobody (``dcnr invite --copy``)."""
    version: str = ""
    """The standby's version of DCNR; '' = 0.5 or older, or it has not reported."""
    disk: DiskSpace | None = None
    excluded: bool = False
    """Whether the standby gets no data any more. A copy then deletes its files."""

    @property
    def direct(self) -> tuple[str, ...]:
        """The addresses at which others reach the standby without a relay."""
        return tuple(address for address in self.addresses if "/" not in address)


@dataclass(frozen=True, slots=True, kw_only=True)
class HeldCheckpoint(Message):
    """A checkpoint that a standby is copying, and that should not be dropped meanwhile."""

    session: SessionId
    step: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ReportStandby(Message):
    """A standby's heartbeat to an orchestrator or another standby."""

    state: StandbyState
    confirmed: tuple[str, ...] = ()
    """The entries of the last reply's ``wanted`` whose parts of the store the standby has copied since."""
    copying: tuple[HeldCheckpoint, ...] = ()
    wait: bool = False
    """Long polling: the reply comes when a confirmation is wanted, or after ``standby_report_s``."""
    copy_of: str = ""
    """Id of the store to whose copy the lag and the age in ``state`` refer; '' = it is not said."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StandbyReported(Message):
    stores: tuple[str, ...]
    """Ids of the store and its predecessors (:class:`~dcnr.protocol.session.lineage.Lineage`); empty = a standby has replied."""
    orchestrators: tuple[str, ...]
    """Addresses of the store's orchestrators."""
    standbys: tuple[StandbyState, ...]
    wanted: tuple[str, ...] = ()
    """Confirmations for which clients wait, each as ``PART/ID``."""
    epoch: str = ""
    """Id of this start of the orchestrator, in which its change feeds are numbered; '' = it has no feeds."""
    own_addresses: tuple[str, ...] = ()
    """The addresses among ``orchestrators`` that are this orchestrator's."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FollowChanges(Message):
    """Confirms that a standby has a feed (:mod:`dcnr.runtime.store.standby.changes`) up to ``position``, and long-polls for the next keys."""

    peer: CallerPeer
    feed: str
    epoch: str = ""
    """The epoch of ``position``; '' = the standby confirms nothing yet."""
    position: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreChanges(Message):
    position: int
    keys: tuple[str, ...]
    complete: bool
    """Whether ``keys`` are all since the confirmed position. Otherwise the standby has to list the store."""
    other_writes: int
    """A counter that grows with each write which the feed of decisions does not cover."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SingleCopy(Message):
    """What would be lost with the store, because no standby has it."""

    since_unix_s: float
    everything: bool = False
    """Whether no standby of the charter has ever had a complete copy."""
    changes: int = 0
    """Otherwise, the number of decisions and submissions that no standby has confirmed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ListStore(Message):
    """Compares the keys below a prefix by hash buckets, so that the traffic depends on the changes and not on the store's size."""

    store: str
    """Id of the store that the standby copies; '' = whichever answers."""
    prefix: str
    digest: bytes
    """Without ``buckets``, the digest of the keys that the standby knows. With them, that of the listing whose buckets are meant."""
    buckets: tuple[int, ...] = ()
    """Indexes of the buckets whose keys are wanted."""
    bucket_count: int = 0
    epoch: str = ""
    """The start of the orchestrator whose history the standby has checked; '' = any. A later one may have a store that was rolled back."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreListing(Message):
    digest: bytes
    buckets: tuple[bytes, ...] = ()
    """The digest of each bucket; empty if the standby knows all keys, or has asked for keys."""
    keys: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadStore(Message):
    """Reads ``length`` bytes of an object from ``start``. Of the objects ``ahead``, as many follow whole as fit into ``length``."""

    store: str
    key: str
    start: int
    length: int
    ahead: tuple[str, ...] = ()
    epoch: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreObject(Message):
    key: str
    size_bytes: int
    data: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreObjects(Message):
    objects: tuple[StoreObject, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class DeliverQueue(Message):
    """Hands entries of a standby's queue (:mod:`dcnr.protocol.session.standby`) to the store. The reply comes when they are durable there."""

    entries: tuple[bytes, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueDelivered(Message):
    pass


@dataclass(frozen=True, slots=True, kw_only=True)
class InspectStandby(Message):
    """Asks a standby or an orchestrator for the facts on which a takeover depends."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StandbyCopy(Message):
    state: StandbyState
    store_answers: bool
    position: tuple[int, ...] = ()
    """Number of log entries in the mirror: the community's decisions, then those of sessions. The higher one is the fresher copy."""
    taking_over: bool = False
    charters: tuple[bytes, ...] = ()
    unanswered: tuple[PeerId, ...] = ()
    """In the reply to :class:`TakeOver`: the other standbys whose copies could not be compared."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TakeOver(Message):
    """Makes a standby the store. Answered by its :class:`StandbyCopy`."""

    charters: tuple[bytes, ...] = ()
    """The signed charter versions, of which the last is the takeover; empty = only check that a takeover is allowed."""
    catch_up: bool = False
    """Whether to copy from a fresher standby first, instead of refusing."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CompareStore(Message):
    """A replaced store's question which of its objects the successor lacks. Answered by a :class:`StoreDifferences`."""

    keys: tuple[str, ...]
    sha256s: tuple[str, ...]
    """The hash of the object of each key."""
    by: CallerKey = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreDifferences(Message):
    keys: tuple[str, ...]
    """The keys whose objects are missing, or have other hashes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeliverSetAside(Message):
    """Like :class:`DeliverQueue`, for what was set aside (:mod:`dcnr.runtime.store.standby.set_aside`)."""

    entries: tuple[bytes, ...]
    by: CallerKey = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ListSetAside(Message):
    """Asks for the decisions that were set aside, and wait for a governor. Answered by a :class:`SetAsideList`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AcceptSetAside(Message):
    """Applies or discards decisions that were set aside. Answered by a :class:`SetAsideList` with their outcomes."""

    numbers: tuple[int, ...]
    discard: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class SetAsideDecision(Message):
    number: int
    description: str
    sender: PeerId
    """The standby or replaced store that has delivered the decision; '' = this machine, when it was a standby."""
    release: bytes = b""
    """The description of the release that the decision adds. Its weights must be uploaded before it is accepted."""
    obstacle: str = ""
    """Why accepting the decision has failed, so that it still waits."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SetAsideList(Message):
    decisions: tuple[SetAsideDecision, ...]
    single_copy: bool = False
