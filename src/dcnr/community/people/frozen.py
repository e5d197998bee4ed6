"""Decides whether a frozen dataset holds a text that has been withdrawn or rejected as private since. No machine gets such a dataset."""

from __future__ import annotations

from collections.abc import Collection

from dcnr.community.people.submission import WITHDRAWN, Submission
from dcnr.community.people.submissions import Submissions


def has_withdrawn_text(state: Submissions, dataset: str, queued: Collection[str] = ()) -> bool:
    """Whether a dataset was frozen with an example or a document that is withdrawn, erased, deleted or rejected for private
    information. ``queued``: the ids of further submissions, whose withdrawals wait at a standby."""
    if (version := state.datasets.get(dataset)) is None:
        return False
    for submission in filter(None, map(state.by_id.get, (*state.withdrawn, *state.private, *queued))):
        if submission.trains and submission.was_approved(version.position):
            return True
        if submission.id in version.documents and not _has_only_expired(state, submission):
            return True
    return False


def _has_only_expired(state: Submissions, document: Submission) -> bool:
    """Whether an official version has expired in the history of a document that still exists. Nobody has taken its text back."""
    has_official = any(not other.author and other.status != WITHDRAWN for other in state.lineages[document.lineage])
    return document.id in state.history.expired and not document.author and has_official
