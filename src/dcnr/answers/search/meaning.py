"""The semantic half of search: compares the vectors of a query with those of passages and their sentences."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from dcnr.answers.search.encoder import Vectors
from dcnr.answers.search.scope import Scope
from dcnr.answers.search.vectors import Matrix, Quantized, dot, normalize
from dcnr.documents.content.passages import Passage

_SENTENCE_SHARE = 0.45
"""Weight of a passage's best sentence. One vector for a whole passage blurs its several topics."""
CENTERING = 0.95
"""Share of the candidates' mean that is subtracted from all vectors. Unrelated texts have a cosine near 0.75, and what they share hides
their differences. It is below 1, so that a single candidate keeps a direction."""
_LEAST_COSINE = 0.8
"""A passage below this cosine is unrelated to a query. It was chosen for the default encoder."""
_GENERAL_MARGIN = 0.03
"""A passage is also unrelated if the query is nearer by this much to one of :data:`~.scope.GENERAL_REQUESTS`."""


class Similarity(NamedTuple):
    """How near a passage is to a query. The cosines are centered, for comparing the candidates of one search."""

    whole: float
    sentences: Vectors
    relevance: float
    """By how much the highest cosine of the passage and its sentences exceeds that of unrelated ones."""

    def score(self, penalties: Sequence[float] = ()) -> float:
        """Joins the cosines of the passage and of its best sentence. ``penalties`` are subtracted from those of the sentences."""
        sentences = self.sentences - np.array(penalties[: len(self.sentences)] or 0)
        return (1 - _SENTENCE_SHARE) * self.whole + _SENTENCE_SHARE * float(sentences.max())


@dataclass(frozen=True, slots=True)
class Meaning:
    """The vectors for one search."""

    encoded: Mapping[str, Vectors]
    """The vectors of the query's texts."""
    scope: Scope
    matrix: Matrix
    lookup: Callable[[Iterable[Passage]], Mapping[Passage, Quantized]]
    """Returns the vectors of those passages that have been encoded."""

    def vector(self, texts: Sequence[str]) -> Vectors:
        """Returns the mean direction of some of the query's texts."""
        return normalize(np.sum([self.encoded[text] for text in texts], axis=0))

    def about_community(self, texts: Sequence[str], nearest: Iterable[Passage]) -> float | None:
        """Returns :meth:`Scope.score` of texts of the query; ``None`` if none of the ``nearest`` passages has been encoded."""
        vector = self.vector(texts)
        cosines = [float(dot(normalize(rows), vector).max()) for rows in self.lookup(nearest).values()]
        return self.scope.score(vector, max(cosines)) if cosines else None

    def compare(self, texts: Sequence[str], candidates: Mapping[Passage, Quantized]) -> dict[Passage, Similarity]:
        """Compares texts of the query with each candidate's rows: first that of the passage, then those of its sentences."""
        if not candidates:
            return {}
        vector, rows = self.vector(texts), normalize(np.concatenate(list(candidates.values())))
        center = CENTERING * rows.mean(axis=0)
        plain, centered = dot(rows, vector), dot(normalize(rows - center), normalize(vector - center))
        unrelated = max(_LEAST_COSINE, dot(self.scope.general_requests, vector).max() - _GENERAL_MARGIN)
        compared, end = {}, 0
        for passage, its_rows in candidates.items():
            start, end = end, end + len(its_rows)
            relevance = float(plain[start:end].max() - unrelated)
            compared[passage] = Similarity(float(centered[start]), centered[start + 1 : end], relevance)
        return compared
