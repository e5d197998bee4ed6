"""Stores a new document, or a new version of one."""

from __future__ import annotations

import math
from dataclasses import dataclass, replace
from itertools import batched
from typing import Any

from dcnr.community.people import moderation, private, versions
from dcnr.community.people.actions import Decision, Overtaken, outcome_of
from dcnr.community.people.directory import Person
from dcnr.community.people.examples import EXAMPLE_BYTES
from dcnr.community.people.organizers import Actor
from dcnr.community.people.submission import APPROVED, Submission
from dcnr.community.people.submissions import Submissions, authored
from dcnr.documents.content.editions import FIRST_READER, Succession
from dcnr.documents.content.overlap import shared, word_pairs
from dcnr.documents.content.passages import DocumentText, check_date, check_size
from dcnr.errors import InvalidData, Unavailable
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.people.rebinding import BATCH_PASSAGES, BATCH_PAUSE_S
from dcnr.orchestrator.people.submissions import StoredSubmissions
from dcnr.protocol import messages as m

_COMPARED_MOST = 8
"""Documents of one name, the newest, whose texts are compared with a new file's: at most 24 MiB."""
_ATTEMPTS = 3
"""How often an addition begins before it gives way to other changes of its document."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Addition:
    """A request to add an ``author``'s document for review, or without an author's id the ``actor``'s official one."""

    message: m.AddDocument | m.UploadDocument
    author: Person
    actor: Actor
    delivered: tuple[str, float] | None = None
    """The id and the Unix time that the document had in a replaced store. It then replaces only what its message names."""

    @property
    def is_upload(self) -> bool:
        return bool(self.author.id or self.actor.organizer)

    @property
    def reader(self) -> int:
        return max(self.message.reader, FIRST_READER)


