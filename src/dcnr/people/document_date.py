"""Decides from a document's name, title and first lines when it was written."""

from __future__ import annotations

import datetime
import re
import unicodedata
from collections.abc import Iterator
from enum import IntEnum, auto
from functools import cache
from typing import NamedTuple

from dcnr.people.dates import WEEKDAYS, YEAR, Date, DateMention, find_dates
from dcnr.people.documents import DocumentText
from dcnr.people.sentences import CELL_SEPARATOR, sentences
from dcnr.people.words import any_of, fold_in_place, load

_FIRST_LINES = 16
"""So many sentences and lines may give the date: enough for a letterhead and an address."""
_SUBTITLE_LINES = 4
"""So many of them may say what kind of document it is, unless they are sentences."""
_EVIDENCE_CHARACTERS = 20_000
"""So much text is searched for the order of day and month, and for the day of an event."""
_CONTEXT_CHARACTERS = 80
_WORDS = load("document_date")
_BARE_YEAR = re.compile(rf"(?<![\d€$£#])(?<!\d[.,/-]){YEAR}(?!\d|[.,]\d| ?[€$£]| ?(?:m|eur\w*)\b)")
_WEEKDAY = re.compile("|".join(WEEKDAYS))
_TIME = re.compile(r"\d[:h]\d\d|\d ?(?:[ap]\.?m|uhr|uur|h)\b")
_OLDEST_BARE_YEAR = 1990
"""An earlier year without a month or a label is taken for a founding year or a topic."""


class _Source(IntEnum):
    """What suggests that a date is the document's, the most reliable first."""

    MEETING = auto()
    ISSUED = auto()
    DATELINE = auto()
    TITLE = auto()
    NAME = auto()
    VALID = auto()
    FOLDER = auto()


class _Dated(NamedTuple):
    """A date or a year, with the folded text around it, up to the neighboring dates."""

    before: str
    date: Date
    after: str


def document_date(document: DocumentText) -> str:
    """Returns "YYYY-MM-DD", "YYYY-MM" or "YYYY", or "" if the document does not tell its date."""
    # Of several dates of issue, the last amendment counts.
    candidates = list(_candidates(document))
    amended = max((date for source, date in candidates if source == _Source.ISSUED), default=None)
    ranked = sorted(candidates, key=lambda candidate: (candidate[0], candidate[1] != amended))
    best = next((date for _, date in ranked if date.year), None)
    if best is None:
        return ""
    for _, date in ranked:
        if date.year in (0, best.year) and best.month in (0, date.month) and not best.day:
            best = date._replace(year=best.year)
    return "-".join(f"{part:02}" for part in best if part)


@cache
def _pattern(word_list: str) -> re.Pattern[str]:
    return re.compile(any_of(_WORDS[word_list]))


def _has(word_list: str, text: str) -> bool:
    return bool(_pattern(word_list).search(text))


def _beginning(document: DocumentText) -> str:
    """Returns the first pages of a document, with each heading as a paragraph."""
    text, above = "", [""]
    for passage in document.passages:
        headings = passage.heading.split(" › ")
        text += "\n\n".join([*(one for one in headings if one not in above), passage.text, ""])
        above = headings
        if len(text) > _EVIDENCE_CHARACTERS:
            break
    return text[:_EVIDENCE_CHARACTERS]


def _candidates(document: DocumentText) -> Iterator[tuple[_Source, Date]]:
    """Yields the dates that may be the document's."""
    text = _beginning(document)
    folded = fold_in_place(text)
    path, title = (fold_in_place(unicodedata.normalize("NFC", one)) for one in (document.name, document.title))
    folders, _, name = re.sub(r"\.[a-z]+\Z", "", path).rpartition("/")
    if title == name:
        title = ""
    lines = [" ".join(folded[start:end].split()) for start, end in sentences(text)[:_FIRST_LINES]]
    titles = [title, *(line for line in lines[:_SUBTITLE_LINES] if _is_subtitle(line))]
    subject = "\n".join([name, *titles])
    is_minutes = not _has("invitation", f"{name}\n{title}") and (
        _has("minutes", f"{folders}\n{subject}") or any(_pattern("attendance").match(line) for line in lines)
    )
    announces = not is_minutes and (
        _has("invitation", subject) or _has("event", f"{name}\n{title or ''.join(lines[:1])}")
    )
    reader = _DateReader(f"{path}\n\n{title}\n\n{folded}")
    in_text = [one for line in [title, *folded.splitlines()] for one in reader.dates(line) if one.date.day]

    for number, line in enumerate([title, *lines]):
        for dated in reader.dates(line):
            is_heading = line in titles
            source = _line_source(dated, is_minutes and number <= _SUBTITLE_LINES)
            if source == _Source.DATELINE and is_minutes:
                source = _Source.MEETING
            if not source and is_heading:
                source = _Source.TITLE
            if source in (_Source.DATELINE, _Source.TITLE) and _is_event(dated.date, in_text, announces):
                continue
            if source and not (source == _Source.TITLE and announces):
                yield source, dated.date
    for dated in reader.dates(name):
        if is_minutes or not _is_event(dated.date, in_text, announces):
            yield _Source.NAME, dated.date
    for dated in reversed(list(reader.dates(folders))):
        if not (announces and dated.date.day):
            yield _Source.FOLDER, dated.date


