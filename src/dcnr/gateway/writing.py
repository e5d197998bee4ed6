"""Generates the completions of a parsed request, and writes them as JSON or as server-sent events."""

from __future__ import annotations

import json
import secrets
import time
from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import aclosing, suppress
from dataclasses import dataclass, replace
from typing import Any

from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from dcnr.completions.text_stream import TextChunk, interleave
from dcnr.documents.content.quotation import without_quotation
from dcnr.documents.grounding.citations import Citer
from dcnr.errors import DCNRError, NotInThisVersion
from dcnr.gateway.annotations import open_webui_event
from dcnr.gateway.checks import check_entry, remember_checks
from dcnr.gateway.cited_answers import cited_answer
from dcnr.gateway.errors import described
from dcnr.gateway.generation import Gate, Gateway, GenerationRequest
from dcnr.inference_types import STOP


class ResponseWriter(ABC):
    """The JSON format of an endpoint, and the token counts of one response so far."""

    def __init__(self, generation: GenerationRequest, id_prefix: str) -> None:
        self.generation = generation
        self.id = f"{id_prefix}{secrets.token_hex(12)}"
        self._citers: dict[int, Citer] = {}
        self.total = TextChunk()
        """The counts and origins of all chunks so far, without their text."""

    @abstractmethod
    def whole(self, completions: list[TextChunk]) -> dict[str, Any]:
        """The body of a response that is not streamed."""

    @abstractmethod
    def chunk(self, number: int, chunk: TextChunk) -> bytes:
        """The events for the next chunk of completion ``number``."""

    @abstractmethod
    def end(self, error: DCNRError | None) -> bytes:
        """The last events of a stream."""

    def count(self, gateway: Gateway, chunk: TextChunk) -> None:
        """Adds a chunk to the total, and lets the asker look up its audits."""
        self.total = self.total.counted(chunk)
        if chunk.checks:
            remember_checks(gateway, self.id, self.total.checks)

    def citer(self, number: int) -> Citer:
        """Creates the citer of completion ``number``."""
        generation = self.generation
        self._citers[number] = Citer(generation.citable or (), generation.language, quotes=generation.quotes)
        return self._citers[number]

    def citations(self, number: int) -> dict[str, Any]:
        """The members with the citations and the quotation of a finished completion, if the request searches."""
        if self.generation.citable is None:
            return {}
        if (citer := self._citers.get(number)) is None:
            return {"citations": []}
        return {"citations": citer.citations} | ({"quotation": citer.quotation.to_json()} if citer.quotation else {})

    @property
    def prompt_tokens(self) -> int:
        return sum(map(len, self.generation.prompts))

    @property
    def origin(self) -> dict[str, Any]:
        """The members of a response that say which weights and untrusted PNodes have generated it."""
        untrusted = {"uncertified": sorted(self.total.untrusted)} if self.total.untrusted else {}
        check = {"check": check_entry(self.id, self.total.checks)} if self.total.checks else {}
        return {"system_fingerprint": self.total.fingerprint or None, **untrusted, **check}

    @property
    def usage(self) -> dict[str, Any]:
        total, prompt = self.total, self.prompt_tokens
        details = {"completion_tokens_details": {"reasoning_tokens": total.reasoning_tokens}}
        return {
            "prompt_tokens": prompt,
            "completion_tokens": total.tokens,
            "total_tokens": prompt + total.tokens,
            "prompt_tokens_details": {"cached_tokens": min(total.cached, prompt)},
        } | (details if total.reasoning_tokens else {})


async def respond(gateway: Gateway, writer: ResponseWriter) -> Response:
    """Generates all completions of a request, as JSON or as server-sent events. Raises the errors of :meth:`TextModel.stream`."""
    if writer.generation.stream:
        return EventStream(_events(gateway, writer))
    merged = [TextChunk()] * len(writer.generation.completions)
    async with aclosing(_chunks(gateway, writer)) as chunks:
        async for number, chunk in chunks:
            merged[number] = merged[number].merged(chunk)
    return Response(_json(writer.whole(merged)), media_type="application/json")


async def _events(gateway: Gateway, writer: ResponseWriter) -> AsyncGenerator[bytes]:
    """Yields server-sent events. The first comes with the first token or keepalive, so an earlier error gets its own HTTP status."""
    sent, sent_at, failure = False, time.monotonic(), None
    try:
        async with aclosing(_chunks(gateway, writer)) as chunks:
            async for number, chunk in chunks:
                # Tokens are not visible while a tool call is collected.
                if chunk.visible or not chunk.tokens or time.monotonic() - sent_at > gateway.limits.http_silence_s:
                    sent, sent_at = True, time.monotonic()
                    yield writer.chunk(number, chunk) if chunk.visible else b": waiting\n\n"
    except DCNRError as error:
        if not sent:
            raise
        failure = error
    yield writer.end(failure)


async def _chunks(gateway: Gateway, writer: ResponseWriter) -> AsyncGenerator[tuple[int, TextChunk]]:
    """Yields the chunks of all completions with their indexes, while the request has a place in the queue."""
    with gateway.places.entered(gateway.waiter, writer.generation.model.serving.name):
        async with aclosing(_generate(gateway, writer)) as chunks:
            async for numbered in chunks:
                yield numbered


