"""Streams completions as text: detokenizes them, applies stop strings, separates reasoning and tool calls, and interleaves several."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from dataclasses import dataclass, replace

from dcnr.compute.completions.ports import LanguageModel, Tokenizer
from dcnr.compute.completions.request import CompletionParams
from dcnr.compute.inference.chat.output import OutputParser, Parsed, ToolCall
from dcnr.compute.inference.detokenizer import Detokenizer, StopStrings, named_special
from dcnr.model.requests import LENGTH, STOP, TokenLogprobs


@dataclass(frozen=True, slots=True, kw_only=True)
class ScoredToken:
    """A token of a completion, with its logprobs."""

    start: int
    """Character offset of the token in the completion."""
    logprobs: TokenLogprobs


@dataclass(frozen=True, slots=True, kw_only=True)
class TextChunk:
    """The next detokenized text of a completion. An empty chunk is a keepalive."""

    text: str = ""
    reasoning: str = ""
    calls: tuple[ToolCall, ...] = ()
    """The completion's tool calls, in its last chunk."""
    scored: tuple[ScoredToken, ...] = ()
    """The tokens of the chunk's text, with their logprobs and offsets; empty unless logprobs were requested."""
    prompt_logprobs: tuple[TokenLogprobs, ...] = ()
    finish: str = ""
    """The finish reason, ``stop`` or ``length``; '' = more follows."""
    tokens: int = 0
    """Number of new tokens, including those whose text is held back."""
    token_ids: tuple[int, ...] = ()
    reasoning_tokens: int = 0
    cached: int = 0
    drafted: int = 0
    accepted: int = 0
    """Number of the ``drafted`` tokens of speculative decoding that were kept."""
    fingerprint: str = ""
    peer: str = ""
    """The PNode that has generated the newest tokens."""
    untrusted: frozenset[str] = frozenset()
    """The untrusted PNodes that generated the chunk."""
    queue_place: int = 0

    @property
    def visible(self) -> bool:
        return bool(self.text or self.reasoning or self.scored or self.prompt_logprobs or self.finish)

    def merged(self, other: TextChunk) -> TextChunk:
        """Concatenates this chunk and the next one."""
        return replace(
            self.counted(other),
            text=self.text + other.text,
            reasoning=self.reasoning + other.reasoning,
            token_ids=self.token_ids + other.token_ids,
            calls=self.calls + other.calls,
            scored=self.scored + other.scored,
            prompt_logprobs=self.prompt_logprobs + other.prompt_logprobs,
            finish=other.finish or self.finish,
        )

    def counted(self, other: TextChunk) -> TextChunk:
        """A chunk with the token counts and origins of both, and no content."""
        return TextChunk(
            tokens=self.tokens + other.tokens,
            reasoning_tokens=self.reasoning_tokens + other.reasoning_tokens,
            cached=self.cached + other.cached,
            fingerprint=other.fingerprint or self.fingerprint,
            peer=other.peer or self.peer,
            untrusted=self.untrusted | other.untrusted,
        )


class _CompletionText:
    """Turns the tokens of one completion into reasoning, content and tool calls, up to its first stop string.

    Stop strings are meant for the content. One that names a special token or a marker, such as ``</think>``, applies everywhere.
    """

    def __init__(self, tokenizer: Tokenizer, stop_tokens: Sequence[int], params: CompletionParams) -> None:
        markers = [marker for marker in params.output.markers if len(marker) > 1]
        names = (*named_special(tokenizer, params.stop).values(), *markers)
        everywhere = [text for text in params.stop if any(name in text for name in names)]
        self.detokenizer = Detokenizer(
            tokenizer,
            stop_tokens,
            begins=params.begins,
            stop=everywhere,
            min_tokens=params.min_tokens,
            include_stop=params.include_stop,
            skip_special=params.skip_special,
            markers=params.output.markers,
        )
        self.parser = OutputParser(params.output)
        others = [text for text in params.stop if text not in everywhere]
        self._stops = StopStrings(others, params.include_stop)
        # The parser holds back what follows a call. Whitespace there may lead to the next one.
        self._stops_after_call = StopStrings([text for text in others if text.strip()], params.include_stop)
        self._watches_calls, self._calls_stopped = bool(others), False
        self._tokens_left, self._content_stopped = params.min_tokens, False
        self.sent = 0
        """Number of decoded characters that are neither held back for a stop string nor cut off by one."""

    @property
    def stopped(self) -> bool:
        return self._content_stopped or self._calls_stopped or self.detokenizer.stopped

    def push(self, token: int) -> Parsed:
        self._tokens_left -= 1
        return self._parse(self.detokenizer.push(token), last=False)

    def finish(self) -> Parsed:
        """Ends the completion, and returns what was held back, with the tool calls."""
        return Parsed() if self._content_stopped else self._parse(self.detokenizer.finish(), last=True)

    def _parse(self, text: str, *, last: bool) -> Parsed:
        if self._calls_stopped:
            text = ""
        elif self._watches_calls and self.parser.calling:
            active = self._tokens_left < 0 and self.parser.after_call
            text, self._calls_stopped = self._stops_after_call.push(text, active)
            text += self._stops_after_call.held if last else ""
        parsed = self.parser.push(text, last=last)
        content, self._content_stopped = self._stops.push(parsed.content, active=self._tokens_left < 0)
        content += self._stops.held if last else ""
        self.sent += len(text) - len(parsed.content) + len(content)
        return parsed._replace(content=content)


