"""Decides how a question to a community's documents is answered: by a correction, with quotes, or in the model's own words."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Protocol

from dcnr.compute.completions.request import CompletionParams
from dcnr.documents.content.excerpts import Excerpt
from dcnr.documents.content.passages import Passage
from dcnr.documents.grounding.own_words import without_citations
from dcnr.documents.language.detection import asked_language
from dcnr.gateway.answers.corrections.lookup import Correction, Corrections
from dcnr.gateway.answers.library import Library
from dcnr.gateway.answers.marks import leading_sentence
from dcnr.gateway.answers.outcome import AnswerType, Outcome
from dcnr.gateway.answers.pointer import pointer_for
from dcnr.gateway.answers.ports import TextModel
from dcnr.gateway.answers.prompts import ChatPrompt, Conversation, allowed_model, answer_prompts, for_documents
from dcnr.gateway.answers.quotes.choice import Choice, quoted_reply
from dcnr.gateway.answers.quotes.findings import Findings
from dcnr.gateway.answers.quotes.quote import quotes_in
from dcnr.gateway.answers.quotes.reply import Reply

_NONE_BIAS = 3.0
"""Logit bias of the reply that no quote answers. The search's quotes are shown all the same."""
_MARK_NONE_BIAS = 7.0
"""The same bias if a sentence is to be marked, which misleads more than a quote that is beside the point."""
_SCORE_BIAS = 4.0
"""Logit bias of a quote for each unit of its score in the search, relative to the best. A weak model then follows the search."""

_UNCONFIRMED_BIAS = 2.0
"""Logit bias of the reply that a similar correction does not answer."""
_DECOY = "When is the flea market? It is on 2 May."
_DECOY_NEAR_MISS, _DECOY_PARAPHRASE = "When is the flea market meeting?", "What day is the flea market?"


@dataclass(frozen=True, slots=True, kw_only=True)
class AnswerRequest:
    """A conversation whose last question is to be answered from the documents."""

    conversation: Conversation
    is_plain: bool
    """Whether the reply is prose for a user's message. All other replies must be exactly what the model has generated."""
    guesses: bool
    """Whether the model answers in its own words, in place of quotes or a correction."""
    allows_corrections: bool


class Asker(Protocol):
    """The side that has received a request, and sends its completions to the model."""

    async def prepare(self, prompt: ChatPrompt) -> None:
        """Parses the request's other settings for this prompt, so that an invalid one costs no computation. Raises
        :class:`~dcnr.errors.UsageError`."""
        ...

    async def ask(self, model: TextModel, params: CompletionParams) -> int | None:
        """Returns the pointer's token, once the request has had its turn; ``None`` = no replica can compute it now."""
        ...


@dataclass(frozen=True, slots=True)
class Planner:
    """A gateway's means to decide outcomes."""

    library: Library
    corrections: Corrections

    async def decide(self, request: AnswerRequest, asker: Asker) -> Outcome:
        """Searches, looks for a correction, and lets the model point. Raises the errors of the search and of ``asker``."""
        library, messages = self.library, request.conversation.chat.messages

        # Search.
        findings = await library.find(messages, request.conversation.today)
        is_default = request.is_plain and not request.guesses
        is_quoted = is_default and findings.question is not None
        model = allowed_model(request.conversation.model, library, findings.sources)
        conversation = replace(request.conversation, model=model)
        [prompt] = await answer_prompts([conversation], library, () if is_quoted else findings.sources)
        await asker.prepare(prompt)
        language = asked_language(messages)

        # Correction.
        if is_default and request.allows_corrections:
            correction = await self.corrections.find(messages, findings.sources)
            if correction and correction.is_doubtful and not await self._confirms(asker, conversation, correction):
                correction = correction.fallback
            if correction:
                quotes = list(quotes_in(correction.quotation, correction.sources)) if correction.quotation else []
                reply = Reply(correction.answer, quotes, correction.sources, language)
                return Outcome(AnswerType.CORRECTION, prompt, reply=reply, correction=correction)

        # Quotes.
        if is_quoted:
            choice = await self._choice(asker, conversation, findings)
            is_declined = not findings.candidates or (choice is not None and not choice.is_sure)
            answer_type = AnswerType.DECLINED if is_declined else AnswerType.DOCUMENTS
            return Outcome(answer_type, prompt, reply=quoted_reply(findings.candidates, choice, language))

        # The model's own words.
        answer_type = AnswerType.DOCUMENTS if prompt.sources else AnswerType.GENERAL
        return Outcome(AnswerType.GUESS if request.guesses else answer_type, prompt, cites=request.is_plain)

    async def _choice(self, asker: Asker, conversation: Conversation, findings: Findings) -> Choice | None:
        """Returns the model's choice among the candidates; ``None`` if it cannot be asked."""
        model, candidates = conversation.model, findings.candidates
        pointer = await pointer_for(model, conversation.chat, [candidate.found.excerpt for candidate in candidates])
        if pointer is None or findings.question is None:
            return None
        biases: dict[int | None, float] = {}
        for index, candidate in enumerate(candidates[: pointer.count]):
            biases[index] = _SCORE_BIAS * min(candidate.score - candidates[0].score, 0)
        token = await asker.ask(model, pointer.completion(biases | {None: _NONE_BIAS}))
        if token is None:
            return None
        if (chosen := pointer.choice(token)) is None:  # An unsure model chooses no better than the search.
            return Choice(0, is_sure=False)
        marked = await leading_sentence(self.library, findings.question, candidates[chosen].found)
        choice = Choice(chosen, is_sure=True, marked=marked)
        shows_mark = any(quote.marked for quote in quoted_reply(candidates, choice, "").quotes)
        if shows_mark and await asker.ask(model, pointer.completion(biases | {None: _MARK_NONE_BIAS})) != token:
            return replace(choice, marked=None)
        return choice

    async def _confirms(self, asker: Asker, conversation: Conversation, correction: Correction) -> bool:
        """Whether the model points at the correction of a similar question, beside a decoy, and also passes two controls.

        A model that prefers a letter or only matches words fails a control, and one that guesses passes once in 18 times.
        """
        model = for_documents(conversation.model, self.library)
        quoted = [source.excerpt.text for source in correction.sources if correction.quotation]
        texts = [_DECOY, " ".join([correction.question, without_citations(correction.answer), *quoted])]
        excerpts = [Excerpt(Passage(title="", text=text), ((0, len(text)),)) for text in texts]
        either: dict[int | None, float] = {0: 0.0, 1: 0.0}
        strict = either | {None: _UNCONFIRMED_BIAS}
        for question, biases, expected in (
            (conversation.chat.messages[-1]["content"], strict, 1),
            (_DECOY_NEAR_MISS, strict, None),
            (_DECOY_PARAPHRASE, either, 0),
        ):
            chat = replace(conversation.chat, messages=[{"role": "user", "content": question}])
            pointer = await pointer_for(model, chat, excerpts)
            if pointer is None or pointer.count < len(excerpts):
                return False
            if await asker.ask(model, pointer.completion(biases)) != pointer.tokens[expected]:
                return False
        return True
