"""The code that the chat and completion endpoints share: parsing sampling parameters, and writing whole or streamed responses."""

from __future__ import annotations

import json
import secrets
import time
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass, replace
from typing import Any

from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.types import Receive, Scope, Send

from dcnr.config import Limits
from dcnr.errors import DCNRError, UsageError
from dcnr.gateway.errors import described
from dcnr.gateway.fields import Fields
from dcnr.gateway.monitoring import Metrics
from dcnr.gateway.personal_models import People, PersonalModels
from dcnr.gateway.ports import Prompt, TextModel, TextModels
from dcnr.gateway.text_stream import CompletionParams, TextChunk, complete, interleave
from dcnr.gateway.unsupported import refuse_unsupported
from dcnr.inference.detokenizer import begins_text
from dcnr.inference.sampling_defaults import own_sampling
from dcnr.inference.validation import fitting_tokens
from dcnr.protocol.inference import RANGES, Sampling
from dcnr.session.release import CURRENT

_SEED_MOST = 2**63 - 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Gateway:
    """The state that all endpoints share, as ``request.app.state.gateway``."""

    network: TextModels
    limits: Limits
    metrics: Metrics
    people: People | None = None


def gateway_of(request: Request) -> Gateway:
    """The gateway as the request's key sees it."""
    gateway: Gateway = request.app.state.gateway
    if gateway.people is None or request.state.caller is None:
        return gateway
    return replace(gateway, network=PersonalModels(gateway.network, gateway.people, request.state.caller))


async def read_request(request: Request) -> tuple[Fields, TextModel]:
    """The fields of a request, and its model. Raises :class:`UsageError` and the errors of :meth:`TextModels.model`."""
    fields = Fields.of(await request.body())
    refuse_unsupported(fields)
    return fields, await gateway_of(request).network.model(model_name(fields))


def model_name(fields: Fields) -> str:
    return fields.text("model") or CURRENT


# --- parsing ------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class GenerationRequest:
    """A parsed HTTP request for one or more completions."""

    name: str
    """The model's name as the client gave it."""
    model: TextModel
    prompts: Sequence[tuple[int, ...]]
    completions: Sequence[CompletionParams]
    """The parameters of each completion: ``n`` per prompt, in the order of the prompts."""
    stream: bool
    include_usage: bool
    """Whether a stream ends with a ``usage`` event. A response that is not streamed always has ``usage``."""
    continuous_usage: bool
    """Whether every streamed chunk carries the token counts so far (``usage``). It has no effect without ``include_usage``."""


def read_generation(
    fields: Fields,
    limits: Limits,
    model: TextModel,
    prompts: Sequence[tuple[int, ...]],
    *,
    max_tokens: int | None,
    chat: Prompt | None = None,
    logprobs: int = -1,
    prompt_logprobs: bool = False,
) -> GenerationRequest:
    """Parses the fields that chat and completion requests share. Raises :class:`UsageError`.

    ``max_tokens``: the default; ``None`` = that of chats. ``chat``: the only prompt, if the request is a conversation.
    """
    count = fields.integer("n", 1, 1, limits.http_answers)
    if fields.integer("best_of", count, 1, limits.http_answers) != count:
        raise fields.refused("best_of", "this gateway returns all completions. Use n")
    if count * len(prompts) > limits.http_answers:
        raise UsageError(
            f"{len(prompts)} prompts with {count} completions each: one request has at most {limits.http_answers} completions"
        )
    sampling, seed = _read_sampling(fields, model.generation)
    stops = (*_read_stop(fields, limits), *(chat.stop if chat else ()))
    stop_tokens = _read_stop_tokens(fields, limits, model)
    length = _read_length(fields, limits.default_max_tokens if max_tokens is None else max_tokens, limits)
    min_tokens = fields.integer("min_tokens", 0, 0, length)
    completions = [
        CompletionParams(
            prompt=prompt,
            max_tokens=(fitting := fitting_tokens(prompt, length, model.context, "messages" if chat else "prompt")),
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
        )
        for prompt in prompts
        for number in range(count)
    ]
    return GenerationRequest(
        name=model_name(fields),
        model=model,
        prompts=prompts,
        completions=completions,
        stream=fields.flag("stream"),
        include_usage=fields.fields("stream_options").flag("include_usage"),
        continuous_usage=fields.fields("stream_options").flag("continuous_usage_stats"),
    )


def _read_length(fields: Fields, default: int, limits: Limits) -> int:
    name = "max_completion_tokens" if fields.get("max_completion_tokens") is not None else "max_tokens"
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


# --- responding ---------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class ChoiceFormat:
    """The JSON format of one endpoint's responses."""

    prefix: str
    """Prefix of the response's ``id``."""
    kind: str
    """The ``object`` field of a response that is not streamed."""
    chunk_kind: str
    """The ``object`` field of a streamed chunk."""
    choice: Callable[[int, TextChunk], dict[str, Any]]
    """Builds an entry of ``choices`` from its index and a whole completion."""
    chunk: Callable[[int, TextChunk, bool], dict[str, Any]]
    """Builds a streamed entry of ``choices`` from its index, a chunk, and whether that is the first."""


