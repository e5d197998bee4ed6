"""The messages by which a PNode accounts for what it has computed, and by which another one computes it again."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import Epoch, Instance, PeerId, SessionId, Sha256
from dcnr.protocol.base import Message, Signed
from dcnr.protocol.frames import Direction


@dataclass(frozen=True, slots=True, kw_only=True)
class Receipt(Message):
    """What a host has computed in one step. ``receipt`` is a signed :class:`~dcnr.trust.receipts.Account`. Repeated to a new owner
    until the step is settled."""

    session: SessionId
    instance: Instance
    step: int
    receipt: Signed


@dataclass(frozen=True, slots=True, kw_only=True)
class Settled(Message):
    """Nobody will ask for the tensors of the steps up to this one any more."""

    session: SessionId
    epoch: Epoch
    step: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Unusual(Message):
    """What a host has received along an edge differs from what it had received before. This proves nothing. Not repeated."""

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
    """Gives an auditor the tensors of one microbatch, which it reads from the audited PNode."""

    session: SessionId
    """That of the audit."""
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
    """That of the audit."""
    epoch: Epoch
    instance: Instance
    step: int
    microbatch: int
    tensors: tuple[KeptTensor, ...]
    keeper: PeerId
    """The receiver."""
    addresses: tuple[str, ...]
    token: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Deviation(Message):
    """How far a tensor is from the one that an auditor has computed."""

    error: float
    """The norm of the difference, relative to that of the auditor's tensor."""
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
    """What was settled of a PNode's work in a session."""

    peer: PeerId
    steps: int
    audited_steps: int
    intervals: int
    audited_intervals: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Unaudited(Message):
    """How many steps of all PNodes of a session could not be audited although they had been drawn, and why:
    :data:`dcnr.trust.verdict.OBSTACLES`."""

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
    """Validated work."""
    passed: int
    """Audits that it has passed since the last one that it has not."""
    quarantines: int


@dataclass(frozen=True, slots=True, kw_only=True)
class CreditList(Message):
    community: str
    credits: tuple[Credit, ...]
    """Most work first."""
    charters: tuple[bytes, ...] = ()
    """They name the orchestrators that may sign entries."""
    entries: tuple[bytes, ...] = ()
    """See :mod:`dcnr.orchestrator.community.ledger`."""
