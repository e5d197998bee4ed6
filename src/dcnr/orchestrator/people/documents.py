"""Answers requests about documents. They are submissions, so review, withdrawal and the deletion of texts are those of examples."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import replace
from itertools import accumulate
from typing import Any

from dcnr.community.people import moderation, set_aside, versions
from dcnr.community.people.corrections import has_had_corrections
from dcnr.community.people.directory import Person
from dcnr.community.people.log import Entry, checked_id
from dcnr.community.people.organizers import Actor
from dcnr.community.people.submission import APPROVED, REPLACED, Submission
from dcnr.community.people.submissions import Submissions
from dcnr.documents.calls import READ_DOCUMENTS
from dcnr.documents.content.passages import DOCUMENT_BYTES, DocumentText, check_date, check_year
from dcnr.errors import Refused, Unavailable, UnknownName
from dcnr.ids import sha256_of
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.people.additions import Addition, Additions
from dcnr.orchestrator.people.stored_log import concurrently
from dcnr.orchestrator.people.submissions import StoredSubmissions
from dcnr.protocol import messages as m
from dcnr.protocol.messages.documents import NEVER_ANY

PRODUCER = Person(id="", name="")
"""The author of the documents that producers and organizers add."""
_PAGE = 1500
"""Documents in one reply: at most 3 MB."""


class StoredDocuments:
    """The handlers of requests about documents."""

    def __init__(self, effects: Effects, submissions: StoredSubmissions) -> None:
        self._effects = effects
        self._submissions = submissions
        self._additions = Additions(effects, submissions)

    async def add(self, message: m.AddDocument | m.UploadDocument, author: Person, actor: Actor) -> dict[str, Any]:
        """Stores an ``author``'s document for review, or with :data:`PRODUCER` the ``actor``'s official one."""
        return await self._additions.add(Addition(message=message, author=author, actor=actor))

    async def deliver(self, entry: Mapping[str, Any], author: Person, unix_s: float) -> None:
        """Applies a document that was set aside, unless it is an official one that has been removed since."""
        state, text = await self._submissions.fresh(), entry["text"].encode()
        if (replaces := set_aside.place_of(state, entry, DocumentText.from_bytes(text))) is None:
            return
        date, reader = str(entry["date"]), int(entry["reader"])
        message = m.AddDocument(text=text, date=date, reader=reader, replaces=replaces, seen=state.position)
        actor, delivered = set_aside.actor_of(entry), (checked_id(entry["id"]), unix_s)
        addition = Addition(message=message, author=author, actor=actor, delivered=delivered)
        try:
            if "by" in await self._additions.add(addition):
                raise Unavailable("a document has changed during its delivery: try again")
        except Refused as error:
            if error.reason_code != "duplicate_document":
                raise

    async def set_date(self, message: m.SetDocumentDate, actor: Actor) -> dict[str, Any]:
        check_date(message.date)
        check_year(message.date, self._effects.unix_s())
        return await self._change(message, {"corrected_date": message.date}, actor) | {"date": message.date}

    async def keep_addressing(self, message: m.KeepAddressing, actor: Actor) -> dict[str, Any]:
        details = {"keeps_addressing": message.keep}
        return await self._change(message, details, actor) | details

    async def _change(
        self, message: m.SetDocumentDate | m.KeepAddressing, details: Entry, actor: Actor
    ) -> dict[str, Any]:
        """Logs new details of a document, and returns the outcome with its id."""
        version, who = await self._find(message.document), moderation.attribution(actor, self._effects.unix_s())
        log = self._submissions.log
        outcome = await log.act(lambda state: versions.set_details(state, version, details, who, message.seen))
        return outcome | {"id": version.id}

    async def restore(self, message: m.RestoreDocument, actor: Actor) -> dict[str, Any]:
        version, who = await self._find(message.document), moderation.attribution(actor, self._effects.unix_s())
        outcome = await self._submissions.log.act(lambda state: versions.restore(state, version, who, message.seen))
        return outcome | {"id": version.id}

    async def retire(self, message: m.RetireDocument, actor: Actor) -> dict[str, Any]:
        version, who = await self._find(message.document), moderation.attribution(actor, self._effects.unix_s())
        chosen = await self._find(message.chosen) if message.chosen else None
        outcome = await self._submissions.log.act(lambda state: versions.retire(state, version, who, chosen))
        return outcome | {"id": version.id, "datasets": await self._submissions.datasets_holding([version])}

    async def _find(self, name: str) -> Submission:
        """Returns the version of a document with this id or number. Raises :class:`UnknownName`."""
        version = moderation.find(await self._submissions.log.fresh(), name)
        if not version.document:
            raise UnknownName(f"submission {version.number} is no document")
        return version

    async def history(self, message: m.ListHistory) -> dict[str, Any]:
        state = await self._submissions.log.fresh()
        if message.document:
            version = await self._find(message.document)
            return {"versions": [_in_history(state, other) for other in versions.removed_along(state, version)]}
        later = [other for other in state.all[max(message.after, 0) :] if other.status == REPLACED]
        return {"versions": [_in_history(state, other) for other in later[:_PAGE]], "more": len(later) > _PAGE}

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
        names = Counter(version.name for version in state.documents.values()) if later else {}
        documents = tuple(_info(state, version, names[version.name] > 1) for version in later[:_PAGE])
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


def _in_history(state: Submissions, version: Submission) -> dict[str, Any]:
    """Returns a version for the reply to :class:`~dcnr.protocol.messages.documents.ListHistory`."""
    current = state.documents.get(version.lineage)
    return {
        "id": version.id,
        "number": version.number,
        "name": version.name,
        "unix_s": version.unix_s,
        "date": state.details[version.id].date,
        "status": version.status,
        "lineage": version.lineage,
        "in_use": current.number if current else 0,
        "days_left": state.history.days_left(version.id),
        "seen": state.lineage_changed_at[version.lineage],
    }


def _info(state: Submissions, submission: Submission, has_namesake: bool) -> m.DocumentInfo:
    details = state.details[submission.id]
    assert submission.document is not None
    return m.DocumentInfo(
        id=submission.id,
        number=submission.number,
        unix_s=submission.unix_s,
        uploaded=submission.is_upload,
        lineage=submission.lineage,
        seen=state.lineage_changed_at[submission.lineage],
        distinct_name=f"{submission.name} #{submission.number}" if has_namesake else "",
        added_as=versions.added_as(state, submission),
        date=details.date,
        reader=details.reader,
        keeps_addressing=details.keeps_addressing,
        **submission.document,
    )
