"""Audits of pipeline-parallel training: the receipts that hosts sign, recomputation by an auditor, quarantine and credit."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import Epoch, Instance, PeerId, SessionId, Sha256
from dcnr.protocol.messages.base import Message, Signed
from dcnr.protocol.messages.frames import Direction

PREEMPTED = "other work needs the auditor"
"""The reason with which an idle audit ends that may start again later."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Receipt(Message):
    """A host's signed hashes of one step's inputs and results, sent to the owner. Repeated to a new owner until :class:`Settled`."""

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
    """Reference to an activation or gradient that a host has received and retains, so that an auditor can fetch it."""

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
    """The audited PNode, which has retained the tensors that it received, and from which the auditor fetches them."""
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
    """The PNode that has received and retained the audited PNode's output tensors, and from which the auditor fetches them."""
    addresses: tuple[str, ...]
    token: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Deviation(Message):
    """How far a tensor of the audited PNode is from the one that an auditor of another numeric class has computed."""

    error: float
    """Norm of the difference, relative to the norm of the auditor's tensor."""
    sketch: tuple[float, ...]
    """A projection of the relative difference that nearly preserves norms. So two auditors can be compared with each other."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Compared(Message):
    """An auditor's answer to :class:`Compare`: how far each tensor of the audited PNode is from its own, in the same order."""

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
    only_inference: bool = False
    """Whether the PNode is only distrusted: it gets no inference requests, but other work."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AuditTally(Message):
    """Numbers of one PNode's steps and audit intervals (ranges of steps) of a session in the ledger: all, and the audited ones."""

    peer: PeerId
    steps: int
    audited_steps: int
    intervals: int
    audited_intervals: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Unaudited(Message):
    """Number of a session's steps, over all PNodes, that were selected for an audit but not audited, for the reason ``obstacle``."""

    obstacle: str
    steps: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault(Message):
    """Why a PNode was quarantined for its work in a session."""

    peer: PeerId
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ListCredit(Message):
    """Asks for each PNode's credit (FLOPs of accepted work), and with ``entries`` also for the signed ledger entries behind it."""

    entries: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Credit(Message):
    peer: PeerId
    flops: float
    """FLOPs of all the PNode's work in the ledger, audited or not, except what failed an audit or was withheld."""
    passed: int
    """Number of consecutive audits that the PNode has passed."""
    quarantines: int


@dataclass(frozen=True, slots=True, kw_only=True)
class CreditList(Message):
    community: str
    credits: tuple[Credit, ...]
    """Accepted work and audit history of each PNode, most work first."""
    charters: tuple[bytes, ...] = ()
    """The community's charters, which name the orchestrators that may sign ledger entries."""
    entries: tuple[bytes, ...] = ()
    """The signed ledger entries, if requested (:mod:`dcnr.orchestrator.community.ledger`)."""
