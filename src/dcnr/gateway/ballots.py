"""The endpoints of a blind vote: generates a pair of answers, remembers which is the candidate's, and casts the ballot.

Only the texts of the answers depend on which is whose. The seeds and the order are secret, both models use the same sampling
settings, no shared prefix cache and no speculative decoding, and both decode until each has as many tokens as the longer answer,
before either is shown. Reasoning is never shown: it is no part of an answer, and its presence or style would tell which model is which. Quotes and
corrections would replace both answers, so ballots compare the models' own words.

Only trusted PNodes get a ballot.
"""

from __future__ import annotations

import asyncio
import json
import math
import secrets
from collections import defaultdict
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing
from dataclasses import replace
from itertools import zip_longest
from typing import Any

from starlette.requests import Request
from starlette.responses import Response

from dcnr.community.people.directory import OWNER
from dcnr.community.people.examples import question_sha256, read_excerpts
from dcnr.community.people.votes import SIDES, TIE
from dcnr.community.trust.readers import TRUSTED_DATA
from dcnr.compute.completions.fields import Fields
from dcnr.compute.completions.messages import read_chat_input
from dcnr.compute.completions.ports import Prompt
from dcnr.compute.completions.reasoning import reasoning_after
from dcnr.compute.completions.request import CompletionParams
from dcnr.compute.completions.text_stream import TextChunk, interleave
from dcnr.compute.inference.chat.output import OutputFormat, OutputParser
from dcnr.compute.inference.detokenizer import Detokenizer
from dcnr.compute.inference.validation import fitting_tokens
from dcnr.documents.content.quotation import read_quotation
from dcnr.documents.grounding.citations import Citer
from dcnr.documents.language.detection import asked_language
from dcnr.errors import DCNRError, Refused, UnknownName, UsageError
from dcnr.gateway.answers.library import Library
from dcnr.gateway.answers.ports import TextModel
from dcnr.gateway.answers.prompts import Conversation, answer_prompts, current_date
from dcnr.gateway.answers.quotes.quote import Quote, quotes_in
from dcnr.gateway.answers.quotes.reply import Reply
from dcnr.gateway.answers.search.index import Source, numbered
from dcnr.gateway.contributions import JSON, NUMBER_MOST, key_of, people_of, route
from dcnr.gateway.errors import described
from dcnr.gateway.generation import gateway_of
from dcnr.gateway.personal_keys import Caller
from dcnr.gateway.queue_places import Waiter
from dcnr.gateway.routes import MEMBERS, Route
from dcnr.gateway.writing import EventStream, event
from dcnr.protocol import messages as m

SAMPLING = m.Sampling(temperature=0.7, top_p=0.95)
"""The sampling settings of both answers. With greedy decoding, a voter could get one of them again by asking ``current``."""
_PAIRS_KEPT = 8
"""Pairs of answers on which a person can still cast a ballot, or repeat one whose reply was lost."""
_BALLOT_REASONING_TOKENS = 2048
"""Further tokens for the hidden reasoning before an answer in a ballot. A voter waits for them, some minutes at
most."""


class _AnswerText:
    """Detokenizes an answer of up to ``most`` tokens, without its reasoning."""

    def __init__(self, model: TextModel, prompt: Prompt, most: int) -> None:
        output = OutputFormat(reasoning=reasoning_after(model, prompt))
        self._text = Detokenizer(model.tokenizer, model.ends, begins=True, stop=prompt.stop, markers=output.markers)
        self._parser, self._ends, self._most = OutputParser(output), model.ends, most
        self._answered = self.decoded = 0
        self.length = math.inf
        """Number of tokens with which the answer has ended; infinite before that."""

    def push(self, token: int) -> TextChunk:
        self.decoded += 1
        if self.decoded > self.length:
            return TextChunk(tokens=1)
        piece = self._parser.push(self._text.push(token)).content
        if self._answered or piece:  # The tokens of the reasoning before the answer do not count.
            self._answered += 1
        stopped = self._text.stopped or token in self._ends
        if stopped or self._answered >= self._most:
            return TextChunk(text=piece + self.finish(), tokens=1, finish="stop" if stopped else "length")
        return TextChunk(text=piece, tokens=1)

    def finish(self) -> str:
        self.length = self.decoded
        return self._parser.push(self._text.finish(), last=True).content


async def _decode(model: TextModel, prompt: Prompt, shared: CompletionParams, most: int) -> AsyncGenerator[TextChunk]:
    """Yields an answer token by token. After its end, the model goes on decoding up to ``shared.max_tokens``, and chunks have no text."""
    seed, salt = secrets.randbits(63), secrets.token_hex(16)
    chunks = model.stream(replace(shared, prompt=prompt.tokens, seed=seed, cache_salt=salt))
    text = _AnswerText(model, prompt, most)
    async with aclosing(chunks):
        async for chunk in chunks:
            if chunk.queue_place:
                yield TextChunk(queue_place=chunk.queue_place)
            for token in chunk.tokens:
                yield text.push(token)
    if text.decoded < text.length:
        yield TextChunk(text=text.finish(), finish="length")


