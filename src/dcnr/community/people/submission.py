"""One submission, which is an example or a version of a document: its status, its reviews, and when it counted as approved."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from dcnr.community.people.directory import OWNER

PENDING, APPROVED, REJECTED, WITHDRAWN = "pending", "approved", "rejected", "withdrawn"
REMOVED = "removed"
"""The status of an example that a producer has taken out. Its text stays, so that it can be reopened."""
UNANSWERED = "unanswered"
"""The status of a question that the documents do not answer. It is neither reviewed nor trained on."""
REPLACED = "replaced"
"""The status of a version of a document that was in use, and is in the :mod:`~.history`."""
OUTDATED = "outdated"
"""The status of a correction whose passage is gone, with none in its place."""


@dataclass(slots=True, kw_only=True, eq=False)
class Submission:
    id: str
    """The sha256 of the stored text. A document's id has the prefix :data:`~dcnr.community.people.log.DOCUMENT`."""
    number: int
    """Position among all submissions, from 1."""
    author: str
    """Id of the person; '' = it is a document that a producer or an organizer has added."""
    unix_s: float
    trains: bool
    """Whether it has a good answer, and so can become a training example."""
    status: str = PENDING
    reviews: dict[str, bool] = field(default_factory=dict)
    """Whether each reviewer has approved, by the reviewer's id."""
    approved_at: int = 0
    """Number of the log entry that made it approved; 0 = none has."""
    split: str = ""
    """``train`` or ``validation`` once it is in a frozen dataset."""
    spans: list[list[int]] = field(default_factory=list)
    """For each approval that has ended, the numbers of the log entries that began and ended it."""
    entries: list[int] = field(default_factory=list)
    """Numbers of the log entries that have reviewed or moderated this submission. They say who did and why."""
    corrects: str = ""
    """Id of the submission whose bad answer this one corrects."""
    document: Mapping[str, Any] | None = None
    """``name``, ``source_sha256``, ``passages`` and ``size_bytes`` of a document; ``None`` = it is an example."""
    unconfirmed: bool = False
    """Whether the author was unconfirmed when it was submitted. It then needs an approval, whatever the charter says."""
    lineage: str = ""
    """Id of a document's first version."""
    organizer: str = ""
    """Id of the organizer who has added a document."""
    revised_at: int = 0
    """Number of the newest log entry that has changed what reviewers judge: a correction's passages, or what a version replaces."""
    changed_at: int = 0
    """Number of the newest log entry that has added the submission or changed its status."""
    references: Mapping[str, Any] | None = None
    """The ``passages``, ``excerpts`` and ``quotation`` that a correction has in place of those in its text."""
    suspended: Mapping[str, Any] | None = None
    """While a correction's passages have changed and it is not approved again: its ``references`` before that, its ``reviews`` if it was
    approved with them, and the ``changes``, each the ids of a passage and of its successor ('' = none)."""

    @property
    def name(self) -> str:
        """A document's name; '' = it is an example."""
        return str((self.document or {}).get("name", ""))

    @property
    def is_upload(self) -> bool:
        """Whether a document comes from a member or an organizer, and not from a producer's file."""
        return bool(self.author or self.organizer)

    @property
    def source_sha256(self) -> str | None:
        return (self.document or {}).get("source_sha256")

    @property
    def changes(self) -> list[list[str]]:
        return self.suspended["changes"] if self.suspended else []

    @property
    def barred(self) -> tuple[str, ...]:
        """The people who cannot review the submission. An owner may be the only person, and so can review their own."""
        return tuple(self.reviews) if self.author == OWNER else (self.author, *self.reviews)

    def is_reviewable(self, person: str) -> bool:
        return self.status == PENDING and person not in self.barred

    def approvals_needed(self, by_charter: int) -> int:
        """A new version of a document and a correction with new passages need an approval, whatever the charter says."""
        is_revision = self.lineage not in ("", self.id) or self.references is not None
        return max(by_charter, 1) if self.unconfirmed or is_revision else by_charter

    def shown_status(self) -> dict[str, Any]:
        """Returns the status for a page. The HTTP API has a fixed set of them, so a finer one is the ``detail`` of one of those."""
        if self.status == UNANSWERED:
            return {"status": PENDING, UNANSWERED: True}
        if self.status in (REPLACED, OUTDATED):
            return {"status": REMOVED, "detail": self.status}
        return {"status": self.status} | ({"detail": "changed"} if self.status == PENDING and self.suspended else {})

    def was_approved(self, position: int) -> bool:
        """Whether the submission counted as approved after the log entry with this number."""
        still = self.status == APPROVED and self.approved_at <= position
        return still or any(began <= position < ended for began, ended in self.spans)
