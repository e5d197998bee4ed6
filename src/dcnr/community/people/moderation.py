"""The decisions of producers and organizers about submissions after their review, and about documents."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from dcnr.community.people import versions
from dcnr.community.people.actions import Decision, Overtaken
from dcnr.community.people.log import Entry
from dcnr.community.people.organizers import Actor
from dcnr.community.people.submission import (
    APPROVED,
    OUTDATED,
    PENDING,
    REJECTED,
    REMOVED,
    REPLACED,
    UNANSWERED,
    WITHDRAWN,
    Submission,
)
from dcnr.community.people.submissions import Submissions
from dcnr.errors import Refused, UnknownName, UsageError

REASON_CHARACTERS = 500
"""Length limit of the reason for a rejection or removal."""
_NUMBER_DIGITS = 18
"""Longest name that is read as a submission's number. ``int`` raises for very long ones."""
STATUSES = (PENDING, APPROVED, REJECTED, REMOVED, WITHDRAWN, UNANSWERED, REPLACED, OUTDATED)
_OUTCOMES = {"remove": REMOVED, "reopen": PENDING, "delete": WITHDRAWN}
"""The status that each action of a producer gives a submission."""
_OVERTAKEN = {
    PENDING: Overtaken(by="submission_pending"),
    APPROVED: Overtaken(by="submission_approved"),
    REJECTED: Overtaken(by="submission_rejected"),
    REMOVED: Overtaken(by="submission_removed"),
    WITHDRAWN: Overtaken(by="submission_withdrawn"),
    REPLACED: Overtaken(by="submission_replaced"),
    OUTDATED: Overtaken(by="submission_outdated"),
}


def checked_reason(reason: str) -> str:
    """Returns a reason on one line. Raises :class:`UsageError` if it is too long."""
    if len(reason) > REASON_CHARACTERS:
        raise UsageError(
            f"a reason has at most {REASON_CHARACTERS} characters, found {len(reason):,}: shorten it",
            reason_code="too_large",
        )
    return " ".join(reason.split())


def find(state: Submissions, name: str) -> Submission:
    """Returns the submission with this id or number. Raises :class:`UnknownName`."""
    if name in state.by_id:
        return state.by_id[name]
    if name.isdecimal() and len(name) <= _NUMBER_DIGITS and 0 < int(name) <= len(state.all):
        return state.all[int(name) - 1]
    raise UnknownName(f"there is no submission {name[:80]!r}")


def check_new(state: Submissions, source_sha256: str) -> None:
    """Raises :class:`Refused` if an uploaded file is an approved document already. The copy would outlast that document's next edition."""
    for one in state.documents.values():
        if one.document and one.document["source_sha256"] == source_sha256:
            raise Refused(
                f"the community has this file already, as {one.document['name']}", reason_code="duplicate_document"
            )


def attribution(actor: Actor, unix_s: float) -> Entry:
    """Returns the fields of an entry that say who acts, and when."""
    return {"by": actor.key, "unix_s": unix_s} | ({"by_organizer": actor.organizer} if actor.organizer else {})


def change_details(state: Submissions, id: str, details: Entry, who: Entry) -> Entry | None:
    """Logs new values for fields of a document's :class:`~.editions.Details`. Raises :class:`UnknownName`."""
    if id not in state.details or id in state.withdrawn:
        raise UnknownName("there is no such document: it may have been replaced or removed", reason_code="removed")
    if all(getattr(state.details[id], name) == value for name, value in details.items()):
        return None
    return who | details | {"do": "details", "id": id}


def overtaken(state: Submissions, submission: Submission) -> Overtaken:
    """Returns the outcome of an action that expected a submission in another status."""
    if submission.id in state.private and submission.status == REJECTED:
        return Overtaken(by="submission_private")
    return _OVERTAKEN.get(submission.status, Overtaken(by="submission_revised"))


def moderate(
    state: Submissions, submission: Submission, action: str, who: Entry, seen: int = 0, marks: list[str] | None = None
) -> Decision:
    """Logs a producer's action. To remove a document always deletes its text. ``who``: who acts, when and why.
    ``seen``: the log position at which the submission was shown; 0 = the present one.
    With ``marks`` (:mod:`~.private`), a removal or deletion is for private information."""
    if action not in _OUTCOMES:
        raise UsageError(f"unknown action {action[:40]!r}: expected remove, reopen or delete")
    action = "delete" if submission.document and action == "remove" else action
    is_private = marks is not None and action != "reopen" and bool(submission.author)
    is_done = (
        submission.id in state.private if is_private and action == "remove" else submission.status == _OUTCOMES[action]
    )
    if is_done:
        return None
    if 0 < seen < submission.changed_at:
        return overtaken(state, submission)
    along = versions.removed_along(state, submission)
    if any(0 < seen < version.changed_at for version in along):
        return Overtaken(by="submission_versions")
    if submission.status == WITHDRAWN:
        raise Refused(
            f"submission {submission.number} was withdrawn or deleted, and its text is gone", reason_code="removed"
        )
    if action == "reopen" and not submission.author:
        raise Refused("a document that a producer has added has no review: remove it instead")
    entry = who | {"do": action, "id": submission.id} | ({"private": {submission.id: marks}} if is_private else {})
    return entry | {"ids": [version.id for version in along]} if along and action == "delete" else entry


def to_correct(state: Submissions) -> list[Submission]:
    """Returns the answers that were rated as bad and have no correction, the newest first. Rejected ones of either kind do not count,
    nor do unconfirmed people's before their approval."""
    examples = (one for one in state.all if not one.document)
    standing = [one for one in examples if one.status == APPROVED or (one.status == PENDING and not one.unconfirmed)]
    corrected = {one.corrects for one in standing}
    return [one for one in reversed(standing) if not one.trains and one.id not in corrected]


def holding(state: Submissions, submissions: Iterable[Submission]) -> Iterator[tuple[str, int]]:
    """Yields id and version number of the datasets that were frozen with text of these submissions, or of earlier editions of a document."""
    submissions = list(submissions)
    names = {(one.author, one.document["name"]) for one in submissions if one.document}
    examples = [one for one in submissions if one.trains]
    for dataset, version in state.datasets.items():
        documents = filter(None, map(state.by_id.get, version.documents))
        if any(one.was_approved(version.position) for one in examples) or any(
            one.document and (one.author, one.document["name"]) in names for one in documents
        ):
            yield dataset, version.number


def reasons(entries: Iterable[Entry]) -> list[str]:
    """Returns the reasons that still count, given the log entries about a submission."""
    standing: dict[str, str] = {}
    for entry in entries:
        if entry["do"] in ("reopen", "rebind"):
            standing.clear()
        else:
            standing[entry.get("person", "")] = entry.get("reason", "")
    return [reason for reason in standing.values() if reason]
