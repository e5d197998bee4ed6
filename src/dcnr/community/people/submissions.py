"""The state of all submissions, which are examples and documents: their reviews, withdrawals, and the dataset versions that were frozen
from them. It has no texts. :mod:`~.reviews` and :mod:`~.moderation` have further decisions."""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from itertools import takewhile
from typing import Any

from dcnr.community.people.directory import Person
from dcnr.community.people.examples import RatedExample
from dcnr.community.people.history import History
from dcnr.community.people.labels import placeholder
from dcnr.community.people.log import DAMAGED, DOCUMENT, Entry, LogState, text_key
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
from dcnr.documents.content.editions import Details
from dcnr.documents.content.passages import DocumentText
from dcnr.errors import Refused, Unavailable, UnknownName
from dcnr.ids import sha256_of

DATASET = "community"
"""The name by which commands mean the approved examples. Their frozen versions are the datasets ``community-v1`` and so on."""
_UNCONFIRMED = "_unconfirmed"
"""Suffix of the kinds of entries that add an unconfirmed person's submissions."""


def is_frozen_name(name: str) -> bool:
    """Whether a dataset has the name of a frozen version."""
    return bool(re.fullmatch(rf"{DATASET}-v\d+", name))


def authored(entry: Entry | None, author: Person) -> Entry | None:
    """Returns an entry as it is logged for this author. A delivery may have submissions of people who are unconfirmed or unknown, which
    need an approval whatever the charter says."""
    if entry and author.unconfirmed and entry["do"] in ("submit", "document"):
        return entry | {"do": entry["do"] + _UNCONFIRMED}
    return entry


def texts_of(data: bytes) -> list[str]:
    """Returns the store keys of the texts that a log entry adds; none if it is damaged."""
    with suppress(*DAMAGED):
        entry = json.loads(data)
        kind, unconfirmed = entry["do"].removesuffix(_UNCONFIRMED), entry["do"].endswith(_UNCONFIRMED)
        if kind == "submit":
            return [text_key(id, unconfirmed=unconfirmed) for id, _ in entry["texts"]]
        if kind == "document":
            return [text_key(entry["id"], unconfirmed=unconfirmed)]
    return []


@dataclass(frozen=True, slots=True, kw_only=True)
class Version:
    """A frozen state of the approved examples. Each tokenizer and chat template makes another dataset of it."""

    number: int
    position: int
    """Number of the newest log entry that the version reflects."""
    authors: Mapping[str, int]
    """Number of examples by person id."""
    reviewers: Mapping[str, int]
    """Number of reviews of these examples by person id."""
    documents: list[str] = field(default_factory=list)
    """Ids of the documents whose passages any of this version's datasets holds."""


