"""The endpoints of people's pages, except those of votes: profile, submissions, review and provenance. Orchestrators decide."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from dcnr.community.people.corrections import QUESTION_CHARACTERS, unanswered
from dcnr.community.people.examples import (
    BATCH_BYTES,
    BATCH_EXAMPLES,
    EXAMPLE_BYTES,
    RatedExample,
    check_batch,
    checked_ids,
)
from dcnr.community.people.provenance import contributions
from dcnr.compute.completions.fields import Fields
from dcnr.compute.inference.chat.output import has_thinking_switch
from dcnr.documents.grounding.injection_hints import addressing_quotes
from dcnr.errors import InvalidData, Refused, Unavailable
from dcnr.gateway.answers.prompts import allowed_model
from dcnr.gateway.generation import gateway_of
from dcnr.gateway.personal_models import People
from dcnr.gateway.routes import MEMBERS, PEOPLE, Callers, Route
from dcnr.protocol import messages as m
from dcnr.protocol.messages.people import FOLLOWED_MOST
from dcnr.protocol.session.release import CURRENT

JSON = "application/json"
NUMBER_MOST = 2**53
_HINTED_PASSAGES = 500
"""Passages that are checked for sentences that address the assistant in each request of a reviewer: about a second."""

Handler = Callable[[Request, Fields], Awaitable[dict[str, Any] | Response]]


def people_of(request: Request) -> People:
    people = gateway_of(request).people
    assert people is not None
    return people


def key_of(request: Request) -> str:
    """The request's personal key; '' = it has a key of the gateway, or needs none, and so acts as the owner."""
    return "" if request.state.caller is None else str(request.state.caller.key)


def route(path: str, handler: Handler, callers: Callers, *, post: str = "") -> Route:
    """An endpoint that only the pages of the community's gateways reach, whatever ``--allow-origin`` says.

    ``post``: the content type of a POST endpoint, which HTML forms cannot send. The handler gets a JSON body, or else the query, as fields.
    """

    async def endpoint(request: Request) -> Response:
        if not request.state.same_origin:
            raise Refused(
                "only the gateway's own pages may send this request. Behind a proxy, give it --public-url",
                reason_code="wrong_address",
            )
        if post and request.headers.get("content-type", "").partition(";")[0].strip().lower() != post:
            raise Refused(f"expected Content-Type: {post}")
        if post == JSON:
            fields = Fields.of(await request.body())
        else:
            query = request.query_params.items()
            fields = Fields({name: int(text) if text.isdecimal() and len(text) < 19 else text for name, text in query})
        reply = await handler(request, fields)
        return reply if isinstance(reply, Response) else JSONResponse(reply, headers={"Cache-Control": "no-store"})

    return Route(f"/api/v1/{path}", endpoint, callers, methods=["POST" if post else "GET"])


async def _me(request: Request, fields: Fields) -> dict[str, Any]:
    """Returns the profile, or only why there is none: a gateway's key is no person's in a community."""
    try:
        profile = await people_of(request).calls.document(m.GetProfile(key=key_of(request)))
    except Refused as error:
        if key_of(request):
            raise
        return {"nobody": str(error)}
    return profile | {
        "example_bytes": EXAMPLE_BYTES,
        "batch_examples": BATCH_EXAMPLES,
        "batch_bytes": BATCH_BYTES,
        "question_characters": QUESTION_CHARACTERS,
    }


async def _consent(request: Request, fields: Fields) -> dict[str, Any]:
    return await people_of(request).calls.document(m.SetConsent(key=key_of(request), named=fields.flag("named")))


async def _open_questions(request: Request, fields: Fields) -> dict[str, Any]:
    return await people_of(request).calls.document(m.OpenQuestions(key=key_of(request), opened=fields.flag("opened")))


