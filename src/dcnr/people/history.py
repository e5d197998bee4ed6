"""The history of documents: which earlier version returns by itself, and when the others expire.

No wall clock takes part. The log counts the hours for which orchestrators have run, so a version stays at least :data:`KEPT_DAYS`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any

from dcnr.people.log import Entry
from dcnr.people.submission import APPROVED, PENDING, REPLACED, Submission

KEPT_DAYS = 30
HOUR_S = 3600.0
_DAY_HOURS = 24
_KEPT_HOURS = KEPT_DAYS * _DAY_HOURS + 1
"""Counted hours after which a version expires. The first of them began before it was replaced."""


def by_approval(versions: Iterable[Submission]) -> list[Submission]:
    """Returns the versions that are in use or in the history, the one that was approved last first."""
    standing = (version for version in versions if version.status in (APPROVED, REPLACED))
    return sorted(standing, key=lambda version: (version.approved_at, version.number), reverse=True)


@dataclass(slots=True, kw_only=True)
class History:
    """What the submissions' log says about the versions that were once in use. Their status is ``replaced``."""

    hour: int = 0
    """Number of hours that the log has counted."""
    deadlines: dict[str, int] = field(default_factory=dict)
    """The hour at which each version expires, by its id. One that a withdrawal would bring back has none."""
    retired: set[str] = field(default_factory=set)
    """Ids of the versions that a decision has taken out of use. Only another decision brings one back."""
    expired: set[str] = field(default_factory=set)
    """Ids of the deleted versions whose text nobody has taken back."""
    yielded: dict[str, str] = field(default_factory=dict)
    """For each document that was retired in favor of another one, the lineage of that one, by its own lineage."""

    def candidates(self, lineage: Sequence[Submission]) -> list[Submission]:
        """Returns the version of a document that is to be in use, and then those that take its place after each withdrawal."""
        candidates = []
        for version in by_approval(lineage):
            if version.id not in self.retired:
                candidates.append(version)
                if not version.author:  # Nobody can withdraw an official version.
                    break
        return candidates

    def days_left(self, id: str) -> int | None:
        return (self.deadlines[id] - self.hour) // _DAY_HOURS if id in self.deadlines else None

    def count_hour(self, since: int) -> Entry | None:
        """Logs that an hour has passed since the count was ``since``, unless another orchestrator has, and deletes what expires."""
        if since != self.hour or not self.deadlines:
            return None
        return {"do": "hour", "expired": [id for id, deadline in self.deadlines.items() if deadline <= self.hour + 1]}

    def restore(self, version: Submission, lineage: Sequence[Submission]) -> None:
        standing = by_approval(lineage)
        self.retired.update(later.id for later in standing[: standing.index(version)])
        self.retired.discard(version.id)

    def retire(self, lineage: Sequence[Submission], chosen: Submission | None) -> None:
        self.retired.update(version.id for version in by_approval(lineage))
        if chosen:
            self.yielded[lineage[0].lineage] = chosen.lineage

    def follow(self, lineage: Sequence[Submission]) -> None:
        """Updates the deadlines of a document's versions after a change of their statuses."""
        candidates = self.candidates(lineage)
        if candidates:
            self.yielded.pop(lineage[0].lineage, None)
        for version in lineage:
            if version.status == REPLACED and version not in candidates:
                self.deadlines.setdefault(version.id, self.hour + _KEPT_HOURS)
            else:
                self.deadlines.pop(version.id, None)
            if version.status == PENDING:  # It was reopened, and an approval puts it in use.
                self.retired.discard(version.id)

    def to_row(self) -> list[Any]:
        return [self.hour, self.deadlines, sorted(self.retired), sorted(self.expired), self.yielded]

    @staticmethod
    def from_row(row: Sequence[Any]) -> History:
        hour, deadlines, retired, expired, yielded = row
        return History(hour=hour, deadlines=deadlines, retired=set(retired), expired=set(expired), yielded=yielded)
