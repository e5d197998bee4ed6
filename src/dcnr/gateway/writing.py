"""Writes the completions of a request as JSON or as server-sent events."""

from __future__ import annotations

import json
import secrets
import time
from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import aclosing
from dataclasses import dataclass
from typing import Any

from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from dcnr.compute.completions.fields import Fields
from dcnr.compute.completions.text_stream import TextChunk
from dcnr.documents.grounding.citations import Citer
from dcnr.errors import DCNRError
from dcnr.gateway.annotations import open_webui_event
from dcnr.gateway.answers.cited_text import correction_citations
from dcnr.gateway.errors import described
from dcnr.gateway.generation import Gateway, GenerationRequest


class ResponseWriter(ABC):
    """The JSON format of an endpoint, and the token counts of one response so far."""

    generation: GenerationRequest
    """The request whose completions are written. It is set before their first chunk, when its outcome is decided."""

    def __init__(self, gateway: Gateway, fields: Fields, id_prefix: str) -> None:
        self.gateway, self.is_streamed = gateway, fields.flag("stream")
        self.include_usage = fields.fields("stream_options").flag("include_usage")
        """Whether a stream ends with a ``usage`` event. A response that is not streamed always has ``usage``."""
        self.continuous_usage = fields.fields("stream_options").flag("continuous_usage_stats")
        """Whether every streamed chunk carries the token counts so far (``usage``). It has no effect without ``include_usage``."""
        self.id = f"{id_prefix}{secrets.token_hex(12)}"
        self.citers: dict[int, Citer] = {}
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

    def count(self, chunk: TextChunk) -> None:
        self.total = self.total.counted(chunk)

    def citations(self, number: int) -> dict[str, Any]:
        """The members with the citations and the quotation of a finished completion, if the request searches."""
        if (outcome := self.generation.outcome) is None:
            return {}
        if outcome.reply is None:
            return {"citations": self.citers[number].citations if number in self.citers else []}
        quotation = outcome.reply.quotation
        citations = correction_citations(outcome.reply) if outcome.correction else outcome.reply.citations
        return {"citations": citations} | ({"quotation": quotation.to_json()} if quotation else {})

    @property
    def prompt_tokens(self) -> int:
        return sum(map(len, self.generation.prompts))

    @property
    def origin(self) -> dict[str, Any]:
        """The members of a response that say which weights and untrusted PNodes have generated it."""
        untrusted = {"uncertified": sorted(self.total.untrusted)} if self.total.untrusted else {}
        return {"system_fingerprint": self.total.fingerprint or None, **untrusted}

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

    def __init__(self, gateway: Gateway, fields: Fields, choice_format: ChoiceFormat) -> None:
        super().__init__(gateway, fields, f"{choice_format.prefix}-")
        self._format, self._begun = choice_format, set[int]()
        self._first = True
        """Whether nothing was written yet. A stream has the members about the prompt, such as its sources, only in its first chunk."""
        self._head = {"id": self.id, "created": int(time.time()), "model": gateway.model_name(fields)}

    def whole(self, completions: list[TextChunk]) -> dict[str, Any]:
        choices = [
            self._format.choice(number, chunk) | self.citations(number) for number, chunk in enumerate(completions)
        ]
        return self._object(self._format.kind, choices) | {"usage": self.usage} | self.citations(0)

    def chunk(self, number: int, chunk: TextChunk) -> bytes:
        choice = self._format.chunk(number, chunk, number not in self._begun)
        self._begun.add(number)
        citations = self.citations(number) if chunk.finish else {}
        return self._event([choice], self.usage if self.continuous_usage else None, **citations)

    def end(self, error: DCNRError | None) -> bytes:
        last = b""
        if error is not None:
            last = event(described(error)[1])
        elif self.include_usage:
            last = self._event([], self.usage)
        return last + b"data: [DONE]\n\n"

    def _object(self, kind: str, choices: list[dict[str, Any]]) -> dict[str, Any]:
        once = dict(self.generation.about_prompt) if self._first else {}
        if self._first and self.is_streamed:
            once |= open_webui_event(self.gateway, self.generation)
        self._first = False
        return {**self._head, "object": kind, "choices": choices, **self.origin, **once}

    def _event(self, choices: list[dict[str, Any]], usage: dict[str, Any] | None, **members: Any) -> bytes:
        asked = {"usage": usage} if self.include_usage else {}
        return event(self._object(self._format.chunk_kind, choices) | asked | members)


def ascii_json(value: Mapping[str, Any]) -> bytes:
    """Encodes JSON in ASCII, which also holds the lone surrogates that a response may echo from its request."""
    return json.dumps(value, separators=(",", ":")).encode()


def event(value: Mapping[str, Any]) -> bytes:
    """Encodes a server-sent event in ASCII: clients split lines at U+2028 and other characters that JSON allows in strings."""
    return b"data: " + ascii_json(value) + b"\n\n"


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
