"""Finds the questions that may ask the same as another. Unless they are nearly identical, only a language model can confirm that.

An encoder puts "When does it open?" nearer to "When does it close?" than to most paraphrases. So the words select, and the encoder only
excuses a word or two that are not known to matter.
"""

from __future__ import annotations

import asyncio
import math
import re
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from functools import cache, lru_cache
from itertools import combinations, permutations
from typing import NamedTuple

from rapidfuzz.distance import OSA

from dcnr.documents.language.detection import language_of
from dcnr.documents.language.folding import fold_case, fold_for_search
from dcnr.documents.language.terms import UNSPACED, without_inflection, words
from dcnr.documents.language.words import load
from dcnr.gateway.answers.search.encoder import Vectors
from dcnr.gateway.answers.search.vectors import distance

Encode = Callable[[Sequence[str]], Awaitable[Vectors | None]]

_LISTS, _FUNCTION_WORDS = load("paraphrases", fold_for_search), load("function_words", fold_for_search)
_IGNORED = frozenset(f"{_FUNCTION_WORDS['courtesy']} {_FUNCTION_WORDS['pronouns']}".split())
_COURTESIES = frozenset(_LISTS.pop("courtesies").split())
_WORD_OR_SYMBOL = re.compile(r"\w+|[^\w\s.,:;!?¿¡。、'’\"]")
_MONTHS = frozenset(words(" ".join(load("months", fold_for_search)["names"].values())))
_LABEL = re.compile(r"(?<=\w )[A-HJ-Z]\b(?![-'’])|(?<=\d)[a-z]\b|(?<=\d) ?[ap]m\b")
"""Letters that would be taken for function words, as in "group A" and "room 2a"."""
_MISSPELLED_LETTERS = 6
"""Length from which a word may lack a letter, or have two swapped. A replaced letter too often makes another word."""
_ENDING_LETTERS = 3
"""Differing words whose stems share so many last letters are opposites or kinds of a thing, as "insured" and "uninsured" are."""
_DISTANCE_REPLACED, _DISTANCE_ADDED = 0.4, 0.16
"""Largest distance if a word is replaced, and if one is added, times the number of words, which dilute the difference."""
_FORMS_MOST = 10
"""Most differing words that are compared as possible forms of each other, which takes quadratic time."""
_ENCODED_MOST = 8
"""Most questions that are compared with one by the encoder."""


class Wording(NamedTuple):
    """A question's words by their lists in ``paraphrases.toml``. ``topics`` has the synonyms, and all unlisted words."""

    asks: frozenset[str]
    decisive: frozenset[str]
    modals: frozenset[str]
    verbs: frozenset[str]
    optional: frozenset[str]
    topics: frozenset[str]


@cache
def _entries(language: str) -> tuple[re.Pattern[str], list[tuple[str, str]]]:
    """Returns a pattern with a capture group for each entry of a language, and for each its list and its group's first word."""
    groups = [(name, group.split()) for name, listed in _LISTS[language].items() for group in listed.split(",")]
    entries = {entry: (name, group[0].strip("*")) for name, group in groups for entry in group}
    ordered = sorted(entries, key=len, reverse=True)
    edge = "" if language == "unspaced" else r"\b"
    pattern = "|".join(f"{edge}{entry}{edge}()" for entry in ordered)
    pattern = pattern.replace(r"\b*", "").replace("*", r"\w*").replace("_", "[ -]")
    return re.compile(pattern), [entries[entry] for entry in ordered]


@lru_cache(4096)
def wording(text: str) -> Wording:
    folded = " ".join(fold_for_search(text).replace("’", "'").split())
    given = set(words(folded))
    language = max(_LISTS, key=lambda name: len(given.intersection(_FUNCTION_WORDS[name].split())))
    language = "unspaced" if UNSPACED.search(folded) else language
    pattern, entries = _entries(language)
    found: dict[str, set[str]] = defaultdict(set)
    for match in pattern.finditer(folded):
        name, word = entries[(match.lastindex or 0) - 1]
        found["topics" if name == "synonyms" else name].add(word)
    for word in (
        set(words(pattern.sub(" ", folded).replace("-", " "))) - _IGNORED - {*_FUNCTION_WORDS[language].split()}
    ):
        if UNSPACED.match(word):  # Each character counts, because the words are not known.
            found["decisive"].update(word)
        else:
            found["decisive" if word[0].isdecimal() else "topics"].add(word)
    found["decisive"].update(label.strip().lower() for label in _LABEL.findall(text))
    return Wording(*(frozenset(found[name]) for name in Wording._fields))


