"""Decides which document a new one is a version of, and which versions are deleted.

A member's version takes effect when it is approved, and all earlier ones are kept, so that a withdrawal brings the previous one back.
An *official* version is a producer's or an organizer's. It takes effect at once, and deletes the earlier official one.
"""

from __future__ import annotations

from dcnr.documents.content.passages import DocumentText
from dcnr.errors import InvalidData, UnknownName
from dcnr.people.submission import APPROVED, REPLACED, WITHDRAWN, Submission
from dcnr.people.submissions import Submissions


def official(state: Submissions, version: Submission | None) -> list[Submission]:
    """Returns the official version of a document, if it has one that is not deleted."""
    lineage = state.lineages[version.lineage] if version else ()
    return [other for other in lineage if not other.author and other.status != WITHDRAWN]


def kept(state: Submissions, version: Submission | None) -> list[str]:
    """Returns the ids of the replaced versions of a document, which can come back."""
    lineage = state.lineages[version.lineage] if version else ()
    return [other.id for other in lineage if other.status == REPLACED]


def returning(state: Submissions, person: str) -> list[Submission]:
    """Returns the replaced versions that come back when all of a person's uploads are withdrawn."""
    found = []
    for lineage, current in state.documents.items():
        others = [other for other in state.lineages[lineage] if other.status == REPLACED and other.author != person]
        if current.author == person and others:
            found.append(max(others, key=lambda version: (version.approved_at, version.number)))
    return found


def is_last_left(state: Submissions, version: Submission) -> bool:
    """Whether a version is in use, and all that it has replaced are withdrawn."""
    return version.status == APPROVED and version.lineage not in ("", version.id) and not kept(state, version)


def _names(state: Submissions, current: Submission) -> list[str]:
    """Returns the names that belong to a document: that of a producer's newest file, and that of its official version."""
    added = [version for version in state.lineages[current.lineage] if not version.author and not version.organizer]
    return [version.document["name"] for version in (*added[-1:], *official(state, current)) if version.document]


def added_as(state: Submissions, current: Submission) -> str:
    return next(iter(_names(state, current)), "")


def named(state: Submissions, name: str) -> Submission | None:
    """Returns the version in use of the document to which a name belongs. Members' uploads own no name."""
    return next((current for current in state.documents.values() if name in _names(state, current)), None)


def replaced_by_member(state: Submissions, replaces: str) -> Submission | None:
    """Returns the version in use of the document that has the version ``replaces``. Raises :class:`UnknownName`."""
    if not replaces:
        return None
    if replaces not in state.by_id or state.by_id[replaces].lineage not in state.documents:
        raise UnknownName("the document to replace has been removed", reason_code="removed")
    return state.documents[state.by_id[replaces].lineage]


def replaced_by_official(
    state: Submissions, document: DocumentText, replaces: str, *, by_organizer: bool
) -> Submission | None:
    """Returns the version that an official one replaces. Only a producer's own file is replaced without being named in ``replaces``.
    Raises :class:`InvalidData`, after which older commands go on with their next file."""
    name = document.name
    meant, owner = replaced_by_member(state, replaces), named(state, name)
    if owner and not owner.author and owner.source_sha256 == document.source_sha256 and meant in (None, owner):
        return owner  # The request is repeated.
    if owner and owner is not meant and (meant or by_organizer):
        raise InvalidData(f"another document is called {name}: rename the file", reason_code="document_name_taken")
    previous = meant or owner
    if previous and previous.id != replaces and (by_organizer or previous.author or previous.organizer):
        raise InvalidData(
            f"a newer version of {name} was uploaded: `dcnr documents add --overwrite` replaces it",
            reason_code="newer_version",
        )
    return previous


def removed_along(state: Submissions, version: Submission) -> list[Submission]:
    """Returns what the removal of a submission deletes besides. A version in use takes the others along, also the waiting and rejected
    ones, because they have most of its text."""
    lineage = state.lineages.get(version.lineage, ()) if version.status == APPROVED else ()
    return [other for other in lineage if other is not version and other.status != WITHDRAWN]


def removed_with(state: Submissions, submission: Submission) -> list[Submission]:
    """Returns a removed submission, or all deleted versions of its document if none is in use any more."""
    if not submission.document or submission.lineage in state.documents:
        return [submission]
    return [version for version in state.lineages[submission.lineage] if version.status == WITHDRAWN]
