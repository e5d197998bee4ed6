"""Generates the completions of a parsed request, and passes them to its endpoint's writer."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import AsyncGenerator
from contextlib import aclosing

from starlette.responses import Response

from dcnr.compute.completions.text_stream import TextChunk, interleave
from dcnr.documents.grounding.citations import Citer
from dcnr.errors import DCNRError
from dcnr.gateway.answers.cited_text import cited
from dcnr.gateway.generation import GenerationRequest
from dcnr.gateway.pending_answer import PendingAnswer
from dcnr.gateway.writing import EventStream, ResponseWriter, ascii_json


async def respond(request: GenerationRequest | PendingAnswer, writer: ResponseWriter) -> Response:
    """Generates all completions of a request, as JSON or as server-sent events. Raises the errors of :meth:`TextModel.stream`."""
    if writer.is_streamed:
        return EventStream(_events(request, writer))
    merged = defaultdict[int, TextChunk](TextChunk)
    async with aclosing(_chunks(request, writer)) as chunks:
        async for number, chunk in chunks:
            merged[number] = merged[number].merged(chunk)
    completions = [merged[number] for number in range(len(writer.generation.completions))]
    return Response(ascii_json(writer.whole(completions)), media_type="application/json")


async def _events(request: GenerationRequest | PendingAnswer, writer: ResponseWriter) -> AsyncGenerator[bytes]:
    """Yields server-sent events. The first comes with the first token or keepalive, so an earlier error gets its own HTTP status."""
    sent, sent_at, failure = False, time.monotonic(), None
    try:
        async with aclosing(_chunks(request, writer)) as chunks:
            async for number, chunk in chunks:
                # Tokens are not visible while a tool call is collected.
                is_silent = time.monotonic() - sent_at > writer.gateway.limits.http_silence_s
                if chunk.visible or not chunk.tokens or is_silent:
                    sent, sent_at = True, time.monotonic()
                    yield writer.chunk(number, chunk) if chunk.visible else b": waiting\n\n"
    except DCNRError as error:
        if not sent:
            raise
        failure = error
    yield writer.end(failure)


async def _chunks(
    request: GenerationRequest | PendingAnswer, writer: ResponseWriter
) -> AsyncGenerator[tuple[int, TextChunk]]:
    """Yields keepalives and the chunks of all completions with their indexes. At the end, the request leaves the queue."""
    gateway = writer.gateway
    with gateway.places.leaving(gateway.waiter):
        if isinstance(request, PendingAnswer):
            async with aclosing(request.run_plan()) as keepalives:
                async for keepalive in keepalives:
                    yield 0, keepalive
            writer.count(request.origins)
            writer.generation = request.generation
            if request.text:
                for number in range(len(request.generation.completions)):
                    yield number, TextChunk(text=request.text.text)
                    yield number, TextChunk(finish=request.text.finish)
                return
            request = request.generation
        writer.generation = request
        metrics = gateway.metrics
        metrics.prompt_tokens.inc(writer.prompt_tokens)
        async with aclosing(interleave(_streams(request, writer), gateway.limits.http_silence_s)) as chunks:
            async for number, chunk in chunks:
                if chunk.tokens and not writer.total.tokens:
                    metrics.first_token_s.observe(time.monotonic() - gateway.waiter.entered_at)
                gateway.waiter.note(chunk)
                writer.count(chunk)
                metrics.completion_tokens.inc(chunk.tokens)
                metrics.cached_tokens.inc(chunk.cached)
                metrics.drafted_tokens.inc(max(chunk.drafted, 0))
                metrics.accepted_tokens.inc(max(chunk.accepted, 0))
                yield number, chunk


def _streams(request: GenerationRequest, writer: ResponseWriter) -> list[AsyncGenerator[TextChunk]]:
    """Returns the model's text for each completion, with citations if it is an answer from excerpts."""
    gateway, streams = writer.gateway, []
    if gateway.open_request:
        gateway.open_request.cover(completions=len(request.completions))
    for number, params in enumerate(request.completions):
        if gateway.people and gateway.caller:
            gateway.people.check_blind(params)
        stream = gateway.complete(request.model, params)
        if (outcome := request.outcome) and outcome.has_citations:
            writer.citers[number] = Citer([source.excerpt for source in outcome.sources], outcome.language)
            stream = cited(stream, writer.citers[number])
        streams.append(stream)
    return streams
