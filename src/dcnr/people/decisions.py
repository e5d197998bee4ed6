"""Reads from a sentence whether it changes something, and from which day on. Small models do not compare dates."""

from __future__ import annotations

import re
from collections.abc import Iterator

from dcnr.people.dates import YEAR, Date, find_dates, month_number
from dcnr.people.sentences import sentences
from dcnr.people.words import any_of, fold_in_place, load

_WORDS = {name: any_of(entries) for name, entries in load("decisions").items()}
_STARTING, _ON = (re.compile(rf"{_WORDS[name]}:?\s(?:{_WORDS['fillers']}\s){{0,5}}\Z") for name in ("starting", "on"))
_PERIOD = re.compile(rf"\s?(?:{_WORDS['until']}|-)\s?(?:\w+ )?")
_AMOUNT = rf" ?(?:[€$£]|{any_of(load('dates')['units'])})"
"""What follows a number that is no year."""
_VAGUE_DATE = re.compile(
    rf"\b(?P<year>{YEAR})\b(?!{_AMOUNT})|(?P<next_year>{_WORDS['next_year']})|(?:{_WORDS['next']} )?(?P<word>\w+)"
)
_CHANGE = re.compile(f"{_WORDS['change']}|{_WORDS['repricing']}|{_WORDS['appointment']}")
_REPRICING, _ANNOUNCING = re.compile(_WORDS["repricing"]), re.compile(_WORDS["announcing"])
_APPOINTMENT, _UNDECIDED = re.compile(_WORDS["appointment"]), re.compile(_WORDS["undecided"])
_CONTINUING, _MEANWHILE = re.compile(_WORDS["continuing"]), re.compile(_WORDS["meanwhile"])
_PAST, _FUTURE, _WHO = (re.compile(_WORDS[name]) for name in ("past", "future", "who"))
_WHEN_WHERE = re.compile(rf"\W*(?:\w+ )?{_WORDS['when_where']}")
_MONEY = re.compile(f"[€$£¥₹]|{_WORDS['currencies']}")
_CONTEXT_CHARACTERS = 60
"""How far before a date the words that introduce it are looked for."""


def is_change(sentence: str) -> bool:
    """Whether a sentence has the wording of a change that was made, and not only proposed."""
    text = fold_in_place(sentence)
    return bool(_CHANGE.search(text)) and not _UNDECIDED.search(text)


def is_appointment(sentence: str) -> bool:
    """Whether a sentence says that somebody gets an office."""
    return bool(_APPOINTMENT.search(fold_in_place(sentence))) and is_change(sentence)


def is_about_money(sentence: str) -> bool:
    return bool(_MONEY.search(fold_in_place(sentence)))


def asks_when_or_where(question: str) -> bool:
    return bool(_WHEN_WHERE.match(fold_in_place(question)))


def asks_who(question: str) -> bool:
    return bool(_WHO.search(fold_in_place(question)))


def continues(sentence: str) -> bool:
    """Whether a sentence needs the one before it, like "This applies from July"."""
    return bool(_CONTINUING.match(fold_in_place(sentence)))


def asks_about_past(question: str, today: str) -> bool:
    return bool(_PAST.search(fold_in_place(question))) or any(year < today[:4] for year in _years(question))


def asks_about_future(question: str, today: str) -> bool:
    return bool(_FUTURE.search(fold_in_place(question))) or any(year > today[:4] for year in _years(question))


def _years(text: str) -> list[str]:
    return re.findall(rf"(?<!\d){YEAR}(?!\d)", text)


def upcoming_sentences(text: str, written: str, today: str) -> set[tuple[int, int]]:
    """Returns the spans of the sentences that are only valid after ``today``. ``written``: the date of their document, or ''."""
    spans, upcoming = sentences(text), set()
    for at, (start, end) in enumerate(spans):
        if valid_from(text[start:end], written) > today and not _MEANWHILE.search(fold_in_place(text[start:end])):
            upcoming.add((start, end))
            if at and continues(text[start:end]):
                upcoming.add(spans[at - 1])
    return upcoming


def valid_from(sentence: str, written: str) -> str:
    """Returns the earliest ISO date from which a sentence says that something is valid, or ''."""
    text = fold_in_place(sentence)
    mentions = list(_mentions(sentence, written))
    starts = []
    for start, end, date in mentions:
        before = text[max(start - _CONTEXT_CHARACTERS, 0) : start]
        is_period = any(_PERIOD.fullmatch(text, end, other) for other, _, _ in mentions if other > end)
        if is_period or not (
            _STARTING.search(before) or (date.year and _REPRICING.search(text) and _ON.search(before))
        ):
            continue
        if date.year:
            starts.append(_first_day(date))
        elif written and (
            is_change(sentence) or _ANNOUNCING.search(text)
        ):  # Otherwise "from 1 April" is a rule for every year.
            this_year = date._replace(year=int(written[:4]))
            has_passed = _first_day(this_year)[:7] < written[:7]
            starts.append(_first_day(date._replace(year=this_year.year + 1) if has_passed else this_year))
    return min(starts, default="")


def _mentions(sentence: str, written: str) -> Iterator[tuple[int, int, Date]]:
    """Yields the start, end and value of each date, lone year, lone month and "next year"."""
    dates = find_dates(sentence)
    yield from ((one.start, one.end, one.readings[0]) for one in dates)
    for match in _VAGUE_DATE.finditer(fold_in_place(sentence)):
        if any(one.start < match.end() <= one.end for one in dates):
            continue
        if match["year"]:
            yield *match.span(), Date(int(match["year"]))
        elif match["next_year"] and written:
            yield *match.span(), Date(int(written[:4]) + 1)
        elif month := month_number(match["word"] or ""):
            yield *match.span(), Date(0, month)


def _first_day(date: Date) -> str:
    return f"{date.year:04}-{date.month or 1:02}-{date.day or 1:02}"
