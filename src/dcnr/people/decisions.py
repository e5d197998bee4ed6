"""Reads from a sentence whether it changes something, and from which day on. Small models do not compare dates."""

from __future__ import annotations

import re
from collections.abc import Iterator

from dcnr.people.dates import YEAR, Date, find_dates, month_number
from dcnr.people.excerpts import Span
from dcnr.people.sentences import sentences
from dcnr.people.words import any_of, fold_in_place, load

_WORDS = {name: any_of(entries) for name, entries in load("decisions").items()}
_PATTERNS = {name: re.compile(pattern) for name, pattern in _WORDS.items()}
_STARTING, _ON = (re.compile(rf"{_WORDS[name]}:?\s(?:{_WORDS['fillers']}\s){{0,5}}\Z") for name in ("starting", "on"))
_PERIOD = re.compile(rf"\s?(?:{_WORDS['until']}|-)\s?(?:\w+ )?")
_AMOUNT = rf" ?(?:[€$£]|{any_of(load('dates')['units'])})"
"""What follows a number that is no year."""
_VAGUE_DATE = re.compile(
    rf"\b(?P<year>{YEAR})\b(?!{_AMOUNT})|(?P<next_year>{_WORDS['next_year']})|(?:{_WORDS['next']} )?(?P<word>\w+)"
)
_WHEN_WHERE = re.compile(rf"\W*(?:\w+ )?{_WORDS['when_where']}")
_RELATIVE_AMOUNT = re.compile(rf"{_WORDS['by']} [€$£]?\d(?!.*{_WORDS['resulting']} [€$£]?\d)")
"""Matches "by 10 euros", but not "by 10 euros to 60"."""
_HOLDER = re.compile(rf"(?P<office>{any_of(load('tables')['series']['offices'])})(?::| is| ist| est| es) ")
_CLAUSE_END = re.compile(rf";|{_WORDS['contrast']}")
_CONTEXT_CHARACTERS = 60
"""How far before a date the words that introduce it are looked for."""
_NEAR_SENTENCES = 3
"""Most sentences from a motion to its outcome, or to the date on which it takes effect."""
_GROUP_CHARACTERS = 4
"""Length of the beginning by which the forms of a word such as "juniors" are compared."""


def _has(text: str, *lists: str) -> bool:
    """Whether a text has a word of one of the lists in ``words/decisions.toml``."""
    folded = fold_in_place(text)
    return any(_PATTERNS[name].search(folded) for name in lists)


def is_undecided(sentence: str) -> bool:
    return _has(sentence, "undecided", "rejected")


def is_change(sentence: str) -> bool:
    """Whether a sentence has the wording of a change that was made, and not only talked about."""
    return _has(sentence, "change", "repricing", "appointment") and not is_undecided(sentence)


def is_appointment(sentence: str) -> bool:
    """Whether a sentence says that somebody gets an office."""
    return _has(sentence, "appointment") and not is_undecided(sentence)


def fills_office(sentence: str, other: str) -> bool:
    """Whether a sentence appoints somebody to the office of which another names the holder, as in "The treasurer is Ann Lee"."""
    holder = _HOLDER.search(fold_in_place(other))
    if not holder or not other[holder.end() :][:1].isupper() or holder["office"] not in fold_in_place(sentence):
        return False
    return is_appointment(sentence) and not is_narrower(sentence, other) and not is_narrower(other, sentence)


def is_partial(change: str) -> bool:
    """Whether a change needs the earlier rule: it is an exception, or gives only a difference."""
    return _has(change, "exception") or bool(
        _has(change, "repricing") and _RELATIVE_AMOUNT.search(fold_in_place(change))
    )


def is_narrower(sentence: str, other: str) -> bool:
    """Whether a sentence names groups, such as juniors or deputies, of which another text names none."""
    own, others = (
        {word[:_GROUP_CHARACTERS] for word in _PATTERNS["groups"].findall(fold_in_place(text))}
        for text in (sentence, other)
    )
    return bool(own) and own.isdisjoint(others) and not _has(sentence, "everybody")


def is_about_money(sentence: str) -> bool:
    return _has(sentence, "currencies") or any(sign in sentence for sign in "€$£¥₹")


def is_newer(date: str, other: str) -> bool:
    """Compares dates of documents. "2026-03" is not newer than "2026", and any date is newer than none."""
    return date > other and not (other and date.startswith(other))


def continues(sentence: str) -> bool:
    """Whether a sentence needs the one before it, like "This applies from July"."""
    return bool(_PATTERNS["continuing"].match(fold_in_place(sentence)))


def asks_when_or_where(question: str) -> bool:
    return bool(_WHEN_WHERE.match(fold_in_place(question)))


def asks_who(question: str) -> bool:
    return _has(question, "who")


def asks_about_past(question: str, today: str) -> bool:
    return _has(question, "past") or any(year < today[:4] for year in _years(question))


def asks_about_future(question: str, today: str) -> bool:
    names_day = any(not date.year for _, _, date in _mentions(question, today)) and _has(question, "starting")
    return names_day or _has(question, "future") or any(year > today[:4] for year in _years(question))


def _years(text: str) -> list[str]:
    return re.findall(rf"(?<!\d){YEAR}(?!\d)", text)


def rejections(text: str) -> dict[Span, Span]:
    """Returns the span of each motion that a later sentence rejects, with the span of that."""
    spans, rejected = sentences(text), {}
    for at, span in enumerate(spans):
        sentence = text[slice(*span)]
        if _has(sentence, "rejected") and not _has(sentence, "change", "repricing"):  # Or it has its own motion.
            for earlier in reversed(spans[max(at - _NEAR_SENTENCES, 0) : at]):
                if _has(text[slice(*earlier)], "accepted"):
                    break
                if _has(text[slice(*earlier)], "motion"):
                    rejected[earlier] = span
                    break
    return rejected


def upcoming_sentences(text: str, written: str, today: str) -> set[Span]:
    """Returns the spans of the sentences that are only valid after ``today``. ``written``: the date of their document, or ''."""
    spans, upcoming = sentences(text), set()
    for at, span in enumerate(spans):
        sentence = text[slice(*span)]
        first_clause = _CLAUSE_END.split(fold_in_place(sentence))[0]
        if valid_from(sentence, written) <= today or _has(first_clause, "meanwhile"):
            continue
        upcoming.add(span)
        if continues(sentence) and not is_about_money(sentence):  # It only dates an earlier sentence.
            near = spans[max(at - _NEAR_SENTENCES, 0) : at]
            priced = [one for one in near if is_about_money(text[slice(*one)]) and is_change(text[slice(*one)])]
            upcoming.update((priced or near)[-1:])
    return upcoming


def valid_from(sentence: str, written: str) -> str:
    """Returns the earliest ISO date from which a sentence says that something is valid, or ''."""
    text = fold_in_place(sentence)
    mentions = list(_mentions(sentence, written))
    starts = []
    for start, end, date in mentions:
        before = text[max(start - _CONTEXT_CHARACTERS, 0) : start]
        is_period = any(_PERIOD.fullmatch(text, end, other) for other, _, _ in mentions if other > end)
        is_dated = date.year and (_ON.search(before) or _has(text[start:end], "next_year"))
        if is_period or not (_STARTING.search(before) or (is_dated and _has(text, "repricing", "appointment"))):
            continue
        if date.year:
            starts.append(_first_day(date))
        elif written and (
            is_change(sentence) or _has(text, "announcing")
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
