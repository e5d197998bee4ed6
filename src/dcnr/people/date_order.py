"""Decides from evidence in a document whether its 03/07/2025 is in March or in July."""

from __future__ import annotations

import re

from dcnr.people.dates import Date, DateMention, find_dates, names_weekday
from dcnr.people.words import any_of, load

_WORDS = load("dates")
_ENGLISH, _DAY_FIRST = any_of(_WORDS["english"]), any_of(_WORDS["day_first"])
_LANGUAGE_MARGIN = 2
"""A text is not English if it has this many more different words of the other languages."""
_WEEKDAY_CHARACTERS = 20
_DOTTED = re.compile(r"(?:0?\d|1[0-2])\.\d")
"""The beginning of a date with periods whose first number could be a month."""


class DateOrder:
    """The order of day and month in a folded text."""

    def __init__(self, text: str, name: str) -> None:
        self._named_months = {one.month for one in find_dates(name) if not one.day}
        self._certain: set[Date] = set()
        in_digits, in_words = set[bool](), set[bool]()  # For each date, whether its day comes first.
        for mention in find_dates(text):
            spelling = text[mention.start : mention.end]
            if len(mention.readings) > 1 or not mention.day:
                continue
            self._certain.add(mention.readings[0])
            if re.search("[a-z]", spelling):
                in_words.add(spelling[0].isdecimal())
            elif (first := re.match(r"\d\d?(?=[-/_.])", spelling)) and mention.day != mention.month:
                in_digits.add(int(first[0]) == mention.day)
        if "£" in text or "€" in text:
            in_words.add(True)
        if len(set(re.findall(_DAY_FIRST, text))) >= len(set(re.findall(_ENGLISH, text))) + _LANGUAGE_MARGIN:
            in_words = {True}
        self._day_first = in_digits or in_words
        self._doubts_periods = False in in_digits or in_words == {False}

    def resolve(self, mention: DateMention, line: str) -> Date:
        """Returns the reading of a date in ``line`` that the document supports, or else the year on which all readings agree."""
        readings = mention.readings
        if len(readings) == 1:
            could_swap = _DOTTED.match(line, mention.start) and 0 < mention.day <= 12 and mention.day != mention.month
            return Date(mention.year) if could_swap and self._doubts_periods else readings[0]
        before = line[max(0, mention.start - _WEEKDAY_CHARACTERS) : mention.start]
        for supported in (
            [one for one in readings if names_weekday(before, one)],
            [one for one in readings if self._certain & {one, one._replace(year=0)}],
            [one for one in readings if one.month in self._named_months],
        ):
            if len(supported) == 1:
                return supported[0]
        if any(one.year != mention.year for one in readings):  # 25-03-07: the year may come first.
            years = {one.year for one in self._certain}
            readings = tuple(one for one in readings if one.year in years)
            if len({one.year for one in readings}) != 1:
                return Date(0)
        if len(readings) == 1 or self._day_first == {True}:
            return readings[0]
        return readings[1] if self._day_first == {False} else Date(readings[0].year)
