"""Finds another version of a quote, such as the minutes that have changed a fee, and orders quotes so that the valid one leads."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from dcnr.answers.search.query import Query
from dcnr.answers.search.ranking import Hit
from dcnr.documents.grounding.decisions import (
    NOT_YET,
    asks_about_motion,
    begins_with_failed_motion,
    is_change,
    is_newer,
    with_future_marked,
)
from dcnr.documents.language.terms import analyze

_SCORE_MARGIN = 0.6
"""Another version scores at most this much less than the quote."""
_DISTANCE_MOST = 0.55
"""Largest distance between two versions."""
_DICE_LEAST = 0.35
"""Without vectors, the least Dice coefficient of the terms of two versions."""
_CHANGE_LEEWAY = 1.4
"""Factor by which these limits are wider for a quote that has the question's keywords and the wording of a change."""
_UNDATED_YEARS = 2
"""A document without a date is taken to be this much older than the newest one. Rules are kept up to date, but with a delay."""


class Standing(NamedTuple):
    """How likely a quote is the valid version. The greater one is shown first."""

    applies: bool
    """Whether it reads neither as a failed motion, nor as a decision for the future. That may be misread, so it only ranks."""
    date: str


@dataclass(frozen=True, slots=True)
class Versions:
    """The ranked quotes of one query. ``newest``: the latest date of any document."""

    query: Query
    hits: Sequence[Hit]
    today: str
    newest: str

    def of(self, hit: Hit) -> list[Hit]:
        """Returns a quote and its best other version, if there is one, the valid one first."""
        own = self.standing(hit)
        others = []
        for other in self.hits:
            if other.source.document != hit.source.document and self._is_near(other, hit):
                standing = self.standing(other)
                if is_newer(standing.date, own.date) or standing.applies > own.applies:
                    others.append(other)
        best = [max(others, key=self.standing)] if others else []
        return sorted([hit, *best], key=self.standing, reverse=True)

    def standing(self, hit: Hit) -> Standing:
        source = hit.source
        start, end = self._key_sentence(hit)
        is_failed = begins_with_failed_motion(source.passage.text[start:]) and not asks_about_motion(self.query.text)
        is_future = NOT_YET in with_future_marked(source.passage.text[start:end], source.date, self.today)
        if source.excerpt.only_quotes:
            date = ""
        elif source.date or not self.newest:
            date = source.date
        else:
            date = str(int(min(self.newest, self.today)[:4]) - _UNDATED_YEARS)
        return Standing(not (is_failed or is_future), date)

    def _key_sentence(self, hit: Hit) -> tuple[int, int]:
        """Returns the span of the quote's first sentence with most of the question's keywords."""
        text, keywords = hit.source.passage.text, self.query.leading.keywords
        return max(hit.source.spans, key=lambda span: keywords.fit(analyze(text[slice(*span)])))

    def _is_near(self, other: Hit, hit: Hit) -> bool:
        if other.score < hit.score - _SCORE_MARGIN * _CHANGE_LEEWAY:
            return False
        sentence = other.source.passage.text[slice(*self._key_sentence(other))]
        if not self.query.leading.questions[-1].new_words(sentence):  # It only names the matter, as an agenda does.
            return False
        is_changed = is_change(sentence) and self.query.leading.keywords.fit(analyze(sentence)) >= 1
        leeway = _CHANGE_LEEWAY if is_changed else 1
        if other.score < hit.score - _SCORE_MARGIN * leeway:
            return False
        if (away := other.distance(hit.vector)) is not None:
            return away <= _DISTANCE_MOST * leeway
        first, second = (analyze(sentence).terms.keys(), hit.analyzed.terms.keys())
        return 2 * len(first & second) / (len(first) + len(second) or 1) >= _DICE_LEAST / leeway
