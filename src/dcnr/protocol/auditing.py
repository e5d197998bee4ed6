"""Audits of pipeline-parallel training: the receipts that hosts sign, recomputation by an auditor, quarantine and credit."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import Epoch, Instance, PeerId, SessionId, Sha256
from dcnr.protocol.base import Message, Signed
from dcnr.protocol.frames import Direction


@dataclass(frozen=True, slots=True, kw_only=True)
class Receipt(Message):
    """A host's signed :class:`~dcnr.trust.receipts.Account` of one step. Repeated to a new owner until the step is settled."""

    session: SessionId
    instance: Instance
    step: int
    receipt: Signed


@dataclass(frozen=True, slots=True, kw_only=True)
class Settled(Message):
    """Tells a host that no audit needs its received tensors up to ``step`` any more."""

    session: SessionId
    epoch: Epoch
    step: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Unusual(Message):
    """Reports an anomaly: a tensor received on an edge deviates from the earlier ones. It proves nothing, and is not repeated."""

    session: SessionId
    instance: Instance
    step: int
    edge: int
    direction: Direction
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class KeptTensor(Message):
    """A tensor that another PNode has received and kept."""

    edge: int
    direction: Direction
    sha256: Sha256


@dataclass(frozen=True, slots=True, kw_only=True)
class Feed(Message):
    """Lists the input tensors of one microbatch for an auditor, which fetches them from the audited PNode."""

    session: SessionId
    """Id of the audit's temporary session."""
    epoch: Epoch
    instance: Instance
    step: int
    microbatch: int
    tensors: tuple[KeptTensor, ...]
    keeper: PeerId
    """The audited PNode."""
    addresses: tuple[str, ...]
    token: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Compare(Message):
    """Asks an auditor of another numeric class how far the tensors that it has computed are from those that the audited PNode has sent.
    ``tensors``: the latter, as their receiver has kept them. Only sent when the auditor has signed its own."""

    session: SessionId
    """Id of the audit's temporary session."""
    epoch: Epoch
    instance: Instance
    step: int
    microbatch: int
    tensors: tuple[KeptTensor, ...]
    keeper: PeerId
    """The PNode that has received and kept ``tensors``."""
    addresses: tuple[str, ...]
    token: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Deviation(Message):
    """How far a tensor is from the one that an auditor has computed."""

    error: float
    """Norm of the difference, relative to the norm of the auditor's tensor."""
    sketch: tuple[float, ...]
    """A projection of the relative difference that nearly preserves norms. So two auditors can be compared with each other."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Compared(Message):
    """The answer to :class:`Compare`, in the order of its tensors."""

    session: SessionId
    instance: Instance
    step: int
    microbatch: int
    keeper: PeerId
    deviations: tuple[Deviation, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Quarantined(Message):
    """Tells a PNode that it gets no work for so long, and why. Repeated on every new link and heartbeat, and with 0 s at its end."""

    reason: str
    seconds: float


@dataclass(frozen=True, slots=True, kw_only=True)
class AuditTally(Message):
    """Counts of a PNode's settled and audited work in a session."""

    peer: PeerId
    steps: int
    audited_steps: int
    intervals: int
    audited_intervals: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Unaudited(Message):
    """Number of a session's steps, over all PNodes, that were drawn but not audited because of one :data:`dcnr.trust.verdict.OBSTACLES`."""

    obstacle: str
    steps: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault(Message):
    """Why a PNode was quarantined for its work in a session."""

    peer: PeerId
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ListCredit(Message):
    """Asks for the credit of all PNodes, and with ``entries`` also for the signed entries from which it follows."""

    entries: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Credit(Message):
    peer: PeerId
    flops: float
    """The PNode's validated work in floating-point operations."""
    passed: int
    """Number of consecutive audits that the PNode has passed."""
    quarantines: int


@dataclass(frozen=True, slots=True, kw_only=True)
class CreditList(Message):
    community: str
    credits: tuple[Credit, ...]
    """Credit per PNode, most work first."""
    charters: tuple[bytes, ...] = ()
    """The community's charters, which name the orchestrators that may sign ledger entries."""
    entries: tuple[bytes, ...] = ()
    """The signed ledger entries, if requested (:mod:`dcnr.orchestrator.community.ledger`)."""
