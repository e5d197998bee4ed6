"""Decides members' actions on submissions: reviews, their undoing, and withdrawals."""

from __future__ import annotations

from collections.abc import Sequence

from dcnr.community.people import moderation, versions
from dcnr.community.people.actions import Decision, Overtaken
from dcnr.community.people.directory import OWNER
from dcnr.community.people.log import Entry
from dcnr.community.people.submission import (
    APPROVED,
    OUTDATED,
    PENDING,
    REJECTED,
    REMOVED,
    REPLACED,
    WITHDRAWN,
    Submission,
)
from dcnr.community.people.submissions import Submissions
from dcnr.errors import Refused, UnknownName


def _reviewed(state: Submissions, person: str, id: str) -> Submission:
    if (submission := state.by_id.get(id)) is None:
        raise UnknownName("there is no such submission", reason_code="removed")
    if submission.author == person and person != OWNER:
        raise Refused("nobody reviews their own submission", reason_code="own_submission")
    return submission


def _entry(person: str, id: str, approve: bool, reason: str, unix_s: float) -> Entry:
    entry = {"do": "review", "person": person, "id": id, "approve": approve, "unix_s": unix_s}
    return entry | {"reason": reason} if reason and not approve else entry


def review(
    state: Submissions, person: str, id: str, approve: bool, reason: str = "", unix_s: float = 0.0, seen_at: int = 0
) -> Decision:
    """Logs a review. ``seen_at``: the log position at which the reviewer saw the submission; 0 = the present one."""
    submission = _reviewed(state, person, id)
    if submission.status != PENDING:
        is_as_wanted = submission.status == (APPROVED if approve else REJECTED)
        return None if is_as_wanted else moderation.overtaken(state, submission)
    if person in submission.reviews:
        return None if submission.reviews[person] == approve else Overtaken(by="own_review")
    if 0 < seen_at < submission.revised_at:
        return Overtaken(by="submission_revised")
    return _entry(person, id, approve, reason, unix_s)


def reject_as_private(
    state: Submissions, person: str, id: str, marks: Sequence[str], reason: str, unix_s: float
) -> Decision:
    """Logs a rejection for private information, which counts whatever the other reviews say. ``marks``: see :mod:`~.private`."""
    submission = _reviewed(state, person, id)
    if not submission.author:
        raise Refused("a document that a producer or an organizer has added has no review: ask them to remove it")
    if id in state.private:
        return None
    if submission.status == WITHDRAWN:
        return moderation.overtaken(state, submission)
    return _entry(person, id, False, reason, unix_s) | {"private": {id: list(marks)}}


def undo(state: Submissions, person: str, id: str, unix_s: float, seen: int = 0) -> Decision:
    """Takes back a person's review. The submission is then decided by the other reviews, or waits again.
    ``seen``: the log position at which the person saw its status; 0 = the present one."""
    submission = moderation.find(state, id)
    if submission.status in (REMOVED, WITHDRAWN, REPLACED, OUTDATED) or submission.id in state.private:
        return moderation.overtaken(state, submission)
    if person not in submission.reviews:
        return None
    if 0 < seen < submission.changed_at:
        return Overtaken(by="submission_revised")
    if versions.is_last_left(state, submission):
        raise Refused(
            "the version that it has replaced was withdrawn, so none would be left", reason_code="last_version"
        )
    return {"do": "undo", "person": person, "id": submission.id, "unix_s": unix_s}


def withdraw(state: Submissions, ids: Sequence[str], seen: int) -> Decision:
    """Logs an author's withdrawal. ``seen``: the log position at which the author saw these submissions; 0 = the present one."""
    for submission in (state.by_id[id] for id in ids):
        if 0 < seen < submission.changed_at and submission.status != WITHDRAWN:
            return moderation.overtaken(state, submission)
    return state.withdraw(ids)


def cancel(state: Submissions, person: str, ids: Sequence[str]) -> Entry | None:
    """Logs the withdrawal of submissions whose author has canceled them. Those that have not arrived never will, neither by a late
    request nor from a standby's queue. Those of other authors are left alone."""
    logged = (state.by_id.get(state.queued.get(id) or id) for id in ids)
    own = [submission.id for submission in logged if submission and submission.author == person]
    if awaited := [id for id in ids if state.awaits(id)]:
        return {"do": "withdraw", "ids": [*own, *awaited], "queued": dict.fromkeys(awaited, "")}
    return state.withdraw(own)


def withdraw_all(state: Submissions, person: str, unix_s: float, seen: int) -> Decision:
    """Logs the beginning of the withdrawal of all of a person's submissions. ``seen``: as for :func:`withdraw`."""
    if any(0 < seen < submission.changed_at for submission in state.by_author.get(person, {}).values()):
        return Overtaken(by="own_submissions")
    return state.empty(person, unix_s)
