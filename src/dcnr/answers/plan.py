"""Decides how a question to a community's documents is answered: by a correction, from excerpts, or not at all."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Protocol

from dcnr.answers.corrections.lookup import Correction, Corrections
from dcnr.answers.gate.calibration import Calibrations, Threshold
from dcnr.answers.gate.question import gate_question
from dcnr.answers.library import Library
from dcnr.answers.outcome import AnswerType, Outcome
from dcnr.answers.ports import TextModel
from dcnr.answers.prompts import ChatPrompt, Conversation, allowed_model, answer_prompts, for_documents
from dcnr.completions.request import CompletionParams
from dcnr.documents.content.excerpts import Excerpt
from dcnr.documents.content.passages import Passage
from dcnr.documents.grounding.own_words import without_citations
from dcnr.documents.grounding.prompt import with_excerpts
from dcnr.documents.language.sentences import sentences

_CORRECTION_MARGIN = 1.0
"""Added to the gate's threshold for a correction, which is served in the community's name."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AnswerRequest:
    """A conversation whose last question is to be answered from the documents."""

    conversation: Conversation
    is_plain: bool
    """Whether the reply is prose for a user's message. All other replies must be exactly what the model has generated."""
    guesses: bool
    """Whether the model answers in any case, without a correction or the gate."""
    allows_corrections: bool


class Asker(Protocol):
    """The side that has received a request, and sends its completions to the model."""

    async def prepare(self, prompt: ChatPrompt) -> None:
        """Parses the request's other settings for this prompt, so that an invalid one costs no gate. Raises :class:`~dcnr.errors.UsageError`."""
        ...

    async def ask_gate(self, model: TextModel, params: CompletionParams) -> int | None:
        """Returns the gate's token, once the request has had its turn; ``None`` = no replica supports the gate."""
        ...


@dataclass(frozen=True, slots=True)
class Planner:
    """A gateway's means to decide outcomes."""

    library: Library
    corrections: Corrections
    calibrations: Calibrations

    async def decide(self, request: AnswerRequest, asker: Asker) -> Outcome:
        """Searches, looks for a correction, and asks the gate. Raises the errors of the search, of ``asker`` and of the model."""
        library, conversation = self.library, request.conversation

        # Search.
        findings = await library.find(conversation.chat.messages, conversation.today)
        has_documents, is_indexed = library.count > 0, library.is_complete
        model = allowed_model(conversation.model, library, findings.sources)
        [prompt] = await answer_prompts([replace(conversation, model=model)], library, findings.sources)
        await asker.prepare(prompt)
        answer_type = AnswerType.DOCUMENTS if prompt.sources else AnswerType.GENERAL
        answer = Outcome(answer_type, prompt, cites=request.is_plain, quotes=findings.asks_for_list)
        # Asking starts the calibration, so even a greeting prepares the gate.
        threshold = self.calibrations.threshold(model) if has_documents else None
        if request.guesses:
            return replace(answer, answer_type=AnswerType.GUESS)
        if not request.is_plain:
            return answer

        # Correction.
        if request.allows_corrections:
            correction = await self.corrections.find(conversation.chat.messages, findings.sources)
            if correction and correction.is_doubtful and not await self._confirms(asker, prompt, correction):
                correction = correction.fallback
            if correction:
                return Outcome(AnswerType.CORRECTION, prompt, correction=correction)

        # Gate. An answer passes if the model cannot be asked.
        if not (findings.needs_gate and has_documents):
            return answer
        if prompt.sources and await _passes_gate(asker, prompt.conversation, answer.citable, threshold, default=True):
            return answer
        if findings.may_be_general:
            return Outcome(AnswerType.GENERAL, await prompt.conversation.prompt())
        if not is_indexed or len(prompt.sources) < len(findings.sources):  # The documents may still have the answer.
            return replace(answer, answer_type=AnswerType.GUESS)
        return Outcome(AnswerType.DECLINED, prompt)

    async def _confirms(self, asker: Asker, prompt: ChatPrompt, correction: Correction) -> bool:
        """Whether the model says that the correction of a similar question answers this one. A simple gate cannot tell."""
        model = for_documents(prompt.conversation.model, self.library)
        threshold = self.calibrations.threshold(model)
        if threshold is None or threshold.is_simple:
            return False
        text = f"{correction.question}\n{without_citations(correction.answer)}"
        excerpt = Excerpt(Passage(title="", text=text), tuple(sentences(text)))
        stricter = replace(threshold, score=threshold.score + _CORRECTION_MARGIN)
        conversation = replace(prompt.conversation, model=model)
        return await _passes_gate(asker, conversation, [excerpt], stricter, default=False)


async def _passes_gate(
    asker: Asker, conversation: Conversation, excerpts: Sequence[Excerpt], threshold: Threshold | None, *, default: bool
) -> bool:
    """Whether the model says that ``excerpts`` answer the last question; ``default`` if it cannot be asked."""
    if threshold is None:
        return default
    messages = with_excerpts(conversation.chat.messages, excerpts, conversation.today, threshold.question)
    question = await gate_question(conversation.model, replace(conversation.chat, messages=messages))
    if question is None:
        return default
    token = await asker.ask_gate(conversation.model, question.completion(threshold.score))
    return default if token is None else token != question.no
