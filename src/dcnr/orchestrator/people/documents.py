"""Answers requests about documents. They are submissions, so review, withdrawal and the deletion of texts are those of examples."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from itertools import accumulate, chain
from typing import Any

from dcnr.documents.calls import READ_DOCUMENTS
from dcnr.documents.content.editions import FIRST_READER, Succession
from dcnr.documents.content.passages import DOCUMENT_BYTES, DocumentText, Passage, check_date, check_size
from dcnr.errors import Refused, Unavailable
from dcnr.ids import sha256_of
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.people.older import FindOlder, refuse_beside_older
from dcnr.orchestrator.people.rebinding import BATCH_PASSAGES, BATCH_PAUSE_S, Rebinding
from dcnr.orchestrator.people.stored_log import concurrently
from dcnr.orchestrator.people.submissions import StoredSubmissions
from dcnr.people import moderation, private, set_aside, versions
from dcnr.people.corrections import has_had_corrections
from dcnr.people.directory import Person
from dcnr.people.examples import EXAMPLE_BYTES
from dcnr.people.log import Entry, checked_id
from dcnr.people.organizers import Actor
from dcnr.people.submission import APPROVED, Submission
from dcnr.people.submissions import Submissions, authored
from dcnr.protocol import messages as m
from dcnr.protocol.documents import NEVER_ANY

PRODUCER = Person(id="", name="")
"""The author of the documents that producers and organizers add."""
_PAGE = 2000
"""Documents in one reply: at most 3 MB."""
_CHANGED_PASSAGES = 100
"""Most passages of a deleted version that the next one keeps for the reviewers of corrections: at most 400 KB."""


class StoredDocuments:
    """The handlers of requests about documents. ``without_documents`` finds the living orchestrators that would skip a new one, and
    ``without_versions`` those that would keep a replaced one."""

    def __init__(
        self,
        effects: Effects,
        submissions: StoredSubmissions,
        rebinding: Rebinding,
        without_documents: FindOlder,
        without_versions: FindOlder,
    ) -> None:
        self._effects = effects
        self._submissions = submissions
        self._rebinding = rebinding
        self._without_documents = without_documents
        self._without_versions = without_versions

    async def add(
        self,
        message: m.AddDocument | m.UploadDocument,
        author: Person,
        actor: Actor,
        delivered: tuple[str, float] | None = None,
    ) -> dict[str, Any]:
        """Stores an ``author``'s document for review, or with :data:`PRODUCER` the ``actor``'s official one. Raises :class:`InvalidData`.
        ``delivered``: the id and the Unix time that the document had in a replaced store."""
        check_size(len(message.text))
        check_date(message.date)
        # What a sender claims to inherit is dropped, because no reviewer would see it.
        sent = replace(DocumentText.from_bytes(message.text), former=(), inherited=(), changed=())
        effects, submissions, reader = self._effects, self._submissions, max(message.reader, FIRST_READER)
        await refuse_beside_older(self._without_documents, "documents cannot be added")
        if author.id and message.replaces:
            await refuse_beside_older(self._without_versions, "an upload cannot replace a document")

        def replaced(state: Submissions) -> Submission | None:
            if author.id:
                return versions.replaced_by_member(state, message.replaces)
            return versions.replaced_by_official(state, sent, message.replaces, by_organizer=bool(actor.organizer))

        state = await submissions.fresh()
        previous, document = await self._succeeding(replaced, sent, reader, author)
        # The file of a kept version becomes a new version, also if it inherits nothing and so has that one's text.
        id, data = state.text_of(document, author.id, versions.kept(state, previous))
        if new := id not in state.by_id:
            if author.id:
                moderation.check_new(state, document.source_sha256)
            if author.id and delivered is None:
                submissions.count(author, math.ceil(len(data) / EXAMPLE_BYTES))
            await submissions.write_texts(author, {id: data})
        summary = {
            "name": document.name,
            "source_sha256": document.source_sha256,
            "passages": len(document.passages),
            "size_bytes": len(data),
        }
        former_id, unix_s = delivered or (id, effects.unix_s())
        who = moderation.attribution(actor, unix_s) | ({} if former_id == id else {"queued": {former_id: id}})
        details = {"reader": reader, "found_date": message.date}

        def decide(state: Submissions) -> Entry | None:
            present = replaced(state)
            entry = moderation.add_document(state, id, author.id, summary, who | details, present)
            if entry is None:  # Newer readers may have made the same passages.
                is_newer = reader > state.details[id].reader
                return moderation.change_details(state, id, details, who) if is_newer else None
            if (document.former or document.changed) and present is not previous:
                raise Unavailable(f"{document.name} was replaced or removed meanwhile: add it again")
            return authored(private.with_repeats(state, entry, {id: document}), author)

        await submissions.log.commit(decide)
        added = state.by_id[id]
        # Only the entry knows what was deleted, if another request was faster, or if this one is repeated.
        (entries,) = await submissions.histories([added])
        deleted = [former for entry in entries for former in entry.get("replaces", ())]
        await submissions.delete_texts(deleted)
        datasets = await submissions.datasets_holding(state.by_id[former] for former in deleted)
        reply = {"id": id, "number": added.number, "new": new, "approvals": added.approvals_needed(state.approvals)}
        return reply | added.shown_status() | {"replaced": added.lineage != id, "datasets": datasets}

    async def _succeeding(
        self, replaced: Callable[[Submissions], Submission | None], document: DocumentText, reader: int, author: Person
    ) -> tuple[Submission | None, DocumentText]:
        """Returns the version that a document replaces, and the document with what it inherits from that."""
        if (previous := replaced(self._submissions.log.state)) is None:
            return None, document
        text, state = await self._submissions.text(previous.id), await self._submissions.log.fresh()
        if text is None:  # It is lost, or another request has just replaced it.
            is_lost = replaced(state) is previous
            return (previous, document) if is_lost else await self._succeeding(replaced, document, reader, author)
        stored = DocumentText.from_bytes(text)
        if stored.to_json() == document.to_json() and previous.author == author.id:
            return previous, stored  # A repeated request must lead to the same id.
        same_reader = state.details[previous.id].reader == reader
        succession = Succession(stored, previous.unix_s, document, same_reader=same_reader)
        for step, _ in enumerate(succession.steps(), 1):
            if step % BATCH_PASSAGES == 0:
                await self._effects.pause(BATCH_PAUSE_S)
        if author.id:
            return previous, succession.document
        return previous, await self._with_changed(succession.document, versions.official(state, previous))

    async def _with_changed(self, document: DocumentText, deleted: Sequence[Submission]) -> DocumentText:
        """Adds those passages of the versions that a document deletes which it changes, and on which corrections rest."""
        rests_on = await self._rebinding.passages_of_corrections(self._submissions.log.state)
        wanted = {*chain(*rests_on.values())} - {passage.id for passage in document.citable}
        changed: list[Passage] = []
        for version in deleted if wanted else ():
            if text := await self._submissions.text(version.id):
                earlier = DocumentText.from_bytes(text)
                changed += (passage for passage in (*earlier.citable, *earlier.changed) if passage.id in wanted)
        return replace(document, changed=tuple(changed[:_CHANGED_PASSAGES]))

    async def deliver(self, entry: Mapping[str, Any], author: Person, unix_s: float) -> None:
        """Applies a document that was set aside, unless it is an official one that has been replaced or removed since."""
        state, text = await self._submissions.fresh(), entry["text"].encode()
        present = set_aside.predecessor(state, entry, DocumentText.from_bytes(text).name)
        if not author.id and set_aside.is_superseded(state, entry, present):
            return
        replaces = present.id if present else ""
        message = m.AddDocument(text=text, date=str(entry["date"]), reader=int(entry["reader"]), replaces=replaces)
        try:
            await self.add(message, author, set_aside.actor_of(entry), (checked_id(entry["id"]), unix_s))
        except Refused as error:
            if error.reason_code != "duplicate_document":
                raise

    async def set_date(self, message: m.SetDocumentDate, actor: Actor) -> dict[str, Any]:
        check_date(message.date)
        return {
            "id": await self._change(message.document, {"corrected_date": message.date}, actor),
            "date": message.date,
        }

    async def keep_addressing(self, message: m.KeepAddressing, actor: Actor) -> dict[str, Any]:
        details = {"keeps_addressing": message.keep}
        return {"id": await self._change(message.document, details, actor), **details}

    async def _change(self, document: str, details: Entry, actor: Actor) -> str:
        """Logs new details of a document, and returns its id."""
        log, who = self._submissions.log, moderation.attribution(actor, self._effects.unix_s())
        id = moderation.find(await log.fresh(), document).id
        await log.commit(lambda state: moderation.change_details(state, id, details, who))
        return id

    async def list(self, message: m.ListDocuments) -> m.DocumentList:
        withdrawn = await self._submissions.queued_withdrawals()
        state = await self._submissions.log.fresh()
        charter = self._effects.community.charter if self._effects.community else None
        revision = state.revision ^ (int(sha256_of(" ".join(sorted(withdrawn)).encode()), 16) if withdrawn else 0)
        listed = m.DocumentList(
            revision=f"{revision:064x}" if state.lineages or has_had_corrections(state) else NEVER_ANY,
            documents=(),
            more=False,
            trusted_only=charter is not None and charter.trusted_documents,
            community=charter.name if charter else "",
            instructions=charter.instructions if charter else "",
            encoder=state.encoder or "",
            encoder_off=state.encoder == "",
            has_versions=True,
        )
        if message.revision == listed.revision:
            return listed
        later = sorted(
            (
                version
                for version in state.documents.values()
                if version.number > message.after and version.id not in withdrawn
            ),
            key=lambda version: version.number,
        )
        documents = tuple(_info(state, version) for version in later[:_PAGE])
        return replace(listed, documents=documents, more=len(later) > _PAGE)

    async def read(self, message: m.ReadDocuments) -> m.DocumentTexts:
        state, ids = await self._submissions.log.fresh(), message.ids[:READ_DOCUMENTS]
        found = filter(None, map(state.by_id.get, ids))
        sizes = {
            version.id: version.document["size_bytes"]
            for version in found
            if version.document and version.status == APPROVED
        }
        fitting = sum(total <= DOCUMENT_BYTES for total in accumulate(sizes.get(id, 0) for id in ids))

        async def text(id: str) -> bytes:
            return (await self._submissions.text(id) if id in sizes else None) or b""

        return m.DocumentTexts(texts=tuple(await concurrently(self._effects, text, ids[: max(fitting, 1)])))


def _info(state: Submissions, submission: Submission) -> m.DocumentInfo:
    details = state.details[submission.id]
    assert submission.document is not None
    return m.DocumentInfo(
        id=submission.id,
        number=submission.number,
        unix_s=submission.unix_s,
        uploaded=bool(submission.author or submission.organizer),
        added_as=versions.added_as(state, submission),
        date=details.date,
        reader=details.reader,
        keeps_addressing=details.keeps_addressing,
        **submission.document,
    )
