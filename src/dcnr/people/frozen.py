"""Decides whether a frozen dataset holds a text that has been withdrawn or rejected as private since. No machine gets such a dataset."""

from __future__ import annotations

from collections.abc import Collection

from dcnr.people.submission import WITHDRAWN, Submission
from dcnr.people.submissions import Submissions


def has_withdrawn_text(state: Submissions, dataset: str, queued: Collection[str] = ()) -> bool:
    """Whether a dataset was frozen with an example or a document that is withdrawn, erased, deleted or rejected for private
    information. ``queued``: the ids of further submissions, whose withdrawals wait at a standby."""
    if (version := state.datasets.get(dataset)) is None:
        return False
    for submission in filter(None, map(state.by_id.get, (*state.withdrawn, *state.private, *queued))):
        if submission.trains and submission.was_approved(version.position):
            return True
        if submission.id in version.documents and not _has_newer_edition(state, submission):
            return True
    return False


def _has_newer_edition(state: Submissions, document: Submission) -> bool:
    """Whether an official version of a document was only deleted because a later one has replaced it. Nobody has taken its text back."""
    later = (other for other in state.lineages[document.lineage] if other.number > document.number)
    return not document.author and any(not other.author and other.status != WITHDRAWN for other in later)
