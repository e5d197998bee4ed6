"""Parses a request with a conversation. If it searches, decides how it is answered: by a correction, from excerpts, or not at all."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import Any

from dcnr.answers.corrections.lookup import Correction
from dcnr.answers.excerpts.findings import Findings
from dcnr.answers.gate.calibration import Threshold
from dcnr.answers.gate.question import gate_question
from dcnr.answers.library import Library
from dcnr.answers.ports import TextModel
from dcnr.answers.search.index import Source
from dcnr.answers.truncation import prompt_room, truncated
from dcnr.completions.fields import Fields
from dcnr.completions.messages import ChatInput, read_chat_input
from dcnr.completions.parameters import read_completions, read_length
from dcnr.completions.reasoning import reasoning_after
from dcnr.completions.structured import read_structure
from dcnr.documents.content.excerpts import Excerpt
from dcnr.documents.content.passages import Passage
from dcnr.documents.grounding.own_words import without_citations
from dcnr.documents.grounding.prompt import with_excerpts, with_setting
from dcnr.documents.language.detection import asked_language, reply
from dcnr.documents.language.sentences import sentences
from dcnr.gateway.generation import Gate, Gateway, GenerationRequest, read_generation
from dcnr.gateway.passages import (
    SOURCES_TEMPERATURE,
    allowed_model,
    current_date,
    fitting_setting,
    numbered,
    prompt_with_sources,
    reserved_tokens,
)
from dcnr.gateway.personal_models import People
from dcnr.inference.sampling_defaults import own_sampling

_CORRECTION_MARGIN = 1.0
"""Added to the gate's threshold for a correction, which is served in the community's name."""


@dataclass(slots=True)
class _ChatRequest:
    """A request whose conversation is being prepared for the model."""

    gateway: Gateway
    fields: Fields
    model: TextModel
    name: str
    """The field with the conversation."""
    response_format: Fields
    logprobs: int
    chat: ChatInput
    today: str = field(default_factory=current_date)
    about: dict[str, Any] = field(default_factory=dict)
    """The members of the response that report the changes to the conversation."""

    @property
    def room(self) -> int:
        limits = self.gateway.limits
        return prompt_room(self.model, read_length(self.fields, limits.default_max_tokens, limits))

    @property
    def plain(self) -> bool:
        """Whether the reply is prose for a user's message. All other replies must be exactly what the model has generated."""
        structured = self.fields.get("tools") or self.response_format.get("type") not in (None, "text")
        replies = self.chat.variables["add_generation_prompt"] and self.chat.messages[-1]["role"] == "user"
        return bool(replies) and not structured and self.logprobs < 0

    async def add_setting(self, library: Library) -> None:
        if setting := await fitting_setting(self.model, library, self.today):
            self.chat = replace(self.chat, messages=with_setting(self.chat.messages, setting))
            self.about["setting"] = asdict(setting)

    async def truncate(self, reserved: int = 0) -> None:
        if self.fields.get("truncation") == "auto":
            kept = await truncated(self.model, self.chat.messages, self.chat.variables, self.room - reserved)
            self.about["omitted_messages"] = len(self.chat.messages) - len(kept)
            self.chat = replace(self.chat, messages=kept)

    async def generation(self, sources: Sequence[Source] = ()) -> GenerationRequest:
        """The model's answer, with as many of ``sources`` as it has room for."""
        gateway, fields, model = self.gateway, self.fields, self.model
        prompt, given = await prompt_with_sources(model, self.chat, sources, self.room, self.today)
        if given:
            temperature = min(own_sampling(model.generation).temperature, SOURCES_TEMPERATURE)
            fields = fields.with_defaults(temperature=temperature)
        structure = await read_structure(
            fields, self.response_format, model, gateway.limits, reasoning_after(model, prompt), prompt.thinking
        )
        completions = await read_completions(
            fields,
            model,
            [prompt.tokens],
            structure,
            gateway.grammars,
            gateway.limits,
            name=self.name,
            max_tokens=None,
            chat=prompt,
            logprobs=self.logprobs,
        )
        generation = read_generation(gateway, fields, model, [prompt.tokens], structure, completions)
        generation = generation.reporting(**self.about)
        if not fields.flag("search_documents"):
            return generation
        generation = replace(generation, citable=[source.excerpt for source in given if self.plain])
        generation = replace(generation, language=asked_language(self.chat.messages))
        return generation.reporting(sources=numbered(given), answer_type="documents" if given else "general")


