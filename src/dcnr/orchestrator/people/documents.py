"""Answers requests about documents. They are submissions, so review, withdrawal and the deletion of texts are those of examples."""

from __future__ import annotations

import math
from dataclasses import replace
from itertools import accumulate
from typing import Any

from dcnr.documents.calls import READ_DOCUMENTS
from dcnr.documents.content.editions import FIRST_READER, Details, Succession
from dcnr.documents.content.passages import DOCUMENT_BYTES, DocumentText, check_date, check_size
from dcnr.errors import Unavailable
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.people.moderation import Moderation
from dcnr.orchestrator.people.stored_log import concurrently
from dcnr.orchestrator.people.submissions import StoredSubmissions
from dcnr.people import moderation
from dcnr.people.directory import Person
from dcnr.people.examples import EXAMPLE_BYTES
from dcnr.people.log import Entry
from dcnr.people.submissions import APPROVED, Submission, Submissions, approvals_needed, authored
from dcnr.protocol import messages as m

PRODUCER = Person(id="", name="")
"""The author of the documents that producers add."""
_PAGE = 2000
"""Documents in one reply: at most 3 MB."""
_BATCH_STEPS = 25
"""Passages that are compared with another edition without a pause: some 50 ms in the longest document."""
_BATCH_PAUSE_S = 0.001
"""Pause after a batch of passages, in which the state machine handles other events."""


class StoredDocuments:
    """The handlers of requests about documents."""

    def __init__(self, effects: Effects, submissions: StoredSubmissions, moderating: Moderation) -> None:
        self._effects = effects
        self._submissions = submissions
        self._moderation = moderating

    async def add(
        self,
        serialized: bytes,
        date: str,
        *,
        author: Person = PRODUCER,
        by: str = "",
        reader: int = 0,
        delivered: tuple[str, float] | None = None,
    ) -> dict[str, Any]:
        """Stores an ``author``'s document for review, or else that of the producer with the key ``by``. Raises :class:`InvalidData`.
        ``delivered``: the id and the Unix time that the document had in a replaced store."""
        check_size(len(serialized))
        check_date(date)
        document, effects, submissions = DocumentText.from_bytes(serialized), self._effects, self._submissions
        await self._moderation.refuse_beside_older("documents cannot be added")
        state, reader = await submissions.fresh(), max(reader, FIRST_READER)
        previous = None if author.id else state.documents.get((False, document.name))
        # What a sender claims to inherit is dropped, because no reviewer would see it.
        document = await self._succeeding(previous, replace(document, former=(), inherited=()), reader)
        id, data = state.text_of(document, author.id)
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
        who: Entry = {"by": by, "unix_s": unix_s} | ({} if former_id == id else {"queued": {former_id: id}})
        details = {"reader": reader, "found_date": date}

        def decide(state: Submissions) -> Entry | None:
            entry = moderation.add_document(state, id, author.id, summary, who | details)
            if entry is None:  # Newer readers may have made the same passages.
                is_newer = reader > state.details[id].reader
                return moderation.change_details(state, id, details, who) if is_newer else None
            if document.former and state.documents.get((False, document.name)) is not previous:
                raise Unavailable(f"{document.name} was replaced or removed meanwhile: add it again")
            return authored(entry, author)

        await submissions.log.commit(decide)
        added = state.by_id[id]
        # Only the entry knows what was replaced, if another request was faster, or if this one is repeated.
        (entries,) = await submissions.histories([added])
        replaced = [former for entry in entries for former in entry.get("replaces", ())]
        await submissions.delete_texts(replaced)
        datasets = await submissions.datasets_holding(state.by_id[former] for former in replaced)
        approvals = approvals_needed(state.approvals, unconfirmed=added.unconfirmed)
        reply = {"id": id, "number": added.number, "new": new, "status": added.status, "approvals": approvals}
        return reply | {"replaced": bool(replaced), "datasets": datasets}

    async def _succeeding(self, previous: Submission | None, document: DocumentText, reader: int) -> DocumentText:
        """Returns a document with what it inherits from the edition that it replaces."""
        if previous is None:
            return document
        text, state = await self._submissions.text(previous.id), await self._submissions.log.fresh()
        if text is None:  # It is lost, or another request has just replaced it.
            current = state.documents.get((False, document.name))
            return document if current is previous else await self._succeeding(current, document, reader)
        stored = DocumentText.from_bytes(text)
        if stored.to_json() == document.to_json():  # A repeated request must lead to the same id.
            return stored
        same_reader = state.details[previous.id].reader == reader
        succession = Succession(stored, previous.unix_s, document, same_reader=same_reader)
        for step, _ in enumerate(succession.steps(), 1):
            if step % _BATCH_STEPS == 0:
                await self._effects.pause(_BATCH_PAUSE_S)
        return succession.document

    async def set_date(self, message: m.SetDocumentDate) -> dict[str, Any]:
        check_date(message.date)
        return {"id": await self._change(message, {"corrected_date": message.date}), "date": message.date}

    async def keep_addressing(self, message: m.KeepAddressing) -> dict[str, Any]:
        details = {"keeps_addressing": message.keep}
        return {"id": await self._change(message, details), **details}

    async def _change(self, message: m.SetDocumentDate | m.KeepAddressing, details: Entry) -> str:
        """Logs new details of a document, and returns its id."""
        log, who = self._submissions.log, {"by": message.by, "unix_s": self._effects.unix_s()}
        id = moderation.find(await log.fresh(), message.document).id
        await log.commit(lambda state: moderation.change_details(state, id, details, who))
        return id

    async def list(self, message: m.ListDocuments) -> m.DocumentList:
        state = await self._submissions.log.fresh()
        charter = self._effects.community.charter if self._effects.community else None
        listed = m.DocumentList(
            revision=f"{state.revision:064x}",
            documents=(),
            more=False,
            trusted_only=charter is not None and charter.trusted_documents,
            community=charter.name if charter else "",
            instructions=charter.instructions if charter else "",
            encoder=state.encoder or "",
            encoder_off=state.encoder == "",
        )
        if message.revision == listed.revision:
            return listed
        later = sorted(
            (one for one in state.documents.values() if one.number > message.after), key=lambda one: one.number
        )
        documents = tuple(_info(one, state.details[one.id]) for one in later[:_PAGE])
        return replace(listed, documents=documents, more=len(later) > _PAGE)

    async def read(self, message: m.ReadDocuments) -> m.DocumentTexts:
        state, ids = await self._submissions.log.fresh(), message.ids[:READ_DOCUMENTS]
        found = filter(None, map(state.by_id.get, ids))
        sizes = {one.id: one.document["size_bytes"] for one in found if one.document and one.status == APPROVED}
        fitting = sum(total <= DOCUMENT_BYTES for total in accumulate(sizes.get(id, 0) for id in ids))

        async def text(id: str) -> bytes:
            return (await self._submissions.text(id) if id in sizes else None) or b""

        return m.DocumentTexts(texts=tuple(await concurrently(self._effects, text, ids[: max(fitting, 1)])))


def _info(submission: Submission, details: Details) -> m.DocumentInfo:
    assert submission.document is not None
    return m.DocumentInfo(
        id=submission.id,
        number=submission.number,
        unix_s=submission.unix_s,
        uploaded=bool(submission.author),
        date=details.date,
        reader=details.reader,
        keeps_addressing=details.keeps_addressing,
        **submission.document,
    )
