"""The decisions that a takeover or restore has missed, and that wait for a governor, because the logs from which they come are unsigned.

A decision is an entry of the log that its field ``log`` names, or an object of the community. It is decided anew when it is accepted.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from dcnr.community.people import joining, machines, moderation, reviews, standing, versions
from dcnr.community.people.actions import Decision, Overtaken
from dcnr.community.people.directory import DECLINED, NAME_CHARACTERS, Directory, Person, no_key
from dcnr.community.people.log import Entry, LogState, checked_time
from dcnr.community.people.organizers import Actor
from dcnr.community.people.submissions import Submissions
from dcnr.documents.content.editions import Details
from dcnr.documents.content.passages import DocumentText
from dcnr.errors import Refused, UnknownName
from dcnr.ids import sha256_of
from dcnr.model.graph import json_bytes

_ID_DIGITS = 24
_SUFFIX_DIGITS = 6


@dataclass(frozen=True, slots=True, kw_only=True)
class Offer:
    number: int
    decision: Entry
    sender: str


class SetAside(LogState):
    folder = "set-aside"

    def __init__(self) -> None:
        super().__init__()
        self.numbers: dict[str, int] = {}
        """The number of each decision that was ever offered, by its hash."""
        self.waiting: dict[int, Offer] = {}
        self.refused: set[str] = set()
        """Hashes of the personal keys that were removed or replaced in a lost history. No accepted decision brings them back."""

    def offer(self, decisions: Sequence[Entry], sender: str) -> Entry | None:
        new = [decision for decision in decisions if _id_of(decision) not in self.numbers]
        return {"do": "offer", "decisions": new, "sender": sender} if new else None

    def number_of(self, decision: Entry) -> int:
        return self.numbers[_id_of(decision)]

    def refuse(self, key_sha256: str) -> Entry | None:
        return None if key_sha256 in self.refused else {"do": "refuse", "keys": [key_sha256]}

    def settle(self, numbers: Sequence[int], *, accepted: bool) -> Entry | None:
        due = [number for number in numbers if number in self.waiting]
        return {"do": "settle", "numbers": due, "accepted": accepted} if due else None

    def rows(self) -> Iterator[Entry]:
        yield {"do": "refuse", "keys": sorted(self.refused)}
        for id, number in self.numbers.items():
            if offer := self.waiting.get(number):
                yield {"do": "offer", "decisions": [offer.decision], "sender": offer.sender}
            else:
                yield {"do": "settled", "id": id}

    def _apply(self, entry: Entry) -> None:
        match entry["do"]:
            case "offer":
                for decision in entry["decisions"]:
                    number = self.numbers.setdefault(_id_of(decision), len(self.numbers) + 1)
                    self.waiting[number] = Offer(number=number, decision=decision, sender=str(entry["sender"]))
            case "refuse":
                self.refused.update(entry["keys"])
            case "settle":
                for number in entry["numbers"]:
                    self.waiting.pop(number, None)
            case "settled":  # Only in a snapshot.
                self.numbers[entry["id"]] = len(self.numbers) + 1


def _id_of(decision: Entry) -> str:
    return sha256_of(json_bytes(decision))[:_ID_DIGITS]


def needs_no_governor(decision: Entry, named: Collection[str]) -> bool:
    """Whether a decision is signed, or only takes access away. ``named``: the ids of the charter's keys, which nobody may lock out so."""
    if decision["log"] == "excluded":
        return bool(decision["invite"] or not (decision["undo"] or decision["peer"] in named))
    if decision["log"] == "directory":
        closes = decision["do"] == "questions" and not decision.get("opened")
        return bool(
            closes
            or decision["do"] in ("revoke", "unconfirm")
            or (decision["do"], decision.get("state")) == ("machine", DECLINED)
        )
    if decision["log"] == "submissions":
        return bool(decision["do"] == "private")
    return bool(decision["log"] == "certificates")


# --- the directory ------------------------------------------------------------------------------------------


def lock_out(directory: Directory, key_sha256: str) -> Entry | None:
    """Invalidates a key. Its person stays, and needs a renewal."""
    for person in directory.people.values():
        if person.key_sha256 == key_sha256 != no_key(person.id):
            return {"do": "renew", "person": person.id, "key_sha256": no_key(person.id)}
    return None


def free_name(directory: Directory, person: str, name: str) -> str:
    """Returns the name of a person whom a takeover has missed. It has a suffix if somebody, perhaps the same human, has got it since."""
    if directory.by_name(name) is None:
        return name
    return f"{name[: NAME_CHARACTERS - _SUFFIX_DIGITS - 1]} {person[:_SUFFIX_DIGITS]}"


