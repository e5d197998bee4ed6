"""Decides which document a new one is a version of, which version is in use, and what a deletion takes along.

A member's version takes effect when it is approved. An *official* version is a producer's or an organizer's, and takes effect at once.
Neither deletes anything: the version before it goes into the :mod:`~.history`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from dcnr.community.people.actions import Decision, Overtaken
from dcnr.community.people.history import by_approval
from dcnr.community.people.log import Entry
from dcnr.community.people.submission import APPROVED, REPLACED, WITHDRAWN, Submission
from dcnr.community.people.submissions import Submissions
from dcnr.errors import InvalidData, Unavailable, UnknownName

# --- names --------------------------------------------------------------------------------------------------


def _names(state: Submissions, current: Submission) -> list[str]:
    """Returns the names that belong to a document: those of a producer's newest file, and of its newest official version."""
    lineage = state.lineages[current.lineage]
    official = [version for version in lineage if not version.author and version.id not in state.history.retired]
    added = [version for version in official if not version.organizer]
    stored = [version for version in official if version.status != WITHDRAWN]
    return [version.name for version in (*added[-1:], *stored[-1:])]


def added_as(state: Submissions, current: Submission) -> str:
    return next(iter(_names(state, current)), "")


def named(state: Submissions, name: str) -> list[Submission]:
    """Returns the versions in use of the documents to which a name belongs, the newest first. Members' uploads own no name."""
    in_use = filter(None, map(state.documents.get, state.lineages_named.get(name, ())))
    return by_approval(current for current in in_use if name in _names(state, current))


def preferred_to(state: Submissions, name: str, source_sha256: str) -> Submission | None:
    """Returns the version in use that an upload, a restoring or a choice has put in place of a producer's file, even long ago."""
    for current in named(state, name):
        for lineage in _with_yielded(state, current.lineage):
            for version in state.lineages[lineage]:
                is_overruled = current.is_upload or lineage != current.lineage or version.id in state.history.retired
                if is_overruled and not version.is_upload and version.source_sha256 == source_sha256:
                    return current
    return None


# --- adding -------------------------------------------------------------------------------------------------


def in_use(state: Submissions, id: str) -> Submission | None:
    """Returns the version in use of the document that has, or once had, the version ``id``."""
    return state.documents.get(state.by_id[id].lineage) if id in state.by_id else None


def newest(state: Submissions, id: str) -> Submission | None:
    """Like :func:`in_use`, but a retired document is represented by the newest version in its history."""
    lineage = state.lineages.get(state.by_id[id].lineage, ()) if id in state.by_id else ()
    return in_use(state, id) or next(iter(by_approval(lineage)), None)


def replaced_by_upload(state: Submissions, replaces: str) -> Submission | None:
    """Returns the version that a member's or an organizer's upload replaces. Raises :class:`UnknownName`."""
    if replaces and not in_use(state, replaces):
        raise UnknownName("the document to replace has been removed", reason_code="removed")
    return in_use(state, replaces)


def check_overwrite(previous: Submission, replaces: str, *, by_organizer: bool) -> None:
    """Refuses to let an official version replace one that its sender has not seen, except between the files of producers.
    Raises :class:`InvalidData`, after which commands go on with their next file."""
    if previous.status == APPROVED and previous.id != replaces and (by_organizer or previous.is_upload):
        raise InvalidData(
            f"a newer version of {previous.name} was uploaded: `dcnr documents add --overwrite` replaces it",
            reason_code="newer_version",
        )


def is_taken(state: Submissions, id: str, author: str, previous: Submission | None) -> bool:
    """Whether a new version needs another id than this one, because its text is that of a version which it does not repeat."""
    if (known := state.by_id.get(id)) is None:
        return False
    if previous is None:
        return known.status == REPLACED and not author
    return known.status == REPLACED or (known.lineage != previous.lineage and not author)


def add(
    state: Submissions,
    id: str,
    author: str,
    summary: Mapping[str, Any],
    who: Entry,
    previous: Submission | None = None,
) -> Entry | None:
    """Logs a stored document as a version of ``previous``. ``who``: who acts, and when."""
    if id in state.withdrawn:
        raise Unavailable("the document took too long to be stored: add it again")
    if id in state.by_id:
        return None
    entry = who | {"do": "document", "id": id, "person": author, "document": dict(summary)}
    return entry | ({"succeeds": previous.id} if previous else {})


# --- the history --------------------------------------------------------------------------------------------


def _with_yielded(state: Submissions, lineage: str) -> list[str]:
    """Returns a lineage, and then those that have yielded to it, directly or through others."""
    lineages = [lineage]
    for kept in lineages:
        lineages += (other for other, chosen in state.history.yielded.items() if chosen == kept)
    return lineages


def history_of(state: Submissions, version: Submission) -> list[Submission]:
    """Returns the versions in the history of a document, the newest first, and then those of the documents that have yielded to it."""
    lineages = _with_yielded(state, version.lineage)
    return [other for lineage in lineages for other in by_approval(state.lineages[lineage]) if other.status == REPLACED]


