"""Finds another version of a quote, such as the minutes that have changed a fee, and orders quotes so that the valid one leads."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import cache
from sqlite3 import Connection
from typing import NamedTuple

from dcnr.documents.content.outline import Span
from dcnr.documents.grounding.decisions import (
    NOT_YET,
    asks_about_motion,
    begins_with_failed_motion,
    is_change,
    is_newer,
    with_future_marked,
)
from dcnr.documents.language.dates import find_dates
from dcnr.documents.language.folding import fold_in_place
from dcnr.documents.language.question import read_question
from dcnr.documents.language.sentences import ITEM, quote_depth
from dcnr.documents.language.terms import analyze
from dcnr.documents.language.words import any_of, load
from dcnr.gateway.answers.search.keywords import Keywords
from dcnr.gateway.answers.search.query import Query
from dcnr.gateway.answers.search.ranking import Hit

_SCORE_MARGIN = 0.7
"""Another version scores at most this much less than the quote."""
_SCORE_AND_DISTANCE_MOST = 1.1
"""Limit of the sum of that difference and of the distance between both quotes."""
_CHANGE_LEEWAY = 2.0
"""Factor by which that difference may be larger for a changed figure, because the old rule often has the very words of the question."""
_REPEATED_DISTANCE = 0.25
"""Distance up to which a quote repeats another, as the reports of two months do."""
_KEYWORD_SHARE = 0.8
"""A sentence is about the same matter as another if it has this share of its weight of the question's keywords."""
_UNDATED_YEARS = 2
"""A document without a date is taken to be this much older than the newest one. Rules are kept up to date, but with a delay."""
_FIGURES_MOST = 4
"""A sentence with more figures is an enumeration."""
_ATTENDANCE = re.compile(any_of(load("document_date")["attendance"]))
_UNIT = re.compile(
    r"(?i)(?P<money>[€$£] ?\d|\d ?(?:[€$£]|eur|dollar|usd|chf))|(?P<time>\d:\d\d|\d ?(?:uhr|[ap]m)\b)|\d ?(%|[^\W\d]{1,2})"
)
"""Matches a number with its unit, of which two letters count, so that an abbreviation has the same."""


class Standing(NamedTuple):
    """How likely a quote is the valid version. The greater one is shown first."""

    applies: bool
    """Whether it reads neither as a failed motion, nor as a decision for the future. That may be misread, so it only ranks."""
    date: str


class _Statement(NamedTuple):
    """A sentence of a quote. ``fit``: its weight of the question's keywords."""

    span: Span
    text: str
    fit: float
    units: set[str]
    has_change: bool


