"""Rules that turn the results of auditors, who recompute a PNode's steps, into a verdict."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import combinations
from math import dist

from dcnr.community.trust.intervals import first_difference
from dcnr.community.trust.receipts import StepReceipt
from dcnr.ids import PeerId, SessionId, Sha256
from dcnr.protocol.messages.auditing import Deviation
from dcnr.protocol.messages.base import Signed

PASSED, FAILED, WITHHELD, UNAUDITED = "passed", "failed", "withheld", "unaudited"
CONSISTENT = "consistent"
"""Verdict when an auditor of another numeric class found only rounding differences. It does not count as a passed audit."""

TRAFFIC, BEHIND, BUSY, NOBODY, MEMORY = "traffic", "behind", "busy", "nobody", "memory"
UNTRUSTED, UNDECIDED, GONE, UNREACHABLE = "untrusted", "undecided", "gone", "unreachable"
OBSTACLES: Mapping[str, str] = {
    TRAFFIC: "a PNode had received more than it keeps for auditors",
    BEHIND: "the audits of earlier steps took too long",
    BUSY: "all PNodes that could compute them again were computing other audits",
    NOBODY: "there was no other PNode of the same numeric class and, if there are several, of another operator",
    MEMORY: "no other suitable PNode had enough free memory for the pipeline stage",
    UNTRUSTED: "another PNode got a different result, but no trusted PNode could confirm it, so nobody was accused "
    "(an operator of the community certifies one with `dcnr trust issue`)",
    UNDECIDED: "auditors were lost or too slow, did not get the data, or disagreed with each other",
    UNREACHABLE: "auditors could not connect to the PNode that had computed them",
    GONE: "the states from before them were lost, so nobody could compute them again",
}
"""Reasons why steps were not audited although they had been drawn, with their descriptions for users."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AuditorOutcome:
    """One auditor's result: its parsed receipts, up to the first step that differs, or the ``reason`` why it could not compute them."""

    auditor: PeerId
    claims: tuple[StepReceipt, ...] = ()
    receipts: tuple[Signed, ...] = ()
    reason: str = ""
    reason_code: str = ""
    withheld: bool = False
    """Whether the audited PNode failed to hand over the tensors that it had received."""
    unreachable: bool = False
    """Whether the auditor could not connect to the audited PNode. The fault may be its own, so this never counts as ``withheld``."""
    no_room: bool = False
    """Whether the auditor has refused the audit for lack of free memory."""
    gone: bool = False
    """Whether no peer could supply the states from before the first audited step."""
    late: bool = False
    """Whether the auditor timed out. It may be slow on purpose, or the audited PNode may hand over its tensors too slowly."""
    audit: SessionId = SessionId("")
    """Session id under which the auditor has stored the inputs of the first step that differs."""
    stored: Mapping[Sha256, int] = field(default_factory=dict)
    """Size in bytes of each input object that the auditor has stored, by hash."""
    deviations: tuple[Deviation, ...] = ()
    """Distance of each tensor of the audited PNode from the auditor's own, in tolerances. Only set across numeric classes."""

    @property
    def lacks_inputs(self) -> bool:
        """Whether the auditor did not get the audited PNode's tensors in time, whoever is at fault."""
        return self.withheld or self.late or self.unreachable


def verdict(
    claimed: Sequence[StepReceipt], outcomes: Sequence[AuditorOutcome], is_trusted: Callable[[PeerId], bool]
) -> str:
    """Returns the result of an audit by the rule of :func:`decided`; '' = another auditor is needed. ``outcomes`` are all of the audited
    numeric class, or all of others, which agree within the tolerance. Withheld data, too, must be reported by a trusted auditor."""
    computed = [outcome for outcome in outcomes if outcome.claims]
    if not computed:
        return WITHHELD if is_withheld(outcomes) and any(is_trusted(o.auditor) for o in outcomes if o.withheld) else ""
    result = decided(computed, lambda one: _differs(claimed, one), _agree, lambda outcome: is_trusted(outcome.auditor))
    return CONSISTENT if result == PASSED and computed[0].deviations else result


def decided[Finding](
    computed: Sequence[Finding],
    differs: Callable[[Finding], bool],
    agree: Callable[[Finding, Finding], bool],
    is_trusted: Callable[[Finding], bool],
) -> str:
    """Applies the voting rule of audits. Returns ``PASSED``, ``FAILED``, or '' if another auditor is needed.

    One auditor whose result does not differ from the audited PNode's is enough to pass. After a difference, two auditors must agree with
    each other: if they also agree with the audited PNode, it has passed and the third one was wrong; otherwise it has failed, if one of the
    two is trusted. So neither a faulty auditor nor a liar among them can accuse anybody.
    """
    wrong = [one for one in computed if differs(one)]
    if computed and len(computed) - len(wrong) >= min(2, len(computed)):
        return PASSED
    for one, other in combinations(wrong, 2):
        if agree(one, other) and (is_trusted(one) or is_trusted(other)):
            return FAILED
    return ""


def contradicts(
    claimed: Sequence[StepReceipt], outcomes: Sequence[AuditorOutcome], is_trusted: Callable[[PeerId], bool]
) -> PeerId:
    """Returns a trusted auditor whose result differs from the host's, unless a trusted one confirms that; else ''. Alone, it is no proof."""
    trusted = [outcome for outcome in outcomes if outcome.claims and is_trusted(outcome.auditor)]
    return trusted[0].auditor if trusted and all(_differs(claimed, outcome) for outcome in trusted) else PeerId("")


def is_withheld(outcomes: Sequence[AuditorOutcome]) -> bool:
    """Whether the audited PNode has refused two auditors the tensors that it had received, or has not supplied them in time."""
    return sum(outcome.withheld or outcome.late for outcome in outcomes) >= 2


def is_not_shown(outcomes: Sequence[AuditorOutcome]) -> bool:
    """Whether two auditors did not get the audited PNode's tensors, whoever is at fault. Such steps are computed again, so that a liar
    cannot keep them by refusing connections."""
    return sum(outcome.lacks_inputs for outcome in outcomes) >= 2


def _differs(claimed: Sequence[StepReceipt], outcome: AuditorOutcome) -> bool:
    if outcome.deviations:
        return not all(deviation.error <= 1 for deviation in outcome.deviations)
    return first_difference(claimed, outcome.claims) > 0


def _agree(one: AuditorOutcome, other: AuditorOutcome) -> bool:
    """Whether two auditors have the same result. Auditors of the audited numeric class stop at the first step that differs."""
    if one.deviations:
        pairs = zip(one.deviations, other.deviations, strict=True)
        return all(dist(ours.sketch, theirs.sketch) <= 1 for ours, theirs in pairs)
    last, another = one.claims[-1], other.claims[-1]
    return last.step == another.step and last.result == another.result


def last_receipts(outcomes: Iterable[AuditorOutcome]) -> list[Signed]:
    """The last receipt of each auditor, which covers the ones before it."""
    return [outcome.receipts[-1] for outcome in outcomes if outcome.receipts]
