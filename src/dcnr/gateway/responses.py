"""The text of answers: made of tokens, cut at stop texts, and several at a time."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from dataclasses import dataclass

from dcnr.gateway.ports import Model
from dcnr.inference.detokenizer import Detokenizer
from dcnr.protocol.inference import LENGTH, STOP, Sampling, TokenLogprobs


@dataclass(frozen=True, slots=True, kw_only=True)
class CompletionParams:
    prompt: tuple[int, ...]
    max_tokens: int
    sampling: Sampling
    seed: int | None
    """``None`` = a new one is drawn."""
    stop: tuple[str, ...] = ()
    logprobs: int = -1
    """-1 = none, else of each token and of so many most probable ones."""
    prompt_logprobs: bool = False
    begins: bool = False
    """As in :class:`~dcnr.inference.detokenizer.Detokenizer`, as are the next three."""
    min_tokens: int = 0
    include_stop: bool = False
    skip_special: bool = True
    ignore_eos: bool = False
    """The model's own end tokens do not end the completion."""
    stop_tokens: tuple[int, ...] = ()
    """Further tokens that end it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ScoredToken:
    """A token of an answer."""

    start: int
    """Characters of the answer before it."""
    logprobs: TokenLogprobs


@dataclass(frozen=True, slots=True, kw_only=True)
class TextChunk:
    """The next part of an answer. An empty one is a sign of life."""

    text: str = ""
    scored: tuple[ScoredToken, ...] = ()
    """Its tokens, if their logprobs were asked for."""
    prompt_logprobs: tuple[TokenLogprobs, ...] = ()
    finish: str = ""
    """As in :class:`~dcnr.protocol.inference.Answered`."""
    tokens: int = 0
    """Number of new ones, also of those whose text is held back."""
    cached: int = 0
    fingerprint: str = ""
    untrusted: frozenset[str] = frozenset()
    """PNodes that have written it, and that no operator of their community certifies."""

    @property
    def visible(self) -> bool:
        return bool(self.text or self.scored or self.prompt_logprobs or self.finish)

    def merged(self, other: TextChunk) -> TextChunk:
        """Both as one."""
        return TextChunk(
            text=self.text + other.text,
            scored=self.scored + other.scored,
            prompt_logprobs=self.prompt_logprobs + other.prompt_logprobs,
            finish=other.finish,
            tokens=self.tokens + other.tokens,
            cached=self.cached + other.cached,
            fingerprint=other.fingerprint or self.fingerprint,
            untrusted=self.untrusted | other.untrusted,
        )


async def complete(model: Model, params: CompletionParams) -> AsyncGenerator[TextChunk]:
    """Ask for one completion, and decode it while it arrives."""
    if params.max_tokens == 0 and not params.prompt_logprobs:
        yield TextChunk(finish=LENGTH)
        return
    stop_tokens = tuple(dict.fromkeys((*(() if params.ignore_eos else model.ends), *params.stop_tokens)))
    text = Detokenizer(
        model.tokenizer,
        stop_tokens,
        begins=params.begins,
        stop=params.stop,
        min_tokens=params.min_tokens,
        include_stop=params.include_stop,
        skip_special=params.skip_special,
    )
    chunks = model.answer(
        params.prompt,
        max_tokens=params.max_tokens,
        sampling=params.sampling,
        seed=params.seed,
        stop=stop_tokens,
        logprobs=params.logprobs,
        prompt_logprobs=params.prompt_logprobs,
        min_tokens=params.min_tokens,
    )
    held: list[ScoredToken] = []  # Logprobs are sent with the text of their tokens.
    sent = 0
    async with aclosing(chunks):
        async for chunk in chunks:
            certain, count = "", 0
            for count, token in enumerate(chunk.tokens, 1):
                if chunk.logprobs:
                    held.append(ScoredToken(start=text.decoded, logprobs=chunk.logprobs[count - 1]))
                certain += text.push(token)
                if text.stopped:
                    break
            if chunk.finish:
                certain += text.finish()
            sent += len(certain)
            scored = tuple(each for each in held if each.start < sent or (chunk.finish and not text.stopped))
            del held[: len(scored)]
            yield TextChunk(
                text=certain,
                scored=scored,
                prompt_logprobs=chunk.prompt_logprobs,
                finish=STOP if text.stopped else chunk.finish,
                tokens=count,
                cached=chunk.cached,
                fingerprint=chunk.fingerprint,
                untrusted=frozenset({chunk.stranger} - {""}),
            )
            if text.stopped:
                return


async def interleave(
    streams: Sequence[AsyncGenerator[TextChunk]], silence_s: float
) -> AsyncGenerator[tuple[int, TextChunk]]:
    """The parts of all answers with their numbers, as they come. After a silence of ``silence_s``, an empty one.

    If one answer fails, the others end, too.
    """
    pending = {asyncio.ensure_future(anext(each, None)): number for number, each in enumerate(streams)}
    try:
        while pending:
            done, _ = await asyncio.wait(pending, timeout=silence_s, return_when=asyncio.FIRST_COMPLETED)
            if not done:
                yield 0, TextChunk()
            for future in sorted(done, key=pending.__getitem__):
                part = future.result()
                number = pending.pop(future)
                if part is not None:
                    pending[asyncio.ensure_future(anext(streams[number], None))] = number
                    yield number, part
    finally:
        for future in pending:
            future.cancel()
        await asyncio.gather(*pending, return_exceptions=True)
        for each in streams:
            await each.aclose()
