"""Ranks passages for a query by keywords, meaning and dates in one score, and decides whether any of them fits."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from itertools import islice
from sqlite3 import Connection
from typing import NamedTuple

from dcnr.answers.search.dated import named_documents
from dcnr.answers.search.index import Source, analyze_source, opening, select
from dcnr.answers.search.keywords import matching
from dcnr.answers.search.meaning import Meaning, Similarity
from dcnr.answers.search.query import Part, Query
from dcnr.answers.search.question import Question
from dcnr.answers.search.vectors import Quantized
from dcnr.documents.content.passages import Passage
from dcnr.documents.language.sentences import sentences
from dcnr.documents.language.terms import Analyzed

_KEYWORD_CANDIDATES, _DATED_CANDIDATES = 15, 20
"""Number of passages that are scored from each FTS5 query, and of the documents that a date names."""
_NEAREST_PASSAGES, _VECTOR_CANDIDATES = 50, 8
"""Number of the nearest passages whose sentences are compared, and of the best of these that are scored."""
_KEYWORD_WEIGHT = 1.35
"""Weight of BM25, times the question's specificity where there are vectors. This and the following weights are relative to that of the centered cosine."""
_MENTION_PENALTY = 0.27
"""Score that a sentence or passage loses if it has no other words than the question."""
_INFORMATIVE_SENTENCE_WORDS, _INFORMATIVE_PASSAGE_WORDS = 6, 20
"""Numbers of new words from which there is no such penalty."""
_DATE_WEIGHT = 0.6
"""Bonus of a document that the question surely names by its date."""
_OPENING_WEIGHT = 0.1
"""Further bonus of that document's first passage, which tells when a meeting was and who came."""
_RECENCY_WEIGHT = 0.4
"""Lead of the newest candidate over the oldest, times its BM25: of two decisions on the same matter, the later comes first."""
_TOPIC_WEIGHT, _FOLLOW_UP_TOPIC_WEIGHT = 0.35, 0.7
"""Weight of the topic relative to the last question: usually, and if that refers back."""
_SURE_FIT = 3.0
"""Whatever its vectors say, a passage fits if it has this multiple of the required keywords: nearly all."""
_FIT_KEYWORD_BONUS = 0.1
"""Bonus to the relevance of a passage with the highest possible BM25."""
FIT_CERTAINTY = 0.5
"""All passages of a document fit if the question names its date with this certainty."""
_PARTIAL_FIT = 0.5
"""If one passage fits, those without vectors are returned too if they contain this share of the required keywords."""


class _Match(NamedTuple):
    """How a passage matches the question or the topic."""

    semantic: float
    bm25: float
    fits: bool
    related: bool
    """Whether the passage may be returned if any passage fits."""

    def score(self, keyword_weight: float) -> float:
        return self.semantic + keyword_weight * self.bm25


class _Score(NamedTuple):
    """The scores of a passage that may be returned."""

    question: float
    """For the last question, with the bonuses of dates."""
    topic: float
    fits_alone: bool
    """Whether the passage fits the last question without its topic."""


def rank(
    db: Connection, query: Query | None, documents: Mapping[str, str], limit: int, meaning: Meaning | None = None
) -> list[Source]:
    """Returns the best passages; none if nothing fits. ``documents``: the dates of those that may be returned, by id."""
    return list(rank_with_scores(db, query, documents, limit, meaning)) if query else []


def rank_with_scores(
    db: Connection,
    query: Query,
    documents: Mapping[str, str],
    limit: int,
    meaning: Meaning | None,
    *,
    nearest: bool = False,
) -> dict[Source, float]:
    """Returns the passages of :func:`rank` with their scores. ``nearest``: also if nothing fits."""
    named = named_by_date(db, query, documents)
    candidates, vectors = _candidates(db, query, documents, named, limit, meaning)
    if not candidates:
        return {}

    def matches(part: Part) -> dict[Source, _Match]:
        return _matches(part, candidates, meaning.compare(part.texts, vectors) if meaning else {})

    own = matches(query.question)
    topic = matches(query.topic) if query.topic else {}
    dated = {one for one in candidates if named.get(one.document, 0) >= FIT_CERTAINTY}
    related = _related([own, topic] if query.refers_back else [own], dated)
    if not related and nearest:
        related = set(candidates)
    if not related:
        return {}

    keyword_weight = _KEYWORD_WEIGHT * (query.leading.keywords.specificity if vectors else 1)
    scores = {
        one: _Score(
            question=own[one].score(keyword_weight) + bonus,
            topic=topic[one].score(keyword_weight) if topic else 0,
            fits_alone=query.leading is query.question and own[one].fits,
        )
        for one, bonus in _date_bonuses(db, own, documents, named)
        if one in related
    }
    best = _merge_readings(query, scores)
    topic_weight = _FOLLOW_UP_TOPIC_WEIGHT if query.refers_back else _TOPIC_WEIGHT
    return {
        replace(one, date=documents[one.document]): scores[one].question + topic_weight * scores[one].topic
        for one in islice(_distinct(best), limit)
    }


def named_by_date(db: Connection, query: Query, dates: Mapping[str, str]) -> dict[str, float]:
    """Returns the certainties of the documents that the question names. A follow-up that names none inherits those of its topic."""
    named = named_documents(db, query.question.questions[0], dates)
    if not named and query.topic and query.refers_back:
        inherited = named_documents(db, query.topic.questions[0], dates)
        return {id: _FOLLOW_UP_TOPIC_WEIGHT * certainty for id, certainty in inherited.items()}
    return named