async def respond(request: Request, generation: GenerationRequest, choice_format: ChoiceFormat) -> Response:
    """Generates all completions of a request, as JSON or as server-sent events. Raises the errors of :meth:`TextModel.stream`."""
    reply = _ResponseWriter(gateway_of(request), generation, choice_format)
    return EventStream(reply.events()) if generation.stream else JSONResponse(await reply.whole())


class _ResponseWriter:
    def __init__(self, gateway: Gateway, generation: GenerationRequest, choice_format: ChoiceFormat) -> None:
        self._gateway, self._generation, self._format = gateway, generation, choice_format
        self._began = time.monotonic()
        self._tokens = self._cached = 0
        self._fingerprint: str | None = None
        self._untrusted: frozenset[str] = frozenset()
        self._head = {
            "id": f"{choice_format.prefix}-{secrets.token_hex(12)}",
            "created": int(time.time()),
            "model": generation.name,
        }

    async def whole(self) -> dict[str, Any]:
        merged = [TextChunk()] * len(self._generation.completions)
        async with aclosing(self._chunks()) as chunks:
            async for number, chunk in chunks:
                merged[number] = merged[number].merged(chunk)
        choices = [self._format.choice(number, chunk) for number, chunk in enumerate(merged)]
        return self._object(self._format.kind, choices) | {"usage": self._usage()}

    async def events(self) -> AsyncGenerator[bytes]:
        """Yields server-sent events. The first comes with the first token or keepalive, so an earlier error gets its own HTTP status."""
        sent, begun = False, set[int]()
        try:
            async with aclosing(self._chunks()) as chunks:
                async for number, chunk in chunks:
                    if chunk.visible:
                        choice = self._format.chunk(number, chunk, number not in begun)
                        begun.add(number)
                        sent = True
                        yield self._event([choice], self._usage() if self._generation.continuous_usage else None)
                    elif not chunk.tokens:
                        sent = True
                        yield b": waiting\n\n"
        except DCNRError as error:
            if not sent:
                raise
            yield event(described(error)[1])
        else:
            if self._generation.include_usage:
                yield self._event([], self._usage())
        yield b"data: [DONE]\n\n"

    async def _chunks(self) -> AsyncGenerator[tuple[int, TextChunk]]:
        """Yields the chunks of all completions with their indexes, and updates usage and metrics."""
        metrics, generation = self._gateway.metrics, self._generation
        metrics.prompt_tokens.inc(sum(map(len, generation.prompts)))
        streams = [complete(generation.model, params) for params in generation.completions]
        async with aclosing(interleave(streams, self._gateway.limits.http_silence_s)) as chunks:
            async for number, chunk in chunks:
                if chunk.tokens and not self._tokens:
                    metrics.first_token_s.observe(time.monotonic() - self._began)
                self._tokens += chunk.tokens
                metrics.completion_tokens.inc(chunk.tokens)
                self._cached += chunk.cached
                metrics.cached_tokens.inc(chunk.cached)
                self._fingerprint = chunk.fingerprint or self._fingerprint
                self._untrusted |= chunk.untrusted
                yield number, chunk

    def _object(self, kind: str, choices: list[dict[str, Any]]) -> dict[str, Any]:
        body = {**self._head, "object": kind, "system_fingerprint": self._fingerprint, "choices": choices}
        return body | ({"uncertified": sorted(self._untrusted)} if self._untrusted else {})

    def _event(self, choices: list[dict[str, Any]], usage: dict[str, Any] | None = None) -> bytes:
        asked = {"usage": usage} if self._generation.include_usage else {}
        return event(self._object(self._format.chunk_kind, choices) | asked)

    def _usage(self) -> dict[str, Any]:
        prompt = sum(map(len, self._generation.prompts))
        return {
            "prompt_tokens": prompt,
            "completion_tokens": self._tokens,
            "total_tokens": prompt + self._tokens,
            "prompt_tokens_details": {"cached_tokens": min(self._cached, prompt)},
        }


def event(value: Mapping[str, Any]) -> bytes:
    """Encodes a server-sent event in ASCII: clients split lines at U+2028 and other characters that JSON allows in strings."""
    return f"data: {json.dumps(value, separators=(',', ':'))}\n\n".encode()


class EventStream(Response):
    """A response of server-sent events. It always closes their generator, which aborts the requests behind it."""

    def __init__(self, events: AsyncGenerator[bytes]) -> None:
        self.status_code = 200
        self.background = None
        self._events = events
        # Proxies such as nginx would collect the events.
        self.init_headers(
            {"Content-Type": "text/event-stream; charset=utf-8", "Cache-Control": "no-cache", "X-Accel-Buffering": "no"}
        )

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        begun = False
        async with aclosing(self._events) as events:
            async for event in events:
                if not begun:
                    begun = True
                    await send({"type": "http.response.start", "status": self.status_code, "headers": self.raw_headers})
                await send({"type": "http.response.body", "body": event, "more_body": True})
        await send({"type": "http.response.body", "body": b"", "more_body": False})
