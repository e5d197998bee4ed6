"""Classifies a question with linear probes that are fitted to the encoder's vectors of examples: whether it is about the community, and
whether it asks for a list."""

from __future__ import annotations

import numpy as np

from dcnr.answers.search.encoder import Vectors
from dcnr.answers.search.vectors import dot
from dcnr.documents.language.words import load

GENERAL_REQUESTS = (
    "Good morning!",
    "How are you today?",
    "What's up?",
    "Thank you, that was helpful.",
    "Tell me a joke.",
    "Write a poem.",
    "Write a short story.",
    "Write a birthday greeting.",
    "Write a function in Python.",
    "Translate this sentence into English.",
    "Make it shorter.",
    "What is 7 times 8?",
    "What is 20% of 350?",
    "What is the capital of Spain?",
    "Give me a recipe.",
    "Recommend a book or a film.",
)
"""Examples of what needs no documents. A multilingual encoder recognizes them in other languages."""
_LISTS = load("scope", str) | load("listing", str)
_GENERAL = (*GENERAL_REQUESTS, *_LISTS["general"].splitlines())
_SCOPE_EXAMPLES = (*_GENERAL, *_LISTS["community"].splitlines())
_FACTS = _LISTS["facts"].splitlines()
EXAMPLES = (*_SCOPE_EXAMPLES, *_FACTS, *_LISTS["lists"].splitlines())
_RIDGE = 0.5
"""Regularization of a probe, relative to the variance of the examples."""
_PROBE_WEIGHT = 0.055
"""Weight of the probe, whose targets are -1 and 1, relative to how much nearer the documents are than any general example."""


class _Probe:
    """A ridge regression whose target is -1 for the first ``negatives`` of ``vectors``, and 1 for the others."""

    def __init__(self, vectors: Vectors, negatives: int) -> None:
        self._mean = vectors.mean(axis=0)
        centered = vectors - self._mean
        labels = np.where(np.arange(len(vectors)) < negatives, -1.0, 1.0)
        gram = centered @ centered.T
        ridge = _RIDGE * (gram.diagonal().mean() or 1) * np.eye(len(gram))
        self._weights = centered.T @ np.linalg.solve(gram + ridge, labels)

    def predict(self, vector: Vectors) -> float:
        return float((vector - self._mean) @ self._weights)


class Scope:
    """``vectors``: those of :data:`EXAMPLES`."""

    def __init__(self, vectors: Vectors) -> None:
        self.general_requests = vectors[: len(GENERAL_REQUESTS)]
        self._general = vectors[: len(_GENERAL)]
        self._community = _Probe(vectors[: len(_SCOPE_EXAMPLES)], len(_GENERAL))
        self._listing = _Probe(vectors[len(_SCOPE_EXAMPLES) :], len(_FACTS))

    def score(self, question: Vectors, documents_cosine: float) -> float:
        """Positive for a question about the community. ``documents_cosine``: that of the nearest passage or sentence."""
        probe = _PROBE_WEIGHT * self._community.predict(question)
        return float(probe + documents_cosine - dot(self._general, question).max())

    def listing(self, question: Vectors) -> float:
        """Near 1 for a question that asks for several items or steps, and near -1 for one that asks for a fact."""
        return self._listing.predict(question)