async def answer_pair(
    models: Sequence[TextModel],
    prompts: Sequence[Prompt],
    most: int,
    reasoning_most: int = 0,
    waiter: Waiter | None = None,
) -> list[TextChunk]:
    """Generates one answer of each model, of up to ``most`` tokens. Models that reason get ``reasoning_most`` more. The time that it takes
    depends on the longer completion, but not on whose that is. ``waiter`` gets the queue place of the answer that is further back.

    If the models take turns in memory, the first one decodes all tokens, because the other's length is not known yet."""
    pairs = list(zip(models, prompts, strict=True))
    total = most + (reasoning_most if any(reasoning_after(*pair) for pair in pairs) else 0)
    max_tokens = min(fitting_tokens(prompt.tokens, total, model.context, "question") for model, prompt in pairs)
    answers, decoded = [TextChunk()] * len(pairs), [0] * len(pairs)
    sides = [Waiter() for _ in pairs]
    shared = CompletionParams(
        prompt=(),
        max_tokens=max_tokens,
        sampling=SAMPLING,
        seed=None,
        drafts=False,
        patient=waiter is not None and waiter.is_patient,
    )
    streams = [_decode(*pair, shared, most) for pair in pairs]
    async with aclosing(interleave(streams, None)) as chunks:
        async for number, chunk in chunks:
            if waiter:
                sides[number].note(chunk)
                waiter.reported = max(side.reported for side in sides)
            decoded[number] += chunk.tokens
            if not answers[number].finish:
                answers[number] = answers[number].merged(chunk)
            if all(answer.finish for answer in answers) and min(decoded) >= max(answer.tokens for answer in answers):
                break
    one_tokenizer = all(model.tokenizer is models[0].tokenizer for model in models)
    if not one_tokenizer and all(answer.finish == "length" and answer.text for answer in answers):
        # The lengths would tell the tokenizers apart.
        shortest = min(len(answer.text) for answer in answers)
        return [replace(answer, text=answer.text[:shortest]) for answer in answers]
    return answers


async def _held_out_sources(library: Library, prepared: m.BallotPrepared) -> tuple[Sequence[Source], str, list[Quote]]:
    """Returns the excerpts of a held-out example that still exist, its date, and its quotes. Without excerpts, it gets its
    whole passages."""
    context, known = json.loads(prepared.context or b"{}"), await library.passages(prepared.passages)
    references, sources = read_excerpts(context.get("excerpts", []), len(prepared.passages)), []
    for id, reference in zip_longest(prepared.passages, references):
        if (source := known.get(id)) is None:
            continue
        source = replace(source, date=reference.date).quoting(reference.spans) if reference else source.quoting()
        if source.spans:
            sources.append(source)
    quotation = read_quotation(context.get("quotation"), prepared.passages)
    return (
        sources,
        context["setting"]["today"] if "setting" in context else current_date(),
        list(quotes_in(quotation, sources)) if quotation else [],
    )


def _shown(answers: Sequence[TextChunk], quoted: Reply, passage_url: Callable[[str], str]) -> dict[str, Any]:
    """Returns the JSON of both sides' answers with their citations, and of the quotes against which a voter can check them."""
    excerpts, shown = [source.excerpt for source in quoted.sources], dict[str, Any]()
    for side, answer in zip(SIDES, answers, strict=True):
        citer, text = Citer(excerpts, quoted.language), answer.text.strip()
        if excerpts:
            text = citer.push(text) + citer.finish()
        shown[side] = {"text": text, "cut": answer.finish == "length", "citations": citer.citations}
    return shown | {"quoted": quoted.markdown(passage_url)} if quoted.quotes else shown