def _is_same_word(word: str, other: str) -> bool:
    short, long = sorted((word, other), key=len)
    long_stem = without_inflection(long)
    long_forms = {long_stem, without_inflection(long_stem), re.sub(r"(.)\1$", r"\1", long_stem)}
    if {short, without_inflection(short)} & long_forms:
        return True
    is_slip = len(short) < len(long) or sorted(short) == sorted(long)
    return len(long) >= _MISSPELLED_LETTERS and short[0] == long[0] and is_slip and OSA.distance(short, long) == 1


def is_nearly_identical(question: str, other: str) -> bool:
    """Whether two questions differ only in letter case, spacing, punctuation, and courtesies at either end."""
    return _between_courtesies(question) == _between_courtesies(other)


def _between_courtesies(question: str) -> list[str]:
    found = _WORD_OR_SYMBOL.findall(fold_case(question))
    for end in (0, -1):
        while len(found) > 1 and fold_for_search(found[end]) in _COURTESIES:
            del found[end]
    return found


def _lacking(wanted: frozenset[str], given: frozenset[str]) -> set[str]:
    """Returns the ``wanted`` words of which ``given`` has no form."""
    lacking = set()
    for word in wanted - given:
        if not any(form[0] == word[0] and _is_same_word(word, form) for form in given):
            lacking.add(word)
    return lacking


def mentions(text: str, question: str) -> bool:
    """Whether a text has more than half of the words that say what a question is about."""
    asked = wording(question)
    subject = asked.topics | asked.decisive or asked.optional | asked.asks
    return 2 * len(_lacking(subject, frozenset().union(*wording(text)))) < len(subject)


def _is_reversed(question: str, other: str) -> bool:
    """Whether the texts have the same words, but in exchanged roles, as in "from A to B" and "from B to A"."""
    own_words = list(dict.fromkeys(words(fold_for_search(question))))
    other_words = list(dict.fromkeys(words(fold_for_search(other))))
    if set(own_words) != set(other_words):
        return False
    positions = [own_words.index(word) for word in other_words]
    return any(first > second > third for first, second, third in combinations(positions, 3))


def _conflict(first: frozenset[str], second: frozenset[str]) -> bool:
    """Whether each set has a word that the other lacks."""
    return bool(first - second and second - first)


def _stem_endings(topics: set[str]) -> set[str]:
    return {without_inflection(word)[-_ENDING_LETTERS:] for word in topics}


def _allowed_distance(question: str, other: str) -> float:
    """Returns the distance up to which two questions are the same: infinite or 0 if the words decide."""
    asked, known = wording(question), wording(other)
    if asked.asks != known.asks or asked.decisive != known.decisive or len(asked.topics ^ known.topics) > _FORMS_MOST:
        return 0
    if _conflict(asked.modals, known.modals) or _conflict(asked.verbs, known.verbs):
        return 0
    fewer, more = sorted((_lacking(asked.topics, known.topics), _lacking(known.topics, asked.topics)), key=len)
    if len(more) > 2 or _is_reversed(question, other):
        return 0
    if len(fewer) == 1 and any(_is_same_word(min(fewer), first + second) for first, second in permutations(more, 2)):
        return math.inf  # A compound and its parts.
    shared = len(asked.topics - fewer - more) + len(asked.decisive) + len(asked.optional & known.optional)
    if not more:
        return math.inf if shared or words(fold_for_search(question)) == words(fold_for_search(other)) else 0
    is_contrast = _stem_endings(fewer) & _stem_endings(more)
    if not shared or is_contrast or _MONTHS & (fewer | more) or language_of(f"{question} {other}") not in _LISTS:
        return 0
    return (_DISTANCE_REPLACED if len(fewer) == len(more) else _DISTANCE_ADDED) / (shared + len(more) + 1)


class Matcher:
    """Compares the questions of one request, and keeps their vectors. Without ``encode``, only the words count."""

    def __init__(self, encode: Encode | None = None) -> None:
        self._encode = encode
        self._vectors: dict[str, Vectors] = {}

    async def same(self, question: str, others: Sequence[str]) -> list[str]:
        """Returns those of ``others`` that ask the same as ``question``, in their order."""
        allowed = await asyncio.to_thread(lambda: {other: _allowed_distance(question, other) for other in others})
        same = {other for other in others if allowed[other] == math.inf}
        doubtful = [other for other in allowed if 0 < allowed[other] < math.inf]
        doubtful = sorted(doubtful, key=lambda other: -allowed[other])[:_ENCODED_MOST]
        vectors = self._vectors
        new = [text for text in (question, *doubtful) if text not in vectors]
        if doubtful and new and self._encode and (encoded := await self._encode(new)) is not None:
            vectors.update(zip(new, encoded, strict=True))
        if vectors.keys() >= {question, *doubtful}:
            same.update(other for other in doubtful if distance(vectors[other], vectors[question]) <= allowed[other])
        return [other for other in others if other in same]