class Submissions(LogState):
    """All submissions. A review and the search for the next one to review take constant time, amortized."""

    folder = "submissions"

    def __init__(self) -> None:
        super().__init__()
        self.all: list[Submission] = []
        self.by_id: dict[str, Submission] = {}
        self.by_author: dict[str, dict[str, Submission]] = {}
        """Each person's submissions that are not withdrawn, the oldest first."""
        self.withdrawn: set[str] = set()
        """Ids of deleted texts, including those that were stored but never logged. They cannot be submitted again."""
        self.private: dict[str, list[str]] = {}
        """The marks (:mod:`~.private`) of the submissions that were rejected for private information and not reopened since, by id."""
        self.queued: dict[str, str] = {}
        """The ids under which standbys have queued submissions that were logged with another id, or were withdrawn first ('')."""
        self.emptied: dict[str, float] = {}
        """When each person's submissions were last withdrawn all together. That also covers those which a takeover has missed."""
        self.erased: list[str] = []
        """Ids of the people who are erased, and of whom nothing is logged any more."""
        self.labels: dict[str, str] = {}
        """The labels with the names of uploaded documents, by id. No entry's effect may depend on these names, which are read later."""
        self.kinds: dict[str, str] = {}
        """The :func:`~.corrections.kind_of` of the examples that have one, by id, the oldest first."""
        self.counts: Counter[str] = Counter()
        """Number of submissions by status."""
        self.approvals = 0
        """Approvals that a submission needs. As many rejections, but at least one, reject it."""
        self.versions: list[Version] = []
        self.datasets: dict[str, Version] = {}
        self.held_out: list[Submission] = []
        self.held_out_questions: list[str] = []
        """Hashes of the held-out questions. They stay after a withdrawal, as the frozen text does."""
        self.lineages: dict[str, list[Submission]] = {}
        """All versions of each document, the oldest first, by the id of that one."""
        self.documents: dict[str, Submission] = {}
        """The version in use of each document that has one, by its lineage."""
        self.history = History()
        self.lineage_changed_at: dict[str, int] = {}
        """Number of the newest log entry about any version of each document, by its lineage, in ascending order."""
        self.lineages_named: dict[str, dict[str, None]] = {}
        """The lineages that have or had an official version with each name."""
        self.details: dict[str, Details] = {}
        """The details of each document, by its id."""
        self.revision = 0
        """Hash of the set of approved documents: the exclusive or of the hashes of their ids and details."""
        self.encoder: str | None = None
        """Id of the encoder for search by meaning; '' = a producer has turned that off, ``None`` = nobody has decided."""
        self._charter = 0
        """Version of the charter from which ``approvals`` comes."""
        self._changed_at = 0
        """Number of the newest log entry that has changed the set of training examples, or of their passages."""
        self._barred: Counter[str] = Counter()
        """Number of pending submissions that each person cannot review, as their author or reviewer."""
        self._cursors: dict[str, int] = {}
        """For each reviewer, the number of submissions at the beginning of ``all`` that offer nothing to review."""
        self._unsettled: dict[str, Submission] = {}
        """A version that the present entry has changed, by its lineage: one whose approval has begun or ended, if there is one."""

    # --- queries --------------------------------------------------------------------------------------------

    def waiting_for(self, person: str) -> int:
        """The number of submissions that a person can review."""
        return self.counts[PENDING] - self._barred[person]

    def to_review(self, person: str, after: int) -> Iterator[Submission]:
        """Yields the submissions that a person can review and whose number is above ``after``, the oldest first."""
        cursor = self._cursors.get(person, 0)
        while cursor < len(self.all) and not self.all[cursor].is_reviewable(person):
            cursor += 1
        self._cursors[person] = cursor
        return (self.all[at] for at in range(max(cursor, after), len(self.all)) if self.all[at].is_reviewable(person))

    def approved(self, position: int, after: int = 0) -> Iterator[Submission]:
        """Yields the examples that were approved up to a log position and still are, from number ``after`` + 1 on."""
        later = (self.all[at] for at in range(max(after, 0), len(self.all)))
        return (
            example
            for example in later
            if example.status == APPROVED and example.approved_at <= position and not example.document
        )

    def changed_lineages(self, after: int) -> list[str]:
        """Returns the lineages that have changed after a log position, the latest first."""
        changed_at = self.lineage_changed_at
        return list(takewhile(lambda lineage: changed_at[lineage] > after, reversed(changed_at)))

    def next_version(self, position: int) -> int:
        """The number that freezing at a log position gives: that of the newest version if no example has changed since."""
        unchanged = bool(self.versions) and self._changed_at <= min(self.versions[-1].position, position)
        return len(self.versions) + (not unchanged)

    def text_of(
        self, example: RatedExample | DocumentText, author: str, avoided: Collection[str] = ()
    ) -> tuple[str, bytes]:
        """Returns the id and the stored text of a submission. An equal one by the same author has the same id, unless that was withdrawn.
        ``avoided``: further ids that it must not get, such as those whose withdrawals wait at a standby."""
        prefix = DOCUMENT if isinstance(example, DocumentText) else ""
        attempt = 0
        while True:
            data = example.to_bytes(author=author, attempt=attempt)
            id = prefix + sha256_of(data)
            if id not in self.withdrawn and id not in avoided:
                return id, data
            attempt += 1

    def awaits(self, queued: str) -> bool:
        """Whether the submission that a standby has queued under this id has neither been logged nor withdrawn by its author."""
        return queued not in self.by_id and queued not in self.queued

    # --- decisions ------------------------------------------------------------------------------------------

    def require(self, approvals: int, charter: int) -> Entry | None:
        """Applies a charter's number of approvals to all submissions that are not decided yet."""
        if approvals == self.approvals or charter <= self._charter:
            return None
        return {"do": "require", "approvals": approvals, "charter": charter}

    def submit(
        self,
        author: str,
        trains: Mapping[str, bool],
        unix_s: float,
        corrects: Mapping[str, str] | None = None,
        kinds: Mapping[str, str] | None = None,
    ) -> Entry | None:
        """Logs stored examples. By id, ``trains`` tells whether each has a good answer, and ``corrects`` which submission it corrects."""
        new = {id: good for id, good in trains.items() if id not in self.by_id}
        if not self.withdrawn.isdisjoint(new):
            raise Unavailable("the examples took too long to be stored: submit them again")
        entry: Entry = {"do": "submit", "person": author, "unix_s": unix_s, "texts": list(new.items())}
        for name, by_id in (("corrects", corrects), ("kinds", kinds)):
            if values := {id: value for id, value in (by_id or {}).items() if value and id in new}:
                entry[name] = values
        return entry if new else None

    def deliver(
        self,
        author: str,
        texts: Mapping[str, tuple[str, bool]],
        unix_s: float,
        corrects: Mapping[str, str] | None = None,
        kinds: Mapping[str, str] | None = None,
    ) -> Entry | None:
        """Logs stored texts from a standby's queue, each once. ``texts`` has, by its id in the queue, each one's id in the store and
        whether it has a good answer. The two ids differ if the first was deleted as a text without an entry."""
        due = {queued: text for queued, text in texts.items() if self.awaits(queued)}
        entry = self.submit(author, dict(due.values()), unix_s, corrects, kinds)
        if renamed := {queued: id for queued, (id, _) in due.items() if id != queued}:
            return (entry or {"do": "withdraw", "ids": []}) | {"queued": renamed}
        return entry

    def retract(self, person: str | None, queued: str) -> Entry | None:
        """Logs a withdrawal from a standby's queue; ``None`` = whoever the author is. If the submission has not arrived, it never will."""
        if (submission := self.by_id.get(self.queued.get(queued) or queued)) is not None:
            return self.withdraw([submission.id] if person in (None, submission.author) else [])
        return None if queued in self.queued else {"do": "withdraw", "ids": [queued], "queued": {queued: ""}}

    def own(self, person: str, ids: Sequence[str]) -> None:
        """Raises :class:`UnknownName` unless the person is the author of all these submissions."""
        if any(id not in self.by_id or self.by_id[id].author != person for id in ids):
            raise UnknownName("you have no such submission", reason_code="removed")

    def withdraw(self, ids: Iterable[str]) -> Entry | None:
        new = [id for id in ids if id not in self.withdrawn]
        return {"do": "withdraw", "ids": new} if new else None

    def empty(self, person: str, unix_s: float) -> Entry | None:
        """Logs the time of a withdrawal of all of a person's submissions."""
        if self.emptied.get(person) == unix_s:
            return None
        return {"do": "withdraw", "ids": [], "emptied": {person: unix_s}}

    def freeze(
        self,
        dataset: str,
        version: int,
        position: int,
        held_out: Sequence[str],
        questions: Sequence[str],
        documents: Sequence[str] = (),
    ) -> Entry | None:
        """Records that ``dataset`` has the examples that were approved at ``position``. ``held_out``: the ids of those that are held out for
        the first time, and ``questions`` the hashes of such questions. ``documents``: the ids of those whose passages it holds."""
        if position < self.erased_at:
            raise Unavailable("a person was erased while the examples were frozen: try again")
        if dataset in self.datasets:
            return None
        replaced = (id for id in documents if id in self.by_id and self.by_id[id].status == REPLACED)
        if any(replaced) or not self.withdrawn.isdisjoint(documents):  # Its removal could not name this dataset.
            raise Unavailable("a document was replaced or removed while the examples were frozen: try again")
        existing = 0 < version <= len(self.versions)
        if existing and not held_out and self.next_version(position) == version:
            return {"do": "dataset", "dataset": dataset, "version": version, "documents": list(documents)}
        if version != len(self.versions) + 1:
            raise Unavailable("the examples were frozen by somebody else at the same time: try again")
        return {
            "do": "freeze",
            "dataset": dataset,
            "position": position,
            "held_out": list(held_out),
            "questions": list(questions),
            "documents": list(documents),
        }

    # --- snapshots and entries ------------------------------------------------------------------------------

    def reveal(self, texts: Mapping[str, str]) -> None:
        super().reveal(texts)
        for id, name in texts.items():
            self.by_id[id].document = _named(self.by_id[id], name)

    def check(self, entry: Entry) -> None:
        if entry.get("person") in self.erased and entry["do"] != "erase":
            raise Refused("this person has been erased", reason_code="removed")

    def rows(self) -> Iterator[tuple[str, Any]]:
        unnamed = (
            replace(submission, document=_named(submission, placeholder(submission.id)))
            if submission.id in self.labels
            else submission
            for submission in self.all
        )
        for name, objects in (("all", unnamed), ("versions", self.versions)):
            yield from ((name, [getattr(record, slot) for slot in record.__slots__]) for record in objects)
        yield from (("held_out", example.id) for example in self.held_out)
        yield from (("details", [id, asdict(details)]) for id, details in self.details.items())
        yield from (("documents", version.id) for version in self.documents.values())
        yield "datasets", {dataset: version.number for dataset, version in self.datasets.items()}
        yield "history", self.history.to_row()
        yield "kinds", self.kinds
        yield "encoder", self.encoder
        yield "withdrawn", sorted(self.withdrawn, key=str)
        for name in (
            "private",
            "lineage_changed_at",
            "queued",
            "emptied",
            "erased",
            "erased_at",
            "labels",
            "counts",
            "approvals",
            "held_out_questions",
            "_charter",
            "_changed_at",
            "_barred",
        ):
            yield name, getattr(self, name)

    def restore(self, row: Any) -> None:
        name, value = row
        match name:
            case "all":
                submission = Submission(**dict(zip(Submission.__slots__, value, strict=True)))
                self.all.append(submission)
                self.by_id[submission.id] = submission
                of_author = self.by_author.setdefault(submission.author, {})
                if submission.status != WITHDRAWN:
                    of_author[submission.id] = submission
                if submission.document:
                    self._file(submission)
            case "versions":
                self.versions.append(Version(**dict(zip(Version.__slots__, value, strict=True))))
            case "held_out":
                self.held_out.append(self.by_id[value])
            case "details":
                self.details[value[0]] = Details(**value[1])
            case "documents":
                self.documents[self.by_id[value].lineage] = self.by_id[value]
                self.revision ^= self._document_hash(value)
            case "history":
                self.history = History.from_row(value)
            case "datasets":
                self.datasets = {dataset: self.versions[number - 1] for dataset, number in value.items()}
            case "encoder":
                self.encoder = value
            case "labels":
                self.labels, self.unread = value, dict(value)
            case _:
                setattr(self, name, type(getattr(self, name))(value))

    def _apply(self, entry: Entry) -> None:
        try:
            self._change(entry)
            if "private" in entry:
                self._reject_as_private(entry)
        finally:
            while self._unsettled:
                self._settle(*self._unsettled.popitem())

    def _change(self, entry: Entry) -> None:
        self.queued.update(entry.get("queued", ()))
        self.emptied.update(entry.get("emptied", ()))
        unconfirmed = entry["do"].endswith(_UNCONFIRMED)
        match entry["do"].removesuffix(_UNCONFIRMED):
            case "require":
                self.approvals, self._charter = int(entry["approvals"]), int(entry["charter"])
                for submission in self.all:
                    self._judge(submission)
            case "submit":
                author, unix_s = str(entry["person"]), float(entry["unix_s"])
                for id, trains in entry["texts"]:
                    if kind := entry.get("kinds", {}).get(id):
                        self.kinds[id] = kind
                    corrects = entry.get("corrects", {}).get(id, "")
                    self._add(id, author, unix_s, trains=trains, corrects=corrects, unconfirmed=unconfirmed)
            case "document":
                self._add_document(entry, unconfirmed=unconfirmed)
                if "label" in entry:
                    self.labels[entry["id"]] = self.unread[entry["id"]] = str(entry["label"])
            case "erase":
                self._erase(str(entry["person"]))
            case "details":
                self._change_details(entry)
            case "restore" | "retire":
                self._move(self.by_id[entry["id"]], entry)
            case "hour":
                self.history.hour = float(entry["hour"])
                self._expire(entry["expired"])
            case "rebind":
                for id, rebinding in entry["corrections"].items():
                    self._rebind(self.by_id[id], rebinding["changes"], rebinding["references"])
            case "encoder":
                self.encoder = str(entry["id"])
            case "review" if "private" not in entry and self.by_id[entry["id"]].is_reviewable(entry["person"]):
                submission = self.by_id[entry["id"]]
                submission.entries.append(self.position)
                submission.reviews[entry["person"]] = bool(entry["approve"])
                self._barred[entry["person"]] += 1
                self._judge(submission)
            case "withdraw":
                self._withdraw(entry["ids"])
            case "undo" | "reopen" | "remove" | "delete" if entry["id"] not in self.withdrawn:
                self._moderate(self.by_id[entry["id"]], entry)
            case "freeze":
                self.datasets[entry["dataset"]] = self._frozen(
                    int(entry["position"]), set(entry["held_out"]), entry.get("documents", [])
                )
                self.held_out_questions += entry["questions"]
            case "dataset":
                version = self.datasets[entry["dataset"]] = self.versions[entry["version"] - 1]
                version.documents.extend(sorted({*entry.get("documents", ())} - {*version.documents}))

    def _add(self, id: str, author: str, unix_s: float, **content: Any) -> None:
        submission = Submission(id=id, number=len(self.all) + 1, author=author, unix_s=unix_s, **content)
        if self.by_id.setdefault(submission.id, submission) is submission:
            submission.changed_at = self.position
            self.all.append(submission)
            self.by_author.setdefault(submission.author, {})[submission.id] = submission
            self.counts[PENDING] += 1
            self._barred.update(submission.barred)
            if submission.document:
                self._file(submission)
                self._unsettled.setdefault(submission.lineage, submission)
            self._judge(submission)

    def _file(self, version: Submission) -> None:
        self.lineages.setdefault(version.lineage, []).append(version)
        if not version.author:
            self.lineages_named.setdefault(version.name, {})[version.lineage] = None

    def _add_document(self, entry: Entry, *, unconfirmed: bool) -> None:
        id, summary, details = entry["id"], entry["document"], _updated(Details(), entry)
        # Only the entries of version 0.6.0 and older have ``replaces``, which deletes versions at once.
        lineage, deleted = id, entry.get("replaces", ())
        if previous := self.by_id.get(entry.get("succeeds") or next(iter(deleted), "")):
            # A member could claim any file, to inherit a producer's decision about sentences that address the assistant.
            same_file = not entry["person"] and previous.source_sha256 == summary.get("source_sha256")
            if same_file or "replaces" in entry:
                details = details.after(self.details[previous.id], same_file=same_file)
            lineage = previous.lineage
        self._expire(deleted)
        self.details.setdefault(id, details)
        content = {"document": summary, "lineage": lineage, "organizer": entry.get("by_organizer", "")}
        self._add(id, entry["person"], float(entry["unix_s"]), trains=False, unconfirmed=unconfirmed, **content)
        self.by_id[id].entries.append(self.position)

    def _move(self, version: Submission, entry: Entry) -> None:
        """Restores a version from the history, or retires its document."""
        chosen = self.by_id.get(entry.get("chosen", ""))
        if entry["do"] == "restore":
            self.history.restore(version, self.lineages[version.lineage])
        else:
            self.history.retire(version, chosen)
        version.entries.append(self.position)
        for changed in filter(None, (version, chosen)):
            self._unsettled[changed.lineage] = changed

    def _expire(self, ids: Sequence[str]) -> None:
        self.history.expired.update(ids)
        self._withdraw(ids)

    def _change_details(self, entry: Entry) -> None:
        id = entry["id"]
        before = self._document_hash(id)
        self.details[id] = _updated(self.details[id], entry)
        self._unsettled[self.by_id[id].lineage] = self.by_id[id]
        if "reader" not in entry:  # Somebody has decided it.
            self.by_id[id].entries.append(self.position)
        if self.by_id[id].status == APPROVED:
            self.revision ^= before ^ self._document_hash(id)

    def _document_hash(self, id: str) -> int:
        """A document's part of the revision."""
        details = self.details[id].date + (" kept" if self.details[id].keeps_addressing else "")
        return int(sha256_of(f"{id} {details}".encode()) if details else id.removeprefix(DOCUMENT), 16)

    def _withdraw(self, ids: Sequence[str]) -> None:
        self.withdrawn.update(ids)
        for submission in filter(None, map(self.by_id.get, ids)):
            self.by_author[submission.author].pop(submission.id, None)
            self._become(submission, WITHDRAWN)

    def _reject_as_private(self, entry: Entry) -> None:
        """Takes out an entry's ``private`` submissions, and their corrections, which have a copy of the conversation."""
        for id, marks in entry["private"].items():
            self._take_out(self.by_id[id], marks)
        oldest = min(self.by_id[id].number for id in entry["private"])
        for later in self.all[oldest:]:
            if later.corrects in entry["private"] and later.id not in self.private:
                self._take_out(later, [])
        if entry["do"] == "review":
            self.by_id[entry["id"]].entries.append(self.position)
            self.by_id[entry["id"]].reviews[entry["person"]] = False

    def _take_out(self, submission: Submission, marks: list[str]) -> None:
        """Rejects a submission for private information, whatever its reviews say."""
        self.private[submission.id] = marks
        if submission.status != WITHDRAWN:
            self._become(submission, REJECTED)

    def _erase(self, person: str) -> None:
        self.erased_at = self.position
        if person not in self.erased:
            self.erased.append(person)
        for submission in self.all:
            if submission.author == person and submission.document:
                submission.document = _named(submission, placeholder(submission.id))
                self.labels.pop(submission.id, None)
                self.unread.pop(submission.id, None)

    def _moderate(self, submission: Submission, entry: Entry) -> None:
        submission.entries.append(self.position)
        if entry["do"] == "delete":
            self._withdraw([*entry.get("ids", ()), submission.id])
            return
        if entry["do"] == "reopen":
            self.private.pop(submission.id, None)
        self._become(submission, REMOVED)
        if submission.suspended:
            submission.suspended = {**submission.suspended, "reviews": None}
        if entry["do"] != "remove":
            kept = submission.reviews.items() if entry["do"] == "undo" else ()
            submission.reviews = {person: approves for person, approves in kept if person != entry["person"]}
            self._become(submission, PENDING)
            self._cursors.clear()
            self._judge(submission)

    def _rebind(self, correction: Submission, changes: list[list[str]], references: Mapping[str, Any] | None) -> None:
        """Sends a correction to review with new ``references``; ``None`` = there are none. Without ``changes``, its passages are back."""
        if correction.status not in (PENDING, APPROVED, OUTDATED):
            return
        reviews = correction.reviews if correction.status == APPROVED else None
        before = correction.suspended or {"references": correction.references, "reviews": reviews}
        self._become(correction, OUTDATED)
        correction.entries.append(self.position)
        correction.reviews, correction.revised_at = {}, self.position
        correction.references = references or before["references"]
        correction.suspended = {**before, "changes": changes} if changes else None
        if not changes and before["reviews"] is not None:
            correction.reviews, correction.approved_at = dict(before["reviews"]), self.position
            self._become(correction, APPROVED)
        elif references or not changes:
            self._become(correction, PENDING)
            self._cursors.clear()
            self._judge(correction)

    def _judge(self, submission: Submission) -> None:
        if submission.status != PENDING:
            return
        approvals = sum(submission.reviews.values())
        if self.kinds.get(submission.id) == UNANSWERED:
            self._become(submission, UNANSWERED)
        elif len(submission.reviews) - approvals >= max(self.approvals, 1):
            self._become(submission, REJECTED)
        elif approvals >= submission.approvals_needed(self.approvals) or not submission.author:
            submission.approved_at, submission.suspended = self.position, None
            self._become(submission, APPROVED)

    def _become(self, submission: Submission, status: str) -> None:
        if submission.status == PENDING:
            self._barred.subtract(submission.barred)
        if status == PENDING:
            self._barred.update(submission.barred)
        if submission.status == APPROVED:
            submission.spans.append([submission.approved_at, self.position])
        if (submission.trains or submission.document) and APPROVED in (submission.status, status):
            self._changed_at = self.position
            if submission.document:
                self._unsettled[submission.lineage] = submission
        if submission.document:
            self._unsettled.setdefault(submission.lineage, submission)
        self.counts[submission.status] -= 1
        self.counts[status] += 1
        submission.status, submission.changed_at = status, self.position

    def _settle(self, lineage: str, cause: Submission) -> None:
        """Puts the version of a document in use that was approved last and is not retired. ``cause``: the version that has changed."""
        current = next(iter(self.history.candidates(self.lineages[lineage])), None)
        for version in self.lineages[lineage]:
            if version.status in (APPROVED, REPLACED) and (version is current) != (version.status == APPROVED):
                self._become(version, APPROVED if version is current else REPLACED)
        self.history.follow(self.lineages[lineage])
        self.lineage_changed_at.pop(lineage, None)
        self.lineage_changed_at[lineage] = self.position
        if current is self.documents.get(lineage):
            return
        if previous := self.documents.pop(lineage, None):
            self.revision ^= self._document_hash(previous.id)
        if current:
            self.documents[lineage] = current
            self.revision ^= self._document_hash(current.id)
        for version in self.lineages[lineage]:
            if version.status == PENDING and version is not cause:  # Its reviewers compared it with another one.
                self._barred.subtract(version.reviews.keys())
                version.reviews, version.revised_at = {}, self.position
                self._cursors.clear()

    def _frozen(self, position: int, held_out: set[str], documents: Sequence[str]) -> Version:
        # An example that was withdrawn while it was being frozen is in the dataset, but is not credited.
        examples = [
            example
            for example in self.all
            if example.trains and example.was_approved(position) and example.status != WITHDRAWN
        ]
        for example in examples:
            if not example.split:
                example.split = "validation" if example.id in held_out else "train"
                if example.id in held_out:
                    self.held_out.append(example)
        self.versions.append(
            Version(
                number=len(self.versions) + 1,
                position=position,
                authors=Counter(example.author for example in examples),
                reviewers=Counter(reviewer for example in examples for reviewer in example.reviews),
                documents=list(documents),
            )
        )
        return self.versions[-1]


def _named(submission: Submission, name: str) -> Mapping[str, Any]:
    """Returns a document's summary with another name."""
    return {**(submission.document or {}), "name": name}


def _updated(details: Details, entry: Entry) -> Details:
    return replace(details, **{name: entry[name] for name in Details.__slots__ if name in entry})
