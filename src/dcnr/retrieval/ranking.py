"""Ranks passages for the last question of a conversation, and decides whether any of them fits."""

from __future__ import annotations

import math
import sqlite3
from collections import Counter
from collections.abc import Container, Iterator, Mapping, Sequence
from itertools import accumulate, islice

from dcnr.retrieval.index import Source, select, terms_of
from dcnr.retrieval.question import read_question

_FIT_SHARE = 0.3
"""A passage fits a question if it contains this share of the IDF weight of the question's terms."""
_FIT_UNIQUE_WORDS = 2.0
"""Cap on the IDF weight that a passage needs to fit, as a multiple of the IDF of a word that occurs in one passage.

Without it, no passage would fit a long message, most of whose words are not about its question.
"""
_PARTIAL_FIT = 0.5
"""If one passage fits, others are returned too if they contain this share of the required weight."""
_TOPIC_WEIGHT = 0.3
"""Largest weight of the earlier questions' terms, relative to that of the last question's."""
_FOLLOW_UP_TOPIC_WEIGHT = 0.8
"""Replaces ``_TOPIC_WEIGHT`` if the last question refers back to earlier ones."""
_BM25_K1 = 0.9
"""BM25's term frequency saturation."""
_BM25_B = 0.4
"""BM25's length normalization."""
_CANDIDATES = 15
"""Number of passages from each FTS5 query that are reranked."""
_MATCHES = 1000
"""Most rows of an FTS5 query, before duplicates and passages of other documents are dropped."""
_POSTINGS = 5000
"""Number of postings that FTS5 scores, of the rarest terms. Common terms would take most of the time, and hardly change the candidates."""
_TURNS = 4
"""Number of earlier questions that are searched for the conversation's topic."""


def rank(db: sqlite3.Connection, questions: Sequence[str], documents: Container[str], limit: int) -> list[Source]:
    """Returns the best passages of ``documents`` for the last of ``questions``; none if nothing fits."""
    question = read_question(questions[-1])
    topic = _topic(questions[:-1])
    rows = db.execute("SELECT count(*) FROM passages").fetchone()[0]
    lookup = "SELECT coalesce(max(doc), 0) FROM vocabulary WHERE term = ?"
    postings = {term: db.execute(lookup, (term,)).fetchone()[0] for term in question.terms | topic}

    def idf(count: int) -> float:
        return math.log(1 + (rows + 1) / max(count, 1))

    own, context = ({term: n * idf(postings[term]) for term, n in one.items()} for one in (question.terms, topic))
    found: dict[Source, Counter[str]] = {}
    for asked in (own, own | context) if context else (own,):
        candidates = _candidates(db, {term: postings[term] for term in asked if postings[term]}, documents)
        found |= {
            one: Counter(terms_of(one)) for one in islice(candidates, max(limit, _CANDIDATES)) if one not in found
        }

    def fit(weights: Mapping[str, float], counts: Counter[str]) -> float:
        """The weight of the terms that a passage contains, relative to the weight that it needs to fit."""
        needed = min(_FIT_SHARE * sum(weights.values()), _FIT_UNIQUE_WORDS * idf(1))
        return sum(weight for term, weight in weights.items() if term in counts) / (needed or 1)

    fits = {one: fit(own, counts) for one, counts in found.items()}
    if question.refers_back:
        fits = {one: max(fits[one], fit(context, counts)) for one, counts in found.items()}
    if max(fits.values(), default=0) < 1:
        return []
    topic_scale = 1.0
    if own and context:  # The topic decides between passages that fit the question alike, but cannot outweigh it.
        topic_weight = _FOLLOW_UP_TOPIC_WEIGHT if question.refers_back else _TOPIC_WEIGHT
        topic_scale = min(topic_weight * sum(own.values()) / sum(context.values()), 1)
    mean_length = sum(counts.total() for counts in found.values()) / len(found)
    scores = {
        one: _bm25(own, counts, mean_length) + topic_scale * _bm25(context, counts, mean_length)
        for one, counts in found.items()
    }
    best = sorted((one for one in found if fits[one] >= _PARTIAL_FIT), key=lambda one: -scores[one])
    return best[:limit]


def _topic(earlier_questions: Sequence[str]) -> dict[str, float]:
    """Returns the weighted terms of the latest questions, back to one that stands on its own."""
    topic: dict[str, float] = {}
    for earlier in map(read_question, reversed(earlier_questions[-_TURNS:])):
        topic |= earlier.terms
        if earlier.terms and not earlier.refers_back:
            break
    return topic


def _bm25(weights: Mapping[str, float], counts: Counter[str], mean_length: float) -> float:
    damping = _BM25_K1 * (1 - _BM25_B + _BM25_B * counts.total() / mean_length)
    return sum(weight * counts[term] / (counts[term] + damping) for term, weight in weights.items())


def _candidates(db: sqlite3.Connection, postings: Mapping[str, int], documents: Container[str]) -> Iterator[Source]:
    """Yields passages with different texts in the order of FTS5. Terms are quoted and contain no quotes, so they are never query syntax."""
    rarest = sorted(postings, key=postings.__getitem__)
    count = sum(total <= _POSTINGS for total in accumulate(map(postings.__getitem__, rarest)))
    match = " OR ".join(f'"{term}"' for term in rarest[: count or 1]) or '""'
    seen = set()
    for (row,) in db.execute(f"SELECT rowid FROM postings(?) ORDER BY bm25(postings) LIMIT {_MATCHES}", (match,)):
        for _, source in select(db, "row", row):
            if source.document in documents and source.passage.text not in seen:
                seen.add(source.passage.text)
                yield source