def _related(parts: Iterable[Mapping[Source, _Match]], dated: set[Source]) -> set[Source]:
    """Returns the passages that may be returned: none, unless one fits a part of the query or is named by its date."""
    matches = [pair for part in parts for pair in part.items()]
    if not dated and not any(match.fits for _, match in matches):
        return set()
    return dated | {one for one, match in matches if match.related}


def _merge_readings(query: Query, scores: Mapping[Source, _Score]) -> list[Source]:
    """Orders passages with the topic and without it. Wording is no proof of a follow-up, so the other reading keeps its best passage."""
    alone = _ordered(scores, 0)
    if not query.refers_back:
        return _ordered(scores, _TOPIC_WEIGHT)[:1] + alone
    best = _ordered(scores, _FOLLOW_UP_TOPIC_WEIGHT)
    if scores[alone[0]].fits_alone:
        best.insert(2, alone[0])
    return best


def _ordered(scores: Mapping[Source, _Score], topic_weight: float) -> list[Source]:
    return sorted(scores, key=lambda one: -(scores[one].question + topic_weight * scores[one].topic))


def _candidates(
    db: Connection,
    query: Query,
    documents: Mapping[str, str],
    named: Iterable[str],
    limit: int,
    meaning: Meaning | None,
) -> tuple[dict[Source, Analyzed], Mapping[Passage, Quantized]]:
    """Returns the passages to score, and the vectors of these and of further near ones."""

    def first(count: int, sources: Iterable[Source]) -> Iterable[Source]:
        return islice(_distinct(one for one in sources if one.document in documents), max(count, limit))

    postings = query.question.keywords.postings
    found = list(first(_KEYWORD_CANDIDATES, matching(db, postings)))
    if query.topic:
        found += first(_KEYWORD_CANDIDATES, matching(db, postings | query.topic.keywords.postings))
    found += first(_DATED_CANDIDATES, (one for id in named for _, one in select(db, "document", id)))
    vectors: Mapping[Passage, Quantized] = {}
    if meaning:
        texts = query.texts if query.refers_back else query.question.texts
        ids = meaning.matrix.nearest(meaning.vector(texts))
        nearest = list(first(_NEAREST_PASSAGES, (one for id in ids for _, one in select(db, "id", id))))
        vectors = meaning.lookup(dict.fromkeys(one.passage for one in found + nearest))
        compared = meaning.compare(texts, vectors)
        encoded = (one for one in nearest if one.passage in compared)
        found += first(_VECTOR_CANDIDATES, sorted(encoded, key=lambda source: -compared[source.passage].score()))
    return {one: analyze_source(one) for one in dict.fromkeys(found)}, vectors


def _distinct(sources: Iterable[Source]) -> Iterator[Source]:
    """Yields the first of the passages that have the same text."""
    seen = set()
    for source in sources:
        if source.passage.text not in seen:
            seen.add(source.passage.text)
            yield source


def _matches(
    part: Part, candidates: Mapping[Source, Analyzed], compared: Mapping[Passage, Similarity]
) -> dict[Source, _Match]:
    mean_length = sum(one.terms.total() for one in candidates.values()) / len(candidates) or 1
    most_similar = max((similarity.score() for similarity in compared.values()), default=0)
    matches = {}
    for source, analyzed in candidates.items():
        bm25, fit = part.keywords.score(analyzed, mean_length), part.keywords.fit(analyzed)
        if similarity := compared.get(source.passage):
            semantic = _informative_score(similarity, part.questions[-1], source.passage.text)
            fits, related = similarity.relevance + _FIT_KEYWORD_BONUS * bm25 >= 0 or fit >= _SURE_FIT, True
        else:  # A passage that is not encoded yet must not lose to all that are.
            semantic = most_similar * min(fit, 1)
            fits, related = fit >= 1, fit >= _PARTIAL_FIT
        matches[source] = _Match(semantic, bm25, fits, related)
    return matches


def _informative_score(similarity: Similarity, question: Question, text: str) -> float:
    """Returns a passage's semantic score, lowered where it adds few words to the question.

    An agenda item or a line of a form is nearer to a question than its answer is, because it has nothing else."""
    new_words = [question.new_words(text[start:end]) for start, end in sentences(text)]
    penalties = [_MENTION_PENALTY * max(1 - count / _INFORMATIVE_SENTENCE_WORDS, 0) for count in new_words]
    return similarity.score(penalties) - _MENTION_PENALTY * max(1 - sum(new_words) / _INFORMATIVE_PASSAGE_WORDS, 0)


def _date_bonuses(
    db: Connection, candidates: Mapping[Source, _Match], dates: Mapping[str, str], named: Mapping[str, float]
) -> Iterator[tuple[Source, float]]:
    """Yields each candidate's bonus for being named by its date, and for being new. One without a date is of medium age."""
    known = sorted({dates[one.document] for one in candidates} - {""})
    for one, match in candidates.items():
        date = dates[one.document]
        recency = bisect_left(known, date) / (len(known) - 1) - 1 / 2 if date and len(known) > 1 else 0
        bonus = _RECENCY_WEIGHT * recency * match.bm25
        if certainty := named.get(one.document):
            bonus += certainty * _DATE_WEIGHT
            if one == opening(db, one.document):
                bonus += certainty * _OPENING_WEIGHT
        yield one, bonus
