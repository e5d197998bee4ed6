"""The endpoints that list and show the community's documents, and that take the uploads of members and organizers."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable
from dataclasses import asdict
from typing import Any

from starlette.requests import Request

from dcnr.compute.completions.fields import Fields
from dcnr.documents.calls import list_documents
from dcnr.documents.content.document_date import document_date
from dcnr.documents.content.passages import DocumentText
from dcnr.documents.grounding.injection import omitted_spans, shown_label
from dcnr.errors import UnknownName, UsageError
from dcnr.gateway.answers.revisions import revised_by
from dcnr.gateway.contributions import addressing_in, key_of, people_of, route
from dcnr.gateway.generation import gateway_of
from dcnr.gateway.organizers import as_organizer
from dcnr.gateway.routes import MEMBERS, Callers, Route, check_caller
from dcnr.protocol import messages as m

ReadDocument = Callable[[str, bytes], Awaitable[tuple[DocumentText, str]]]
"""Reads a file in a sandbox, given its name and content. Returns its document, and a note on doubts."""
_POSITION = re.compile("[0-9]{1,15}")


def _with_omitted(document: dict[str, Any]) -> dict[str, Any]:
    """Adds to each passage the spans that address the assistant, which a member's page does not show. Empties such titles and headings."""
    passages = [
        one | {"heading": shown_label(one["heading"]), "omitted": omitted_spans(one["heading"], one["text"])}
        for one in document["passages"]
    ]
    return document | {"title": shown_label(document["title"]), "passages": passages}


def routes(read: ReadDocument, reader_version: int) -> tuple[Route, ...]:
    reading = asyncio.Lock()

    async def listing(request: Request, fields: Fields) -> dict[str, Any]:
        listed = await list_documents(people_of(request).calls)
        return asdict(listed) | {"upload_bytes": gateway_of(request).limits.document_upload_bytes}

    async def text(request: Request, fields: Fields) -> dict[str, Any]:
        asked = m.ReadDocuments(ids=(request.query_params.get("id", "")[:100],))
        (data,) = (await people_of(request).calls.expect(asked, m.DocumentTexts)).texts
        if not data:
            raise UnknownName("this document has been removed", reason_code="removed")
        document = DocumentText.from_bytes(data).to_json()
        if not key_of(request) or request.state.caller.organizer:
            document["addressing"] = await addressing_in(document)
        if not key_of(request):
            return document
        library = people_of(request).library
        await library.refresh()
        return document if asked.ids[0] in library.kept else await asyncio.to_thread(_with_omitted, document)

    async def upload(request: Request, fields: Fields) -> dict[str, Any]:
        """Stores a file, with ``organize`` as an organizer's. With ``offer``, nothing is stored if the file seems to be a new version:
        the reply then ``offers`` the documents that it could replace. ``compare`` only reads it."""
        query, people = request.query_params, people_of(request)
        if "organize" in query:  # Only this path has the size limit of files, also in communities' proxies.
            check_caller(request.state.caller_kind, Callers.ORGANIZER, request.url.path)
        if not _POSITION.fullmatch(query.get("seen", "0")):
            raise UsageError("seen: expected the number that the list of documents has")
        seen = int(query.get("seen", "0"))
        async with reading:
            document, note = await read(query.get("name", "").rpartition("/")[2], await request.body())
            date = await asyncio.to_thread(document_date, document)
            offers = await revised_by(document, people.calls, people.library) if "offer" in query else []
        if offers or "compare" in query:
            return {"offers": list(map(asdict, offers)), "document": document.to_json(), "note": note}
        sent: dict[str, Any] = {"text": document.to_bytes(), "date": date, "reader": reader_version}
        sent |= {"replaces": query.get("replaces", "")[:100], "seen": seen}
        if "organize" in query:
            return await as_organizer(request, m.AddDocument(**sent)) | {"note": note}
        return await people.calls.document(m.UploadDocument(key=key_of(request), **sent)) | {"note": note}

    return (
        route("documents", listing, MEMBERS),
        route("documents/text", text, MEMBERS),
        route("documents/upload", upload, MEMBERS, post="application/octet-stream"),
    )
