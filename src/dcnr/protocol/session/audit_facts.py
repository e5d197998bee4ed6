"""What a session's log says about its audits: the verdicts, and the steps of untrusted PNodes that no trusted PNode could audit."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from itertools import chain
from typing import Any

from dcnr.ids import PeerId
from dcnr.protocol.ranges import Ranges, union

ENDLESS = 2**53
"""The last step of a range that lasts as long as its placement."""
VERDICTS_MOST = 8
"""Number of finished verdicts that are kept apart per suspect. Every log entry about audits repeats them."""


def within(steps: Ranges, first: int, last: int) -> Ranges:
    """Returns the part of ``steps`` from ``first`` to ``last``."""
    clipped = ((max(begin, first), min(end, last)) for begin, end in steps)
    return tuple((begin, end) for begin, end in clipped if begin <= end)


def without(steps: Ranges, first: int, last: int) -> Ranges:
    return *within(steps, 1, first - 1), *within(steps, last + 1, ENDLESS)


def merged(*steps: tuple[int, int]) -> Ranges:
    """Returns the union of ranges of steps, sorted and disjoint."""
    return union(within(steps, 1, ENDLESS))


@dataclass(frozen=True, slots=True, kw_only=True)
class LoggedVerdict:
    """An audit's decision to roll the session back to the state after step ``target``, because of a result of ``step``."""

    step: int
    target: int
    doubted_from: int
    """Any other rollback to before this step also carries out the verdict."""
    reason: str
    suspect: PeerId = PeerId("")
    """The PNode that was convicted, or that a trusted one has contradicted; empty = none."""
    index: int = 0
    """Log index of the verdict."""
    pending: bool = True
    """Whether the session has yet to roll back."""


def _compacted(verdicts: Sequence[LoggedVerdict]) -> tuple[LoggedVerdict, ...]:
    """Keeps of finished verdicts only what suspects and releases need. A suspect's oldest ones merge, which can only mark more steps."""
    finished: dict[PeerId, list[LoggedVerdict]] = {}
    for verdict in sorted(verdicts, key=lambda verdict: verdict.index):
        if verdict.suspect and not verdict.pending:
            own = finished.setdefault(verdict.suspect, [])
            own.append(replace(verdict, reason=""))
            if len(own) > VERDICTS_MOST:
                own[:2] = [replace(own[1], target=min(own[0].target, own[1].target))]
    return *chain(*finished.values()), *(verdict for verdict in verdicts if verdict.pending)


@dataclass(frozen=True, slots=True, kw_only=True)
class AuditFacts:
    """The part of a session's state that recovery, the choice of auditors and promotion read."""

    verdicts: tuple[LoggedVerdict, ...] = ()
    """The verdicts that are pending or have a suspect."""
    unsettled: Ranges = ()
    """The steps of untrusted pipeline hosts whose audits are not over. A placement logs them before they are computed."""
    unchecked: Ranges = ()
    """The steps that count although no trusted PNode could audit them, or that a suspect has computed before the oldest checkpoint."""

    @property
    def pending(self) -> list[LoggedVerdict]:
        return [verdict for verdict in self.verdicts if verdict.pending]

    def suspects(self, peer: PeerId) -> bool:
        return any(verdict.suspect == peer for verdict in self.verdicts)

    def doubtful(self, step: int) -> Ranges:
        """The steps in the checkpoint of ``step`` for which no trusted PNode vouches."""
        wrong = ((verdict.target + 1, step) for verdict in self.pending)
        return within(merged(*self.unchecked, *self.unsettled, *wrong), 1, step)

    def rolled_back(self, step: int) -> AuditFacts:
        """Returns the facts after the session has discarded all steps after ``step``."""
        verdicts = [
            verdict if step > verdict.target and step >= verdict.doubted_from else replace(verdict, pending=False)
            for verdict in self.verdicts
        ]
        unsettled, unchecked = within(self.unsettled, 1, step), within(self.unchecked, 1, step)
        return AuditFacts(verdicts=_compacted(verdicts), unsettled=unsettled, unchecked=unchecked)

    def with_verdict(self, verdict: LoggedVerdict) -> AuditFacts:
        return replace(self, verdicts=_compacted((*self.verdicts, verdict)))

    def untrusted_after(self, step: int) -> AuditFacts:
        """Returns the facts for a placement with untrusted hosts that starts after ``step``."""
        return replace(self, unsettled=merged(*self.unsettled, (step + 1, ENDLESS)))

    def with_unchecked(self, first: int, last: int) -> AuditFacts:
        return replace(self, unchecked=merged(*self.unchecked, (first, last)))

    def abandoned(self, last: int) -> AuditFacts:
        """Returns the facts if the unsettled steps up to ``last`` get no audit any more."""
        return self.settled(last + 1, last)

    def settled(self, first: int, last: int) -> AuditFacts:
        """Returns the facts after the audits of these steps. Audits end in order, so earlier steps that are unsettled get none."""
        unchecked = merged(*self.unchecked, *within(self.unsettled, 1, first - 1))
        return replace(self, unsettled=without(self.unsettled, 1, last), unchecked=unchecked)

    def verified(self, first: int, last: int) -> AuditFacts:
        """Returns the facts after ``dcnr session verify`` has reproduced these steps."""
        unsettled, unchecked = without(self.unsettled, first, last), without(self.unchecked, first, last)
        return replace(self, unsettled=unsettled, unchecked=unchecked)

    def to_json(self) -> dict[str, Any]:
        return asdict(self)

    @staticmethod
    def from_json(value: Mapping[str, Any]) -> AuditFacts:
        return AuditFacts(
            verdicts=tuple(LoggedVerdict(**verdict) for verdict in value.get("verdicts", ())),
            unsettled=merged(*value.get("unsettled", ())),
            unchecked=merged(*value.get("unchecked", ())),
        )
