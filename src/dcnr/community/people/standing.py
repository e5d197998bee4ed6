"""Actions that change a person's standing: confirming, taking that back, renewing the key, and removing.

``seen`` is the person's :meth:`~.directory.Directory.revision` that the actor saw; 0 = the actor means the present one.
"""

from __future__ import annotations

from collections.abc import Callable

from dcnr.community.people import joining
from dcnr.community.people.actions import Decision, Overtaken
from dcnr.community.people.directory import Directory, Person
from dcnr.community.people.log import Entry
from dcnr.community.people.submission import APPROVED, PENDING, REPLACED, UNANSWERED, Submission
from dcnr.community.people.submissions import Submissions
from dcnr.errors import Refused


def as_seen(directory: Directory, id: str, seen: int, decide: Callable[[], Entry | None]) -> Decision:
    """Returns a decision about a present person, unless she is removed, or has changed since the actor saw her."""
    if not seen:
        return decide()
    if id not in directory.people:
        return Overtaken(by="person_removed")
    entry = decide()
    return Overtaken(by="person_changed") if entry and seen != directory.revision(id) else entry


def remove(directory: Directory, id: str, seen: int) -> Decision:
    return as_seen(directory, id, seen, lambda: directory.remove(id)) if id in directory.people else None


def unconfirm(person: Person) -> Entry | None:
    """Takes a confirmation back. The person keeps her key, and waits like a newcomer."""
    if person.organizer:
        raise Refused(f"{person.name} is an organizer, and so stays confirmed", reason_code="is_an_organizer")
    if not person.link:
        raise Refused(f"{person.name} has not joined by a link, so there is no confirmation to take back")
    return None if person.unconfirmed else {"do": "unconfirm", "person": person.id}


def link_revision(directory: Directory, link: str) -> int:
    """A number from 1 that grows whenever somebody joins by a link, or one of its people changes."""
    return 1 + sum(directory.revision(person.id) for person in directory.joined_by(link))


def revoke(directory: Directory, link: str, seen: int, leaving: Callable[[Person], bool]) -> Decision:
    """Ends a join link, and removes those of its unconfirmed people who are ``leaving``. ``seen`` is a :func:`link_revision`, and only
    counts if anybody is leaving."""
    people = [person for person in directory.people.values() if person.link == link and leaving(person)]
    if people and seen and seen != link_revision(directory, link):
        return Overtaken(by="link_used")
    return joining.revoke(directory, link, people=bool(people))


def outlives_membership(submission: Submission) -> bool:
    """Whether a submission is approved, or was until a later version or a change of its passages came."""
    return submission.status in (APPROVED, REPLACED) or bool(submission.spans and submission.suspended)


def left_waiting(state: Submissions, person: str) -> list[Submission]:
    """Returns the submissions that leave the queues with a removed person. A bad answer stays if another person has corrected it,
    because that correction is only served with it."""
    standing = (other for other in state.all if other.status == PENDING or outlives_membership(other))
    corrected = {other.corrects for other in standing if other.author != person}
    return [
        submission
        for submission in state.by_author.get(person, {}).values()
        if submission.status in (PENDING, UNANSWERED)
        and not outlives_membership(submission)
        and submission.id not in corrected
    ]


def dequeue(state: Submissions, id: str, who: Entry) -> Entry | None:
    """Takes one of :func:`left_waiting` out of its queue, unless it is decided by now. Its text stays, so it can be reopened."""
    return who | {"do": "remove", "id": id} if state.by_id[id].status in (PENDING, UNANSWERED) else None