def overtaken(state: Submissions, version: Submission) -> Overtaken:
    """Says what has happened to a version since a person saw it."""
    if version.status == WITHDRAWN:
        return Overtaken(by="document_removed")
    if version.status == REPLACED:
        return Overtaken(by="document_replaced" if in_use(state, version.id) else "document_retired")
    return Overtaken(by="document_changed")


def has_changed(state: Submissions, version: Submission, seen: int) -> bool:
    """Whether any version of a document has changed after the log entry ``seen``; 0 = the caller acts on the present state."""
    return 0 < seen < state.lineage_changed_at[version.lineage]


def set_details(state: Submissions, version: Submission, details: Entry, who: Entry, seen: int = 0) -> Decision:
    """Logs new values for fields of a version's :class:`~.editions.Details`. Raises :class:`UnknownName` without ``seen``."""
    if version.status in (REPLACED, WITHDRAWN):
        if seen:
            return overtaken(state, version)
        raise UnknownName("there is no such document: it may have been replaced or removed", reason_code="removed")
    if all(getattr(state.details[version.id], name) == value for name, value in details.items()):
        return None
    if 0 < seen < version.entries[-1]:
        return overtaken(state, version)
    return who | details | {"do": "details", "id": version.id}


def restore(state: Submissions, version: Submission, who: Entry, seen: int = 0) -> Decision:
    """Puts a version of the history in use again. The one in use goes into the history."""
    if version.status == APPROVED:
        return None
    if version.status != REPLACED:
        return overtaken(state, version)
    if has_changed(state, version, seen):
        return Overtaken(by="document_changed")
    return who | {"do": "restore", "id": version.id}


def retire(state: Submissions, version: Submission, who: Entry, chosen: Submission | None = None) -> Decision:
    """Moves a document, given by its version in use, into the history. With ``chosen``, that becomes the history of this other one."""
    if version.status == REPLACED and not in_use(state, version.id):
        return None
    if version.status != APPROVED:
        return overtaken(state, version)
    if chosen and (chosen.status != APPROVED or chosen is version):  # Two opposite choices must not leave neither.
        return overtaken(state, chosen)
    return who | {"do": "retire", "id": version.id} | ({"chosen": chosen.id} if chosen else {})


# --- deleting -----------------------------------------------------------------------------------------------


def removed_along(state: Submissions, version: Submission) -> list[Submission]:
    """Returns what the removal of a submission deletes besides. A version in use takes its history along, and the waiting and rejected
    versions, because they have most of its text."""
    if not version.document or version.status != APPROVED:
        return []
    undecided = (other for other in state.lineages[version.lineage] if other.status not in (REPLACED, WITHDRAWN))
    return [*history_of(state, version), *(other for other in undecided if other is not version)]


def retire_before_deletion(state: Submissions, delivered: str, who: Entry) -> Entry | None:
    """Retires the document whose official version in use a replaced store has deleted, so that no earlier one returns undecided."""
    version = state.by_id.get(state.queued.get(delivered) or delivered)
    if version is None or version.author or version.status != APPROVED or not history_of(state, version):
        return None
    return who | {"do": "retire", "id": version.id}


def withdrawn_along(state: Submissions, version: Submission) -> list[Submission]:
    """Returns what the withdrawal of a submission deletes besides: a version in use takes its author's part of the history along."""
    history = history_of(state, version) if version.document and version.status == APPROVED else []
    return [other for other in history if other.author == version.author]


def with_history(state: Submissions, ids: Iterable[str]) -> list[str]:
    """Returns the ids of submissions that their author withdraws, each after those that it takes along, so that none of these comes in use."""
    going = []
    for id in ids:
        along = withdrawn_along(state, state.by_id[id]) if id in state.by_id else []
        going += [*(version.id for version in along), id]
    return list(dict.fromkeys(going))


def removed_with(state: Submissions, submission: Submission) -> list[Submission]:
    """Returns a removed submission, or all deleted versions of its document if none is in use any more."""
    if not submission.document or submission.lineage in state.documents:
        return [submission]
    lineages = (state.lineages[lineage] for lineage in _with_yielded(state, submission.lineage))
    return [version for lineage in lineages for version in lineage if version.status == WITHDRAWN]


def returning(state: Submissions, person: str) -> list[Submission]:
    """Returns the versions of the history that come back when all of a person's uploads are withdrawn."""
    lineages = (state.lineages[current.lineage] for current in state.documents.values() if current.author == person)
    left = ([version for version in lineage if version.author != person] for lineage in lineages)
    return [candidates[0] for candidates in map(state.history.candidates, left) if candidates]


def is_last_left(state: Submissions, version: Submission) -> bool:
    """Whether a version is in use, and none of those that it has replaced would come back."""
    is_revision = version.status == APPROVED and version.lineage not in ("", version.id)
    return is_revision and state.history.candidates(state.lineages[version.lineage]) == [version]
