"""Scores the sentences and table rows of ranked passages for a query."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np

from dcnr.answers.excerpts.sections import Section
from dcnr.answers.search.encoder import Vectors
from dcnr.answers.search.index import Source
from dcnr.answers.search.meaning import CENTERING, Meaning
from dcnr.answers.search.query import Query
from dcnr.answers.search.vectors import normalize
from dcnr.documents.content.excerpts import Span
from dcnr.documents.content.passages import HEADING_SEPARATOR, Passage
from dcnr.documents.grounding.decisions import (
    NOT_YET,
    asks_about_motion,
    begins_with_failed_motion,
    fills_office,
    is_change,
    is_newer,
    with_future_marked,
)
from dcnr.documents.language.sentences import CELL_SEPARATOR, ITEM, quote_depth, sentences
from dcnr.documents.language.terms import Analyzed, analyze

_KEYWORD_WEIGHT = 0.5
"""Weight of a sentence's BM25. This and the following weights are relative to that of its centered cosine."""
_PASSAGE_WEIGHT = 1.5
"""Weight of the score of a sentence's passage."""
_TOPIC_WEIGHT = 0.6
"""Weight of the topic of a follow-up."""
_VERSION_MARGIN, _VERSION_SIMILARITY = 0.6, 0.35
"""A newer sentence may be another version of the best one if it scores at most this much less, and is at least this similar."""
_CHANGE_SIMILARITY = 0.25
"""The similarity that is enough if the newer sentence has the question's keywords and the wording of a change."""
_LEAD = 0.01
_MENTION_PENALTY, _EMPTY_SECTION_PENALTY = 0.3, 1.0
_EMPTY_SECTION_WORDS = 2
"""A bare heading with more new words than this, or with a number, may state a fact itself."""
_NUMBER_BONUS = 0.1
"""Bonus of a sentence with a number: sentences that answer have one more often than those that only mention a matter."""
_NUMBER = re.compile(r"(?<=...)\d")
"""Matches a digit, except in the number of an item."""


@dataclass(slots=True, eq=False)
class Sentence:
    """A sentence, list item or table row that may become part of an excerpt."""

    source: Source
    span: Span
    analyzed: Analyzed
    """The index terms of the sentence and its heading."""
    vector: Vectors | None
    """The sentence's centered unit vector; ``None`` = it has not been encoded."""
    keywords: frozenset[str]
    """The terms of the query that the sentence has."""
    coverage: float
    """The weight of the question's keywords that the sentence has."""
    only_mentions: bool
    """Whether the sentence has no other words than the question, as an item of an agenda."""
    score: float

    @property
    def text(self) -> str:
        return self.source.passage.text[slice(*self.span)]

    @property
    def is_row(self) -> bool:
        return CELL_SEPARATOR in self.text

    @property
    def is_quoted(self) -> bool:
        return quote_depth(self.text) > 0

    @property
    def date(self) -> str:
        """The date of the sentence's document; '' for a quoted sentence, which may be much older."""
        return "" if self.is_quoted else self.source.date

    @property
    def is_agenda_item(self) -> bool:
        return self.only_mentions and bool(ITEM.match(self.text)) and not self.text.endswith(".")

    @property
    def is_failed_motion(self) -> bool:
        return begins_with_failed_motion(self.source.passage.text[self.span[0] :])


def score_sentences(query: Query, sections: Sequence[Section], meaning: Meaning | None) -> list[Sentence]:
    """Returns the sentences of sections in their order, without the omitted ones."""
    ranked = {source: score for section in sections for source, score in section.items()}
    encoded = meaning.lookup(source.passage for source in ranked) if meaning else {}
    center = CENTERING * normalize(np.concatenate(list(encoded.values()))).mean(axis=0) if encoded else 0
    parts = [(query.question, 1.0)]
    if query.topic and query.refers_back:
        parts.append((query.topic, _TOPIC_WEIGHT))
    found = []
    for source, score in ranked.items():
        passage = source.passage
        rows = iter(normalize(normalize(encoded[passage][1:]) - center) if passage in encoded else ())
        for start, end in sentences(passage.text):
            vector = next(rows, None)
            if (start, end) not in source.omitted:
                found.append(_sentence(source, (start, end), vector, query, _PASSAGE_WEIGHT * score))
    if not found:
        return []

    mean_length = sum(sentence.analyzed.terms.total() for sentence in found) / len(found) or 1
    for part, weight in parts:
        asked = normalize(meaning.vector(part.texts) - center) if meaning else None
        for sentence in found:
            bm25 = part.keywords.score(sentence.analyzed, mean_length)
            semantic = bm25 if asked is None or sentence.vector is None else float(sentence.vector @ asked)
            sentence.score += weight * (semantic + _KEYWORD_WEIGHT * bm25)
    return found


