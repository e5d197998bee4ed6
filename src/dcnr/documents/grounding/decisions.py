"""Reads from a sentence whether it has the wording of a change, and from which day on. Small models do not compare dates."""

from __future__ import annotations

import re
from collections.abc import Iterator

from dcnr.documents.language.dates import YEAR, Date, find_dates, month_number
from dcnr.documents.language.folding import fold_in_place
from dcnr.documents.language.sentences import quote_depth, sentences
from dcnr.documents.language.words import any_of, load

_WORDS = {name: any_of(entries) for name, entries in load("decisions").items()}
_PATTERNS = {name: re.compile(pattern) for name, pattern in _WORDS.items()}
_STARTING, _ON = (re.compile(rf"{_WORDS[name]}:?\s(?:{_WORDS['fillers']}\s){{0,5}}\Z") for name in ("starting", "on"))
_PERIOD = re.compile(rf"\s?(?:{_WORDS['until']}|-)\s?(?:\w+ )?")
_AMOUNT = rf" ?(?:[€$£]|{any_of(load('dates')['units'])})"
"""What follows a number that is no year."""
_VAGUE_DATE = re.compile(
    rf"\b(?P<year>{YEAR})\b(?!{_AMOUNT})|(?P<next_year>{_WORDS['next_year']})|(?:{_WORDS['next']} )?(?P<word>\w+)"
)
_BARE_OUTCOME = re.compile(rf"\W*(?:{_WORDS['accepted']}|{_WORDS['rejected']})")
_TALLY = re.compile(rf"(\d{{1,4}}) {_WORDS['in_favor']}\D{{1,12}}(\d{{1,4}}) {_WORDS['against']}")
_UNINDENTED_LINE = re.compile(r"\n(?! )")
_CONTEXT_CHARACTERS = 60
"""How far before a date the words that introduce it are looked for."""
_OUTCOME_SENTENCES = 3
"""Number of sentences, from a motion on, in which its outcome is looked for."""
NOT_YET = " (not yet, this is in the future)"


def _has(text: str, *lists: str) -> bool:
    """Whether a text has a word of one of the lists in ``words/decisions.toml``."""
    folded = fold_in_place(text)
    return any(_PATTERNS[name].search(folded) for name in lists)


def is_change(sentence: str) -> bool:
    """Whether a sentence has the wording of a change. It may have been rejected, so this is only good for ranking."""
    return _has(sentence, "change", "repricing", "appointment")


def begins_with_failed_motion(text: str) -> bool:
    """Whether a text's first sentence is a motion that it or the next sentences reject, or an item that its notes reject. This is only
    good for ranking."""
    parts = [text[start:end] for start, end in sentences(text)[:_OUTCOME_SENTENCES]]
    outcomes = [parts[0], *filter(may_be_outcome, parts[1:])] if parts and _has(parts[0], "motion") else []
    _, *notes = _UNINDENTED_LINE.split(text, maxsplit=1)[0].split("\n")
    for part in outcomes + notes:
        if _has(part, "rejected", "accepted"):
            return _has(part, "rejected")
        if tally := _TALLY.search(fold_in_place(part)):
            return int(tally[1]) < int(tally[2])
    return False


def may_be_outcome(sentence: str) -> bool:
    """Whether a sentence can be about the motion before it, like "Rejected" or "The motion failed", and unlike "The repair was deferred"."""
    if _has(sentence, "another_motion"):
        return False
    return _has(sentence, "motion") or continues(sentence) or bool(_BARE_OUTCOME.match(fold_in_place(sentence)))


def asks_about_motion(question: str) -> bool:
    """Whether a question names a motion or an outcome, so that a failed motion may be its answer."""
    return _has(question, "motion", "accepted", "rejected")


def is_newer(date: str, other: str) -> bool:
    """Compares dates of documents. "2026-03" is not newer than "2026", and any date is newer than none."""
    return date > other and not (other and date.startswith(other))


def continues(sentence: str) -> bool:
    """Whether a sentence needs the one before it, like "This applies from July"."""
    return bool(_PATTERNS["continuing"].match(fold_in_place(sentence)))


def with_future_marked(text: str, written: str, today: str) -> str:
    """Adds a note to each starting date that lies after ``today``. ``written``: the date of the text's document, or ''."""
    for start, end in reversed(sentences(text)):
        sentence = text[start:end]
        for position, day in sorted(_starts(sentence, "" if quote_depth(sentence) else written), reverse=True):
            if day > today:
                text = text[: start + position] + NOT_YET + text[start + position :]
    return text


def _starts(sentence: str, written: str) -> Iterator[tuple[int, str]]:
    """Yields each ISO date from which a sentence says that something is valid, after the position at which its words end."""
    text = fold_in_place(sentence)
    mentions = list(_mentions(sentence, written))
    for start, end, date in mentions:
        before = text[max(start - _CONTEXT_CHARACTERS, 0) : start]
        is_period = any(_PERIOD.fullmatch(text, end, other) for other, _, _ in mentions if other > end)
        is_dated = date.year and (_ON.search(before) or _has(text[start:end], "next_year"))
        if is_period or not (_STARTING.search(before) or (is_dated and _has(text, "repricing", "appointment"))):
            continue
        if date.year:
            yield end, _first_day(date)
        elif written and (
            is_change(sentence) or _has(text, "announcing")
        ):  # Otherwise "from 1 April" is a rule for every year.
            this_year = date._replace(year=int(written[:4]))
            has_passed = _first_day(this_year)[:7] < written[:7]
            yield end, _first_day(date._replace(year=this_year.year + 1) if has_passed else this_year)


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
