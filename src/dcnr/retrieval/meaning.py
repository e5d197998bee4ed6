"""The semantic half of search: compares the vectors of a query with those of passages and their sentences."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from dcnr.people.documents import Passage
from dcnr.retrieval.encoder import Vectors
from dcnr.retrieval.vectors import Matrix, Quantized, dot, normalize

_SENTENCE_SHARE = 0.6
"""Weight of a passage's best sentence. One vector for a whole passage blurs its several topics."""
_CENTERING = 0.95
"""Share of the candidates' mean that is subtracted from all vectors. Unrelated texts have a cosine near 0.75, and what they share hides
their differences. It is below 1, so that a single candidate keeps a direction."""


class Similarity(NamedTuple):
    score: float
    """Centered cosine, for comparing the candidates of one search."""
    cosine: float
    """Highest plain cosine of the passage and its sentences, for comparing with a threshold."""


@dataclass(frozen=True, slots=True)
class Meaning:
    """The vectors for one search."""

    encoded: Mapping[str, Vectors]
    """The vectors of the query's texts."""
    matrix: Matrix
    lookup: Callable[[Iterable[Passage]], Mapping[Passage, Quantized]]
    """Returns the vectors of those passages that have been encoded."""

    def vector(self, texts: Sequence[str]) -> Vectors:
        """Returns the mean direction of some of the query's texts."""
        return normalize(np.sum([self.encoded[text] for text in texts], axis=0))


def similarities(vector: Vectors, candidates: Mapping[Passage, Quantized]) -> dict[Passage, Similarity]:
    """Compares a query's vector with the candidates' rows: first that of the passage, then those of its sentences."""
    if not candidates:
        return {}
    rows = normalize(np.concatenate(list(candidates.values())))
    center = _CENTERING * rows.mean(axis=0)
    plain, centered = dot(rows, vector), dot(normalize(rows - center), normalize(vector - center))
    compared, end = {}, 0
    for passage, its_rows in candidates.items():
        start, end = end, end + len(its_rows)
        score = (1 - _SENTENCE_SHARE) * centered[start] + _SENTENCE_SHARE * centered[start + 1 : end].max()
        compared[passage] = Similarity(float(score), float(plain[start:end].max()))
    return compared
