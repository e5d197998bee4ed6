"""The outcome of a question: how it is answered, and from which sources."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from dcnr.answers.corrections.lookup import Correction
from dcnr.answers.prompts import ChatPrompt
from dcnr.answers.search.index import Source
from dcnr.documents.content.excerpts import Excerpt
from dcnr.documents.language.detection import asked_language


class AnswerType(StrEnum):
    """The values of ``answer_type`` in a response."""

    DOCUMENTS = "documents"
    GENERAL = "general"
    """The model answers without excerpts."""
    GUESS = "guess"
    """The model answers although the excerpts may lack the answer: on request, or if the index or the prompt was incomplete."""
    CORRECTION = "correction"
    DECLINED = "declined"


@dataclass(frozen=True, slots=True)
class Outcome:
    """How a question is answered. For a correction or a declined answer, the model does not complete ``prompt``."""

    answer_type: AnswerType
    prompt: ChatPrompt
    cites: bool = False
    """Whether citations are added to the model's text."""
    quotes: bool = False
    """Whether the list that the answer's first sentence rests on is inserted after it."""
    correction: Correction | None = None

    @property
    def is_generated(self) -> bool:
        return self.answer_type not in (AnswerType.CORRECTION, AnswerType.DECLINED)

    @property
    def sources(self) -> list[Source]:
        return list(self.correction.sources if self.correction else self.prompt.sources)

    @property
    def citable(self) -> list[Excerpt]:
        """The excerpts whose numbers are attached to the sentences that they support."""
        if self.correction:
            return [source.quoting().excerpt for source in self.sources]
        return [source.excerpt for source in self.sources] if self.cites else []

    @property
    def language(self) -> str:
        """The language in which code adds to the answer."""
        return asked_language(self.prompt.conversation.chat.messages)
