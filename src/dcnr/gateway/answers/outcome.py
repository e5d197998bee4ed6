"""The outcome of a question: how it is answered, and from which sources."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from dcnr.documents.language.detection import asked_language
from dcnr.gateway.answers.corrections.lookup import Correction
from dcnr.gateway.answers.prompts import ChatPrompt
from dcnr.gateway.answers.quotes.reply import Reply
from dcnr.gateway.answers.search.index import Source


class AnswerType(StrEnum):
    """The values of ``answer_type`` in a response."""

    DOCUMENTS = "documents"
    """Quotes; or for a summary or a request that is not plain, what the model writes from excerpts."""
    GENERAL = "general"
    """The model answers without excerpts."""
    GUESS = "guess"
    """The model answers in its own words, on request."""
    CORRECTION = "correction"
    DECLINED = "declined"
    """There is no sure answer, and the nearest text follows."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """How a question is answered."""

    answer_type: AnswerType
    prompt: ChatPrompt
    cites: bool = False
    """Whether citations are added to the model's text."""
    reply: Reply | None = None
    """The text that code has written; ``None`` = the model completes ``prompt``."""
    correction: Correction | None = None

    @property
    def sources(self) -> list[Source]:
        return list(self.reply.sources if self.reply else self.prompt.sources)

    @property
    def has_citations(self) -> bool:
        """Whether numbers in brackets refer to the sources."""
        return bool(self.sources) and (self.cites or self.reply is not None)

    @property
    def language(self) -> str:
        """The language in which code adds to the answer."""
        return asked_language(self.prompt.conversation.chat.messages)