async def _serving(request: Request, fields: Fields) -> dict[str, Any]:
    """Returns whether a model is ready. Asking makes PNodes load it, so that it is ready when the first message is typed."""
    gateway = gateway_of(request)
    model = await gateway.network.model(request.query_params.get("model", CURRENT))
    people = people_of(request)
    if not people.library.count:
        await people.library.refresh()
    privacy = gateway.privacy(fields)
    serving = allowed_model(model.with_privacy(privacy), people.library, ()).serving
    return {
        "name": serving.name,
        "audience": privacy.audience,
        "ready": serving.replicas > 0,
        "progress": serving.progress,
        "reason": serving.reason,
        "reason_code": serving.reason_code,
        "turns": serving.queued,
        "unaudited": serving.unaudited,
        "validates": True,
        "queue": people.queue.waiting,
        "place": gateway.places.place(gateway.waiter, people.queue.unadmitted()),
        "gate": "on",
        "thinking_switch": has_thinking_switch(model.chat_template),
    }


def _example_ids(fields: Fields, name: str) -> tuple[str, ...]:
    given = fields.get(name) or []
    if not isinstance(given, list):
        raise fields.wrong(name, "a list of ids")
    return checked_ids(given)


async def _submit(request: Request, fields: Fields, *, ids_only: bool = False) -> dict[str, Any]:
    given = fields.get("examples")
    if not isinstance(given, list):
        raise fields.wrong("examples", "a list")
    check_batch(len(given))
    examples = []
    for number, one in enumerate(given, 1):
        try:
            example = RatedExample.from_json(one).without_quoted_text()
            example.check_citations()
            examples.append(example)
        except InvalidData as error:
            raise InvalidData(
                f"example {number}: {error}" if len(given) > 1 else str(error), reason_code=error.reason_code
            ) from error
    texts = tuple(one.to_bytes() for one in await people_of(request).corrections.without_ratings(examples))
    if not texts:
        raise InvalidData(
            "this is the community's answer, which is not rated: write a better one if it is wrong",
            reason_code="not_rated",
        )
    check_batch(len(texts), sum(map(len, texts)))
    message = m.SubmitExamples(
        key=key_of(request),
        examples=texts,
        edited=fields.text("edited")[:100],
        ids_only=ids_only,
        seen=_example_ids(fields, "seen"),
    )
    return await people_of(request).calls.document(message)


async def _submit_question(request: Request, fields: Fields, *, ids_only: bool = False) -> dict[str, Any]:
    question = unanswered(fields.text("question")).prompt[0]["content"]
    message = m.SubmitQuestion(
        key=key_of(request), question=question, ids_only=ids_only, seen=_example_ids(fields, "seen")
    )
    return await people_of(request).calls.document(message)


async def _cancel(request: Request, fields: Fields) -> dict[str, Any]:
    message = m.WithdrawExamples(key=key_of(request), submissions=_example_ids(fields, "submissions"), canceled=True)
    return await people_of(request).calls.document(message)


async def _read_file(request: Request, fields: Fields) -> dict[str, Any]:
    """Returns the examples in an uploaded file, for a preview. Nothing is stored."""
    name = request.query_params.get("name", "")
    examples, notes = await people_of(request).read_examples(name, await request.body())
    return {"examples": [example.to_json() for example in examples], "notes": notes}


async def _own(request: Request, fields: Fields) -> dict[str, Any]:
    message = m.ListSubmissions(key=key_of(request), before=fields.integer("before", 0, 0, NUMBER_MOST), documents=True)
    return await people_of(request).calls.document(message)


async def _followed(request: Request, fields: Fields) -> dict[str, Any]:
    ids = tuple(id[:100] for id in request.query_params.get("ids", "").split(",") if id)
    if not 0 < len(ids) <= FOLLOWED_MOST:
        raise fields.wrong("ids", f"1 to {FOLLOWED_MOST} ids, separated by commas")
    return await people_of(request).calls.document(m.ListSubmissions(key=key_of(request), ids=ids))


async def _to_correct(request: Request, fields: Fields) -> dict[str, Any]:
    message = m.ListToCorrect(key=key_of(request), before=fields.integer("before", 0, 0, NUMBER_MOST))
    return await people_of(request).calls.document(message)


