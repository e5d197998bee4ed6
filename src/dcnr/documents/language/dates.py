"""Finds the dates in a text of any language, which may be folded. It takes linear time."""

from __future__ import annotations

import datetime
import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

from dcnr.documents.language.folding import fold_in_place
from dcnr.documents.language.words import LETTER, any_of, load

YEAR = r"(?:1[89]|20)\d\d"
_CENTURY_PIVOT = 69
"""A two-digit year below this is in the 21st century, as in POSIX."""
_LEAP_YEAR = 2000
_BEFORE_REIWA = 2018
"""The year before the first one of Japan's era."""
_CONTEXT_CHARACTERS = 16
"""How far before a number or a month the word that introduces it is looked for."""


def _month_numbers(languages: dict[str, str]) -> dict[str, int]:
    numbered = (month for months in languages.values() for month in enumerate(months.split(", "), 1))
    return {form: number for number, forms in numbered for form in forms.split("/")}


_WORDS, _MONTH_LISTS = load("dates"), load("months")
_NAMES = _month_numbers(_MONTH_LISTS["names"])
_MONTHS = _month_numbers(_MONTH_LISTS["abbreviations"]) | _NAMES
AMBIGUOUS_NAMES = frozenset(_WORDS["ambiguous_names"].split())
"""Folded names of months that are also other words, such as "may" and "marco"."""
_AMBIGUOUS_ABBREVIATIONS = frozenset(_WORDS["ambiguous_abbreviations"].split())
WEEKDAYS = tuple(map(any_of, _WORDS["weekdays"]))
"""Patterns of the folded names from Monday to Sunday."""

_DIGIT = re.compile(r"\d")
_WORD = re.compile(rf"(?:كانون |تشرين )?{LETTER}{{2,}}")  # Four Levantine months have two words.
_BEFORE_DATE = re.compile(rf"(?:{any_of(_WORDS['before_date'])}|{'|'.join(WEEKDAYS)})[\s.,:]*\Z")
_BEFORE_NUMBER = re.compile(rf"(?:{any_of(_WORDS['before_number'])}[.:]? ?|(?<!\d )(?<!\d)[€$£] ?|[#+]|\+\d+ )\Z")
_OTHER_WORD = re.compile(rf"\s(?!{any_of(_WORDS['after_date'])}){LETTER}")
_START = r"(?<!\d)(?<!\d[.,:])"
_END = rf"(?!\d|[.:]\d|,\d(?!\d?:)| ?[%€$£](?! ?\d)| ?{any_of(_WORDS['units'])})"
_ORDINAL = r"(?:st|nd|rd|th|er|ste|de|e|\.?o|°|:[ae]|-?го|-?е|η)"

_DAY_BEFORE = re.compile(rf"{_START}(?P<day>\d\d?)(?P<link>{_ORDINAL}?[.»]?(?:\s(?:day of|of|de|di|من))?[\s_/-]?)\Z")
_DAY_AFTER = re.compile(
    rf"\.?[ _-]?(?:the )?(?P<day>\d\d?)(?P<link>st|nd|rd|th|)(?:-\d\d?\b)?(?!{LETTER}| {any_of(_WORDS['counted'])}){_END}"
)
_YEAR_BEFORE = re.compile(rf"{_START}(?P<year>{YEAR})[ _/-]\Z")
_YEAR_AFTER = re.compile(rf"\.?[,،]?(?:\s(?:of|del?|عام))?[\s_/-]?(?P<year>{YEAR}|['-]\d\d){_END}")

_NUMERIC = re.compile(
    rf"""(?=\d){_START}(?:
        (?<!\d{{3}}\ (?=\d+\ ))(?P<year_first>{YEAR}(?P<a>[-_/. ]|\.\ )\d\d?(?P=a)\d\d?)
      | (?P<year_last>\d\d?(?:(?P<b>[-_/])\d\d?(?P=b)|\.\ ?\d\d?\.\ ?){YEAR})
      | (?<!\d[-/])(?P<short_year>\d\d?(?P<c>[-_/.])\d\d?(?P=c)\d\d)(?!(?P=c)\d)
      | (?<!\d[ -])(?P<compact>{YEAR}[01]\d[0-3]\d)(?![a-f]\d)
      | (?<!\d-)(?<!\b0\d\d/)(?P<month>{YEAR}[-_/][01]\d|(?<!\d/)[01]\d[-_/.]{YEAR})(?![-_/]\d)
      | (?P<no_year>\d\d?\.\ ?\d\d?\.|\d\d/\d\d?|\d/\d\d)(?!/)
    )(?-x:{_END})""",
    re.VERBOSE,
)
_EAST_ASIAN = re.compile(
    rf"(?=[\d令])(?<!\d)(?:(?:({YEAR}|\d\d)|令和(\d\d?)) ?[年년] ?)?(\d\d?) ?[月월](?: ?(\d\d?) ?[日일号號])?"
)


class Date(NamedTuple):
    """A date that may be partial: 0 = not given."""

    year: int
    month: int = 0
    day: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class DateMention:
    """A date at ``text[start:end]``. It has a month, and a year or a day or both: 0 = not given."""

    start: int
    end: int
    year: int
    month: int
    day: int
    readings: tuple[Date, ...]
    """Every date that the spelling can mean: two for 03/07/2025. The fields above are the first, which has the day before the month."""


def month_number(word: str) -> int:
    """Returns 1 to 12 for a month's full name in any case, else 0. Those in :data:`AMBIGUOUS_NAMES` need not mean the month."""
    return _NAMES.get(fold_in_place(word), 0)


