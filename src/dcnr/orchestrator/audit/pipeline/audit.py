"""What is known about an interval of a session, and about the audit of one host in it."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from dcnr.ids import Instance, PeerId, Sha256
from dcnr.machine import Instant
from dcnr.orchestrator.steps.commits import RestorePoint
from dcnr.protocol import messages as m
from dcnr.session.log import SessionState
from dcnr.trust.draws import Draw
from dcnr.trust.receipts import Account, Way
from dcnr.trust.verdict import AuditorOutcome


@dataclass(frozen=True, slots=True, kw_only=True)
class Wrong:
    """A proven wrong result, or one of two contradictory ones. ``base``: the kept state before the interval."""

    instance: Instance
    step: int
    base: RestorePoint
    reason: str
    peer: PeerId = PeerId("")
    """Whose result it is; empty = unknown."""
    unproven: int = 0
    """The first step since which this PNode took part without an audit; 0 = none before the interval."""
    evidence: Sha256 = Sha256("")
    counted: int = 0
    """The first step that may have wrong results, if it is before ``step``."""


@dataclass(slots=True, kw_only=True)
class Interval:
    """The steps from ``first`` to that of the state ``kept``, until they are settled."""

    first: int
    base: RestorePoint
    """The state with which auditors begin, and to which the session returns if a result is wrong."""
    kept: RestorePoint
    """The state after the last step."""
    until: Instant
    """Hosts that have not accounted for it by then withhold their receipts."""
    state: SessionState
    hosts: Mapping[PeerId, m.Neighbour]
    step_s: float
    """How long a step has taken on average."""
    filled_from: int = 0
    """When it began, hosts still kept what they had received since this step."""
    obstacle: str = ""
    """Why it cannot be audited."""
    waited_s: float = 0.0
    """How long its audits have waited for free auditors."""
    receipts: dict[PeerId, dict[int, m.Signed]]
    """Of the placement's hosts, by step."""
    checked: dict[PeerId, Sha256] = field(default_factory=dict)
    """The last receipt of each of them that was checked."""
    before: Mapping[PeerId, m.Signed] = field(default_factory=dict)
    """Their receipts of the step before the interval, if it belongs to the placement."""
    withdrawn: bool = False
    """Its steps are computed again, because a PNode was lost."""
    wrong: Wrong | None = None
    answers: list[m.Signed] = field(default_factory=list)
    """Of the auditors."""
    evidence: dict[PeerId, Sha256] = field(default_factory=dict)
    """Its id, for each PNode whose result was wrong."""
    results: dict[PeerId, tuple[str, tuple[PeerId, ...]]] = field(default_factory=dict)
    """Of audits, with the auditors. Hosts that were not drawn are missing."""
    not_shown: set[PeerId] = field(default_factory=set)
    """Hosts that could not show how they had computed it."""
    obstacles: dict[PeerId, str] = field(default_factory=dict)
    """Why hosts that were drawn could not be audited."""
    reporter: PeerId | None = None
    """The host that has reported numbers which are not finite in the last step. Before that counts, others compute the interval again.
    ``None`` = it ends with a kept state."""
    confirmed: Callable[[bool], None] = lambda agreed: None
    """Gets whether everybody has computed the same as the reporter. It is not called if somebody's result is wrong."""

    @property
    def instance(self) -> Instance:
        return self.state.instance

    @property
    def steps(self) -> range:
        return range(self.first, self.kept.step + 1)


@dataclass(frozen=True, slots=True, kw_only=True)
class Receiver:
    """Who has received a tensor of the audited PNode."""

    host: m.Neighbour
    tolerance: Callable[[float], float]
    """How far the auditor's may be from it, by the mean loss of the microbatch."""


@dataclass(slots=True, kw_only=True)
class Audit:
    """One host's part of an interval, and what auditors have found."""

    interval: Interval
    host: m.Neighbour
    """The audited PNode, which keeps what it has received."""
    accounts: tuple[Account, ...]
    """What it has signed, by step."""
    receipts: Sequence[m.Signed]
    """The same with its signatures."""
    ticket: m.Tickets
    """Its ticket, with the states before the first step."""
    segments: int
    microbatches: int
    token: str
    """For what the audited PNode has received."""
    took_s: float
    """How long the session has needed for these steps, by the clock of its owner. The audited PNode cannot shorten it."""
    draws: Sequence[Draw]
    outcomes: list[AuditorOutcome] = field(default_factory=list)
    across: Mapping[Way, Receiver] | None = None
    """The receivers of what the host has sent, if no PNode of its numeric class can audit it."""
    obstacle: str = ""
    """Why it has ended without a result (:data:`dcnr.trust.verdict.OBSTACLES`); '' = it has one, or the session has ended."""
