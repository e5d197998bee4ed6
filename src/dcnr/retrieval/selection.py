"""Chooses the best sentences, with the context that they need, within a budget of tokens."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace
from itertools import pairwise
from typing import NamedTuple

from dcnr.people.decisions import continues
from dcnr.people.grounding import excerpt_label
from dcnr.people.token_estimate import tokens
from dcnr.retrieval.index import Source
from dcnr.retrieval.sentence_scores import Sentence

_NEXT_PENALTY, _PREVIOUS_PENALTY = 0.1, 0.35
"""A sentence scores at least as much as its neighbor in the paragraph, less this."""
_CAPTION_CHARACTERS, _CAPTIONS = 100, 2
"""Length and number of the lines before a table that count as its caption and unit."""


class Budget(NamedTuple):
    tokens: int
    """Estimated tokens of all excerpts with their labels."""
    passages: int
    margin: float
    """Sentences that score this much less than the best one are left out. They would distract a small model."""
    row_contrast: float = 6
    """A row that lacks keywords of its table's best row loses this multiple of their difference in score."""


def select_excerpts(found: Sequence[Sentence], budget: Budget) -> list[Source]:
    """Returns passages with the spans of their excerpts, the best first. ``found``: in the order of their passages' texts."""
    scores = _with_neighbors(found) | _row_scores(found, budget)
    least = max(scores.values(), default=0) - budget.margin
    chosen: dict[Source, set[Sentence]] = defaultdict(set)
    left: float = budget.tokens
    for sentence in sorted(scores, key=scores.__getitem__, reverse=True):
        source = sentence.source
        if scores[sentence] < least or (source not in chosen and len(chosen) == budget.passages):
            continue
        added = {sentence, *_context(sentence, found)} - chosen.get(source, set())
        cost = sum(tokens(one.text) for one in added)
        if source not in chosen:
            cost += tokens(excerpt_label(source.excerpt))
        if cost <= left or not chosen:
            chosen[source] |= added
            left -= cost
    return [replace(source, spans=tuple(sorted(one.span for one in its))) for source, its in chosen.items()]


def _with_neighbors(found: Sequence[Sentence]) -> dict[Sentence, float]:
    """Returns the scores, raised beside good sentences: often one names the matter, and the next has the fact."""
    scores = {one: one.score for one in found}
    for first, second in pairwise(found):
        if _adjacent(first, second) and not first.is_row and not second.is_row:
            scores[second] = max(scores[second], scores[first] - _NEXT_PENALTY)
            scores[first] = max(scores[first], second.score - _PREVIOUS_PENALTY)
    return scores


def _row_scores(found: Sequence[Sentence], budget: Budget) -> dict[Sentence, float]:
    """Widens the gaps between a table's rows, which score alike because they share their headers."""
    rows = sorted((one for one in found if one.is_row), key=lambda one: one.score)
    best = {one.source: one for one in rows}
    return {
        one: one.score - budget.row_contrast * (best[one.source].score - one.score)
        for one in rows
        if one.keywords < best[one.source].keywords
    }


def _adjacent(first: Sentence, second: Sentence) -> bool:
    """Whether two sentences follow each other in a paragraph, or the first introduces the paragraph of the second."""
    gap = first.source.passage.text[first.span[1] : second.span[0]]
    return first.source is second.source and not gap.strip() and not ("\n\n" in gap and first.text.endswith("."))


def _context(sentence: Sentence, found: Sequence[Sentence]) -> list[Sentence]:
    """Returns what a sentence cannot be understood without: the caption of its table, its rejection, or the sentence that it refers to."""
    if sentence.rejection:
        return [one for one in found if one.source is sentence.source and one.span == sentence.rejection]
    before = [one for one in found if one.source is sentence.source and one.span < sentence.span]
    if sentence.is_row:
        lines = [one for one in before if not one.is_row][-_CAPTIONS:]
        return [one for one in lines if len(one.text) <= _CAPTION_CHARACTERS]
    if before and continues(sentence.text) and _adjacent(before[-1], sentence):
        return before[-1:]
    return []
