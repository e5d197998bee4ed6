"""Parses the requests of all generating endpoints: their model and their completions."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from starlette.requests import Request

from dcnr.base.limits import Limits
from dcnr.base.privacy import Audience, Privacy, audience_named
from dcnr.community.trust.readers import strictest
from dcnr.compute.completions.fields import Fields
from dcnr.compute.completions.request import CompletionParams
from dcnr.compute.completions.sandboxes.grammars import GrammarSandbox
from dcnr.compute.completions.structured import Structure
from dcnr.compute.completions.text_stream import TextChunk, complete
from dcnr.compute.completions.tools import Tool
from dcnr.errors import UnknownName
from dcnr.gateway.admission import OpenRequest
from dcnr.gateway.answers.outcome import Outcome
from dcnr.gateway.answers.ports import TextModel
from dcnr.gateway.answers.search.index import numbered
from dcnr.gateway.monitoring import Metrics
from dcnr.gateway.personal_keys import Caller
from dcnr.gateway.personal_models import People
from dcnr.gateway.ports import TextModels
from dcnr.gateway.queue_places import PAGE_HEADER, QueuePlaces, Waiter
from dcnr.gateway.routes import Callers, not_the_owners_account
from dcnr.gateway.shared_models import CACHE_SALT, SharedModels
from dcnr.gateway.unsupported import refuse_unsupported
from dcnr.protocol.session.release import CURRENT

DOCUMENTS_SUFFIX = "+documents"
"""The end of a model name that asks for passages, for programs that cannot add a field to their requests."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Gateway:
    """The state that all endpoints share, as ``request.app.state.gateway``."""

    network: TextModels
    limits: Limits
    metrics: Metrics
    grammars: GrammarSandbox
    people: People | None = None
    default_model: str = CURRENT
    """The model for requests that name none. It is listed first, because programs often take the first one."""
    url: str = ""
    """The address of the gateway's page, as in personal links. It never depends on a request's headers."""
    shared_models: Callable[[], frozenset[str]] = frozenset
    """Returns the names of the model that other accounts of this machine may ask without a key."""
    is_other_account: bool = False
    caller: Caller | None = None
    """The person whose key the request has; ``None`` = it has none, or a key of the gateway."""
    open_request: OpenRequest | None = None
    """The admission of the caller's request."""
    places: QueuePlaces = field(default_factory=QueuePlaces)
    waiter: Waiter = field(default_factory=Waiter)
    """The request in ``places``."""

    @property
    def person(self) -> str:
        return self.caller.person if self.caller else ""

    def complete(self, model: TextModel, params: CompletionParams) -> AsyncGenerator[TextChunk]:
        """Streams a completion, and enters the request in ``places``. A person's completion first waits in the fair queue."""
        self.places.enter(self.waiter, model.serving.name)
        params = replace(params, patient=self.waiter.is_patient)
        if self.is_other_account:
            params = replace(params, cache_salt=CACHE_SALT)
        if self.people and self.caller and not params.is_empty:
            return self.people.complete(self.caller, self.waiter, model, params)
        return complete(model, params)

    def passage_url(self, passage_id: str) -> str:
        """The URL that opens a passage in its document on the gateway's page."""
        return f"{self.url}/#/documents/{passage_id}"

    def privacy(self, fields: Fields) -> Privacy:
        """The privacy of a request's prompts. Its field ``audience`` can widen that of no person, but only narrow a person's own."""
        asked = None if fields.get("audience") is None else audience_named(fields.get("audience"))
        if self.caller is None:
            return Privacy(audience=asked or Audience.TRUSTED)
        own = self.caller.privacy
        return strictest(own, replace(own, audience=asked or own.audience))

    def model_name(self, fields: Fields) -> str:
        return fields.text("model") or self.default_model


def gateway_of(request: Request) -> Gateway:
    """The gateway as the request's key sees it."""
    caller = request.state.caller
    waiter = Waiter(person=caller.person if caller else "", page=request.headers.get(PAGE_HEADER, ""))
    waiter = request.scope["state"].setdefault("waiter", waiter)  # All calls for one request get the same.
    gateway: Gateway = replace(request.app.state.gateway, waiter=waiter)
    if request.state.caller_kind is Callers.OTHER_ACCOUNT:
        if not (names := gateway.shared_models()):
            raise not_the_owners_account()
        network = SharedModels(gateway.network, names, "other accounts only reach")
        return replace(gateway, network=network, people=None, is_other_account=True)
    if gateway.people is None or caller is None:
        return gateway
    network = SharedModels(gateway.network, frozenset({CURRENT}), "a personal key only reaches")
    open_request = request.state.open_request
    return replace(gateway, network=network, default_model=CURRENT, caller=caller, open_request=open_request)


async def read_request(request: Request, *, chat: bool = False) -> tuple[Fields, TextModel]:
    """The fields of a request, and its model. ``chat``: it is a conversation. Raises :class:`UsageError` and the errors of
    :meth:`TextModels.model`."""
    fields = Fields.of(await request.body())
    refuse_unsupported(fields, chat=chat)
    gateway = gateway_of(request)
    name, privacy = gateway.model_name(fields), gateway.privacy(fields)
    try:
        return fields, (await gateway.network.model(name)).with_privacy(privacy)
    except UnknownName:  # A model's own name may end like that, and then takes precedence.
        if not (chat and name.endswith(DOCUMENTS_SUFFIX)):
            raise
    model = await gateway.network.model(name.removesuffix(DOCUMENTS_SUFFIX))
    return fields.with_defaults(search_documents=True), model.with_privacy(privacy)


@dataclass(frozen=True, slots=True, kw_only=True)
class GenerationRequest:
    """The completions that an HTTP request asks for."""

    model: TextModel
    prompts: Sequence[tuple[int, ...]]
    completions: Sequence[CompletionParams]
    """The parameters of each completion: ``n`` per prompt, in the order of the prompts."""
    tools: Mapping[str, Tool]
    """The tools that may be called, by the names that the model writes."""
    about_prompt: Mapping[str, Any] = field(default_factory=dict)
    """The members of the response, or of its first chunk, that say what was added to the conversation or left out of it."""
    outcome: Outcome | None = None
    """How the question is answered; ``None`` = the request does not search."""

    def with_outcome(self, outcome: Outcome) -> GenerationRequest:
        about = {**self.about_prompt, "sources": numbered(outcome.sources), "answer_type": outcome.answer_type}
        about["generated"] = outcome.reply is None
        if outcome.reply and not outcome.correction:
            about |= outcome.reply.to_json()
        if correction := outcome.correction:
            about["correction"] = {"id": correction.id, "question": correction.question, "date": correction.date}
        return replace(self, prompts=() if outcome.reply else self.prompts, about_prompt=about, outcome=outcome)


def read_generation(
    fields: Fields,
    model: TextModel,
    prompts: Sequence[tuple[int, ...]],
    structure: Structure,
    completions: Sequence[CompletionParams],
) -> GenerationRequest:
    """Adds the fields that only a gateway reads to parsed completions. Raises :class:`UsageError`."""
    return GenerationRequest(
        model=model,
        prompts=prompts,
        completions=[replace(params, exact=fields.flag("validate")) for params in completions],
        tools=structure.tools,
    )
