"""Reads a question as weighted terms, without stop words."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from dcnr.documents.language.dates import find_dates
from dcnr.documents.language.folding import fold_for_search
from dcnr.documents.language.sentences import ITEM
from dcnr.documents.language.terms import UNSPACED, UNSPACED_WORD_CHARACTERS, date_terms, word_terms, words
from dcnr.documents.language.words import load

_CHARACTERS = 300
"""Characters that are read at the beginning and at the end of a long message, where its question usually is."""
_PRONOUN_FOLLOW_UP_WORDS = 3
"""A question with a pronoun is a follow-up if it has at most this many content words."""
_CONTINUATION_FOLLOW_UP_WORDS = 1
"""A question with a continuation, such as "and", is a follow-up if it has at most this many content words."""
_BARE_FOLLOW_UP_WORDS = 4
"""A question of stop words alone, such as "why not?", is a follow-up if it has at most this many, and none of them is "you"."""
_COMPOUNDING = "de", "nl"
"""The listed languages that write compounds as one word. In others, "rent" would find "different"."""
_DUMMY_PRONOUN = re.compile(r"\b(?:is it \w+ (?:to|if)|gibt es|il y a|y a-t-il)\b")
"""Phrases whose pronoun refers to nothing, as in "is it possible to park?"."""
_ACRONYM = re.compile(r"(?<![A-Z] )\b(?!OR)[A-Z]{2}\b(?! [A-Z]{2})")
"""Matches "IT" and "CA", which are no stop words although they are spelled like some."""
_LISTS = {name: listed.split() for name, listed in load("function_words", fold_for_search).items()}
_COURTESY, _PRONOUNS, _CONTINUATIONS = (_LISTS.pop(name) for name in ("courtesy", "pronouns", "continuations"))
_SECOND_PERSON = _LISTS.pop("second_person")
_ALWAYS = frozenset((*_COURTESY, *_PRONOUNS, *_CONTINUATIONS, *_LISTS.pop("unspaced")))
"""Stop words that apply whatever the question's language is."""
_ATTACHED = re.compile(f"({'|'.join(sorted(filter(UNSPACED.match, _ALWAYS), key=len, reverse=True))})")
"""Matches the stop words of scripts without spaces."""


class Question(NamedTuple):
    text: str
    words: tuple[str, ...]
    """The folded content words."""
    has_compounds: bool
    """Whether the question may be in a language whose compounds are one word."""
    terms: dict[str, float]
    """The weight of each index term. Those of one word sum to 1."""
    refers_back: bool
    """Whether the question is a follow-up, with too few content words to stand without the conversation."""

    def new_words(self, text: str) -> float:
        """Counts the different words of a text that the question lacks, without an item's number. A text with few only mentions the matter."""
        marker, count = ITEM.match(text), 0.0
        for word in set(words(fold_for_search(text[marker.end() :] if marker else text))):
            if UNSPACED.match(word):
                count += sum(character not in self.terms for character in word) / UNSPACED_WORD_CHARACTERS
            elif self.terms.keys().isdisjoint(word_terms(word)):
                count += 1
        return count


def read_question(text: str) -> Question:
    text = text if len(text) <= 2 * _CHARACTERS else f"{text[:_CHARACTERS]} {text[-_CHARACTERS:]}"
    spaced = _ATTACHED.sub(r" \1 ", fold_for_search(text))
    given = dict.fromkeys(words(spaced))
    stop_words = {name: given.keys() & listed for name, listed in _LISTS.items()}
    language = max(stop_words.values(), key=len)
    has_compounds = any(len(stop_words[name]) == len(language) for name in _COMPOUNDING)
    acronyms = set() if text.isupper() else set(map(fold_for_search, _ACRONYM.findall(text)))
    content = tuple(word for word in given if word in acronyms or (word not in _ALWAYS and word not in language))
    weights: dict[str, float] = defaultdict(float)
    for word in content:
        count = len(word) / UNSPACED_WORD_CHARACTERS if UNSPACED.match(word) else 1
        parts = word_terms(word)
        for term in parts:
            weights[term] += count / len(parts)
    content_words = round(sum(weights.values()))
    for mention in find_dates(text):
        for term in (term for date in mention.readings for term in date_terms(date)):
            weights[term] = 1 / len(mention.readings)
    # "es" is a pronoun in German, but not in Spanish.
    telling = set(words(_DUMMY_PRONOUN.sub(" ", spaced))) - language - acronyms
    pronoun, continuation, courtesy = (
        telling.intersection(listed) for listed in (_PRONOUNS, _CONTINUATIONS, _COURTESY)
    )
    is_personal = not given.keys().isdisjoint(_SECOND_PERSON)
    refers_back = (
        (pronoun and content_words <= _PRONOUN_FOLLOW_UP_WORDS)
        or (continuation and content_words <= _CONTINUATION_FOLLOW_UP_WORDS)
        or (0 < len(given) <= _BARE_FOLLOW_UP_WORDS and not weights and not is_personal)
    )
    only_courtesy = courtesy and not weights and (is_personal or "?" not in text or given.keys() == courtesy)
    return Question(text, content, has_compounds, dict(weights), bool(refers_back) and not only_courtesy)


_TURNS = 4
"""Number of earlier questions that are searched for the conversation's topic."""


def topic_of(questions: Sequence[str]) -> list[Question]:
    """Returns the earlier questions of a conversation that give the last one its topic, the oldest first."""
    earlier: list[Question] = []
    for question in map(read_question, reversed(questions[:-1][-_TURNS:])):
        if question.terms:
            earlier.insert(0, question)
            if not question.refers_back:
                break
    return earlier
