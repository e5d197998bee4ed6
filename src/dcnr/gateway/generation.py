"""Parses the fields that all generating endpoints share into the parameters of their completions."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from starlette.requests import Request

from dcnr.config import Limits
from dcnr.errors import UnknownName, UsageError
from dcnr.gateway.fields import Fields
from dcnr.gateway.messages import read_chat_input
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
from dcnr.gateway.ports import Prompt, TextModel, TextModels
from dcnr.gateway.reasoning import reasoning_after
from dcnr.gateway.structured import Structure, compiled, read_logit_bias, read_structure
from dcnr.gateway.text_stream import CompletionParams
from dcnr.gateway.tools import Tool
from dcnr.gateway.truncation import prompt_room, truncated
from dcnr.gateway.unsupported import refuse_unsupported
from dcnr.inference.constraints.sandbox import GrammarSandbox
from dcnr.inference.detokenizer import begins_text
from dcnr.inference.sampling_defaults import own_sampling
from dcnr.inference.validation import fitting_tokens
from dcnr.inference_types import RANGES, Constraint, Sampling
from dcnr.session.release import CURRENT

_SEED_MOST = 2**63 - 1
_ENDING_FIELDS = (
    "stop",
    "stop_token_ids",
    "ignore_eos",
    "min_tokens",
    "include_stop_str_in_output",
    "continue_final_message",
)
"""The fields that change where a message begins or ends. A constrained one is only valid as a whole."""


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
    generation = await read_generation(
        gateway, fields, model, [prompt.tokens], structure, name=name, max_tokens=None, chat=prompt, logprobs=logprobs
    )
    return replace(generation, about_prompt=about)


async def _read_prompt(
    gateway: Gateway, fields: Fields, model: TextModel, name: str
) -> tuple[TextModel, Prompt, dict[str, Any]]:
    """Returns the model that may be asked, the prompt with passages and without old turns as requested, and what the response says of that."""
    limits, truncates = gateway.limits, fields.get("truncation") == "auto"
    chat, about = await read_chat_input(fields, model, limits, name, any_length=truncates), dict[str, Any]()
    searches, sources = fields.flag("search_documents"), []
    reserved = 0
    if searches and gateway.people is not None:
        library = gateway.people.library
        sources = await library.search(chat.messages, PASSAGES_MOST)
        model = allowed_model(model, library, sources)
        reserved = await reserved_tokens(model, sources) if library.count else 0
    room = prompt_room(model, _read_length(fields, limits.default_max_tokens, limits))
    if truncates:
        kept = await truncated(model, chat.messages, chat.variables, room - reserved)
        about["omitted_messages"], chat = len(chat.messages) - len(kept), replace(chat, messages=kept)
    prompt, given = await prompt_with_sources(model, chat, sources, room)
    if searches:
        about["sources"] = numbered(given)
    return model, prompt, about


async def read_generation(
    gateway: Gateway,
    fields: Fields,
    model: TextModel,
    prompts: Sequence[tuple[int, ...]],
    structure: Structure,
    *,
    name: str,
    max_tokens: int | None,
    chat: Prompt | None = None,
    logprobs: int = -1,
    prompt_logprobs: bool = False,
) -> GenerationRequest:
    """Parses the fields that chat and completion requests share. Raises :class:`UsageError`.

    ``name``: the field with the prompts. ``max_tokens``: the default; ``None`` = that of chats. ``chat``: the only prompt, if the request
    is a conversation.
    """
    limits = gateway.limits
    count = fields.integer("n", 1, 1, limits.http_answers)
    if fields.integer("best_of", count, 1, limits.http_answers) != count:
        raise fields.refused("best_of", "this gateway returns all completions. Use n")
    if count * len(prompts) > limits.http_answers:
        raise UsageError(
            f"{len(prompts)} prompts with {count} completions each: one request has at most {limits.http_answers} completions"
        )
    sampling, seed = _read_sampling(fields, model.generation)
    stops = (*_read_stop(fields, limits), *(chat.stop if chat and not structure.grammar else ()))
    stop_tokens = _read_stop_tokens(fields, limits, model)
    length = _read_length(fields, limits.default_max_tokens if max_tokens is None else max_tokens, limits)
    min_tokens = fields.integer("min_tokens", 0, 0, length)
    constraint = await _read_constraint(gateway, fields, model, structure)
    completions = [
        CompletionParams(
            prompt=prompt,
            max_tokens=(fitting := fitting_tokens(prompt, length, model.context, name)),
            sampling=sampling,
            # The completions of a prompt differ, but the first does not depend on ``n``.
            seed=None if seed is None else (seed + number) & _SEED_MOST,
            stop=stops,
            logprobs=logprobs,
            prompt_logprobs=prompt_logprobs,
            begins=not chat.continued if chat else begins_text(model.tokenizer, prompt),
            min_tokens=min(min_tokens, fitting),
            include_stop=fields.flag("include_stop_str_in_output"),
            skip_special=fields.flag("skip_special_tokens", True),
            ignore_eos=fields.flag("ignore_eos"),
            stop_tokens=stop_tokens,
            constraint=constraint,
            output=structure.output,
            include_reasoning=fields.flag("include_reasoning", True),
        )
        for prompt in prompts
        for number in range(count)
    ]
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


async def _read_constraint(
    gateway: Gateway, fields: Fields, model: TextModel, structure: Structure
) -> Constraint | None:
    logit_bias, grammar = read_logit_bias(fields, model, gateway.limits), structure.grammar
    if grammar:
        culprit = "tools" if structure.output.calls else next(iter(structure.schemas))
        if name := next(filter(fields.get, _ENDING_FIELDS), None):
            raise fields.refused(
                name, "it cannot be combined with a response format, or with forced, strict or restricted tools"
            )
        if not model.ends:
            raise fields.refused(culprit, "this model has no end token, with which a constrained completion ends")
        grammar = (await compiled(structure, culprit, model, gateway.grammars, gateway.limits)).grammar
    return Constraint(grammar=grammar, logit_bias=logit_bias) if grammar or logit_bias else None


def _read_length(fields: Fields, default: int, limits: Limits) -> int:
    names = ("max_output_tokens", "max_completion_tokens")
    name = next((name for name in names if fields.get(name) is not None), "max_tokens")
    return fields.integer(name, default, 0, limits.integer_most)


def _read_sampling(fields: Fields, generation: Mapping[str, Any]) -> tuple[Sampling, int | None]:
    own = own_sampling(generation)
    sampling = Sampling(
        temperature=fields.number("temperature", own.temperature, *RANGES["temperature"]),
        top_p=fields.number("top_p", own.top_p, *RANGES["top_p"]),
        min_p=fields.number("min_p", own.min_p, *RANGES["min_p"]),
        # Some clients write -1 for all tokens.
        top_k=max(0, fields.integer("top_k", own.top_k, -1, int(RANGES["top_k"].most))),
        repetition_penalty=fields.number("repetition_penalty", own.repetition_penalty, *RANGES["repetition_penalty"]),
        # OpenAI's API has this range.
        presence_penalty=fields.number("presence_penalty", 0.0, -2.0, 2.0),
        frequency_penalty=fields.number("frequency_penalty", 0.0, -2.0, 2.0),
    )
    seed = None if fields.get("seed") is None else fields.integer("seed", 0, -_SEED_MOST - 1, _SEED_MOST) & _SEED_MOST
    return sampling, seed


def _read_stop(fields: Fields, limits: Limits) -> tuple[str, ...]:
    """Parses ``stop``, a string or a list. Empty strings, which some clients send, are dropped: they would end a completion at once."""
    given = fields.get("stop")
    texts = [given] if isinstance(given, str) else given or []
    if not isinstance(texts, list) or not all(isinstance(text, str) for text in texts):
        raise fields.wrong("stop", "a text or a list of texts")
    if len(texts) > limits.http_stop_texts or any(len(text) > limits.http_stop_characters for text in texts):
        raise fields.refused(
            "stop", f"at most {limits.http_stop_texts} texts of {limits.http_stop_characters} characters are possible"
        )
    return tuple(text for text in texts if text)


def _read_stop_tokens(fields: Fields, limits: Limits, model: TextModel) -> tuple[int, ...]:
    given, vocab = fields.get("stop_token_ids") or [], model.tokenizer.vocab
    most = limits.max_stop_tokens - len(model.ends)
    if (
        not isinstance(given, list)
        or len(given) > most
        or not all(type(token) is int and 0 <= token < vocab for token in given)
    ):
        raise fields.wrong("stop_token_ids", f"a list of up to {most} token ids below {vocab}")
    return tuple(given)