def decide_in_directory(directory: Directory, decision: Entry, refused: Collection[str]) -> Entry | None:
    """Returns the entry that applies a decision about people or join links. Raises :class:`~dcnr.errors.DCNRError` if it does not fit."""
    match decision["do"]:
        case "link":
            rules = decision["secret_sha256"], decision["uses"]
            entry = joining.create(directory, *rules, joining.DAY_S, 0.0)
            return entry and entry | {"until_unix_s": checked_time(decision["until_unix_s"])}
        case "revoke":
            link = joining.find(directory, decision["link"])
            joined = (
                person.id for person in directory.people.values() if person.link == link.id and person.unconfirmed
            )
            removed = [id for id in joined if id in decision["people"]]
            entry = {"do": "revoke", "link": link.id, "people": removed, "corrections_stay": True}
            return entry if removed or not link.revoked else None
        case "remove":
            return directory.remove(decision["person"])
        case "unconfirm":
            present = directory.people.get(decision["person"])
            return None if present is None else standing.unconfirm(present)
    id = str(decision["person"])
    if id in directory.removed:
        return None
    key_sha256 = no_key(id) if decision.get("key_sha256") in refused else decision.get("key_sha256", "")
    if decision["do"] in ("add", "join") and id not in directory.people:
        entry = directory.add(free_name(directory, id, decision["name"]), key_sha256, checked_time(decision["unix_s"]))
        return entry and entry | {"do": decision["do"], "person": id, "link": str(decision.get("link", ""))}
    person = _known(directory.people, id)
    match decision["do"]:
        case "add":
            return joining.confirm(directory, person.name)
        case "renew" if person.key_sha256 == no_key(id):
            organizer = actor_of(decision).organizer
            entry = None if organizer in directory.removed else directory.renew(person.name, key_sha256)
            return entry and entry | {"by_organizer": organizer}
        case "renew" if key_sha256 not in (person.key_sha256, no_key(id)):
            raise Refused("the person has got another key since")
        case "tie":
            return directory.tie(person.name, str(decision["invite"]))
        case "machine":
            return machines.redo(directory, person, str(decision["machine"]), str(decision["state"]))
        case "questions":
            return directory.open_questions(person, bool(decision["opened"]))
        case "consent":
            return directory.consent(person, bool(decision["named"]))
    return None


def _known(people: Mapping[str, Person], id: str) -> Person:
    if id not in people:
        raise UnknownName("its person is unknown: accept that person first")
    return people[id]


# --- submissions --------------------------------------------------------------------------------------------


def actor_of(entry: Mapping[str, Any]) -> Actor:
    return Actor(key=str(entry.get("by", "")), organizer=str(entry.get("by_organizer", "")))


def decide_in_submissions(state: Submissions, directory: Directory, decision: Entry) -> Entry | None:
    """Returns the entry that applies a review or a producer's decision about a submission. Raises :class:`~dcnr.errors.DCNRError`."""
    id, unix_s = state.queued.get(decision["id"]) or decision["id"], checked_time(decision["unix_s"])
    if decision["do"] == "private":
        return _take_out(state, id, decision, unix_s)
    if id in state.withdrawn:
        return None
    submission, reason = moderation.find(state, id), moderation.checked_reason(decision.get("reason", ""))
    who = moderation.attribution(actor_of(decision), unix_s)
    if decision["do"] == "details":
        details = {name: decision[name] for name in Details.__slots__ if name in decision}
        return moderation.change_details(state, id, details, who)
    if decision["do"] == "restore":
        return _applied(versions.restore(state, submission, who))
    if decision["do"] == "retire":
        chosen = state.queued.get(decision.get("chosen", "")) or decision.get("chosen")
        return _applied(versions.retire(state, submission, who, moderation.find(state, chosen) if chosen else None))
    if decision["do"] in ("remove", "reopen"):
        return _applied(moderation.moderate(state, submission, decision["do"], who | {"reason": reason}))
    reviewer = _known(directory.people | directory.removed, decision["person"])
    if decision["do"] == "undo":
        return _applied(reviews.undo(state, reviewer.id, id, unix_s))
    review = reviews.review(state, reviewer.id, id, bool(decision["approve"]), reason, unix_s)
    return None if isinstance(review, Overtaken) else review  # Others have decided, as if it had come too late.


def _applied(decision: Decision) -> Entry | None:
    if isinstance(decision, Overtaken):
        raise Refused(f"the submission has changed since ({decision.by.removeprefix('submission_')})")
    return decision


def _take_out(state: Submissions, id: str, decision: Entry, unix_s: float) -> Entry | None:
    """Repeats a rejection for private information. It also counts without its reviewer, and for a text that is deleted."""
    if id not in state.by_id or id in state.private or not state.by_id[id].author:
        return None
    marks, person = [str(mark) for mark in decision["marks"]], str(decision.get("person", ""))
    if not person or person in state.erased or id in state.withdrawn:
        return {"do": "private", "private": {id: marks}, "unix_s": unix_s}
    reason = moderation.checked_reason(decision.get("reason", ""))
    return _applied(reviews.reject_as_private(state, person, id, marks, reason, unix_s))


def place_of(state: Submissions, entry: Mapping[str, Any], document: DocumentText) -> str | None:
    """Returns the id of the version that a document which was set aside replaces; '' = it is a document of its own, ``None`` = it is
    dropped. No clock takes part: if this store has changed an official document too, both editions stay until somebody chooses."""
    ancestors = (state.queued.get(id) or id for id in (entry.get("succeeds", ""), *entry["replaces"]))
    earlier = next(filter(None, map(state.by_id.get, ancestors)), None)
    present = versions.in_use(state, earlier.id) if earlier else None
    if entry["person"]:  # Its reviewers choose.
        return present.id if present else ""
    in_use = filter(None, (present, *versions.named(state, document.name)))
    if any(version.source_sha256 == document.source_sha256 for version in in_use):
        return None
    if earlier is None or (present and present is not earlier):
        return ""
    was_removed = versions.newest(state, earlier.id) is None and earlier.id not in state.history.expired
    return None if was_removed else earlier.id
