"""Reads a question as weighted terms, without the words that only make it a sentence."""

from __future__ import annotations

import re
import tomllib
from collections import defaultdict
from importlib.resources import files
from typing import NamedTuple

from dcnr.retrieval.terms import UNSPACED, fold, word_terms, words

_CHARACTERS = 300
"""Characters that are read at the beginning and at the end of a long message, where its question usually is."""
_LISTS = {
    name: listed.split()
    for name, listed in tomllib.loads(fold((files(__package__) / "function_words.toml").read_text("utf-8"))).items()
}
_COURTESY, _PRONOUNS, _CONTINUATIONS = (_LISTS.pop(name) for name in ("courtesy", "pronouns", "continuations"))
_ALWAYS = frozenset((*_COURTESY, *_PRONOUNS, *_CONTINUATIONS, *_LISTS.pop("unspaced")))
_ATTACHED = re.compile(f"({'|'.join(sorted(filter(UNSPACED.match, _ALWAYS), key=len, reverse=True))})")


class Question(NamedTuple):
    terms: dict[str, float]
    """The terms of one word weigh 1 together."""
    refers_back: bool
    """Whether it has too few words of its own to stand without the conversation."""


def read_question(text: str) -> Question:
    text = text if len(text) <= 2 * _CHARACTERS else f"{text[:_CHARACTERS]} {text[-_CHARACTERS:]}"
    given = dict.fromkeys(words(_ATTACHED.sub(r" \1 ", fold(text))))
    language = max(_LISTS.values(), key=lambda listed: len(given.keys() & listed))
    weights: dict[str, float] = defaultdict(float)
    for word in (word for word in given if word not in _ALWAYS and word not in language):
        count = len(word) / 2 if UNSPACED.match(word) else 1
        for term in (parts := word_terms(word)):
            weights[term] += count / len(parts)
    count = round(sum(weights.values()))
    telling = given.keys() - language  # "es" is a pronoun in German, but not in Spanish.
    pronoun, continuation, courtesy = (
        telling.intersection(listed) for listed in (_PRONOUNS, _CONTINUATIONS, _COURTESY)
    )
    refers_back = (pronoun and count <= 3) or (continuation and count <= 1) or (0 < len(given) <= 2 and not weights)
    return Question(dict(weights), bool(refers_back and (weights or not courtesy)))
