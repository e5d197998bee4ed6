"""The endpoints that search the community's documents, that look up passages by their ids, and that suggest questions."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import PurePosixPath
from typing import Any

from starlette.requests import Request

from dcnr.compute.completions.fields import Fields
from dcnr.documents.calls import list_documents
from dcnr.documents.language.detection import asked_language
from dcnr.gateway.answers.prompts import current_date
from dcnr.gateway.answers.quotes.choice import quoted_reply
from dcnr.gateway.answers.search.index import Source, numbered
from dcnr.gateway.contributions import JSON, people_of, route
from dcnr.gateway.routes import MEMBERS

_RESULTS_DEFAULT = 3
_RESULTS_MOST = 20
_IDS_MOST = 200
_SUGGESTED_QUESTIONS, _SUGGESTED_TOPICS = 3, 6


async def _search(request: Request, fields: Fields) -> dict[str, Any]:
    library, limit = people_of(request).library, fields.integer("limit", _RESULTS_DEFAULT, 1, _RESULTS_MOST)
    messages = [{"role": one.text("role"), "content": one.text("content")} for one in fields.objects("messages")]
    asked = messages or fields.text("query")
    sources: Sequence[Source] = ()
    quoted: dict[str, Any] = {}
    if not asked:
        await library.refresh()
    elif fields.flag("excerpts"):
        messages = messages or [{"role": "user", "content": fields.text("query")}]
        findings = await library.find(messages, current_date())
        sources = findings.sources
        # A page must not show the words that the community has corrected, even for a moment.
        may_be_corrected = findings.candidates and fields.flag("corrections", True)
        correction = await people_of(request).corrections.find(messages, sources) if may_be_corrected else None
        if findings.candidates and (correction is None or (correction.is_doubtful and not correction.fallback)):
            candidates, language = findings.candidates, asked_language(messages)
            sources = quoted_reply(candidates, None, language).sources
            quoted = quoted_reply(candidates[:limit] if fields.get("limit") else candidates, None, language).to_json()
    else:
        sources = await library.search(asked, limit)
    done, total = library.progress
    return quoted | {
        "sources": numbered(sources),
        "documents": library.count,
        "trusted_only": library.trusted_only,
        "indexing": library.indexing or library.encoding,
        "search": "hybrid" if library.hybrid else "keywords",
        "vectors": {"done": done, "total": total},
        "notice": library.notice,
    }


async def _passages(request: Request, fields: Fields) -> dict[str, Any]:
    library, ids = people_of(request).library, request.query_params.get("ids", "").replace(",", " ").split()
    if len(ids) > _IDS_MOST:
        raise fields.refused("ids", f"at most {_IDS_MOST} are possible, found {len(ids)}")
    found = await library.passages(ids)
    return {"sources": [found[id].to_json() if id in found else None for id in ids], "indexing": library.indexing}


async def _suggestions(request: Request, fields: Fields) -> dict[str, Any]:
    """Returns what one can ask: questions that have the community's answer, and the names of the newest documents."""
    people = people_of(request)
    documents = sorted((await list_documents(people.calls)).documents, key=lambda document: -document.number)
    topics = dict.fromkeys(PurePosixPath(document.name).stem.replace("_", " ") for document in documents)
    return {
        "questions": await people.corrections.newest_questions(_SUGGESTED_QUESTIONS),
        "topics": list(topics)[:_SUGGESTED_TOPICS],
    }


ROUTES = (
    route("search", _search, MEMBERS, post=JSON),
    route("passages", _passages, MEMBERS),
    route("suggestions", _suggestions, MEMBERS),
)