def _is_subtitle(line: str) -> bool:
    return len(line) <= _CONTEXT_CHARACTERS and not re.search(r"[.!?。]\Z|[|:@]|\A[-*•]", line)


def _line_source(dated: _Dated, heads_minutes: bool) -> _Source | None:
    """What a date means by the words around it."""
    before, date, after = dated
    label = before.rpartition(CELL_SEPARATOR)[2]
    if _has("issued", label) or _has("issued_after", after):
        return _Source.ISSUED
    if _has("valid", label):
        return _Source.VALID
    if heads_minutes and date.day:
        return _Source.MEETING
    if CELL_SEPARATOR in after or not date.month:
        return None
    before, after = (_pattern("fillers").sub("", _WEEKDAY.sub("", one)).strip(" .()|") for one in (before, after))
    is_place = re.fullmatch(r"(?:[^\d,:|]{1,40},)?[ ,]*", before)
    return _Source.DATELINE if _pattern("field").match(before) or (is_place and not after) else None


def _is_event(date: Date, in_text: list[_Dated], announces: bool) -> bool:
    """Whether a date without a label is that of an event. An announcement is written before the day that it names."""
    same_day = [one for one in in_text if one.date[1:] == date[1:]]
    if any(_TIME.search(one.after) and not _has("field", one.before) for one in same_day):
        return True
    has_later = any(one.date._replace(year=one.date.year or date.year) > date for one in in_text)
    return announces and (not date.day or not has_later or len(same_day) > 1)


class _DateReader:
    """Reads the dates of one document, whose text tells the order of day and month."""

    def __init__(self, text: str) -> None:
        certain = [one for one in find_dates(text) if len(one.readings) == 1 and one.day]
        self._certain = {one.readings[0] for one in certain}
        self._day_first = _day_first(text, certain)

    def dates(self, line: str) -> Iterator[_Dated]:
        """Yields the dates and years of a folded line, except for founding years, deadlines and the like."""
        spans = [(one.start, one.end, self._resolve(one, line)) for one in find_dates(line)]
        spans = spans or [(*year.span(), Date(int(year[0]))) for year in _BARE_YEAR.finditer(line)]
        previous_end = 0
        for start, end, date in spans:
            before = line[max(previous_end, start - _CONTEXT_CHARACTERS) : start]
            previous_end = end
            last_words = " ".join(before.split()[-4:])
            if not _has("foreign", last_words) and (date.month or date.year >= _OLDEST_BARE_YEAR):
                yield _Dated(before, date, line[end : end + _CONTEXT_CHARACTERS])

    def _resolve(self, mention: DateMention, line: str) -> Date:
        """Returns the reading that the document supports, or else the year on which all readings agree."""
        readings = mention.readings
        before = line[max(0, mention.start - _CONTEXT_CHARACTERS) : mention.start]
        if len(readings) == 1:
            return readings[0]
        repeated = [one for one in readings if one in self._certain]
        on_weekday = [
            one for one in readings if all(one) and re.search(WEEKDAYS[datetime.date(*one).weekday()], before)
        ]
        for supported in (on_weekday, repeated):
            if len(supported) == 1:
                return supported[0]
        if any(one.year != mention.year for one in readings):
            return Date(0)
        if self._day_first is None:
            return Date(mention.year)
        return readings[0 if self._day_first else 1]


def _day_first(text: str, certain: list[DateMention]) -> bool | None:
    """Whether a document puts the day first, by its dates in digits, else its language, else its dates in words. ``None`` = unknown."""
    in_digits, in_words = set[bool](), set[bool]()
    for mention in certain:
        spelling = text[mention.start : mention.end]
        if numeric := re.match(r"(\d\d?)[-/_.]\d", spelling):
            if mention.day != mention.month:
                in_digits.add(int(numeric[1]) == mention.day)
        elif re.search("[a-z]", spelling):
            in_words.add(spelling[0].isdecimal())
    if not in_digits and len(set(_pattern("day_first").findall(text))) > 1 + len(
        set(_pattern("english").findall(text))
    ):
        return True
    if "£" in text:
        in_words.add(True)
    orders = in_digits or in_words
    return orders.pop() if len(orders) == 1 else None
