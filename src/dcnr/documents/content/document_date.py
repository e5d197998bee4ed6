"""Decides from a document's name, title and first lines when it was written."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterator
from enum import IntEnum, auto
from functools import cache
from itertools import pairwise
from typing import NamedTuple

from dcnr.documents.content.date_order import DateOrder, dates_in_name
from dcnr.documents.content.passages import HEADING_SEPARATOR, LINK_TARGET, DocumentText
from dcnr.documents.content.quoted_text import attributions, header_fields
from dcnr.documents.language.dates import WEEKDAYS, YEAR, Date, find_dates, names_weekday
from dcnr.documents.language.folding import fold_in_place
from dcnr.documents.language.sentences import CELL_SEPARATOR, QUOTE_MARK, sentences
from dcnr.documents.language.words import any_of, load

_FIRST_LINES = 16
"""This many sentences and lines may give the date: enough for a letterhead and an address."""
_SUBTITLE_LINES = 5
"""This many lines before the first sentence count as parts of the title."""
_EVIDENCE_CHARACTERS, _EVIDENCE_DAYS = 8000, 50
"""Limits of the search for the order of day and month, and for the day of an event."""
_CONTEXT_CHARACTERS = 100
"""Length of the text that is read on each side of a date."""
_DATES_PER_LINE = 6
_LABEL_WORDS = 4
"""A word such as "founded" or "deadline" applies to a date within this many words."""
_POSTER_WORDS = 8
"""A longer line with a time is prose, and need not belong to the date above it."""
_OLDEST_BARE_YEAR = 1990
"""An earlier year without a month or a label is taken for a founding year or a topic."""
_WORDS = load("document_date")
_BARE_YEAR = re.compile(rf"(?<![\d€$£#])(?<!\d[.,-]){YEAR}(?!\d|[.,]\d| ?[€$£]| ?(?:m|eur\w*|e\. ?v)\b)")
_WEEKDAY = re.compile("|".join(WEEKDAYS))
_TIME = re.compile(r"\d[:h]\d\d|\d ?(?:[ap]\.?m|uhr|uur|h)\b")
_SENTENCE_END = re.compile(r"(?:\w{3}|\d)[.!?。]\Z")
_PLACE = re.compile(r"(?:(?:.*\b\d{5} )?[^\d,:|]{1,30},)?[ ,]*")
"""What precedes the date of a dateline. An address with a postal code may share its line."""
_FIELD_SEPARATOR = re.compile(r" [|·•—-] |[;(]")


class _Source(IntEnum):
    """What suggests that a date is the document's, the most reliable first."""

    SENT = auto()
    MEETING = auto()
    ISSUED = auto()
    DATELINE = auto()
    TITLE = auto()
    NAME = auto()
    OPENING = auto()
    VALID = auto()
    FOLDER = auto()


class _Dated(NamedTuple):
    """A date or a year, with the folded text since the previous one, and the text after it."""

    before: str
    date: Date
    after: str


def document_date(document: DocumentText) -> str:
    """Returns "YYYY-MM-DD", "YYYY-MM" or "YYYY", or "" if the document does not tell its date."""
    beginning = _Beginning(document)
    candidates = list(beginning.candidates())
    last_amended = max((date for source, date in candidates if source == _Source.ISSUED), default=None)

    def rank(candidate: tuple[_Source, Date]) -> tuple[_Source, bool]:
        source, date = candidate
        if source == _Source.TITLE and not date.month:  # "Fees 2026" may be written in 2025, as its name says.
            return _Source.NAME, True
        return source, source == _Source.ISSUED and date != last_amended

    ranked = [date for _, date in sorted(candidates, key=rank)]
    best = next((date for date in ranked if date.year), None)
    if best is None:
        return ""
    for date in ranked:
        if not date.year and date.day == best.year % 100:  # "Nov 25" may mean November 2025.
            date = date._replace(day=0)
        if date.year in (0, best.year) and best.month in (0, date.month) and not best.day:
            best = date._replace(year=best.year)
    named = [date for source, date in candidates if source in (_Source.NAME, _Source.FOLDER)]
    best = beginning.without_typo(best, named)
    return "-".join(f"{part:02}" for part in best if part)


@cache
def _pattern(word_list: str) -> re.Pattern[str]:
    return re.compile(any_of(_WORDS[word_list]))


def _has(word_list: str, *texts: str) -> bool:
    return any(map(_pattern(word_list).search, texts))


def _first_pages(document: DocumentText) -> str:
    """Returns the beginning of a document's text, with each heading as a paragraph."""
    text, above = "", [""]
    for passage in document.passages:
        headings = passage.heading.split(HEADING_SEPARATOR)
        text += "\n\n".join([*(one for one in headings if one not in above), passage.text, ""])
        above = headings
        if len(text) > _EVIDENCE_CHARACTERS:
            break
    # A date in the target of a link is that of another page.
    return _without_cited(LINK_TARGET.sub("", text)[:_EVIDENCE_CHARACTERS])


