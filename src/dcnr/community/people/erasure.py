"""The plan of a person's erasure: what it deletes, what must end first, and what remains."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, fields
from typing import Any

from dcnr.community.people.actions import Decision, Overtaken
from dcnr.community.people.directory import BEGUN, ERASED, REQUESTED, Directory, Person
from dcnr.community.people.log import Entry
from dcnr.community.people.submissions import Submissions
from dcnr.documents.language.folding import fold_case
from dcnr.errors import Refused, UnknownName, UsageError
from dcnr.ids import sha256_of
from dcnr.model.graph import json_bytes
from dcnr.protocol import messages as m

PARTS = "people", "work"
"""The parts of a store from which an erasure deletes, as :class:`~dcnr.protocol.messages.status.GetStatus` names them."""
_ID_DIGITS = 12
_DIGEST_DIGITS = 24
OBSTACLES = {
    "training": "the training {}: cancel it with `dcnr vote training --cancel`, or wait for its vote",
    "sessions": "the session {}: let it finish, or end it with `dcnr session stop`",
    "votes": "vote {}, whose candidate was trained on the texts: wait for its result, or end it with `dcnr vote close`",
}
"""The words for each kind of thing that must end before an erasure."""
REMAINS = {
    "releases": "releases that were trained on the texts (`dcnr model delete`)",
    "sessions": "checkpoints of sessions that were trained on them (`dcnr session delete`)",
    "submissions": "submissions of others that repeat a question or replace a document of the person (`dcnr examples show`)",
    "documents": "documents that the person has added for the community as an organizer (`dcnr documents remove`)",
    "entries": "what version 0.5 or older has written: a founder's name in `init/record.json`, and the name, a file's name or a reason in the log entries",
    "shards": "shards of interrupted datasets, which may have tokens of the texts (`dcnr store clean`)",
    "evidence": "evidence of wrong results, which may have tokens of the texts",
    "invites": "the machines of the person's invites, with their names (`dcnr invite revoke --members`)",
    "namesakes": "other people who have or had this name",
    "copies": "copies of the store, until they have caught up (`dcnr status`)",
}
"""The words for each kind of thing that an erasure leaves."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    person: str
    name: str
    stage: str
    submissions: int
    """Number of the person's submissions that are not withdrawn yet, with the documents."""
    documents: dict[str, str]
    """The names of the person's approved versions of documents, by id. Each is a whole document, unless one of the next two has it."""
    earlier: list[str]
    """Ids of those that are in a document's history."""
    staying: list[str]
    """Ids of those in use whose document stays, because another person's version returns."""
    uploads: list[str]
    """The names of the person's files that are not approved."""
    answers: int
    """Number of the person's corrections that are served as the community's answers."""
    returning: list[str]
    """The names of the earlier versions that answers use again in place of these documents."""
    datasets: dict[str, str]
    """The names of the stored datasets that have the person's texts, by id."""
    obstacles: dict[str, list[str]]
    """The names of what must end first, by the kinds of :data:`OBSTACLES` that occur."""
    remains: dict[str, list[str]]
    """Likewise for :data:`REMAINS`."""
    subjects: dict[str, str]
    """The file's name or the question of each submission that remains, by its number."""
    seen: str
    """Digest of what the erasure deletes, and of what returns."""

    @staticmethod
    def from_json(value: Mapping[str, Any]) -> Plan:
        """Converts an orchestrator's reply, to which a later version may have added fields."""
        return Plan(**{field.name: value[field.name] for field in fields(Plan)})

    def overtaken(self, seen: str) -> Overtaken | None:
        """Says why this is not the plan that a caller has ``seen``. Once an erasure has begun, its own work changes the plan."""
        if seen in ("", self.seen) or self.stage in (BEGUN, ERASED):
            return None
        is_taken_back = seen.startswith(REQUESTED) and not self.stage
        return Overtaken(by="erasure_taken_back" if is_taken_back else "plan_changed")

    def check(self, confirmed: Collection[str]) -> None:
        """Raises :class:`Refused` if something must end first, or if a document or dataset is not ``confirmed``."""
        if self.obstacles:
            waits = (OBSTACLES[kind].format(name) for kind, names in self.obstacles.items() for name in names)
            raise Refused(f"the erasure waits for {'; '.join(waits)}", reason_code="erasure_waits")
        if new := [name for id, name in (self.documents | self.datasets).items() if id not in confirmed]:
            raise Refused(
                f"the plan has changed, and also deletes {', '.join(new)}: repeat the erasure to confirm that",
                reason_code="erasure_changed",
            )