def find_dates(text: str) -> list[DateMention]:
    """Returns the dates of a text in order, without overlaps. A year or a month alone is no date."""
    if not _DIGIT.search(text):
        return []
    folded = fold_in_place(text)
    mentions: list[DateMention] = []
    for (start, end), candidates in sorted([*_numeric_dates(folded), *_named_dates(folded, text)]):
        readings = tuple(dict.fromkeys(filter(_exists, candidates)))
        if readings and (not mentions or mentions[-1].end <= start):
            year, month, day = readings[0]
            mentions.append(DateMention(start=start, end=end, year=year, month=month, day=day, readings=readings))
    return mentions


def names_weekday(text: str, date: Date) -> bool:
    """Whether a folded text has the weekday of a date. One that is partial or does not exist has none."""
    return all(date) and _exists(date) and bool(re.search(WEEKDAYS[datetime.date(*date).weekday()], text))


def _exists(date: Date) -> bool:
    try:
        datetime.date(date.year or _LEAP_YEAR, date.month, date.day or 1)
    except ValueError:
        return False
    return bool(date.year or date.day)


def _full_year(year: int) -> int:
    if year >= 100:
        return year
    return year + (2000 if year < _CENTURY_PIVOT else 1900)


def _before(pattern: re.Pattern[str], text: str, position: int) -> re.Match[str] | None:
    return pattern.search(text, max(0, position - _CONTEXT_CHARACTERS), position)


def _numeric_dates(text: str) -> Iterator[tuple[tuple[int, int], list[Date]]]:
    """Yields the span and the readings of what may be a date in digits."""
    for match in _NUMERIC.finditer(text):
        is_complete = match.lastgroup in ("year_first", "year_last")
        if is_complete or not _before(_BEFORE_NUMBER, text, match.start()):
            yield match.span(), _numeric_readings(match)
    for match in _EAST_ASIAN.finditer(text):
        year, reiwa, month, day = (int(number) for number in match.groups("0"))
        yield match.span(), [Date(_BEFORE_REIWA + reiwa if reiwa else year and _full_year(year), month, day)]


def _numeric_readings(match: re.Match[str]) -> list[Date]:
    spelling, form = match[0], match.lastgroup
    parts = re.findall(r"\d+", spelling)
    if form == "compact":
        parts = [spelling[:4], spelling[4:6], spelling[6:]]
    numbers = [int(part) for part in parts]
    is_padded = all(len(part) > 1 for part in parts)
    if form in ("year_first", "compact"):
        return [Date(*numbers)] if all(numbers) and (is_padded or match["a"] != " ") else []
    first, second = numbers[:2]
    if form == "month":
        is_season = _full_year(second) == first + 1  # 2011/12
        return [] if is_season else [Date(max(numbers), min(numbers))]
    # 4.2.10 is usually a section or a version, and 12.05. a price at the end of a sentence.
    is_doubtful = form == "no_year" or (form == "short_year" and "." in spelling and not is_padded and first <= 12)
    if not (first and second) or (is_doubtful and not _before(_BEFORE_DATE, match.string, match.start())):
        return []
    year = 0 if form == "no_year" else _full_year(numbers[2])
    day_first, month_first = Date(year, second, first), Date(year, first, second)
    if "." in spelling:
        return [month_first if form == "year_last" and not _exists(day_first) else day_first]
    if form == "short_year" and is_padded and "/" not in spelling:
        return [day_first, month_first, Date(_full_year(first), second, numbers[2])]
    return [day_first, month_first]


def _named_dates(text: str, original: str) -> Iterator[tuple[tuple[int, int], list[Date]]]:
    """Yields the span and the reading of each month's name, with the day and the year beside it."""
    taken = 0  # The end of the previous date: in "March 3 April 5", the 3 is not April's.
    for word in _WORD.finditer(text):
        if word[0] not in _MONTHS:
            continue
        start, end = word.span()
        day, day_after = _before(_DAY_BEFORE, text, start), _DAY_AFTER.match(text, end)
        if day and (day.start() < taken or _before(_BEFORE_NUMBER, text, day.start())):
            day = None
        if not day or (day_after and _YEAR_AFTER.match(text, day_after.end())):
            day = day_after
        if day:
            start, end = min(start, day.start()), max(end, day.end())
        year = _YEAR_AFTER.match(text, end)
        if year and year["year"][0] == "-" and not (day and day["link"] == "-"):
            year = None  # 7-Mar-25 has a year, 7 March-25 April has none.
        has_year_after = bool(year)
        year = year or _YEAR_BEFORE.search(text, max(taken, start - _CONTEXT_CHARACTERS), word.start())
        if year:
            start, end = min(start, year.start()), max(end, year.end())
        if (day and has_year_after) or _means_month(word, original, start, end):
            taken = end
            year_number = _full_year(int(year["year"].lstrip("'-"))) if year else 0
            yield (start, end), [Date(year_number, _MONTHS[word[0]], int(day["day"]) if day else 0)]


def _means_month(word: re.Match[str], original: str, start: int, end: int) -> bool:
    """Whether a word is a month in the incomplete date from ``start`` to ``end``, unlike in "16 may row" and "3 out of 4"."""
    text = word.string
    if word[0] in _AMBIGUOUS_ABBREVIATIONS:
        return bool(re.fullmatch(rf"(?:\. |[-_/]){YEAR}", text[word.end() : end]))
    if word[0] not in AMBIGUOUS_NAMES or end > word.end():
        return True
    has_ordinal = re.search("[a-z]", text[start : word.start()])
    is_introduced = has_ordinal or _before(_BEFORE_DATE, text, start)
    return bool(is_introduced or original.startswith("May", word.start()) or not _OTHER_WORD.match(text, end))
