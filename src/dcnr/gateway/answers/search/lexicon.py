"""The whole words of the indexed passages, which tell what a misspelled word means, and which compounds end in a word."""

from __future__ import annotations

import re
from collections.abc import Mapping
from sqlite3 import Connection

from rapidfuzz import process
from rapidfuzz.distance import OSA

from dcnr.documents.language.terms import UNSPACED, without_inflection

SCHEMA = """CREATE TABLE IF NOT EXISTS lexicon (word TEXT PRIMARY KEY, backward TEXT, passages) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS by_ending ON lexicon (backward, passages);"""
_LETTERS = range(3, 41)
"""Lengths of the words that are listed and looked up."""
_ANY_EDIT_LETTERS = 5
"""A shorter word is one edit away from many real words, so only a missing inner letter or two swapped ones count as its misspelling."""
_FIRST_LETTER_EDIT_LETTERS = 7
"""Length from which a misspelled word may have a wrong first letter. That error is rare, and words that rhyme are frequent."""
_TWO_EDITS_LETTERS = 9
"""Length from which a misspelled word may have any two errors. In a shorter one, one of them must concern a double letter."""
_DOUBLE_LETTER = re.compile(r"(.)\1")
_INTACT_LETTERS = 2
"""A misspelled word is compared with those that share this many letters at its beginning or at its end."""
_MODIFIER_LETTERS = 3
"""Least length of the part of a compound before its last word."""
_INFLECTIONS = "", "e", "en", "er", "es", "s"
_COMPOUNDS = 20
"""Number of compounds of a word that are searched for, the most frequent first."""


def count_words(db: Connection, changes: Mapping[str, int]) -> None:
    """Adds to the number of passages that have each word, and deletes the words that no passage has any more."""
    upsert = (
        "INSERT INTO lexicon VALUES (?, ?, ?) ON CONFLICT (word) DO UPDATE SET passages = passages + excluded.passages"
    )
    db.executemany(upsert, ((word, word[::-1], changes[word]) for word in sorted(changes) if _is_listed(word)))
    fewer = ((word,) for word, change in changes.items() if change < 0)
    db.executemany("DELETE FROM lexicon WHERE word = ? AND passages <= 0", fewer)


def correction(db: Connection, word: str) -> str | None:
    """Returns the nearest word by edit distance, if the passages have no form of ``word``, and one is near enough."""
    stem = without_inflection(word)
    if not _is_listed(word) or stem in map(without_inflection, _beginning(db, "word", stem)):
        return None
    known = _beginning(db, "word", word[:_INTACT_LETTERS]) | _beginning(db, "backward", word[::-1][:_INTACT_LETTERS])
    matches = process.extract_iter(word, list(known), scorer=OSA.distance, score_cutoff=2)
    near = [(edits, -known[other], other) for other, edits, _ in matches if _may_mean(word, other, edits)]
    return min(near)[-1] if near else None


def compounds(db: Connection, word: str) -> list[str]:
    """Returns the longer words that end in a form of ``word``, such as "kundigungsfristen" for "frist"."""
    if not _is_listed(word):
        return []
    passages = {}
    for form in sorted({word, *(without_inflection(word) + ending for ending in _INFLECTIONS)}):
        for other, count in _beginning(db, "backward", form[::-1]).items():
            if len(other) >= len(form) + _MODIFIER_LETTERS:
                passages[other] = count
    return sorted(passages, key=lambda other: -passages[other])[:_COMPOUNDS]


def _is_listed(word: str) -> bool:
    return len(word) in _LETTERS and not word[0].isdecimal() and not UNSPACED.match(word)


def _may_mean(word: str, other: str, edits: int) -> bool:
    """Whether ``word`` is more likely a misspelling of ``other`` than a real word that the documents lack."""
    same_start = word[0] == other[0]
    if edits > 1:
        singles = (_DOUBLE_LETTER.sub(r"\1", one) for one in (word, other))
        is_near = len(word) >= _TWO_EDITS_LETTERS or (len(word) > _ANY_EDIT_LETTERS and OSA.distance(*singles) <= 1)
        return same_start and is_near
    if sorted(word) == sorted(other):
        return True
    if len(word) < _ANY_EDIT_LETTERS:
        return same_start and word[-1] == other[-1] and len(other) > len(word)
    return same_start or len(word) >= _FIRST_LETTER_EDIT_LETTERS


def _beginning(db: Connection, column: str, prefix: str) -> dict[str, int]:
    """Returns the words whose ``word`` or ``backward`` begins with ``prefix``, and their numbers of passages."""
    query = f"SELECT word, passages FROM lexicon WHERE {column} >= ? AND {column} < ?"
    return dict(db.execute(query, (prefix, prefix + "\U0010ffff")))
