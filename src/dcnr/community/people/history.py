"""The history of documents: which earlier version returns by itself, and when the others expire.

No wall clock takes part. The log counts the hours for which orchestrators have run, so a version stays at least :data:`KEPT_DAYS`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any

from dcnr.community.people.log import Entry
from dcnr.community.people.submission import APPROVED, PENDING, REPLACED, Submission

KEPT_DAYS = 30
HOUR_S = 3600.0
FIRST_COUNT_HOURS = 1 / 32
"""Time after its start at which an orchestrator first counts. It doubles up to an hour, so frequent restarts lose at most half."""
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

    hour: float = 0.0
    """Number of hours that the log has counted."""
    deadlines: dict[str, float] = field(default_factory=dict)
    """The hour at which each version expires, by its id. One that a withdrawal would bring back has none."""
    retired: set[str] = field(default_factory=set)
    """Ids of the versions in whose place an earlier one was restored. Only another decision brings one back."""
    retired_until: dict[str, int] = field(default_factory=dict)
    """For each document that was retired as a whole and not restored, the log position of its last approval before that."""
    expired: set[str] = field(default_factory=set)
    """Ids of the deleted versions whose text nobody has taken back."""
    yielded: dict[str, str] = field(default_factory=dict)
    """For each document that was retired in favor of another one, the lineage of that one, by its own lineage."""

    def candidates(self, lineage: Sequence[Submission]) -> list[Submission]:
        """Returns the version of a document that is to be in use, and then those that take its place after each withdrawal."""
        candidates = []
        for version in by_approval(lineage):
            if version.id not in self.retired and version.approved_at > self.retired_until.get(version.lineage, 0):
                candidates.append(version)
                if not version.author:  # Nobody can withdraw an official version.
                    break
        return candidates

    def days_left(self, id: str) -> int | None:
        return int(self.deadlines[id] - self.hour) // _DAY_HOURS if id in self.deadlines else None

    def count_to(self, hour: float) -> Entry | None:
        """Logs that the count has reached ``hour``, unless another orchestrator has, and deletes what expires."""
        if hour <= self.hour or not self.deadlines:
            return None
        expired = [id for id, deadline in self.deadlines.items() if deadline <= hour]
        return {"do": "hour", "hour": hour, "expired": expired}

    def restore(self, version: Submission, lineage: Sequence[Submission]) -> None:
        standing = by_approval(lineage)
        self.retired.update(later.id for later in standing[: standing.index(version)])
        self.retired.discard(version.id)
        if version.approved_at <= self.retired_until.get(version.lineage, 0):
            del self.retired_until[version.lineage]

    def retire(self, in_use: Submission, chosen: Submission | None) -> None:
        self.retired_until[in_use.lineage] = in_use.approved_at
        if chosen:
            self.yielded[in_use.lineage] = chosen.lineage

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
        return [self.hour, self.deadlines, sorted(self.retired), self.retired_until, sorted(self.expired), self.yielded]

    @staticmethod
    def from_row(row: Sequence[Any]) -> History:
        hour, deadlines, retired, retired_until, expired, yielded = row
        return History(
            hour=hour,
            deadlines=deadlines,
            retired=set(retired),
            retired_until=retired_until,
            expired=set(expired),
            yielded=yielded,
        )
