"""Scores the sentences and table rows of ranked passages for a query."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

import numpy as np

from dcnr.people.decisions import rejections
from dcnr.people.excerpts import Span
from dcnr.people.sentences import CELL_SEPARATOR, sentences
from dcnr.retrieval.encoder import Vectors
from dcnr.retrieval.index import Source
from dcnr.retrieval.meaning import CENTERING, Meaning
from dcnr.retrieval.query import Query
from dcnr.retrieval.terms import Analyzed, analyze
from dcnr.retrieval.vectors import normalize

_KEYWORD_WEIGHT = 0.4
"""Weight of a sentence's BM25. This and the following weights are relative to that of its centered cosine."""
_PASSAGE_WEIGHT = 0.7
"""Weight of the score of a sentence's passage."""
_TOPIC_WEIGHT = 0.6
"""Weight of the topic of a follow-up."""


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
    score: float
    rejection: Span | None
    """For a rejected motion, the span of the sentence that rejects it."""

    @property
    def text(self) -> str:
        return self.source.passage.text[slice(*self.span)]

    @property
    def is_row(self) -> bool:
        return CELL_SEPARATOR in self.text


def score_sentences(query: Query, ranked: Mapping[Source, float], meaning: Meaning | None) -> list[Sentence]:
    """Returns the sentences of passages, which are given with their scores, in their order and without the omitted ones."""
    encoded = meaning.lookup(one.passage for one in ranked) if meaning else {}
    center = CENTERING * normalize(np.concatenate(list(encoded.values()))).mean(axis=0) if encoded else 0
    parts = [(query.question, 1.0)]
    if query.topic and query.refers_back:
        parts.append((query.topic, _TOPIC_WEIGHT))
    found = []
    for source, score in ranked.items():
        passage, rejected = source.passage, rejections(source.passage.text)
        rows = iter(normalize(normalize(encoded[passage][1:]) - center) if passage in encoded else ())
        for start, end in sentences(passage.text):
            vector = next(rows, None)
            if (start, end) not in source.omitted:
                analyzed = analyze(f"{passage.heading}\n{passage.text[start:end]}")
                keywords = frozenset(term for part, _ in parts for term in part.keywords.matched(analyzed))
                coverage = query.leading.keywords.fit(analyzed)
                found.append(
                    Sentence(
                        source,
                        (start, end),
                        analyzed,
                        vector,
                        keywords,
                        coverage,
                        _PASSAGE_WEIGHT * score,
                        rejected.get((start, end)),
                    )
                )
    if not found:
        return []

    mean_length = sum(one.analyzed.terms.total() for one in found) / len(found) or 1
    for part, weight in parts:
        asked = normalize(meaning.vector(part.texts) - center) if meaning else None
        for one in found:
            bm25 = part.keywords.score(one.analyzed, mean_length)
            semantic = bm25 if asked is None or one.vector is None else float(one.vector @ asked)
            one.score += weight * (semantic + _KEYWORD_WEIGHT * bm25)
    return found