async def complete(model: LanguageModel, params: CompletionParams) -> AsyncGenerator[TextChunk]:
    """Requests one completion, and detokenizes it while it arrives."""
    if params.is_empty:
        yield TextChunk(finish=LENGTH)
        return
    stop_tokens = tuple(dict.fromkeys((*(() if params.ignore_eos else model.ends), *params.stop_tokens)))
    text = _CompletionText(model.tokenizer, stop_tokens, params)
    chunks = model.stream(replace(params, stop_tokens=stop_tokens))
    held: list[ScoredToken] = []  # Logprobs are sent with the text of their tokens.
    async with aclosing(chunks):
        async for chunk in chunks:
            parts, count, reasoning_tokens = list[Parsed](), 0, 0
            for count, token in enumerate(chunk.tokens, 1):
                if chunk.logprobs:
                    held.append(ScoredToken(start=text.detokenizer.decoded, logprobs=chunk.logprobs[count - 1]))
                was_reasoning = text.parser.reasoning
                parts.append(text.push(token))
                reasoning_tokens += was_reasoning or text.parser.reasoning
                if text.stopped:
                    break
            if chunk.finish or text.stopped:
                parts.append(text.finish())
            is_last = chunk.finish and not text.stopped
            scored = tuple(token for token in held if is_last or token.start < text.sent)
            del held[: len(scored)]
            yield TextChunk(
                text="".join(part.content for part in parts),
                reasoning="".join(part.reasoning for part in parts if params.include_reasoning),
                calls=parts[-1].calls if parts else (),
                scored=scored,
                prompt_logprobs=chunk.prompt_logprobs,
                finish=STOP if text.stopped else chunk.finish,
                tokens=count,
                token_ids=chunk.tokens[:count],
                reasoning_tokens=reasoning_tokens,
                cached=chunk.cached,
                drafted=chunk.newly_drafted,
                accepted=chunk.newly_accepted,
                fingerprint=chunk.fingerprint,
                peer=chunk.peer,
                untrusted=frozenset((chunk.untrusted_peer, *chunk.later_stages) if chunk.untrusted_peer else ()),
                queue_place=chunk.queue_place,
            )
            if text.stopped:
                return


async def interleave(
    streams: Sequence[AsyncGenerator[TextChunk]], silence_s: float | None, window: int | None = None
) -> AsyncGenerator[tuple[int, TextChunk]]:
    """Yields the chunks of all streams with their indexes, and a keepalive after ``silence_s``. If one stream fails, all are closed.
    ``window``: the most streams that are open at once; ``None`` = all."""
    unstarted = deque(range(len(streams)))
    pending: dict[asyncio.Future[TextChunk | None], int] = {}

    def advance(number: int) -> None:
        pending[asyncio.ensure_future(anext(streams[number], None))] = number

    try:
        while pending or unstarted:
            while unstarted and (window is None or len(pending) < window):
                advance(unstarted.popleft())
            done, _ = await asyncio.wait(pending, timeout=silence_s, return_when=asyncio.FIRST_COMPLETED)
            if not done:
                yield 0, TextChunk()
            for future in sorted(done, key=pending.__getitem__):
                chunk = future.result()
                number = pending.pop(future)
                if chunk is not None:
                    advance(number)
                    yield number, chunk
    finally:
        for future in pending:
            future.cancel()
        await asyncio.gather(*pending, return_exceptions=True)
        for stream in streams:
            await stream.aclose()
