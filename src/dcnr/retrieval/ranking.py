"""Ranks passages for the last question of a conversation, and decides whether any of them fits."""

from __future__ import annotations

import math
import sqlite3
from collections import Counter
from collections.abc import Container, Iterator, Mapping, Sequence
from itertools import accumulate, islice

from dcnr.retrieval.index import Source, select, terms_of
from dcnr.retrieval.question import read_question

FIT = 0.3
"""Least share of a question's weight that one passage must contain."""
FIT_WORDS = 2.0
"""Weight that is enough for any question, in words that only one passage has. A long message says much that no passage does."""
_CANDIDATES = 15
_POSTINGS = 5000
"""Number of postings that FTS5 scores, of the rarest terms. Common terms would take most of the time, and hardly change the candidates."""
_TURNS = 4
"""Earlier questions in which the topic is looked for."""


def rank(db: sqlite3.Connection, questions: Sequence[str], documents: Container[str], limit: int) -> list[Source]:
    """Returns the best passages of ``documents`` for the last of ``questions``; none if nothing fits."""
    question, topic = read_question(questions[-1]), dict[str, float]()
    for earlier in map(read_question, reversed(questions[-1 - _TURNS : -1])):
        topic |= earlier.terms
        if earlier.terms and not earlier.refers_back:
            break
    rows = db.execute("SELECT count(*) FROM passages").fetchone()[0]
    lookup = "SELECT coalesce(max(doc), 0) FROM vocabulary WHERE term = ?"
    postings = {term: db.execute(lookup, (term,)).fetchone()[0] for term in question.terms | topic}

    def idf(count: int) -> float:
        return math.log(1 + (rows + 1) / max(count, 1))

    own, context = ({term: n * idf(postings[term]) for term, n in one.items()} for one in (question.terms, topic))
    # The topic decides between passages that fit the question alike, but cannot outweigh it.
    share = (
        min((0.8 if question.refers_back else 0.3) * sum(own.values()) / sum(context.values()), 1)
        if own and context
        else 1
    )
    found: dict[Source, Counter[str]] = {}
    for asked in (own, own | context) if context else (own,):
        candidates = _candidates(db, {term: postings[term] for term in asked if postings[term]}, documents)
        found |= {
            one: Counter(terms_of(one)) for one in islice(candidates, max(limit, _CANDIDATES)) if one not in found
        }

    def fit(weights: Mapping[str, float], counts: Counter[str]) -> float:
        needed = min(FIT * sum(weights.values()), FIT_WORDS * idf(1))
        return sum(weight for term, weight in weights.items() if term in counts) / (needed or 1)

    fits = {one: max(fit(own, counts), fit(context, counts) * question.refers_back) for one, counts in found.items()}
    if max(fits.values(), default=0) < 1:
        return []
    usual = sum(counts.total() for counts in found.values()) / len(found)
    scores = {one: _bm25(own, counts, usual) + share * _bm25(context, counts, usual) for one, counts in found.items()}
    best = sorted((one for one in found if fits[one] >= 0.5), key=lambda one: -scores[one])
    return best[:limit]


def _bm25(weights: Mapping[str, float], counts: Counter[str], usual_length: float) -> float:
    damping = 0.9 * (0.6 + 0.4 * counts.total() / usual_length)
    return sum(weight * counts[term] / (counts[term] + damping) for term, weight in weights.items())


def _candidates(db: sqlite3.Connection, postings: Mapping[str, int], documents: Container[str]) -> Iterator[Source]:
    """Yields passages with different texts in the order of FTS5. Terms are quoted and contain no quotes, so they are never query syntax."""
    rarest = sorted(postings, key=postings.__getitem__)
    count = sum(total <= _POSTINGS for total in accumulate(map(postings.__getitem__, rarest)))
    match, seen = " OR ".join(f'"{term}"' for term in rarest[: count or 1]) or '""', set()
    for (row,) in db.execute("SELECT rowid FROM postings(?) ORDER BY bm25(postings) LIMIT 1000", (match,)):
        for _, source in select(db, "row", row):
            if source.document in documents and source.passage.text not in seen:
                seen.add(source.passage.text)
                yield source
