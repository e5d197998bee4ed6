"""Decides from evidence in a document whether its 03/07/2025 is in March or in July."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import replace

from dcnr.documents.language.dates import Date, DateMention, find_dates, names_weekday
from dcnr.documents.language.words import any_of, load

_WORDS = load("dates")
_ENGLISH, _DAY_FIRST = any_of(_WORDS["english"]), any_of(_WORDS["day_first"])
_LANGUAGE_MARGIN = 2
"""A text is not English if it has this many more different words of the other languages."""
_WEEKDAY_CHARACTERS = 20
_DOTTED = re.compile(r"(?:0?\d|1[0-2])\.\d")
"""The beginning of a date with periods whose first number could be a month."""
_DOTTED_PAIRS = re.compile(r"\d\d\.\d\d\.\d\d")
_INTRODUCTION = re.compile(rf"{any_of(_WORDS['before_date'])} \Z")
_OPENING_CHARACTERS = 200
"""A day without a year that stands among this many first characters is likely the document's own."""


def dates_in_name(name: str) -> Iterator[DateMention]:
    """Yields the dates of a folded path. Unlike in prose, 19.05.31 may begin with the year there, so that files sort by date."""
    for mention in find_dates(name):
        spelling = name[mention.start : mention.end]
        if _DOTTED_PAIRS.fullmatch(spelling) and not _INTRODUCTION.search(name, 0, mention.start):
            dashed = find_dates(spelling.replace(".", "-"))[0]
            others = (date for date in dashed.readings if date.year != mention.year)
            yield replace(mention, readings=(*mention.readings, *others))
        else:
            yield mention


class DateOrder:
    """The order of day, month and year in a folded text and its file's name. ``years`` are all that these mention."""

    def __init__(self, text: str, name: str, years: set[int]) -> None:
        named, written = list(dates_in_name(name)), find_dates(text)
        self._years = years
        self._named_months = {mention.month for mention in named if not mention.day}
        self._opening_days = {mention.readings[0] for mention in written if mention.start < _OPENING_CHARACTERS}
        self._certain: set[Date] = set()
        in_digits, in_words = set[bool](), set[bool]()  # For each date, whether its day comes first.
        spelled = [(mention, name[mention.start : mention.end]) for mention in named]
        spelled += [(mention, text[mention.start : mention.end]) for mention in written]
        for mention, spelling in spelled:
            if len(mention.readings) > 1 or not mention.day:
                continue
            self._certain.add(mention.readings[0])
            if re.search("[a-z]", spelling):
                in_words.add(spelling[0].isdecimal())
            elif (first := re.match(r"\d\d?(?=[-/_.])", spelling)) and mention.day != mention.month:
                in_digits.add(int(first[0]) == mention.day)
        text = f"{name}\n{text}"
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
        may_begin_with_year = any(date.year != mention.year for date in readings)  # As 25-03-07 does.
        # A deadline of 25 March further down does not move 07.03.25 into 2007.
        days = self._certain & self._opening_days if may_begin_with_year else self._certain
        for supported in (
            [reading for reading in readings if names_weekday(before, reading)],
            [date for date in readings if date in self._certain or date._replace(year=0) in days],
            [one for one in readings if one.month in self._named_months],
        ):
            if len(supported) == 1:
                return supported[0]
        if may_begin_with_year:
            years = {date.year for date in self._certain} & {date.year for date in readings} or self._years
            readings = tuple(one for one in readings if one.year in years)
            if len({one.year for one in readings}) != 1:
                return Date(0)
        if len(readings) == 1 or self._day_first == {True}:
            return readings[0]
        return readings[1] if self._day_first == {False} else Date(readings[0].year)