def _sentence(source: Source, span: Span, vector: Vectors | None, query: Query, score: float) -> Sentence:
    """Analyzes a sentence, and adds to ``score`` how much it seems to state a fact."""
    text = source.passage.text[slice(*span)]
    analyzed = analyze(f"{source.passage.heading}\n{text}")
    keywords = query.question.keywords.matched(analyzed)
    if query.topic and query.refers_back:
        keywords |= query.topic.keywords.matched(analyzed)
    new_words, has_number = query.leading.questions[-1].new_words(text), _NUMBER.search(text)
    only_mentions = not (new_words or _has_items_below(source.passage.text, span))
    if _is_empty_section(source.passage) and new_words <= _EMPTY_SECTION_WORDS and not has_number:
        only_mentions, score = True, score - _EMPTY_SECTION_PENALTY
    elif only_mentions:
        score -= _MENTION_PENALTY
    elif has_number:
        score += _NUMBER_BONUS
    coverage = query.leading.keywords.fit(analyzed)
    return Sentence(source, span, analyzed, vector, frozenset(keywords), coverage, only_mentions, score)


def _is_empty_section(passage: Passage) -> bool:
    """Whether a passage only repeats its heading, as an item of a template for minutes that nobody has filled in."""
    return passage.text == passage.heading.rpartition(HEADING_SEPARATOR)[2]


def _has_items_below(text: str, span: Span) -> bool:
    """Whether the line after a sentence is indented further, as the notes on an item of minutes are."""
    line_start = text[: span[0]].rpartition("\n")[2]
    return text.startswith(f"\n{line_start} ", span[1])


def with_newest_leading(found: Sequence[Sentence], question: str, today: str) -> list[Sentence]:
    """Lets the newest sentence that resembles the best one lead. It may overrule that, and a model heeds the leading excerpt most.

    An item of an agenda gives way to the rule that it resembles. So does a failed motion, unless the question is about one. It then comes
    second, because its wording may have been misread."""
    if not found:
        return []

    def may_lead(sentence: Sentence) -> bool:
        return not sentence.is_agenda_item and (asks_about_motion(question) or not sentence.is_failed_motion)

    best = rule = max(found, key=lambda sentence: sentence.score)
    if not may_lead(best):
        rules = [sentence for sentence in found if _may_be_rule(sentence, best, today) and may_lead(sentence)]
        rule = max(rules, key=lambda sentence: sentence.score, default=best)
    versions = [sentence for sentence in found if _may_overrule(sentence, rule, today)]
    versions.sort(key=lambda sentence: (sentence.date, sentence.score), reverse=True)
    leading = next(filter(may_lead, versions), rule)
    scores: dict[Sentence, float] = {}
    if versions and versions[0] is not best:
        scores[versions[0]] = best.score - _LEAD
    if leading is not best:
        scores[leading] = best.score + _LEAD
    return [replace(sentence, score=scores[sentence]) if sentence in scores else sentence for sentence in found]


def _may_be_rule(sentence: Sentence, best: Sentence, today: str) -> bool:
    if sentence.only_mentions or sentence.source == best.source or sentence.score < best.score - _VERSION_MARGIN:
        return False
    return _similarity(sentence, best) >= _CHANGE_SIMILARITY and _applies(sentence, today)


def _may_overrule(sentence: Sentence, best: Sentence, today: str) -> bool:
    if sentence.only_mentions or not is_newer(sentence.date, best.date):
        return False
    similarity = _similarity(sentence, best)
    is_restated = similarity >= _VERSION_SIMILARITY and sentence.score >= best.score - _VERSION_MARGIN
    is_changed = similarity >= _CHANGE_SIMILARITY and sentence.coverage >= 1 and is_change(sentence.text)
    return (is_restated or is_changed or fills_office(sentence.text, best.text)) and _applies(sentence, today)


def _applies(sentence: Sentence, today: str) -> bool:
    """Whether a sentence names no starting date after ``today``."""
    return NOT_YET not in with_future_marked(sentence.text, sentence.date, today)


def _similarity(sentence: Sentence, other: Sentence) -> float:
    """The centered cosine, or without vectors the Dice coefficient of the terms."""
    if sentence.vector is not None and other.vector is not None:
        return float(sentence.vector @ other.vector)
    first, second = sentence.analyzed.terms.keys(), other.analyzed.terms.keys()
    return 2 * len(first & second) / (len(first) + len(second) or 1)
