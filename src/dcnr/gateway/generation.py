"""Parses the requests of all generating endpoints: their model, their conversation with its passages, and their completions."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from starlette.requests import Request

from dcnr.completions.fields import Fields
from dcnr.completions.messages import read_chat_input
from dcnr.completions.parameters import (
    read_completions,
    read_length,
)
from dcnr.completions.ports import Prompt
from dcnr.completions.reasoning import reasoning_after
from dcnr.completions.sandboxes.grammars import GrammarSandbox
from dcnr.completions.structured import Structure, read_structure
from dcnr.completions.text_stream import CompletionParams
from dcnr.completions.tools import Tool
from dcnr.config import Limits
from dcnr.errors import UnknownName
from dcnr.gateway.monitoring import Metrics
from dcnr.gateway.passages import (
    DOCUMENTS_SUFFIX,
    PASSAGES_MOST,
    SOURCES_TEMPERATURE,
    allowed_model,
    numbered,
    prompt_with_sources,
    reserved_tokens,
)
from dcnr.gateway.personal_models import People, PersonalModels
from dcnr.gateway.ports import TextModel, TextModels
from dcnr.gateway.truncation import prompt_room, truncated
from dcnr.gateway.unsupported import refuse_unsupported
from dcnr.inference.sampling_defaults import own_sampling
from dcnr.session.release import CURRENT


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

    def model_name(self, fields: Fields) -> str:
        return fields.text("model") or self.default_model


def gateway_of(request: Request) -> Gateway:
    """The gateway as the request's key sees it."""
    gateway: Gateway = request.app.state.gateway
    if gateway.people is None or request.state.caller is None:
        return gateway
    network = PersonalModels(gateway.network, gateway.people, request.state.caller)
    return replace(gateway, network=network, default_model=CURRENT)


async def read_request(request: Request, *, chat: bool = False) -> tuple[Fields, TextModel]:
    """The fields of a request, and its model. ``chat``: it is a conversation. Raises :class:`UsageError` and the errors of
    :meth:`TextModels.model`."""
    fields = Fields.of(await request.body())
    refuse_unsupported(fields, chat=chat)
    gateway = gateway_of(request)
    name = gateway.model_name(fields)
    try:
        return fields, await gateway.network.model(name)
    except UnknownName:  # A model's own name may end like that, and then takes precedence.
        if not (chat and name.endswith(DOCUMENTS_SUFFIX)):
            raise
    model = await gateway.network.model(name.removesuffix(DOCUMENTS_SUFFIX))
    return fields.with_defaults(search_documents=True), model


@dataclass(frozen=True, slots=True, kw_only=True)
class GenerationRequest:
    """A parsed HTTP request for one or more completions."""

    name: str
    """The model's name as the client gave it."""
    model: TextModel
    prompts: Sequence[tuple[int, ...]]
    completions: Sequence[CompletionParams]
    """The parameters of each completion: ``n`` per prompt, in the order of the prompts."""
    tools: Mapping[str, Tool]
    """The tools that may be called, by the names that the model writes."""
    stream: bool
    include_usage: bool
    """Whether a stream ends with a ``usage`` event. A response that is not streamed always has ``usage``."""
    continuous_usage: bool
    """Whether every streamed chunk carries the token counts so far (``usage``). It has no effect without ``include_usage``."""
    about_prompt: Mapping[str, Any] = field(default_factory=dict)
    """The members of the response, or of its first chunk, that say what was added to the conversation or left out of it."""


async def read_chat(
    gateway: Gateway, fields: Fields, model: TextModel, name: str, response_format: Fields, *, logprobs: int
) -> GenerationRequest:
    """Parses a request with a conversation in its field ``name``, for chat completions and the Responses API alike."""
    if fields.flag("echo"):
        raise fields.refused("echo", "only /v1/completions supports it")
    model, prompt, about = await _read_prompt(gateway, fields, model, name)
    if about.get("sources"):
        fields = fields.with_defaults(temperature=min(own_sampling(model.generation).temperature, SOURCES_TEMPERATURE))
    reasoning = reasoning_after(model, prompt)
    structure = await read_structure(fields, response_format, model, gateway.limits, reasoning, prompt.thinking)
    prompts = [prompt.tokens]
    completions = await read_completions(
        fields,
        model,
        prompts,
        structure,
        gateway.grammars,
        gateway.limits,
        name=name,
        max_tokens=None,
        chat=prompt,
        logprobs=logprobs,
    )
    generation = read_generation(gateway, fields, model, prompts, structure, completions)
    return replace(generation, about_prompt=about)


async def _read_prompt(
    gateway: Gateway, fields: Fields, model: TextModel, name: str
) -> tuple[TextModel, Prompt, dict[str, Any]]:
    """Adds passages to a conversation and leaves out old turns, as far as the request asks for either. Returns the model to use, the
    prompt, and the response's JSON members that report these changes."""
    limits, truncates = gateway.limits, fields.get("truncation") == "auto"
    chat, about = await read_chat_input(fields, model, limits, name, any_length=truncates), dict[str, Any]()
    searches, sources = fields.flag("search_documents"), []
    reserved = 0
    if searches and gateway.people is not None:
        library = gateway.people.library
        sources = await library.search(chat.messages, PASSAGES_MOST)
        model = allowed_model(model, library, sources)
        reserved = await reserved_tokens(model, sources) if library.count else 0
    room = prompt_room(model, read_length(fields, limits.default_max_tokens, limits))
    if truncates:
        kept = await truncated(model, chat.messages, chat.variables, room - reserved)
        about["omitted_messages"], chat = len(chat.messages) - len(kept), replace(chat, messages=kept)
    prompt, given = await prompt_with_sources(model, chat, sources, room)
    if searches:
        about["sources"] = numbered(given)
    return model, prompt, about


def read_generation(
    gateway: Gateway,
    fields: Fields,
    model: TextModel,
    prompts: Sequence[tuple[int, ...]],
    structure: Structure,
    completions: Sequence[CompletionParams],
) -> GenerationRequest:
    """Parses the fields that say how the completions are sent. Raises :class:`UsageError`."""
    return GenerationRequest(
        name=gateway.model_name(fields),
        model=model,
        prompts=prompts,
        completions=completions,
        tools=structure.tools,
        stream=fields.flag("stream"),
        include_usage=fields.fields("stream_options").flag("include_usage"),
        continuous_usage=fields.fields("stream_options").flag("continuous_usage_stats"),
    )