def digest(stage: str, *ids: Iterable[str]) -> str:
    """Returns :attr:`Plan.seen`. It begins with the stage, because a plan that a person has asked for ends with her request."""
    return f"{stage}/{sha256_of(json_bytes([sorted(group) for group in ids]))[:_DIGEST_DIGITS]}"


def find(directory: Directory, id: str, name: str) -> Person:
    """Finds a present or removed person by id, or else by a name, which may be an id. Raises :class:`UnknownName`, and
    :class:`UsageError` if several have had the name."""
    if person := directory.present_or_removed(id or name):
        return person
    named = [] if id else directory.all_named(name)
    if len(named) > 1:
        ids = ", ".join(f"{person.id} ({_standing(directory, person)})" for person in named)
        raise UsageError(f"several people have had the name {name!r}, so give the id of one: {ids}")
    if not named:
        raise UnknownName(
            f"there is no person {name or id!r}: `dcnr people list` shows all, and `dcnr people erase` unfinished erasures",
            reason_code="removed",
        )
    return named[0]


def _standing(directory: Directory, person: Person) -> str:
    standing = "present" if person.id in directory.people else "removed"
    return f"{standing}, erasure {person.erasure}" if person.erasure else standing


def request(directory: Directory, id: str, stage: str) -> Decision:
    """A person asks for her erasure, or with the ``stage`` '' takes that back."""
    person = directory.present_or_removed(id)
    if person is not None and person.erasure in (BEGUN, ERASED):
        return Overtaken(by="erasure_begun")
    return directory.advance_erasure(id, stage)


def begin(directory: Directory, id: str, planned_at: str) -> Decision:
    """Begins an erasure, unless the person has taken her request back since the stage ``planned_at``."""
    if planned_at == REQUESTED and not find(directory, id, "").erasure:
        return Overtaken(by="erasure_taken_back")
    return directory.advance_erasure(id, BEGUN)


def is_name_of(person: Person, text: str) -> bool:
    return bool(text) and fold_case(text) == fold_case(person.name)


def fence(directory: Directory, person: str) -> Entry:
    """Returns an entry that changes nothing. After it, each label that was stored before has its entry, or never gets one."""
    return {"do": "erasure", "person": person, "stage": directory.removed[person].erasure}


def seal(state: Submissions, person: str) -> Entry | None:
    """Ends a person's part in the submissions' log once all of the submissions are withdrawn. A freeze that began earlier is then refused."""
    return None if person in state.erased or state.by_author.get(person) else {"do": "erase", "person": person}


def lagging_copies(statuses: Sequence[m.Status] | None) -> dict[str, list[str]]:
    """Returns the mirror and the standbys that may still have what was erased, as a part of :attr:`Plan.remains`. ``statuses``: those for
    the :data:`PARTS` of the store; ``None`` = the orchestrator has not answered."""
    if statuses is None:
        return {"copies": ["?"]}
    standbys = [(state.url or state.peer[:_ID_DIGITS], state) for status in statuses for state in status.standbys]
    behind = [name for name, state in standbys if not state.confirmed]
    behind += [state.url for status in statuses for state in status.mirror if state.behind_s != 0]
    return {"copies": sorted(set(behind))} if behind else {}
