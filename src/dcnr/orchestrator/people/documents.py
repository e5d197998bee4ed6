"""Answers requests about documents. They are submissions, so review, withdrawal and the deletion of texts are those of examples."""

from __future__ import annotations

import math
from dataclasses import replace
from itertools import accumulate
from typing import Any

from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.people.moderation import Moderation
from dcnr.orchestrator.people.stored_log import concurrently
from dcnr.orchestrator.people.submissions import StoredSubmissions
from dcnr.people import moderation
from dcnr.people.document_calls import READ_DOCUMENTS
from dcnr.people.documents import DOCUMENT_BYTES, DocumentText, check_size
from dcnr.people.examples import EXAMPLE_BYTES
from dcnr.people.log import text_key
from dcnr.people.submissions import APPROVED, Submission
from dcnr.protocol import messages as m

_PAGE = 2000
"""Documents in one reply: at most 3 MB."""


class StoredDocuments:
    """The handlers of requests about documents."""

    def __init__(self, effects: Effects, submissions: StoredSubmissions, moderating: Moderation) -> None:
        self._effects = effects
        self._submissions = submissions
        self._moderation = moderating

    async def add(self, serialized: bytes, *, person: str = "", by: str = "") -> dict[str, Any]:
        """Stores a ``person``'s document for review, or else that of the producer with the key ``by``. Raises :class:`InvalidData`."""
        check_size(len(serialized))
        document, effects, submissions = DocumentText.from_bytes(serialized), self._effects, self._submissions
        await self._moderation.refuse_beside_older("documents cannot be added")
        state = await submissions.fresh()
        id, data = state.text_of(document, person)
        if new := id not in state.by_id:
            if person:
                moderation.check_new(state, document.source_sha256)
                submissions.count(person, math.ceil(len(data) / EXAMPLE_BYTES))
            await effects.write(text_key(id), data)
        summary = {
            "name": document.name,
            "source_sha256": document.source_sha256,
            "passages": len(document.passages),
            "size_bytes": len(data),
        }
        who = {"by": by, "unix_s": effects.unix_s()}
        await submissions.log.commit(lambda state: moderation.add_document(state, id, person, summary, who))
        added = state.by_id[id]
        # Only the entry knows what was replaced, if another request was faster, or if this one is repeated.
        (entries,) = await submissions.histories([added])
        replaced = [former for entry in entries for former in entry.get("replaces", ())]
        await submissions.delete_texts(replaced)
        datasets = await submissions.datasets_holding(state.by_id[former] for former in replaced)
        reply = {"id": id, "number": added.number, "new": new, "status": added.status, "approvals": state.approvals}
        return reply | {"replaced": bool(replaced), "datasets": datasets}

    async def list(self, message: m.ListDocuments) -> m.DocumentList:
        state = await self._submissions.log.fresh()
        trusted_only = self._effects.community is not None and self._effects.community.charter.trusted_documents
        listed = m.DocumentList(
            revision=f"{state.revision:064x}",
            documents=(),
            more=False,
            trusted_only=trusted_only,
            encoder=state.encoder or "",
            encoder_off=state.encoder == "",
        )
        if message.revision == listed.revision:
            return listed
        later = sorted(
            (one for one in state.documents.values() if one.number > message.after), key=lambda one: one.number
        )
        return replace(listed, documents=tuple(map(_info, later[:_PAGE])), more=len(later) > _PAGE)

    async def read(self, message: m.ReadDocuments) -> m.DocumentTexts:
        state, ids = await self._submissions.log.fresh(), message.ids[:READ_DOCUMENTS]
        found = filter(None, map(state.by_id.get, ids))
        sizes = {one.id: one.document["size_bytes"] for one in found if one.document and one.status == APPROVED}
        fitting = sum(total <= DOCUMENT_BYTES for total in accumulate(sizes.get(id, 0) for id in ids))

        async def text(id: str) -> bytes:
            return (await self._submissions.text(id) if id in sizes else None) or b""

        return m.DocumentTexts(texts=tuple(await concurrently(self._effects, text, ids[: max(fitting, 1)])))


def _info(submission: Submission) -> m.DocumentInfo:
    assert submission.document is not None
    return m.DocumentInfo(
        id=submission.id,
        number=submission.number,
        unix_s=submission.unix_s,
        uploaded=bool(submission.author),
        **submission.document,
    )