class Versions:
    """Compares the ranked quotes of one query on the day ``today``. ``newest``: the latest date of any document."""

    def __init__(self, db: Connection, query: Query, hits: Sequence[Hit], today: str, newest: str) -> None:
        self._query, self._hits, self._today = query, hits, today
        self._undated = str(int(min(newest, today)[:4]) - _UNDATED_YEARS) if newest else ""
        self._changing = {hit for hit in hits if is_change(hit.source.excerpt.text)}
        self._statements = cache(self._read)
        self._keywords_of = cache(lambda sentence: Keywords(db, [read_question(sentence)]))

    def others(self, hit: Hit) -> list[Hit]:
        """Returns the sentences that may replace a quote, the likeliest first: later ones, and any that applies if the quote does not."""
        own, found = self.standing(hit), list[Hit]()
        for other in self._hits:
            may_matter = other in self._changing or other.score >= hit.score - _SCORE_MARGIN
            is_apart = other.source.document != hit.source.document
            if may_matter and is_apart and (is_newer(self._date(other), own.date) or not own.applies):
                found += self._replacing(other, hit)
        found.sort(key=self.standing, reverse=True)
        return [other for other in found if own.applies or self.standing(other).applies]

    def standing(self, hit: Hit) -> Standing:
        source, key = hit.source, self._key_statement(hit)
        is_failed = begins_with_failed_motion(source.passage.text[key.span[0] :])
        is_future = NOT_YET in with_future_marked(key.text, source.date, self._today)
        return Standing(not (is_future or (is_failed and not asks_about_motion(self._query.text))), self._date(hit))

    def _date(self, hit: Hit) -> str:
        """Returns the date of a quote's document; '' for what that quotes itself, which may be much older."""
        return "" if quote_depth(self._key_statement(hit).text) else hit.source.date or self._undated

    def _key_statement(self, hit: Hit) -> _Statement:
        return max(self._statements(hit), key=lambda statement: statement.fit)

    def _read(self, hit: Hit) -> list[_Statement]:
        texts = {span: hit.source.passage.text[slice(*span)] for span in hit.source.spans}
        keywords = self._query.leading.keywords
        return [
            _Statement(span, text, keywords.fit(analyze(text)), _units(text), is_change(text))
            for span, text in texts.items()
        ]

    def _replacing(self, other: Hit, hit: Hit) -> Iterator[Hit]:
        """Yields ``other`` if it repeats ``hit``, and else each of its sentences that may replace one of ``hit``."""
        away, keywords = other.distance(hit.vector), self._query.leading.keywords
        if away is not None and away <= _REPEATED_DISTANCE:
            yield other
            return
        margin = _SCORE_MARGIN if away is None else min(_SCORE_MARGIN, _SCORE_AND_DISTANCE_MOST - away)
        own = self._statements(hit)
        needed_fit = _KEYWORD_SHARE * max(statement.fit for statement in own)
        keys = [statement for statement in own if statement.fit >= needed_fit]
        units = {unit for key in keys for unit in key.units}
        has_keywords = other in self._changing and keywords.fit(analyze(other.source.excerpt.text)) >= 1
        for statement in sorted(self._statements(other), key=lambda statement: -statement.fit):
            is_same_matter, has_change = statement.fit >= max(needed_fit, 1), statement.has_change
            if units:  # Only a figure replaces a figure.
                replaces = statement.units & units and (is_same_matter or (has_change and has_keywords))
            else:
                replaces = is_same_matter and has_change
            is_near = hit.score - other.score <= margin * (_CHANGE_LEEWAY if units and has_change else 1)
            if (replaces and is_near) or (has_change and any(self._changes(statement, key) for key in keys)):
                yield replace(other, source=replace(other.source, spans=(statement.span,)))

    def _changes(self, later: _Statement, earlier: _Statement) -> bool:
        """Whether a sentence has another figure for what an earlier one names. The question may have none of their words."""
        return bool(later.units & earlier.units) and self._keywords_of(earlier.text).fit(analyze(later.text)) >= 1


def may_contradict(later: Sequence[str], earlier: Sequence[str]) -> bool:
    """Whether a sentence of a later quote has the wording of a change, or a figure with the unit of an earlier one."""
    return any(has_change or has_figure for has_change, has_figure in _signs_of_change(later, earlier))


def changes_figure(later: Sequence[str], earlier: Sequence[str]) -> bool:
    """Whether a sentence of a later quote has both the wording of a change, and a figure with the unit of an earlier one."""
    return any(has_change and has_figure for has_change, has_figure in _signs_of_change(later, earlier))


def _signs_of_change(later: Sequence[str], earlier: Sequence[str]) -> Iterator[tuple[bool, bool]]:
    units = {unit for sentence in earlier for unit in _units(sentence)}
    return ((is_change(sentence), bool(units & _units(sentence))) for sentence in later)


def _units(sentence: str) -> set[str]:
    """Returns the units of a sentence's figures, without its dates and its own number. An agenda and a roll call have none."""
    for date in reversed(find_dates(sentence)):
        sentence = sentence[: date.start] + sentence[date.end :]
    start = item.end() if (item := ITEM.match(sentence)) else 0
    units = [figure.lastgroup or figure[3].lower() for figure in _UNIT.finditer(sentence, start)]
    return set() if len(units) > _FIGURES_MOST or _ATTENDANCE.search(fold_in_place(sentence)) else set(units)