async def read_chat(
    gateway: Gateway, fields: Fields, model: TextModel, name: str, response_format: Fields, *, logprobs: int
) -> GenerationRequest:
    """Parses a request with a conversation in its field ``name``, for chat completions and the Responses API alike."""
    if fields.flag("echo"):
        raise fields.refused("echo", "only /v1/completions supports it")
    chat = await read_chat_input(fields, model, gateway.limits, name, any_length=fields.get("truncation") == "auto")
    request = _ChatRequest(gateway, fields, model, name, response_format, logprobs, chat)
    if gateway.people and fields.flag("search_documents") and chat.messages:
        return await _searched(request, gateway.people)
    if gateway.people and fields.flag("community_prompt"):
        await gateway.people.library.refresh()
        await request.add_setting(gateway.people.library)
    await request.truncate()
    return await request.generation()


async def _searched(request: _ChatRequest, people: People) -> GenerationRequest:
    """The answer to a request that searches the documents."""
    library, messages = people.library, request.chat.messages
    guesses, corrects = request.fields.flag("guess"), request.fields.flag("corrections", True)
    found = await library.find(messages, request.today)
    indexed = not (library.indexing or library.problem or (library.encoding and library.notice))
    request.model = allowed_model(request.model, library, found.sources)
    # Some templates write this switch at the beginning, where it would end the prefix that is shared with the gate.
    request.chat = replace(request.chat, variables={"enable_thinking": False, **request.chat.variables})
    await request.add_setting(library)
    await request.truncate(await reserved_tokens(request.model, found.sources, request.today) if library.count else 0)
    answer = replace(await request.generation(found.sources), quotes=found.asks_for_list)
    correction = None
    if corrects and request.plain and not guesses:
        correction = await people.corrections.find(messages, found.sources)
    # Asking starts the calibration, so even a greeting prepares the gate.
    needs_gate = library.count or (correction and correction.is_doubtful)
    threshold = people.calibrations.threshold(request.model) if needs_gate else None
    if guesses:
        return answer.reporting(answer_type="guess")
    if correction and not correction.is_doubtful:
        return _corrected(answer, correction)
    gated = answer
    if correction and correction.fallback:
        gated = _corrected(answer, correction.fallback)
    elif request.plain and found.gated and library.count:
        unanswered = await _unanswered(request, answer, found, indexed=indexed)
        gated = await _gated(request, answer, answer.citable, threshold, unanswered) if answer.citable else unanswered
    if correction and threshold and not threshold.is_simple:
        text = f"{correction.question}\n{without_citations(correction.answer)}"
        stored = Excerpt(Passage(title="", text=text), tuple(sentences(text)))
        stricter = replace(threshold, score=threshold.score + _CORRECTION_MARGIN)
        served = await _gated(request, _corrected(answer, correction), [stored], stricter, gated)
        if served.gate:
            return replace(served, gate=replace(served.gate, is_required=True))
    return gated


def _corrected(answer: GenerationRequest, correction: Correction) -> GenerationRequest:
    whole = [source.quoting().excerpt for source in correction.sources]
    return answer.replaced_by(correction.answer, whole, correction.quotation).reporting(
        answer_type="correction",
        sources=numbered(correction.sources),
        correction={"id": correction.id, "question": correction.question, "date": correction.date},
    )


async def _gated(
    request: _ChatRequest,
    answer: GenerationRequest,
    excerpts: Sequence[Excerpt],
    threshold: Threshold | None,
    otherwise: GenerationRequest,
) -> GenerationRequest:
    """Returns ``answer`` behind the question whether ``excerpts`` have it; without a gate if the model cannot be asked that."""
    if threshold is None:
        return answer
    asking = with_excerpts(request.chat.messages, excerpts, request.today, threshold.question)
    question = await gate_question(request.model, replace(request.chat, messages=asking))
    return replace(answer, gate=Gate(question, threshold.score, otherwise)) if question else answer


async def _unanswered(
    request: _ChatRequest, answer: GenerationRequest, found: Findings, *, indexed: bool
) -> GenerationRequest:
    """What takes the place of ``answer`` if no excerpt answers the question. ``indexed``: the search index was complete."""
    if found.general:
        return await request.generation()
    if not indexed or len(answer.citable or ()) < len(found.sources):  # The documents may still have the answer.
        return answer.reporting(answer_type="guess")
    return answer.replaced_by(reply("declined", answer.language)).reporting(answer_type="declined")
