"""Compares a model's answer with an expected one by their words. ``docs/design/answers.md`` states the rules."""

from __future__ import annotations

import re
from collections.abc import Iterator
from decimal import Decimal
from typing import NamedTuple

from dcnr.documents.language.dates import AMBIGUOUS_NAMES, WEEKDAYS, find_dates, month_number
from dcnr.documents.language.folding import fold_for_search, fold_in_place
from dcnr.documents.language.question import read_question
from dcnr.documents.language.terms import UNSPACED, without_inflection, word_terms
from dcnr.documents.language.words import any_of, load


def _numbered(meanings: str) -> dict[str, int]:
    groups = enumerate(meanings.split(","))
    return {word: number for number, spellings in groups for word in fold_for_search(spellings).split()}


_WORDS = load("evaluation")
_UNITS = {word: (kind, at) for kind, units in _WORDS["units"].items() for word, at in _numbered(units).items()}
_TENS = {word: 20 + 10 * at for word, at in _numbered(_WORDS["tens"]).items()}
_NUMBERS = _numbered(_WORDS["numbers"]) | _TENS
_YES_OR_NO = re.compile(rf"\W*(?:{any_of(_WORDS['yes'])}|(?P<no>{any_of(_WORDS['no'])}))(?! \w|\.? ?\d|\w)")
_BEFORE_NOUN = re.compile(rf"{any_of(_WORDS['before_noun'])} \Z")
_CLOCK = r"(\d\d?)(?:[:.h](\d\d)(?::00)?)?"
_TWELVE_HOURS = re.compile(rf"(?i)\b{_CLOCK}(?=(?: ?(?:-|–|to|and|until) ?{_CLOCK})?\s?([ap])\.?m\b)")
_GROUPED = re.compile(r"(?<![\d.,:])(?:[0+](?:[ /-]{0,3}\d){7,}|[1-9]\d{0,2}(?:[,.'’\s]\d{3})+(?!\d))")
"""A telephone number, or a number with thousands separators."""
_TOKEN = re.compile(
    rf"(?i)(?P<whole>\d+)(?:[.,:h](?P<fraction>\d+)(?::00)?)?(?:st|nd|rd|th)?|(?:{'|'.join(_TENS)})-\w+|[€$£%]"
    rf"|[a-z][\w.+-]*@[\w.-]*\w|{UNSPACED.pattern}+|(?:(?!{UNSPACED.pattern})[^\W\d_][\u0300-\u036f\u0900-\u0963]*)+"
)


class _Term(NamedTuple):
    kind: str
    """``value``, ``name``, ``word``, ``stop``, ``year``, or a kind of unit."""
    readings: set[object]
    """Two terms match if they share a reading."""


def declines(text: str) -> bool:
    """Whether a text's first sentence says that the answer is not known."""
    return _opens_with("declining", text)


def is_yes_or_no(text: str) -> bool:
    """Whether a text is a bare yes or no."""
    return bool(_YES_OR_NO.fullmatch(fold_in_place(text).rstrip(" .!")))


def matches(question: str, expected: str, answer: str) -> bool:
    """Whether ``answer``, which has no citations, says what ``expected`` adds to the question."""
    asked, wanted, given = (list(_terms(text)) for text in (question, expected, answer))
    for kind in ("year", *_WORDS["units"]):
        if _of(wanted, kind) and _of(given, kind) and not _among(_of(wanted, kind), given):
            return False
    added = [term for term in wanted if not _among([term], asked)]
    values, names, words = (_of(added, kind) for kind in ("value", "name", "word"))
    if _among(values, given) < len(values):
        return False
    agrees = _is_negative(expected) == _is_negative(answer)
    expects_yes_or_no, says_yes_or_no = (_YES_OR_NO.match(fold_in_place(text)) for text in (expected, answer))
    if expects_yes_or_no or (says_yes_or_no and not (values or names or words)):
        return agrees and bool(says_yes_or_no or _among(_of(asked, "word", "name"), given))
    has_other_names = any(not _among([name], asked + wanted) for name in _of(given, "name"))
    if values and not (names and has_other_names):
        return True
    if names:
        return _among(names, given) > len(names) / 2
    if not agrees and (_is_negative(expected) or not words):
        return False
    words = words or _of(wanted, "value", "name", "word", *_WORDS["units"]) or wanted
    return _among(words, given) > len(words) / 2


def _of(terms: list[_Term], *kinds: str) -> list[_Term]:
    return [term for term in terms if term.kind in kinds]


def _among(terms: list[_Term], others: list[_Term]) -> int:
    return sum(any(term.readings & other.readings for other in others) for term in terms)


def _opens_with(word_list: str, text: str) -> bool:
    return bool(re.search(any_of(_WORDS[word_list]), re.split(r"\. |;|, but ", fold_in_place(text))[0]))


def _is_negative(text: str) -> bool:
    opening = _YES_OR_NO.match(fold_in_place(text))
    return bool(opening["no"]) if opening else _opens_with("negation", text)


def _in_24_hours(time: re.Match[str]) -> str:
    hour, minutes, last_hour, _, half = time.groups()
    crosses_noon = int(hour) % 12 > int(last_hour or hour) % 12  # As in "10 to 2 pm".
    is_afternoon = (half in "pP") != crosses_noon or int(hour) > 12
    return f"{int(hour) % 12 + (12 if is_afternoon else 0)}:{minutes or '00'}"


def _with_decimal_values(text: str) -> str:
    """Rewrites numbers so that their values can be compared: without group separators, and times in 24 hours."""
    text = _TWELVE_HOURS.sub(_in_24_hours, _GROUPED.sub(lambda number: re.sub(r"\D", "", number[0]), text))
    return re.sub(r"(?i)(?<=\d)\s?[ap]\.?m\b", "", text)


def _terms(text: str) -> Iterator[_Term]:
    """Yields the terms of a text. The time 18:30 is read as the number 18.30, which is how many languages write it."""
    for date in reversed(find_dates(text)):
        text = f"{text[: date.start]},{text[date.end :]}"
        yield _Term("value", {("month", one.month) for one in date.readings})
        if date.day:
            yield _Term("value", {(one.month, one.day) for one in date.readings})
        if date.year:
            yield _Term("year", {one.year for one in date.readings})
    text = _with_decimal_values(text)
    content = (*read_question(text).words, *_WORDS["times_of_day"].split())
    for token in _TOKEN.finditer(text):
        word = fold_for_search(token[0])
        before = fold_in_place(text[: token.start()])
        is_inside = re.search(r"[\w,] \W?\Z", before) and not _BEFORE_NOUN.search(before)
        begins_name = word in content and text[token.end() : token.end() + 2].istitle()
        if token["whole"]:
            yield _Term("value", {Decimal(f"{token['whole']}.{token['fraction'] or 0}")})
        elif word.partition("-")[0] in _NUMBERS:
            yield _Term("value", {sum(_NUMBERS.get(part, 0) for part in word.split("-"))})
        elif word in _UNITS:
            yield _Term(_UNITS[word][0], {_UNITS[word]})
        elif month_number(word) and (word not in AMBIGUOUS_NAMES or token[0] == "May"):
            yield _Term("value", {("month", month_number(word))})
        elif days := [day for day in WEEKDAYS if re.search(day, f"{word} {word.removesuffix('s')}")]:
            yield _Term("value", set(days))
        elif UNSPACED.match(word):
            yield from (_Term("word", {part}) for part in word_terms(word))
        elif "@" in word or (token[0].istitle() and (is_inside or begins_name)):
            yield _Term("name", {word})
        else:
            yield _Term("word" if word in content else "stop", {word, without_inflection(word)})
