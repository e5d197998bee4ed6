"""Measures how much text two documents share."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import pairwise

from dcnr.documents.content.passages import Passage
from dcnr.documents.language.folding import fold_for_search
from dcnr.documents.language.terms import UNSPACED, words


def word_pairs(passages: Iterable[Passage]) -> set[int]:
    """Returns the hashes of all pairs of adjacent words. In a script without spaces, each character counts as a word."""
    pairs: set[int] = set()
    for passage in passages:
        runs = words(fold_for_search(passage.text))
        parts = (part for run in runs for part in (run if UNSPACED.match(run) else [run]))
        pairs.update(map(hash, pairwise(("", *parts))))  # So a single word has a pair too.
    return pairs


def shared(pairs: set[int], others: set[int]) -> float:
    """Returns which share of the longer of two texts the shorter one has too, given their :func:`word_pairs`."""
    return len(pairs & others) / max(len(pairs), len(others), 1)