class Additions:
    """The handler of the requests that add documents."""

    def __init__(self, effects: Effects, submissions: StoredSubmissions) -> None:
        self._effects = effects
        self._submissions = submissions

    async def add(self, addition: Addition) -> dict[str, Any]:
        """Stores a document. Raises :class:`~dcnr.errors.InvalidData`."""
        check_size(len(addition.message.text))
        check_date(addition.message.date)
        # What a sender claims to inherit is dropped, because no reviewer would see it.
        sent = replace(DocumentText.from_bytes(addition.message.text), former=(), inherited=(), changed=())
        for _ in range(_ATTEMPTS):
            if reply := await self._attempt(addition, sent):
                return reply
        raise Unavailable(f"{sent.name} was replaced or removed meanwhile: add it again")

    async def _attempt(self, addition: Addition, sent: DocumentText) -> dict[str, Any] | None:
        """Returns the reply; ``None`` = a document that this one could replace has changed meanwhile."""
        state, message, author = await self._submissions.fresh(), addition.message, addition.author
        rivals = _rivals(state, message.replaces, sent.name)
        if overtaken := _overtaken(state, addition, sent):
            return outcome_of(overtaken)
        previous = await self._replaced(state, addition, sent)
        document = await self._succeeding(previous, sent, addition)
        id, data = await self._store(state, document, previous, addition)
        summary = {
            "name": document.name,
            "source_sha256": document.source_sha256,
            "passages": len(document.passages),
            "size_bytes": len(data),
        }
        former_id, unix_s = addition.delivered or (id, self._effects.unix_s())
        who = moderation.attribution(addition.actor, unix_s) | ({} if former_id == id else {"queued": {former_id: id}})
        details, new = {"reader": addition.reader, "found_date": message.date}, id not in state.by_id

        def decide(state: Submissions) -> Decision:
            if _rivals(state, message.replaces, sent.name) != rivals:
                return Overtaken(by="document_changed")
            if entry := versions.add(state, id, author.id, summary, who | details, previous):
                return authored(private.with_repeats(state, entry, {id: document}), author)
            is_newer = addition.reader > state.details[id].reader  # Newer readers may have made the same passages.
            return moderation.change_details(state, id, details, who) if is_newer else None

        if "by" in (outcome := await self._submissions.log.act(decide)):
            return None
        return outcome | {"new": new} | await self._described(state, state.by_id[id])

    async def _described(self, state: Submissions, added: Submission) -> dict[str, Any]:
        """Returns the fields of a reply about a version. ``previous`` is the id of the one that an *Undo* restores; '' = none."""
        history = (
            versions.history_of(state, added)[:1] if added.status == APPROVED and added.lineage != added.id else []
        )
        return added.shown_status() | {
            "id": added.id,
            "number": added.number,
            "lineage": added.lineage,
            "seen": state.lineage_changed_at[added.lineage],
            "approvals": added.approvals_needed(state.approvals),
            "replaced": added.lineage != added.id,
            "previous": history[0].id if history else "",
            "namesakes": [other.number for other in versions.named(state, added.name) if other is not added],
            "datasets": await self._submissions.datasets_holding(history),
        }

    async def _replaced(self, state: Submissions, addition: Addition, sent: DocumentText) -> Submission | None:
        """Returns the version that a document replaces. A producer's file that names none in use may find one by its name."""
        replaces = addition.message.replaces
        if addition.delivered or versions.in_use(state, replaces):
            previous = versions.newest(state, replaces)
        elif addition.is_upload:
            previous = versions.replaced_by_upload(state, replaces)
        else:
            if not replaces:
                _check_not_overruled(state, sent)
            previous = await self._most_similar(versions.named(state, sent.name), sent)
            previous = previous or versions.newest(state, replaces)
        if previous and not addition.author.id and not _is_repeated(previous, addition, sent):
            versions.check_overwrite(previous, replaces, by_organizer=addition.is_upload)
        return previous

    async def _most_similar(self, namesakes: list[Submission], sent: DocumentText) -> Submission | None:
        """Returns the document that is the same file, or else the one that shares most text with it, if that is more than half."""
        same_file = next((version for version in namesakes if version.source_sha256 == sent.source_sha256), None)
        if same_file or not namesakes:
            return same_file
        pairs, best, best_share = await self._word_pairs(sent), None, 1 / 2
        for version in namesakes[:_COMPARED_MOST]:
            if text := await self._submissions.text(version.id):
                share = shared(pairs, await self._word_pairs(DocumentText.from_bytes(text)))
                if share > best_share:
                    best, best_share = version, share
        return best

    async def _word_pairs(self, document: DocumentText) -> set[int]:
        pairs: set[int] = set()
        for passages in batched(document.passages, BATCH_PASSAGES, strict=False):
            if pairs:
                await self._effects.pause(BATCH_PAUSE_S)
            pairs |= word_pairs(passages)
        return pairs

    async def _succeeding(
        self, previous: Submission | None, document: DocumentText, addition: Addition
    ) -> DocumentText:
        """Returns a document with what it inherits from the version that it replaces, unless the store has lost that."""
        if previous is None or (text := await self._submissions.text(previous.id)) is None:
            return document
        stored = DocumentText.from_bytes(text)
        if stored.to_json() == document.to_json() and previous.author == addition.author.id:
            return stored  # A repeated request must lead to the same id.
        same_reader = self._submissions.log.state.details[previous.id].reader == addition.reader
        succession = Succession(stored, previous.unix_s, document, same_reader=same_reader)
        for step, _ in enumerate(succession.steps(), 1):
            if step % BATCH_PASSAGES == 0:
                await self._effects.pause(BATCH_PAUSE_S)
        return succession.document

    async def _store(
        self, state: Submissions, document: DocumentText, previous: Submission | None, addition: Addition
    ) -> tuple[str, bytes]:
        """Writes a document's text unless it is logged already. Returns its id, and the text."""
        author, taken = addition.author, list[str]()
        id, data = state.text_of(document, author.id)
        while versions.is_taken(state, id, author.id, previous):
            taken.append(id)
            id, data = state.text_of(document, author.id, taken)
        if id not in state.by_id:
            if author.id or (addition.is_upload and not addition.message.replaces and addition.delivered is None):
                moderation.check_new(state, document.source_sha256)
            if author.id and addition.delivered is None:
                self._submissions.count(author, math.ceil(len(data) / EXAMPLE_BYTES))
            await self._submissions.write_texts(author, {id: data})
        return id, data


def _rivals(state: Submissions, replaces: str, name: str) -> list[Submission | None]:
    """Returns the versions on which it depends what a document replaces."""
    return [versions.in_use(state, replaces), versions.newest(state, replaces), *versions.named(state, name)]


def _check_not_overruled(state: Submissions, sent: DocumentText) -> None:
    """Refuses a file that somebody has decided against, which a machine without a record of it would add again and again."""
    is_in_use = any(version.source_sha256 == sent.source_sha256 for version in versions.named(state, sent.name))
    if not is_in_use and (preferred := versions.preferred_to(state, sent.name, sent.source_sha256)):
        raise InvalidData(
            f"{preferred.name} #{preferred.number} was put in place of this file: `dcnr documents add --overwrite` replaces it",
            reason_code="newer_version",
        )


def _is_repeated(current: Submission, addition: Addition, sent: DocumentText) -> bool:
    return current.author == addition.author.id and current.source_sha256 == sent.source_sha256


def _overtaken(state: Submissions, addition: Addition, sent: DocumentText) -> Overtaken | None:
    """Says what has happened to the version that the sender has seen in use, if another one or none is in use now."""
    if not addition.message.seen or (seen := state.by_id.get(addition.message.replaces)) is None or not seen.document:
        return None
    current = versions.in_use(state, seen.id)
    if current is seen or (current and _is_repeated(current, addition, sent)):
        return None
    return versions.overtaken(state, seen) if versions.has_changed(state, seen, addition.message.seen) else None
