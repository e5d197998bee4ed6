"""Reads a conversation as a query: its last question, and the topic that the earlier ones give."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from sqlite3 import Connection

from dcnr.documents.language.folding import fold_for_search
from dcnr.documents.language.question import Question, read_question, topic_of
from dcnr.gateway.answers.search.keywords import Keywords


@dataclass(frozen=True, slots=True)
class Part:
    """The last question or the topic."""

    questions: tuple[Question, ...]
    keywords: Keywords

    @property
    def texts(self) -> list[str]:
        """The texts to encode: as typed, and with corrected spelling. A word that the documents lack need not be misspelled."""
        typed = " ".join(_as_question(one.text) for one in self.questions)
        corrected = re.sub(r"\w+", lambda word: self.keywords.corrections.get(fold_for_search(word[0]), word[0]), typed)
        return list(dict.fromkeys((typed, corrected)))


@dataclass(frozen=True, slots=True)
class Query:
    question: Part
    topic: Part | None
    refers_back: bool
    """Whether the question cannot stand without the topic."""

    @property
    def text(self) -> str:
        """The last question."""
        return self.question.questions[0].text

    @property
    def leading(self) -> Part:
        """The question, or the topic if the question has no terms, like "why?"."""
        return self.topic if self.topic and not self.question.questions[0].terms else self.question

    @property
    def texts(self) -> list[str]:
        return self.question.texts + (self.topic.texts if self.topic else [])

    @property
    def asked_texts(self) -> list[str]:
        """The texts of the question, with those of the topic if it refers to that."""
        return self.texts if self.refers_back else self.question.texts


def _as_question(text: str) -> str:
    """Adds the capital and the question mark that people omit in a chat. The encoder ranks better with them."""
    text = text.strip()
    text = text[:1].upper() + text[1:]
    return f"{text}?" if text[-1:].isalnum() else text


def read_query(db: Connection, questions: Sequence[str]) -> Query | None:
    """Returns the query for the last of a conversation's questions; ``None`` if it asks for nothing, like a greeting."""
    last, earlier = read_question(questions[-1] if questions else ""), topic_of(questions)
    refers_back = last.refers_back and bool(earlier)
    if not last.terms and not refers_back:
        return None
    topic = Part(tuple(earlier), Keywords(db, earlier)) if earlier else None
    return Query(Part((last,), Keywords(db, [last])), topic, refers_back)
