"""The endpoints of moderation, for organizers and for the holder of the gateway's key."""

from __future__ import annotations

from functools import partial
from typing import Any

from starlette.requests import Request

from dcnr.community.people.submission import UNANSWERED
from dcnr.compute.completions.fields import Fields
from dcnr.documents.calls import list_history
from dcnr.errors import Refused
from dcnr.gateway.answers.corrections.paraphrases import Matcher
from dcnr.gateway.answers.corrections.unanswered import GROUPED_MOST, frequent_questions
from dcnr.gateway.contributions import JSON, NUMBER_MOST, key_of, people_of, route
from dcnr.gateway.organizers import as_organizer, organizer_route
from dcnr.gateway.routes import MODERATORS
from dcnr.protocol import messages as m


async def _as_moderator(request: Request, message: m.Message) -> dict[str, Any]:
    """Sends a request for an organizer, or for the holder of the gateway's key, for whom the gateway must be a producer.

    Only a private gateway outside of a community needs no key: an old community's may be behind a proxy that adds no header.
    """
    if key_of(request):
        return await as_organizer(request, message)
    calls, state = people_of(request).calls, request.state
    if not state.own_key and (not state.private or (await calls.expect(m.GetStatus(), m.Status)).community):
        raise Refused("this gateway has no API key, so it does not moderate: start it with --api-key-file FILE")
    return await calls.document(message)


async def _search(request: Request, fields: Fields) -> dict[str, Any]:
    status, text, before = fields.text("status"), fields.text("text"), fields.integer("before", 0, 0, NUMBER_MOST)
    message = m.SearchSubmissions(status=status, text=text, before=before, documents=fields.flag("documents"))
    return await _as_moderator(request, message)


async def _unanswered(request: Request, fields: Fields) -> dict[str, Any]:
    page = await _as_moderator(request, m.SearchSubmissions(status=UNANSWERED))
    submissions = page["submissions"]
    while page["before"] and len(submissions) < GROUPED_MOST:
        page = await _as_moderator(request, m.SearchSubmissions(status=UNANSWERED, before=page["before"]))
        submissions += page["submissions"]
    questions = await frequent_questions(submissions, Matcher(people_of(request).library.encode))
    return {"questions": questions, "seen": max((submission["seen"] for submission in submissions), default=0)}


async def _moderate(request: Request, fields: Fields) -> dict[str, Any]:
    id, action, reason = fields.text("submission")[:100], fields.text("action"), fields.text("reason")
    seen = fields.integer("seen", 0, 0, NUMBER_MOST)
    message = m.ModerateSubmission(
        submission=id, action=action, reason=reason, via="page", seen=seen, private=fields.flag("private")
    )
    return await _as_moderator(request, message)


def _document(fields: Fields) -> dict[str, Any]:
    """Returns the fields of a request that name a document, and the state in which the person saw it."""
    return {"document": fields.text("id")[:100], "seen": fields.integer("seen", 0, 0, NUMBER_MOST)}


async def _keep_addressing(request: Request, fields: Fields) -> dict[str, Any]:
    if fields.get("keep") is None:
        raise fields.wrong("keep", "true or false")
    return await _as_moderator(request, m.KeepAddressing(keep=fields.flag("keep"), **_document(fields)))


async def _set_date(request: Request, fields: Fields) -> dict[str, Any]:
    return await as_organizer(request, m.SetDocumentDate(date=fields.text("date"), **_document(fields)))


async def _restore(request: Request, fields: Fields) -> dict[str, Any]:
    return await as_organizer(request, m.RestoreDocument(**_document(fields)))


async def _retire(request: Request, fields: Fields) -> dict[str, Any]:
    message = m.RetireDocument(document=fields.text("id")[:100], chosen=fields.text("chosen")[:100])
    return await as_organizer(request, message)


async def _history(request: Request, fields: Fields) -> dict[str, Any]:
    return {"versions": await list_history(partial(_as_moderator, request), request.query_params.get("id", "")[:100])}


async def _summary(request: Request, fields: Fields) -> dict[str, Any]:
    return await as_organizer(request, m.SearchSubmissions(summary=True))


ROUTES = (
    organizer_route("documents", _summary),
    organizer_route("documents/date", _set_date, post=JSON),
    organizer_route("documents/restore", _restore, post=JSON),
    organizer_route("documents/retire", _retire, post=JSON),
    route("documents/history", _history, MODERATORS),
    route("moderation", _moderate, MODERATORS, post=JSON),
    route("moderation/search", _search, MODERATORS, post=JSON),
    route("unanswered/search", _unanswered, MODERATORS, post=JSON),
    route("documents/keep", _keep_addressing, MODERATORS, post=JSON),
)
