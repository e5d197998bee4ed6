"""The client's methods for a community's documents, and for the moderation of submissions."""

from __future__ import annotations

import logging
import os
from collections import defaultdict
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from dcnr.client.ports import Progress
from dcnr.client.releases import ReleaseRequests
from dcnr.community.people.examples import RatedExample
from dcnr.documents import calls as document_calls
from dcnr.documents.content.passages import DocumentText, Passage, check_size
from dcnr.documents.encoder_pieces import hashes_in, manifest_of, pieces_of
from dcnr.ids import sha256_of
from dcnr.protocol import messages as m

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class ReferencedPassages:
    """The passages that examples refer to, as far as they still exist."""

    by_id: Mapping[str, Passage]
    holders: Mapping[str, Sequence[str]]
    """The ids of the documents that have each passage."""

    def added_to(
        self, examples: Sequence[RatedExample], tell: Callable[[str], None]
    ) -> tuple[list[RatedExample | None], tuple[str, ...]]:
        """Returns the result of :meth:`DocumentRequests.add_passages`."""
        completed = [example.with_passages(self.by_id) for example in examples]
        if gone := completed.count(None):
            tell(f"examples that are left out because their passages were removed or changed: {gone:,}")
        used = {id for example in completed if example for id in example.passages}
        return completed, tuple(sorted({document for id in used for document in self.holders[id]}))


async def referenced_passages(client: DocumentRequests, examples: Sequence[RatedExample]) -> ReferencedPassages:
    wanted = {id for example in examples for id in example.passages}
    passages = {}
    holders: dict[str, list[str]] = defaultdict(list)
    ids = [document.id for document in await client.documents()] if wanted else []
    async for document, text in document_calls.document_texts(client, ids):
        if not text:  # The document has been removed or lost.
            continue
        for passage in DocumentText.from_bytes(text).citable:
            if (id := passage.id) in wanted:
                passages[id] = passage
                holders[id].append(document)
    return ReferencedPassages(passages, holders)