async def _withdraw(request: Request, fields: Fields) -> dict[str, Any]:
    """Withdraws submissions, waits briefly for the standbys, and names those that lack the withdrawal."""
    everything = fields.flag("all")
    ids = () if everything else (fields.text("submission")[:100],)
    seen = fields.integer("seen", 0, 0, NUMBER_MOST)
    message = m.WithdrawExamples(key=key_of(request), submissions=ids, everything=everything, seen=seen)
    calls = people_of(request).calls
    reply = await calls.document(message)
    # A standby that has queued the withdrawal lists itself first. The others can only learn of it from the store.
    queued = bool(reply.get("waiting"))
    standbys: tuple[m.StandbyState, ...] = ()
    with suppress(Unavailable):  # The withdrawal has succeeded.
        standbys = (await calls.expect(m.GetStatus(mirrored="" if queued else "people"), m.Status)).standbys
    if queued:
        standbys = standbys[1:]
    return reply | {"lacking": [one.url or one.peer[:12] for one in standbys if not one.confirmed]}


async def _review(request: Request, fields: Fields) -> dict[str, Any]:
    if (submission := fields.text("submission")[:100]) and fields.get("approve") is None:
        raise fields.wrong("approve", "true or false")
    after, reason = fields.integer("after", 0, 0, NUMBER_MOST), fields.text("reason")
    approve, documents = fields.flag("approve"), fields.flag("documents")
    message = m.ReviewSubmission(
        key=key_of(request),
        submission=submission,
        approve=approve,
        after=after,
        reason=reason,
        documents=documents,
        seen_at=fields.integer("seen", 0, 0, NUMBER_MOST),
        private=fields.flag("private"),
    )
    return await _next_to_review(request, message)


async def _undo(request: Request, fields: Fields) -> dict[str, Any]:
    seen = fields.integer("seen", 0, 0, NUMBER_MOST)
    message = m.UndoReview(key=key_of(request), submission=fields.text("submission")[:100], seen=seen)
    return await _next_to_review(request, message)


async def _next_to_review(request: Request, message: m.Message) -> dict[str, Any]:
    """Sends a reviewer's request. If the next submission is a document, adds its sentences that address the assistant."""
    reply = await people_of(request).calls.document(message)
    if document := (reply.get("next") or {}).get("document"):
        document["addressing"] = await addressing_in(document)
    return reply


async def addressing_in(document: dict[str, Any]) -> list[str]:
    """Quotes the first sentences that address the assistant in a document's JSON."""
    passages = [(one["heading"], one["text"]) for one in document["passages"][:_HINTED_PASSAGES]]
    return await asyncio.to_thread(addressing_quotes, document["title"], passages)


async def _provenance(request: Request, fields: Fields) -> dict[str, Any]:
    message = m.GetProvenance(release=request.path_params.get("release", ""), promoted_only=bool(key_of(request)))
    provenance = await people_of(request).calls.document(message)
    return provenance | {"contributions": contributions(provenance)} if message.release else provenance


ROUTES = (
    route("me", _me, PEOPLE),
    route("me/questions", _open_questions, MEMBERS, post=JSON),
    route("me/consent", _consent, MEMBERS, post=JSON),
    route("serving", _serving, MEMBERS),
    route("submissions", _own, PEOPLE),
    route("submissions", _submit, MEMBERS, post=JSON),
    route("submissions/ids", partial(_submit, ids_only=True), MEMBERS, post=JSON),
    route("submissions/cancel", _cancel, MEMBERS, post=JSON),
    route("submissions/status", _followed, PEOPLE),
    route("submissions/preview", _read_file, MEMBERS, post="application/octet-stream"),
    route("submissions/withdraw", _withdraw, PEOPLE, post=JSON),
    route("review", _review, MEMBERS, post=JSON),
    route("review/undo", _undo, MEMBERS, post=JSON),
    route("corrections", _to_correct, MEMBERS),
    route("unanswered", _submit_question, MEMBERS, post=JSON),
    route("unanswered/ids", partial(_submit_question, ids_only=True), MEMBERS, post=JSON),
    route("releases", _provenance, MEMBERS),
    route("releases/{release:path}", _provenance, MEMBERS),
)
