"""Collects what the store has about a person, who downloads it in pages."""

from __future__ import annotations

import json
from typing import Any

from dcnr.community.people.directory import Person
from dcnr.community.people.submission import Submission
from dcnr.community.people.votes import Votes
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.people.stored_log import concurrently
from dcnr.orchestrator.people.submissions import StoredSubmissions

_PAGE = 100
"""Submissions and reviews in one page: at most 3.2 MiB. A page ends after a document, which can be as large."""
_PROFILE = (
    "id",
    "name",
    "added_unix_s",
    "named",
    "opened_questions",
    "invites",
    "link",
    "unconfirmed",
    "organizer",
    "erasure",
)


async def own_data(
    effects: Effects, submissions: StoredSubmissions, votes: Votes, person: Person, after: int
) -> dict[str, Any]:
    """Returns the person's submissions and reviews whose numbers are above ``after``, and the ``after`` of the next page; 0 = there is none.
    The first page also has the profile and the ballots."""
    state = await submissions.fresh()
    own: list[Submission] = []
    reviewed: list[Submission] = []
    last = 0
    for submission in state.all[max(after, 0) :]:
        if submission.author == person.id:
            own.append(submission)
        elif person.id in submission.reviews:
            reviewed.append(submission)
        if len(own) + len(reviewed) >= _PAGE or (own and own[-1].document):
            last = submission.number
            break
    texts = await concurrently(effects, submissions.text, [submission.id for submission in own])
    page: dict[str, Any] = {"submissions": [], "reviews": [], "after": last}
    for submission, text in zip(own, texts, strict=True):
        facts = {"number": submission.number, "unix_s": submission.unix_s, "status": submission.status}
        page["submissions"].append(facts | {"content": text and json.loads(text)})
    for submission, history in zip(reviewed, await submissions.histories(reviewed), strict=True):
        for entry in history:
            if entry["do"] == "review" and entry["person"] == person.id:
                review = {"approve": entry["approve"], "reason": entry.get("reason", ""), "unix_s": entry.get("unix_s")}
                page["reviews"].append({"submission": submission.number} | review)
    if not after:
        page["profile"] = {name: getattr(person, name) for name in _PROFILE}
        page["ballots"] = [{"vote": vote.number} | ballot for vote in votes.all for ballot in vote.published(person.id)]
    return page
