"""The data classes of pipeline audits: an interval of steps, and the audit of one host in it."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from dcnr.community.trust.draws import Draw
from dcnr.community.trust.receipts import DirectedEdge, StepReceipt
from dcnr.community.trust.verdict import AuditorOutcome
from dcnr.ids import Instance, PeerId, Sha256
from dcnr.orchestrator.audit.wrong_result import WrongResult
from dcnr.orchestrator.steps.commits import RestorePoint
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant
from dcnr.protocol.session.log import SessionState

WINDOW_MOST = 2
"""Number of open microbatches at an auditor: one is computed while the tensors of the next one are read."""


def audit_window(state: SessionState) -> int:
    """Number of open microbatches at the auditors of a placement. It is at most the hosts', so that a PNode of a host's size can audit."""
    return min(WINDOW_MOST, state.window)


@dataclass(slots=True, kw_only=True)
class Interval:
    """The unit of auditing: the steps from ``first`` up to the next saved state (``kept``), tracked until their audits are over."""

    first: int
    base: RestorePoint
    """The state with which auditors begin, and to which the session returns if a result is wrong."""
    kept: RestorePoint
    """The saved state (peer snapshot or checkpoint) after the last step of this audit interval."""
    until: Instant
    """Deadline for the hosts' receipts for the steps to be audited. Hosts that miss it count as withholding them."""
    state: SessionState
    hosts: Mapping[PeerId, m.Neighbour]
    step_s: float
    """Mean duration of the session's steps, from which the timeout for auditors follows."""
    filled_from: int = 0
    """Step after which the hosts were still retaining their received tensors for audits when this interval began."""
    obstacle: str = ""
    """Why these steps cannot be audited: hosts lack space to retain their inputs (a key of ``OBSTACLES``); '' = they can."""
    snapshots: int = 0
    """Number of states that this owner had saved when it queued these steps."""
    waited_s: float = 0.0
    """How long the audits of these steps have waited for free auditors so far."""
    receipts: dict[PeerId, dict[int, m.Signed]]
    """Receipts of the placement's hosts, by host and step."""
    checked: dict[PeerId, Sha256] = field(default_factory=dict)
    """Hash of each host's last verified receipt, which its next one must name as its predecessor."""
    before: Mapping[PeerId, m.Signed] = field(default_factory=dict)
    """The hosts' receipts of the step before the audited ones, as evidence of their starting states; only within one placement."""
    withdrawn: bool = False
    """Whether a rollback has discarded these steps, as after the loss of a PNode, so that no new audit of them starts."""
    wrong: WrongResult | None = None
    answers: list[m.Signed] = field(default_factory=list)
    """The last receipt of each auditor of these steps, to be stored beside the lottery draw that led to the audit."""
    evidence: dict[PeerId, Sha256] = field(default_factory=dict)
    """Id of the stored evidence, for each PNode whose result was wrong."""
    results: dict[PeerId, tuple[str, tuple[PeerId, ...]]] = field(default_factory=dict)
    """Audit result and auditors, by host. Hosts that the lottery did not select for an audit are missing."""
    not_shown: set[PeerId] = field(default_factory=set)
    """Hosts that could not give auditors their inputs for these steps, and so earn no credit for them in the ledger."""
    obstacles: dict[PeerId, str] = field(default_factory=dict)
    """For each host that was selected for an audit but could not be audited, the reason (a key of ``OBSTACLES``)."""
    reporter: PeerId | None = None
    """The host that has reported non-finite numbers in the last of these steps, which auditors recompute before it is believed. ``None`` =
    an ordinary audit interval, which ends with a saved state."""
    confirmed: Callable[[bool], None] = lambda agreed: None
    """Callback with whether all auditors have reproduced the non-finite numbers. It is not called if somebody's result is wrong."""

    @property
    def instance(self) -> Instance:
        return self.state.instance

    @property
    def steps(self) -> range:
        return range(self.first, self.kept.step + 1)


@dataclass(frozen=True, slots=True, kw_only=True)
class TensorReceiver:
    """The PNode that has received a tensor from the audited one, for an audit across numeric classes."""

    host: m.Neighbour
    tolerance: Callable[[float], float]
    """Returns the allowed deviation of the auditor's tensor, given the mean loss of the microbatch."""


@dataclass(slots=True, kw_only=True, eq=False)
class Audit:
    """The audit of one host's stage in one interval, with the outcomes of its auditors so far."""

    interval: Interval
    host: m.Neighbour
    """The audited PNode, which keeps what it has received."""
    claims: tuple[StepReceipt, ...]
    """The parsed receipts of the audited PNode, by step."""
    receipts: Sequence[m.Signed]
    """The signed receipts from which ``claims`` were parsed."""
    ticket: m.Tickets
    """The audited PNode's ticket, with the states before the first step."""
    memory_bytes: int
    """Memory that an auditor needs for the stage."""
    segments: int
    microbatches: int
    token: str
    """Access token for the tensors that the audited PNode has received."""
    took_s: float
    """How long the session has needed for these steps, by the clock of its owner. The audited PNode cannot shorten it."""
    draws: Sequence[Draw]
    idle: bool = False
    """Whether the draw has not selected this audit and it has found no difference so far, so that it may be dropped."""
    outcomes: list[AuditorOutcome] = field(default_factory=list)
    across: Mapping[DirectedEdge, TensorReceiver] | None = None
    """For an audit by another numeric class, because none of the host's is available: who received each tensor that the host sent."""
    obstacle: str = ""
    """Why the audit has no result (:data:`dcnr.community.trust.verdict.OBSTACLES`); '' = it has one, or the session has ended."""