def _without_cited(text: str) -> str:
    """Returns a text without the quotations that name their source. Others may be notices that are only set off."""
    cited = {span for quoted, source in attributions(text).items() if source for span in (quoted, *source)}
    for start, end in sorted(cited, reverse=True):
        text = text[:start] + text[end:]
    return re.sub(f"(?m)^ *(?:{QUOTE_MARK})+", "", text)


class _Beginning:
    """The folded name, title and first lines of a document, and the kind of document that they suggest."""

    def __init__(self, document: DocumentText) -> None:
        text = _first_pages(document)
        folded = fold_in_place(text)
        path, title = (fold_in_place(unicodedata.normalize("NFC", one)) for one in (document.name, document.title))
        self._folders, _, self._name = re.sub(r"\.[a-z]+\Z", "", path).rpartition("/")
        lines = [" ".join(folded[start:end].split()) for start, end in sentences(text)]
        bulleted = {line.removeprefix("- ") for line in lines if line.startswith("- ")}
        lines = [line.removeprefix("- ") for line in lines]
        if title != self._name or not lines:
            lines.insert(0, title)
        evidence = folded if title == self._name else f"{title}\n\n{folded}"
        self._order = DateOrder(evidence, path, set(map(int, _BARE_YEAR.findall(f"{path}\n\n{evidence}"))))
        self._days = [one for line in lines for one in self._dates(line) if one.date.day][:_EVIDENCE_DAYS]
        self._lines = lines = lines[:_FIRST_LINES]
        has_sender = any("sender" in header_fields(line) for line in lines)
        has_subject = any("subject" in header_fields(line) or "@" in line for line in lines if header_fields(line))
        self._is_mail = path.endswith(".eml") or (has_sender and has_subject)
        self._title_dates = list(self._dates(title))
        self._salutation = next((number for number, line in enumerate(lines) if _pattern("salutation").match(line)), 0)
        self._titles: list[str] = []
        for line in lines[:_SUBTITLE_LINES]:
            if line != title and _SENTENCE_END.search(line):
                break
            if line == title or not (line in bulleted or re.search(r"@|\D:|\A[*•]", line)):
                self._titles.append(line)
        self._opening = lines[: len(self._titles) + 2]  # With the first two sentences.

        subject = self._name, *self._titles[:1]
        has_attendance = any(map(_pattern("attendance").match, lines))
        invites = _has("invitation", *self._titles) or _has("inviting", *lines)
        is_meeting = _has("meeting", self._folders, *subject)
        self._is_minutes = not _has("invitation", *subject) and (
            has_attendance or _has("minutes", self._folders, self._name, *self._titles) or (is_meeting and not invites)
        )
        self._is_periodical = _has("periodical", *subject)
        self._announces = not (self._is_minutes or self._is_periodical) and (
            invites or _has("invitation", *subject) or _has("event", *subject)
        )
        self._posted_days = set(self._days_above_a_time())

    def _days_above_a_time(self) -> Iterator[Date]:
        """Yields the days whose time of day follows in the next line, as on a poster."""
        for line, following in pairwise(self._lines[:_SUBTITLE_LINES]):
            has_own_day = find_dates(following) or _WEEKDAY.search(following)
            if _TIME.search(following) and not has_own_day and len(following.split()) <= _POSTER_WORDS:
                yield from (one.date for one in self._dates(line))

    def candidates(self) -> Iterator[tuple[_Source, Date]]:
        """Yields the dates that may be the document's."""
        shapes = [re.sub(r": [^|]*", "", line) for line in self._lines]  # The rows of a table have equal headers.
        found = [
            (source, dated.date)
            for line, shape in zip(self._lines, shapes, strict=True)
            if CELL_SEPARATOR not in line or shapes.count(shape) == 1
            for dated in self._dates(line)
            if (source := self._source(dated, line))
        ]
        datelines = {date for source, date in found if source == _Source.DATELINE}
        is_schedule = len(datelines) > 2 or sum(not date.day for date in datelines) > 1
        yield from (one for one in found if not (is_schedule and one[0] == _Source.DATELINE))
        for source, text in ((_Source.NAME, self._name), (_Source.FOLDER, self._folders)):
            for dated in reversed(list(self._dates(text))):
                if not _has("foreign", _last_words(dated.before)) and not self._is_event(dated):
                    yield source, dated.date

    def without_typo(self, date: Date, named: list[Date]) -> Date:
        """Corrects one part of a date that contradicts its weekday, if a ``named`` date of the file or its folders fits that."""
        before = " ".join(_last_words(dated.before) for dated in self._days if dated.date == date)
        for other in (date, *named):
            mended = Date(*(theirs or own for theirs, own in zip(other, date, strict=True)))
            changed_parts = sum(theirs != own for theirs, own in zip(mended, date, strict=True))
            if changed_parts <= 1 and names_weekday(before, mended):
                return mended
        return date

    def _dates(self, line: str) -> Iterator[_Dated]:
        """Yields the dates of a line, and its years if no date has one."""
        mentions = list(dates_in_name(line)) if line in (self._name, self._folders) else find_dates(line)
        spans = [(one.start, one.end, self._order.resolve(one, line)) for one in mentions]
        if not any(one.year for one in mentions):
            spans += [(*year.span(), Date(int(year[0]))) for year in _BARE_YEAR.finditer(line)]
        previous_end = 0
        for start, end, date in sorted(spans)[:_DATES_PER_LINE]:
            before = line[max(previous_end, start - _CONTEXT_CHARACTERS) : start]
            previous_end = end
            is_year = date.year >= _OLDEST_BARE_YEAR and not _has("no_year", _last_words(before))
            if date.month or is_year or _has("issued", before):
                yield _Dated(before, date, line[end : end + _CONTEXT_CHARACTERS])

    def _source(self, dated: _Dated, line: str) -> _Source | None:
        """What a date means by the words around it. ``None`` = it is not the document's."""
        before, date, after = dated
        last_words = _last_words(before)
        if self._is_mail and date.year and "date" in header_fields(line):
            return _Source.SENT
        if _has("foreign", last_words) or _has("planned", before) or _pattern("foreign_after").match(after):
            return None
        if _has("valid", last_words):
            return _Source.VALID
        if self._is_issued(dated, line):
            return _Source.ISSUED
        if self._is_minutes:
            return self._source_in_minutes(dated, line)
        if not date.year or self._is_event(dated):
            return None
        is_topic = date.day and (self._announces or _has("on", last_words) or _has("future", *self._opening))
        if date.month and _is_dateline(dated) and not (is_topic and self._follows_subject(dated)):
            return _Source.DATELINE
        return _Source.TITLE if line in self._titles and (self._is_periodical or not is_topic) else None

    def _source_in_minutes(self, dated: _Dated, line: str) -> _Source | None:
        before, date, after = dated
        if line in self._titles or _is_dateline(dated):
            return _Source.MEETING if date.month else _Source.TITLE
        if _has("issued", before, after) or _has("event", before) or _has("by", *before.split()[-1:]):
            return None
        if date.day and _has("held", before, after):
            return _Source.MEETING
        return _Source.OPENING if line in self._opening and (dated in self._days[:1] or _has("held", line)) else None

    def _is_issued(self, dated: _Dated, line: str) -> bool:
        """Whether a date is labelled as that of adoption, revision or sending."""
        before, date, after = dated
        last_words = _last_words(before)
        if _has("label", last_words) and any(map(_pattern("label").match, re.split(r"[^\w ] ?", before))):
            return True
        if _pattern("field").match(line) and any(map(_pattern("sender").match, self._lines)):
            return True  # The header of an email.
        if (self._is_minutes or self._is_periodical) and _SENTENCE_END.search(line):
            return False  # Their prose tells what else was adopted or updated.
        return _has("issued", before if date.month else last_words) or _has("issued_after", after)

    def _is_event(self, dated: _Dated) -> bool:
        """Whether a date without a label is that of an event. An announcement is written before the day that it names."""
        date = dated.date
        if self._is_minutes:
            return False
        if not date.day:
            months = {one.date.month for one in self._days if one.date.year == date.year}
            return self._announces and (date.month in months if date.month else bool(months))
        same_day = [one for one in self._days if one.date[1:] == date[1:]]
        if any(_TIME.search(one.after) or _has("event", one.before) for one in same_day):
            return True
        if date in self._posted_days:
            return True
        if not self._announces or any(self._heads_letter(one) for one in same_day):
            return False
        has_later = any(one.date._replace(year=one.date.year or date.year) > date for one in self._days)
        return not has_later or any(_WEEKDAY.search(one.before) or _has("field", one.before) for one in same_day)

    def _heads_letter(self, dated: _Dated) -> bool:
        """Whether a date is a dateline with a place, as in "Kiel, den 7. März 2025", or the first date and above a salutation."""
        has_place = "," in dated.before and not _WEEKDAY.search(dated.before)
        is_above = dated == self._days[0] and any(map(find_dates, self._lines[: self._salutation]))
        return _is_dateline(dated) and (has_place or is_above) and not self._follows_subject(dated)

    def _follows_subject(self, dated: _Dated) -> bool:
        """Whether the words before a date are a subject and no place, as in "Summer party, 7 June 2025"."""
        if self._is_periodical or "," not in dated.before:
            return False
        is_headline = dated in self._title_dates and not self._salutation
        return is_headline or _has("meeting", dated.before) or _has("event", dated.before)


def _last_words(before: str) -> str:
    """Returns the last few words before a date, within its field."""
    return " ".join(_FIELD_SEPARATOR.split(before.rstrip(" |(-"))[-1].split()[-_LABEL_WORDS:])


def _without_fillers(text: str) -> str:
    return _pattern("fillers").sub("", _WEEKDAY.sub("", text)).strip(" .()")


def _is_dateline(dated: _Dated) -> bool:
    """Whether a date stands alone, or after a place or "Date:"."""
    before, after = _without_fillers(dated.before), _without_fillers(dated.after)
    if CELL_SEPARATOR in dated.after:
        return False
    return bool(_pattern("field").match(before) or (_PLACE.fullmatch(before) and not after))
