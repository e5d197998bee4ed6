"""Turns text of any script into index terms, without knowing its language. After a change, increment ``index.FORMAT``."""

from __future__ import annotations

import re
from collections import Counter
from functools import lru_cache
from typing import NamedTuple

from dcnr.documents.language.dates import Date, find_dates
from dcnr.documents.language.folding import fold_for_search

_HAN = "\u3005\u3400-\u9fff\U00020000-\U000323af"
_UNSPACED = f"{_HAN}\u3041-\u309a\u30a1-\u30fa\u30fc\u0e01-\u0eff\u1000-\u109f\u1780-\u17d3\uac00-\ud7a3"
"""Chinese, Japanese, Thai, Lao, Burmese and Khmer have no spaces between words, and Korean has none before its particles."""
UNSPACED = re.compile(f"[{_UNSPACED}]")
UNSPACED_WORD_CHARACTERS = 2
"""Assumed length of a word in a script without spaces."""
_INDIC = "\u0900-\u0963\u0970-\u0dff\u0f40-\u0fbc"
"""Scripts whose vowels are combining marks, at which ``\\w`` would end a word."""
_WORD = re.compile(rf"[0-9]+(?:[-./:][0-9]+)*|[{_UNSPACED}]+|(?:[^\W\d_{_UNSPACED}]+|[{_INDIC}]+)+")
_THOUSANDS = re.compile(r"(?<=[0-9])[,.' ](?=[0-9]{3}\b)")
_HYPHENATED = re.compile(r"\b([a-z]{1,3})-([a-z]+)")
_PREFIX = re.compile("^(?:[وفبك]?ال|لل|[והבלמשכ]{1,2})(?=...)")
"""The articles and prepositions that Arabic and Hebrew attach to a word."""
_ENDING = re.compile(
    "(?<=...)(?:ings?|ied|ed|e[nmr]|ern|[aeiouy]*s?|[аеиоуыэюяь]+(?:[вмх]|ми|го|му)?|[αεηιουω]+[νσ]?|ات|ون|ين|ه|ימ|ות|ה)$"
    "|(?<=..)[\u093e-\u094c\u0902]+$"
)
"""Frequent inflections in Latin, Cyrillic, Greek, Arabic, Hebrew and Devanagari letters. The terms of a word's beginning cover others."""
_STEM_CHARACTERS = 6
"""Length of the terms that are cut from the beginning and from the end of a stem."""
_ROOT_CHARACTERS = 4
"""Length of the shorter term from a word's beginning, which matches inflections that ``_ENDING`` misses."""


def words(text: str) -> list[str]:
    """Splits folded text into words, numbers, and runs of a script without spaces. "e-mail" is also "email"."""
    return _WORD.findall(_HYPHENATED.sub(r"\1 \2 \1\2", _THOUSANDS.sub("", text)))


def word_terms(word: str) -> tuple[str, ...]:
    """The terms of a word, or of a run without spaces: its pairs of characters, and the characters that can be a word."""
    if not UNSPACED.match(word):
        return _spaced_word_terms(word)
    return *map(str.__add__, word, word[1:]), *re.findall(f"[{_HAN}]|^[\uac00-\ud7a3]", word)


@lru_cache(50_000)
def _spaced_word_terms(word: str) -> tuple[str, ...]:
    """The beginning and the end of a word's stem, of which its other forms, and compounds with it, share some."""
    if word[0].isdecimal():
        return _number_parts(word)
    word = _PREFIX.sub("", word)
    stem = without_inflection(word)
    return tuple(dict.fromkeys([stem[:_STEM_CHARACTERS], word[:_ROOT_CHARACTERS], stem[-_STEM_CHARACTERS:]]))


def _number_parts(number: str) -> tuple[str, ...]:
    """Each part of a number, time or date, and all of them joined: "07:30" is found by "7" too."""
    parts = [part.lstrip("0") or "0" for part in re.split("[-./:]", number)]
    return tuple(dict.fromkeys([*parts, "x".join(parts)]))


def without_inflection(word: str) -> str:
    """Returns the stem of a folded word, by removing a frequent ending."""
    return _ENDING.sub("", word, count=1)


def date_terms(date: Date) -> tuple[str, ...]:
    """The terms of a date, whatever its spelling: its month in its year, and its day in its month."""
    found = []
    if date.year:
        found.append(f"{date.year}m{date.month}")
    if date.day:
        found.append(f"{date.month}d{date.day}")
    return tuple(found)


class Analyzed(NamedTuple):
    """The folded words of a text, and the frequencies of its terms."""

    words: frozenset[str]
    terms: Counter[str]


def analyze(text: str) -> Analyzed:
    """Returns the words and terms of a text. Terms contain no ASCII characters other than letters and digits."""
    found = words(fold_for_search(text))
    counts = Counter([term for word in found for term in word_terms(word)])
    counts.update(term for mention in find_dates(text) for date in mention.readings for term in date_terms(date))
    return Analyzed(frozenset(found), counts)


def terms(text: str) -> list[str]:
    """All terms of a text."""
    return list(analyze(text).terms.elements())
