"""The keyword half of search: BM25 over a question's terms, with misspelled words corrected and compounds included."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import accumulate
from sqlite3 import Connection

from dcnr.documents.language.question import Question
from dcnr.documents.language.terms import Analyzed, word_terms
from dcnr.gateway.answers.search import lexicon
from dcnr.gateway.answers.search.index import Source, select

_FIT_SHARE = 0.3
"""A passage fits a question if it contains this share of the IDF weight of the question's terms."""
_FIT_UNIQUE_WORDS = 2.0
"""Cap on the IDF weight that a passage needs to fit, as a multiple of the IDF of a word that occurs in one passage.

Without it, no passage would fit a long message, most of whose words are not about its question.
"""
_BM25_K1 = 0.9
"""BM25's term frequency saturation."""
_BM25_B = 0.4
"""BM25's length normalization."""
_HALF_SPECIFIC_WORDS = 5
"""Number of words that each occur in one passage, with which a question has a specificity of one half."""
_VARIANT_FREQUENCY = 0.6
"""Term frequency with which a correction or a compound counts as the word that was asked for."""
_VARIED_WORDS = 12
"""Number of a question's last words whose variants are looked up."""
_MATCHES = 1000
"""Most rows of an FTS5 query, before duplicates and passages of other documents are dropped."""
_POSTINGS = 5000
"""Number of postings that FTS5 scores, of the rarest terms. Common terms would take most of the time, and hardly change the candidates."""


class Keywords:
    """The terms of one or several questions, weighted by the statistics of an index."""

    def __init__(self, db: Connection, questions: Sequence[Question]) -> None:
        self.corrections: dict[str, str] = {}
        """The nearest word of the index for each word that seems misspelled."""
        self._variants: dict[str, str] = {}
        """For corrections and compounds in the index, the word of the question that they stand for."""
        shares: dict[str, float] = {}
        for question in questions:
            shares |= question.terms
            for word in question.words[-_VARIED_WORDS:]:
                if question.has_compounds and (compounds := lexicon.compounds(db, word)):
                    self._variants |= dict.fromkeys(compounds, word)
                elif corrected := lexicon.correction(db, word):
                    self.corrections[word], self._variants[corrected] = corrected, word
        searched = [*shares, *(word_terms(variant)[-1] for variant in self._variants)]
        lookup = "SELECT coalesce(max(doc), 0) FROM vocabulary WHERE term = ?"
        self.postings: dict[str, int] = {term: db.execute(lookup, (term,)).fetchone()[0] for term in searched}
        """Number of passages with each term that finds candidates."""
        holders = Counter(self.postings)
        for variant, word in self._variants.items():
            holders |= Counter(dict.fromkeys(word_terms(word), self.postings[word_terms(variant)[-1]]))
        self.all_known = all(holders[term] for term in shares)
        """Whether each term occurs in some passage."""
        (rows,) = db.execute("SELECT count(*) FROM passages").fetchone()
        self._weights = {term: share * _idf(holders[term], rows) for term, share in shares.items()}
        self._total = sum(self._weights.values()) or 1
        self._needed = min(_FIT_SHARE * self._total, _FIT_UNIQUE_WORDS * _idf(1, rows))
        self.specificity = self._total / (self._total + _HALF_SPECIFIC_WORDS * _idf(1, rows))
        """How much a match of the terms proves, from 0 to 1: little for a few frequent words, much for many rare ones."""

    def score(self, passage: Analyzed, mean_length: float) -> float:
        """BM25 as a share of its upper bound, from 0 to 1."""
        damping = _BM25_K1 * (1 - _BM25_B + _BM25_B * passage.terms.total() / mean_length)
        return sum(weight * count / (count + damping) for weight, count in self._matches(passage)) / self._total

    def fit(self, passage: Analyzed) -> float:
        """The weight of the terms that a passage contains, relative to the weight that it needs to fit."""
        return sum(weight * min(count, 1) for weight, count in self._matches(passage)) / self._needed

    def _matches(self, passage: Analyzed) -> Iterable[tuple[float, float]]:
        """Yields the weight of each term, and its frequency in the passage."""
        varied = {
            term for variant in passage.words & self._variants.keys() for term in word_terms(self._variants[variant])
        }
        for term, weight in self._weights.items():
            if term in passage.terms:
                yield weight, passage.terms[term]
            elif term in varied:
                yield weight, _VARIANT_FREQUENCY


def _idf(count: int, rows: int) -> float:
    return math.log(1 + (rows + 1) / max(count, 1))


def matching(db: Connection, postings: Mapping[str, int]) -> Iterator[Source]:
    """Yields the passages that have some of these terms, in the order of FTS5. Terms are quoted and contain no quotes, so they are never
    query syntax."""
    rarest = sorted(filter(postings.__getitem__, postings), key=postings.__getitem__)
    count = sum(total <= _POSTINGS for total in accumulate(map(postings.__getitem__, rarest)))
    match = " OR ".join(f'"{term}"' for term in rarest[: count or 1]) or '""'
    for (row,) in db.execute(f"SELECT rowid FROM postings(?) ORDER BY bm25(postings) LIMIT {_MATCHES}", (match,)):
        for _, source in select(db, "row", row):
            yield source
