"""What search learns from an encoder's vectors of shipped questions: the unit of its distances, and which questions are general ones."""

from __future__ import annotations

import numpy as np

from dcnr.documents.language.words import load
from dcnr.gateway.answers.search.encoder import Vectors
from dcnr.gateway.answers.search.vectors import distance

_LISTS = load("scope", str)
_GENERAL = _LISTS["general"].splitlines()
"""Examples of what needs no documents. A multilingual encoder recognizes them in other languages."""
EXAMPLES = (*_GENERAL, *_LISTS["community"].splitlines())
_SHARED_WEIGHT = 0.3
"""Share of the examples' mean that is removed from a question for ranking."""
_RIDGE = 0.5
"""Regularization of the probe, relative to the variance of the examples."""
_PROBE_WEIGHT = 0.25
"""Weight of the probe, whose targets are -1 and 1, relative to how much nearer the documents are than any general example."""
_SURELY_GENERAL = -0.15
"""Limit of the sum of both for a general question."""


class Scope:
    """``vectors``: the unit vectors of :data:`EXAMPLES`. The probe is a ridge regression on them."""

    def __init__(self, vectors: Vectors) -> None:
        self._unit = float(np.sqrt(2 * vectors.var(axis=0).sum())) or 1.0
        examples = self.scaled(vectors)
        self._general, self._mean = examples[: len(_GENERAL)], examples.mean(axis=0)
        centered = examples - self._mean
        labels = np.where(np.arange(len(examples)) < len(_GENERAL), -1.0, 1.0)
        gram = centered @ centered.T
        ridge = _RIDGE * (gram.diagonal().mean() or 1) * np.eye(len(gram))
        self._weights = centered.T @ np.linalg.solve(gram + ridge, labels)

    def scaled(self, vectors: Vectors) -> Vectors:
        """Scales unit vectors so that two examples have a mean :func:`~.vectors.distance` of 1. Each encoder has its own range of
        cosines, and a threshold in this unit follows it."""
        return vectors / np.float32(self._unit)

    def distinctive(self, question: Vectors) -> Vectors:
        """Scales a question's unit vector, and removes some of what all questions share, which would favor any text that resembles one."""
        scaled: Vectors = self.scaled(question) - _SHARED_WEIGHT * self._mean
        return scaled

    def is_general(self, question: Vectors, documents_distance: float) -> bool:
        """Whether a question is surely a general one, given its scaled vector and its distance from the nearest quote.

        The probe alone must agree, because a few documents are far from most questions about their community too."""
        probe = float((question - self._mean) @ self._weights)
        general_distance = min(distance(example, question) for example in self._general)
        return probe < 0 and _PROBE_WEIGHT * probe + general_distance - documents_distance < _SURELY_GENERAL
