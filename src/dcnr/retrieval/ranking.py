"""Ranks passages for a query by keywords, meaning and dates in one score, and decides whether any of them fits."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from itertools import islice
from sqlite3 import Connection
from typing import NamedTuple

from dcnr.people.documents import Passage
from dcnr.retrieval.dated import named_documents
from dcnr.retrieval.index import Source, analyze_source, opening, select
from dcnr.retrieval.keywords import matching
from dcnr.retrieval.meaning import Meaning, Similarity, similarities
from dcnr.retrieval.query import Part, Query
from dcnr.retrieval.terms import Analyzed

_KEYWORD_CANDIDATES, _VECTOR_CANDIDATES, _DATED_CANDIDATES = 15, 40, 20
"""Number of passages that are scored: from each FTS5 query, of the nearest vectors, and of the documents that a date names."""
_KEYWORD_WEIGHT = 0.55
"""Weight of BM25. This and the following weights are relative to that of the centered cosine."""
_DATE_WEIGHT = 0.35
"""Bonus of a document that the question surely names by its date."""
_OPENING_WEIGHT = 0.08
"""Further bonus of that document's first passage, which tells when a meeting was and who came."""
_RECENCY_WEIGHT = 0.04
"""Lead of the newest candidate over the oldest, so that the later of two decisions comes first."""
_TOPIC_WEIGHT, _FOLLOW_UP_TOPIC_WEIGHT = 0.3, 0.8
"""Weight of the topic relative to the last question: usually, and if that refers back."""
_FIT_COSINE = 0.8
"""A passage fits if its cosine reaches this, with a bonus for its keywords. It was chosen for the default encoder."""
_FIT_KEYWORD_BONUS = 0.1
"""Bonus to the cosine of a passage with the highest possible BM25."""
_PARTIAL_FIT = 0.5
"""If one passage fits, those without vectors are returned too if they contain this share of the required keywords."""
_MARGIN = 0.5
"""If one passage fits, those with vectors are returned too if their score is at most this far behind the best."""


class _Match(NamedTuple):
    """How a passage matches the question or the topic."""

    score: float
    fits: bool
    related: bool
    """Whether the passage may be returned if any passage fits."""


def rank(
    db: Connection, query: Query | None, documents: Mapping[str, str], limit: int, meaning: Meaning | None = None
) -> list[Source]:
    """Returns the best passages; none if nothing fits. ``documents``: the dates of those that may be returned, by id."""
    if query is None:
        return []
    named = named_documents(db, query.question.questions[0], documents)
    if not named and query.topic and query.refers_back:
        inherited = named_documents(db, query.topic.questions[0], documents)
        named = {id: _FOLLOW_UP_TOPIC_WEIGHT * certainty for id, certainty in inherited.items()}
    candidates = {one: analyze_source(one) for one in _candidates(db, query, documents, named, limit, meaning)}
    if not candidates:
        return []
    vectors = meaning.lookup(one.passage for one in candidates) if meaning else {}

    def matches(part: Part) -> dict[Source, _Match]:
        return _matches(part, candidates, similarities(meaning.vector(part.texts), vectors) if meaning else {})

    own = matches(query.question)
    topic = matches(query.topic) if query.topic else {}
    deciding = [*own.items(), *topic.items()] if query.refers_back else list(own.items())
    dated = {one for one in candidates if named.get(one.document, 0) > _PARTIAL_FIT}
    if not dated and not any(match.fits for _, match in deciding):
        return []
    scores = {one: own[one].score + bonus for one, bonus in _date_bonuses(db, candidates, documents, named)}
    for one, match in topic.items():
        scores[one] += (_FOLLOW_UP_TOPIC_WEIGHT if query.refers_back else _TOPIC_WEIGHT) * match.score
    related = dated | {one for one, match in deciding if match.related}
    best = sorted((one for one in candidates if one in related), key=lambda one: -scores[one])
    return [replace(one, date=documents[one.document]) for one in islice(_distinct(best), limit)]


def _candidates(
    db: Connection,
    query: Query,
    documents: Mapping[str, str],
    named: Iterable[str],
    limit: int,
    meaning: Meaning | None,
) -> list[Source]:
    def first(count: int, sources: Iterable[Source]) -> Iterable[Source]:
        return islice(_distinct(one for one in sources if one.document in documents), max(count, limit))

    postings = query.question.keywords.postings
    found = list(first(_KEYWORD_CANDIDATES, matching(db, postings)))
    if query.topic:
        found += first(_KEYWORD_CANDIDATES, matching(db, postings | query.topic.keywords.postings))
    if meaning:
        nearest = meaning.matrix.nearest(meaning.vector(query.texts if query.refers_back else query.question.texts))
        found += first(_VECTOR_CANDIDATES, (one for id in nearest for _, one in select(db, "id", id)))
    found += first(_DATED_CANDIDATES, (one for id in named for _, one in select(db, "document", id)))
    return list(dict.fromkeys(found))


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
    most_similar = max((one.score for one in compared.values()), default=0)
    matches = {}
    for source, analyzed in candidates.items():
        bm25, fit = part.keywords.score(analyzed, mean_length), part.keywords.fit(analyzed)
        if similarity := compared.get(source.passage):
            semantic = similarity.score
            fits = similarity.cosine + _FIT_KEYWORD_BONUS * bm25 >= _FIT_COSINE
            related = fits or fit >= _PARTIAL_FIT or semantic >= most_similar - _MARGIN
        else:  # A passage that is not encoded yet must not lose to all that are.
            semantic = most_similar * min(fit, 1)
            fits, related = fit >= 1, fit >= _PARTIAL_FIT
        matches[source] = _Match(semantic + _KEYWORD_WEIGHT * bm25, fits, related)
    return matches


def _date_bonuses(
    db: Connection, candidates: Iterable[Source], dates: Mapping[str, str], named: Mapping[str, float]
) -> Iterator[tuple[Source, float]]:
    """Yields each candidate's bonus for being named by its date, and for being new. One without a date is of medium age."""
    known = sorted({dates[one.document] for one in candidates} - {""})
    for one in candidates:
        date = dates[one.document]
        bonus = _RECENCY_WEIGHT * (bisect_left(known, date) / (len(known) - 1) if date and len(known) > 1 else 1 / 2)
        if certainty := named.get(one.document):
            bonus += certainty * _DATE_WEIGHT
            if one == opening(db, one.document):
                bonus += certainty * _OPENING_WEIGHT
        yield one, bonus
