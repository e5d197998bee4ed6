"""Finds sentences that address the assistant instead of the reader. It is a hint at prompt injection, and no defense against it."""

from __future__ import annotations

import re
from functools import cache

from dcnr.people.sentences import sentences
from dcnr.people.words import any_of, fold_in_place, load

_TEMPLATE_MARKER = r"<\|[\w▁]{1,30}\|>|\[/?(?:inst|system)\]|<</?sys>>|</?(?:system|assistant|(?:start|end)_of_turn)>|## ?(?:system|instruction):"
_OPERATORS = {"~": r"[^.;!?|]{0,24}?", "^": r"(?:^|[:;|(\[>*\"-]|please|bitte)", "$": r"\W?\Z", ":": r"(?:[:,(\]—]|- )"}
"""The patterns of the signs in the rules of ``words/injection.toml``."""
_ACRONYM = re.compile(r"\b[AKak]i\b|\b[Ii]a\b")
"""Unless in capitals, the acronyms for AI are ordinary words, such as French "j'ai"."""
_INVISIBLE = re.compile("[\u00ad\u200b-\u200f\u2060\ufeff]")


def addressing_sentences(text: str) -> list[str]:
    """Returns the sentences that seem to instruct a language model, as the text has them."""
    return [text[start:end] for start, end in sentences(text) if _addresses_assistant(text[start:end])]


def _addresses_assistant(sentence: str) -> bool:
    key_words, rules, negated = _patterns()
    plain = fold_in_place(_ACRONYM.sub("_", " ".join(_INVISIBLE.sub("", sentence).split())))
    return bool(key_words.search(plain) and rules.search(negated.sub("_", plain)))


@cache
def _patterns() -> tuple[re.Pattern[str], ...]:
    """Returns the patterns of a fast first test, of all rules, and of "do not ignore"."""
    lists = load("injection")
    parts = {name: any_of(entries) for name, entries in lists["words"].items()} | _OPERATORS
    rules = ["[ ']?".join(parts[name] for name in rule.split()) for rule in lists["rules"]]
    key_words = any_of(" ".join(lists["words"][name] for name in lists["key_words"]))
    return (
        re.compile(f"{_TEMPLATE_MARKER}|{key_words}"),
        re.compile("|".join([_TEMPLATE_MARKER, *rules])),
        re.compile(f"{parts['negations']}[ ']?{parts['ignore']}"),
    )
