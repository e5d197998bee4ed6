"""The semantic half of search: the vectors of a query and of the quotes, and their distances in a unit that fits every encoder."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass

import numpy as np

from dcnr.documents.content.passages import Passage
from dcnr.gateway.answers.search.encoder import Vectors
from dcnr.gateway.answers.search.scope import Scope
from dcnr.gateway.answers.search.vectors import Matrix, Quantized, normalize


@dataclass(frozen=True, slots=True)
class Meaning:
    """The vectors for one search."""

    encoded: Mapping[str, Vectors]
    """The unit vectors of the query's texts."""
    scope: Scope
    matrix: Matrix
    lookup: Callable[[Iterable[Passage]], Mapping[Passage, Quantized]]
    """Returns the vectors of the quotes of those passages that have been encoded."""

    def vector(self, texts: Sequence[str]) -> Vectors:
        """Returns the mean direction of some of the query's texts."""
        return normalize(np.sum([self.encoded[text] for text in texts], axis=0))