class DocumentRequests(ReleaseRequests):
    """The client's methods that manage documents and moderate submissions."""

    async def add_document(self, document: DocumentText, *, reader: int = 0, replaces: str = "") -> dict[str, Any]:
        """Add a document, as a new version of the one that has or had the version ``replaces``. Without that, it replaces a producer's
        document with its name only if they share most of their text. Returns its ``id``, ``number`` and ``lineage``, whether it is
        ``new``, whether it has ``replaced`` another, the frozen ``datasets`` that hold text of that one, and the numbers of its
        ``namesakes``. ``corrections``, if present, names those that went back to review. ``reader``: the version of the readers."""
        from dcnr.documents.content.document_date import document_date  # Its word lists would slow down every command.

        text = document.to_bytes()
        check_size(len(text))
        reply = await self.document(
            m.AddDocument(text=text, date=document_date(document), reader=reader, replaces=replaces)
        )
        if reply["namesakes"] and not reply["replaced"]:
            logger.warning(
                "%s has not replaced the document with its name, whose text differs: answers use both", document.name
            )
        return reply

    async def set_document_date(self, document: str | int, date: str) -> None:
        """Correct the date of a document, given by its id or number, to ``YYYY-MM-DD``, ``YYYY-MM`` or ``YYYY``; '' = it has none."""
        await self.document(m.SetDocumentDate(document=str(document), date=date))

    async def keep_addressing(self, document: str | int, *, keep: bool = True) -> None:
        """Let the model read a document's sentences that address the assistant, or leave them out again."""
        await self.document(m.KeepAddressing(document=str(document), keep=keep))

    async def restore_document(self, version: str | int) -> dict[str, Any]:
        """Put a version of the history, given by its id or number, in use again. Returns the ``outcome``."""
        return await self.document(m.RestoreDocument(document=str(version)))

    async def retire_document(self, document: str | int, *, chosen: str | int = "") -> dict[str, Any]:
        """Move a document into the history, with ``chosen`` into that of this other one. Returns the ``outcome``."""
        return await self.document(m.RetireDocument(document=str(document), chosen=str(chosen)))

    async def document_history(self, document: str | int = "") -> list[dict[str, Any]]:
        """The versions in the history, the oldest first; with a ``document``, those that its removal deletes too."""
        return await document_calls.list_history(self.document, str(document))

    async def documents(self) -> tuple[m.DocumentInfo, ...]:
        """The approved documents, the oldest first."""
        return (await self.document_list()).documents

    async def document_list(self) -> m.DocumentList:
        """The approved documents, with the id of the encoder."""
        return await document_calls.list_documents(self)

    async def encoder_pieces(self) -> list[str]:
        """The hashes of the pieces of the encoder's file; none if search is by keywords."""
        if not (id := (await self.document_list()).encoder):
            return []
        return hashes_in((await self.expect(m.ReadEncoderPiece(sha256=id), m.EncoderPiece)).data)

    async def check_encoder(self) -> None:
        """Raise :class:`~dcnr.errors.Refused` if the caller is no producer."""
        await self.document(m.AddEncoderPiece(sha256=sha256_of(b"")))

    async def set_encoder(self, file: Path | None, on_progress: Progress | None = None) -> str:
        """Store a packed encoder, with which all gateways then search by meaning; ``None`` turns that off. Returns its id. Only the
        pieces that the store lacks are uploaded."""
        id = ""
        if file is not None:
            with file.open("rb") as opened:
                size_bytes = opened.seek(0, os.SEEK_END)
                for piece in pieces_of(opened):
                    await self._add_encoder_piece(piece)
                    if on_progress is not None:
                        on_progress("storing", opened.tell(), size_bytes)
                id = await self._add_encoder_piece(manifest_of(opened))
        await self.document(m.SetEncoder(encoder=id))
        return id

    async def _add_encoder_piece(self, piece: bytes) -> str:
        sha256 = sha256_of(piece)
        if not (await self.document(m.AddEncoderPiece(sha256=sha256)))["stored"]:
            await self.document(m.AddEncoderPiece(sha256=sha256, data=piece))
        return sha256

    async def add_passages(
        self, examples: Sequence[RatedExample], tell: Callable[[str], None] = lambda _: None
    ) -> tuple[list[RatedExample | None], tuple[str, ...]]:
        """Put the passages that examples refer to into their last questions: see :meth:`RatedExample.with_passages`. Also returns the
        ids of all documents that have one of them. Documents are downloaded a few at a time."""
        return (await referenced_passages(self, examples)).added_to(examples, tell)

    async def moderate(
        self, submission: str | int, action: str, *, reason: str = "", private: bool = False, seen: int = 0
    ) -> dict[str, Any]:
        """``remove``, ``reopen`` or ``delete`` an example or document, given by its id or number. ``private``: it is taken out
        like one that is rejected for private information. Returns the ``submission``, and the frozen ``datasets`` that still hold its text.
        With the ``seen`` of a listing, the ``outcome`` is ``overtaken`` if what the action affects has changed since."""
        return await self.document(
            m.ModerateSubmission(submission=str(submission), action=action, reason=reason, private=private, seen=seen)
        )

    async def paused_corrections(self) -> dict[str, Any]:
        """The first ``corrections`` whose passages have changed, and that are not approved again, with ``corrections_total``."""
        return await self.document(m.SearchSubmissions(summary=True))

    async def submission(self, submission: str | int) -> dict[str, Any]:
        """An example or document with its author and history, by its id or number. Raises :class:`~dcnr.errors.UnknownName`."""
        found: dict[str, Any] = (await self.document(m.SearchSubmissions(submission=str(submission))))["submissions"][0]
        return found

    async def submissions(
        self, *, status: str = "", text: str = "", documents: bool = False
    ) -> AsyncGenerator[dict[str, Any]]:
        """Yield the examples (or ``documents``) that have a ``status`` and contain a ``text``, the newest first."""
        page: dict[str, Any] = {}
        while page.get("before") != 0:
            request = m.SearchSubmissions(status=status, text=text, before=page.get("before", 0), documents=documents)
            page = await self.document(request)
            for submission in page["submissions"]:
                yield submission