def routes() -> list[Route]:
    pairs: dict[str, dict[str, m.CastBallot]] = {}
    """Each person's newest ballots by receipt, complete except for key and pick."""
    drawing: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
    """Lets each person generate one pair at a time. Replicas share their slots by cache salt, and each answer has its own."""

    def caller_of(request: Request) -> Caller:
        caller: Caller = request.state.caller or Caller(person=OWNER, key="")
        return caller

    async def tally(request: Request, fields: Fields) -> dict[str, Any]:
        message = m.GetTally(
            vote=fields.integer("vote", 0, 0, NUMBER_MOST),
            key=key_of(request),
            ballots=fields.get("ballots") is not None,
        )
        try:
            return _for(request, await people_of(request).calls.document(message))
        except UnknownName:
            return {"vote": 0}

    async def draw(request: Request, fields: Fields) -> Response:
        question = fields.text("question").strip()
        if not question and not fields.flag("held_out"):
            raise UsageError(
                'expected a question, or "held_out": true', argument="question", reason_code="empty_question"
            )
        message = m.PrepareBallot(key=key_of(request), question=question and question_sha256(question))
        prepared = await people_of(request).calls.expect(message, m.BallotPrepared)
        messages = [{"role": "user", "content": question}] if question else json.loads(prepared.prompt)
        return EventStream(events(request, asyncio.create_task(generate(request, prepared, messages))))

    async def generate(request: Request, prepared: m.BallotPrepared, messages: list[Any]) -> dict[str, Any]:
        gateway, caller = gateway_of(request), caller_of(request)
        models = [await request.app.state.gateway.network.model(id) for id in (prepared.candidate, prepared.current)]
        library = people_of(request).library
        if prepared.prompt:
            found, today, quotes = await _held_out_sources(library, prepared)
        else:
            today = current_date()
            findings = await library.find(messages, today)
            found = findings.sources
            quotes = [version.quote for version in findings.candidates[0].versions] if findings.candidates else []
        limits, waiter = gateway.limits, gateway.waiter
        models = [model.with_privacy(TRUSTED_DATA) for model in models]  # A host would know which answer is whose.
        # People judge the models as the chat page asks them, and as their corrections were trained.
        conversations = []
        for model in models:
            chat = await read_chat_input(Fields({"messages": messages}), model)
            conversations.append(Conversation(model=model, chat=chat, max_tokens=limits.ballot_tokens, today=today))
        grounded = await answer_prompts(conversations, library, found)
        prompts, sources = [prompt.rendered for prompt in grounded], grounded[0].sources
        # While a model loads, the pair takes no slot from those who chat. Models that take turns would be loaded twice for that.
        loading = [model for model in models if not model.serving.replicas]
        if loading and not any(model.serving.queued for model in loading):
            with gateway.places.leaving(waiter):
                gateway.places.enter(waiter, loading[0].serving.name)
                await answer_pair(models, prompts, 1, waiter=waiter)
        with gateway.places.leaving(waiter):
            gateway.places.enter(waiter, models[1].serving.name)
            async with drawing[caller.person], people_of(request).slot(caller, waiter, models[1], len(models)):
                answers = await answer_pair(models, prompts, limits.ballot_tokens, _BALLOT_REASONING_TOKENS, waiter)
        receipt, side, own = secrets.token_hex(16), secrets.choice(SIDES), pairs.setdefault(caller.person, {})
        own[receipt] = m.CastBallot(
            key="", vote=prepared.vote, receipt=receipt, question=prepared.question, pick="", candidate=side
        )
        if len(own) > _PAIRS_KEPT:
            del own[next(iter(own))]
        ordered = answers if side == SIDES[0] else answers[::-1]
        passages = {source.passage for source in sources}
        quotes = [quote for quote in quotes if all(source.passage in passages for source in quote.sources)]
        shown = _shown(ordered, Reply("", quotes, sources, asked_language(messages)), gateway.passage_url)
        return {"vote": prepared.vote, "receipt": receipt, "prompt": messages, "sources": numbered(sources), **shown}

    async def events(request: Request, generating: asyncio.Task[dict[str, Any]]) -> AsyncGenerator[bytes]:
        """Yields keepalives at a fixed rate, and then the pair."""
        sent = False
        try:
            while not (await asyncio.wait({generating}, timeout=gateway_of(request).limits.http_silence_s))[0]:
                sent = True
                yield b": waiting\n\n"
            yield event(generating.result())
        except DCNRError as error:
            if not sent:
                raise
            yield event(described(error)[1])
        finally:
            generating.cancel()
            await asyncio.wait({generating})

    async def cast(request: Request, fields: Fields) -> dict[str, Any]:
        if (pick := fields.text("pick")) not in (*SIDES, TIE):
            raise fields.wrong("pick", "a, b or tie")
        if (ballot := pairs.get(caller_of(request).person, {}).get(fields.text("receipt"))) is None:
            raise Refused(
                "this gateway does not know these answers any more, as after a restart: ask again",
                reason_code="pair_forgotten",
            )
        reply = await people_of(request).calls.document(replace(ballot, key=key_of(request), pick=pick))
        return reply | {"tally": _for(request, reply["tally"])}

    return [
        route("vote", tally, MEMBERS),
        route("vote/pair", draw, MEMBERS, post=JSON),
        route("vote/ballot", cast, MEMBERS, post=JSON),
    ]


def _for(request: Request, tally: dict[str, Any]) -> dict[str, Any]:
    """Returns a tally as the request's key may see it: a person learns of a release only when it is promoted."""
    return tally | {"candidate": ""} if key_of(request) and not tally["promoted"] else tally