async def _generate(gateway: Gateway, writer: ResponseWriter) -> AsyncGenerator[tuple[int, TextChunk]]:
    """Asks the gate, generates the completions, and updates usage and metrics."""
    metrics, began = gateway.metrics, time.monotonic()
    while gate := writer.generation.gate:
        async with aclosing(
            interleave([_ask_gate(gateway, writer, gate)], gateway.limits.http_silence_s)
        ) as keepalives:
            async for keepalive in keepalives:
                yield keepalive
    generation = writer.generation
    if generation.fixed_text:
        for number in range(len(generation.completions)):
            # This only finds the supporting words: a reviewed text stays as it is.
            citer = writer.citer(number)
            citer.push(without_quotation(generation.fixed_text))
            citer.finish()
            citer.quotation = generation.fixed_quotation
            yield number, TextChunk(text=generation.fixed_text)
            yield number, TextChunk(finish=STOP)
        return
    metrics.prompt_tokens.inc(writer.prompt_tokens)
    streams = []
    for number, params in enumerate(generation.completions):
        if gateway.people and gateway.caller:
            gateway.people.check_blind(params)
        stream = gateway.complete(generation.model, params)
        streams.append(cited_answer(stream, generation, params, writer.citer(number)) if generation.citable else stream)
    async with aclosing(interleave(streams, gateway.limits.http_silence_s)) as chunks:
        async for number, chunk in chunks:
            if chunk.tokens and not writer.total.tokens:
                metrics.first_token_s.observe(time.monotonic() - began)
            gateway.waiter.note(chunk)
            writer.count(gateway, chunk)
            metrics.completion_tokens.inc(chunk.tokens)
            metrics.cached_tokens.inc(chunk.cached)
            metrics.drafted_tokens.inc(max(chunk.drafted, 0))
            metrics.accepted_tokens.inc(max(chunk.accepted, 0))
            yield number, chunk


async def _ask_gate(gateway: Gateway, writer: ResponseWriter, gate: Gate) -> AsyncGenerator[TextChunk]:
    """Yields keepalives until the model has decided. Then the writer's request loses the gate, or after a No is replaced."""
    params = replace(gate.question.completion(gate.threshold), validate=writer.generation.completions[0].validate)
    stream = gateway.complete(writer.generation.model, params)
    passes = not gate.is_required
    with suppress(NotInThisVersion):  # Only replicas without constraints are left.
        async with aclosing(stream) as chunks:
            async for chunk in chunks:
                gateway.waiter.note(chunk)
                writer.count(gateway, replace(chunk, tokens=0, cached=0))
                if chunk.token_ids:
                    passes = gate.question.no not in chunk.token_ids
                elif not (chunk.tokens or chunk.finish):
                    yield TextChunk()
    writer.generation = replace(writer.generation, gate=None) if passes else gate.unanswered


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


class ChoiceWriter(ResponseWriter):
    """Writes the responses of the endpoints with ``choices``: chat completions and completions."""

    def __init__(self, generation: GenerationRequest, choice_format: ChoiceFormat) -> None:
        super().__init__(generation, f"{choice_format.prefix}-")
        self._format, self._begun = choice_format, set[int]()
        self._first = True
        """Whether nothing was written yet. A stream has the members about the prompt, such as its sources, only in its first chunk."""
        self._head = {"id": self.id, "created": int(time.time()), "model": generation.name}

    def whole(self, completions: list[TextChunk]) -> dict[str, Any]:
        choices = [
            self._format.choice(number, chunk) | self.citations(number) for number, chunk in enumerate(completions)
        ]
        return self._object(self._format.kind, choices) | {"usage": self.usage} | self.citations(0)

    def chunk(self, number: int, chunk: TextChunk) -> bytes:
        choice = self._format.chunk(number, chunk, number not in self._begun)
        self._begun.add(number)
        citations = self.citations(number) if chunk.finish else {}
        return self._event([choice], self.usage if self.generation.continuous_usage else None, **citations)

    def end(self, error: DCNRError | None) -> bytes:
        last = self._event([], self.usage) if self.generation.include_usage else b""
        return (last if error is None else event(described(error)[1])) + b"data: [DONE]\n\n"

    def _object(self, kind: str, choices: list[dict[str, Any]]) -> dict[str, Any]:
        once = dict(self.generation.about_prompt) if self._first else {}
        if self._first and self.generation.stream:
            once |= open_webui_event(self.generation)
        self._first = False
        return {**self._head, "object": kind, "choices": choices, **self.origin, **once}

    def _event(self, choices: list[dict[str, Any]], usage: dict[str, Any] | None, **members: Any) -> bytes:
        asked = {"usage": usage} if self.generation.include_usage else {}
        return event(self._object(self._format.chunk_kind, choices) | asked | members)


def _json(value: Mapping[str, Any]) -> bytes:
    """Encodes JSON in ASCII, which also holds the lone surrogates that a response may echo from its request."""
    return json.dumps(value, separators=(",", ":")).encode()


def event(value: Mapping[str, Any]) -> bytes:
    """Encodes a server-sent event in ASCII: clients split lines at U+2028 and other characters that JSON allows in strings."""
    return b"data: " + _json(value) + b"\n\n"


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
