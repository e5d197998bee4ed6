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
class Question:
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
class Scored:
    """A token of an answer."""

    start: int
    """Characters of the answer before it."""
    logprobs: TokenLogprobs


@dataclass(frozen=True, slots=True, kw_only=True)
class Part:
    """The next part of an answer. An empty one is a sign of life."""

    text: str = ""
    scored: tuple[Scored, ...] = ()
    """Its tokens, if their logprobs were asked for."""
    prompt_logprobs: tuple[TokenLogprobs, ...] = ()
    finish: str = ""
    """As in :class:`~dcnr.protocol.inference.Answered`."""
    tokens: int = 0
    """Number of new ones, also of those whose text is held back."""
    cached: int = 0
    fingerprint: str = ""
    strangers: frozenset[str] = frozenset()
    """PNodes that have written it, and that no operator of their community certifies."""

    @property
    def visible(self) -> bool:
        return bool(self.text or self.scored or self.prompt_logprobs or self.finish)

    def then(self, other: Part) -> Part:
        """Both as one."""
        return Part(
            text=self.text + other.text,
            scored=self.scored + other.scored,
            prompt_logprobs=self.prompt_logprobs + other.prompt_logprobs,
            finish=other.finish,
            tokens=self.tokens + other.tokens,
            cached=self.cached + other.cached,
            fingerprint=other.fingerprint or self.fingerprint,
            strangers=self.strangers | other.strangers,
        )


async def answer(model: Model, question: Question) -> AsyncGenerator[Part]:
    """Ask for one completion, and decode it while it arrives."""
    if question.max_tokens == 0 and not question.prompt_logprobs:
        yield Part(finish=LENGTH)
        return
    stop_tokens = tuple(dict.fromkeys((*(() if question.ignore_eos else model.ends), *question.stop_tokens)))
    text = Detokenizer(
        model.tokenizer,
        stop_tokens,
        begins=question.begins,
        stop=question.stop,
        min_tokens=question.min_tokens,
        include_stop=question.include_stop,
        skip_special=question.skip_special,
    )
    pieces = model.answer(
        question.prompt,
        max_tokens=question.max_tokens,
        sampling=question.sampling,
        seed=question.seed,
        stop=stop_tokens,
        logprobs=question.logprobs,
        prompt_logprobs=question.prompt_logprobs,
        min_tokens=question.min_tokens,
    )
    held: list[Scored] = []  # Logprobs are sent with the text of their tokens.
    sent = 0
    async with aclosing(pieces):
        async for piece in pieces:
            certain, count = "", 0
            for count, token in enumerate(piece.tokens, 1):
                if piece.logprobs:
                    held.append(Scored(start=text.decoded, logprobs=piece.logprobs[count - 1]))
                certain += text.push(token)
                if text.stopped:
                    break
            if piece.finish:
                certain += text.finish()
            sent += len(certain)
            scored = tuple(one for one in held if one.start < sent or (piece.finish and not text.stopped))
            del held[: len(scored)]
            yield Part(
                text=certain,
                scored=scored,
                prompt_logprobs=piece.prompt_logprobs,
                finish=STOP if text.stopped else piece.finish,
                tokens=count,
                cached=piece.cached,
                fingerprint=piece.fingerprint,
                strangers=frozenset({piece.stranger} - {""}),
            )
            if text.stopped:
                return


async def together(answers: Sequence[AsyncGenerator[Part]], silence_s: float) -> AsyncGenerator[tuple[int, Part]]:
    """The parts of all answers with their numbers, as they come. After a silence of ``silence_s``, an empty one.

    If one answer fails, the others end, too.
    """
    following = {asyncio.ensure_future(anext(one, None)): number for number, one in enumerate(answers)}
    try:
        while following:
            done, _ = await asyncio.wait(following, timeout=silence_s, return_when=asyncio.FIRST_COMPLETED)
            if not done:
                yield 0, Part()
            for future in sorted(done, key=following.__getitem__):
                part = future.result()
                number = following.pop(future)
                if part is not None:
                    following[asyncio.ensure_future(anext(answers[number], None))] = number
                    yield number, part
    finally:
        for future in following:
            future.cancel()
        await asyncio.gather(*following, return_exceptions=True)
        for one in answers:
            await one.aclose()
