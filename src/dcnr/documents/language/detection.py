"""Recognizes the language of a short text by its script and its function words, and translates what code writes into answers."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any

from dcnr.documents.language.folding import fold_in_place
from dcnr.documents.language.words import load

LANGUAGE_NAMES = {
    "en": "English",
    "de": "German",
    "es": "Spanish",
    "fr": "French",
    "it": "Italian",
    "pt": "Portuguese",
    "nl": "Dutch",
    "ru": "Russian",
    "ar": "Arabic",
    "he": "Hebrew",
    "hi": "Hindi",
    "el": "Greek",
    "th": "Thai",
    "ja": "Japanese",
    "ko": "Korean",
    "zh": "Chinese",
}
FUNCTION_WORDS = {
    code: frozenset(listed.split()) for code, listed in load("function_words").items() if code in LANGUAGE_NAMES
}
REPLIES: Mapping[str, Mapping[str, str]] = load("replies", str)
_SCRIPTS = {
    "ja": re.compile("[\u3041-\u30fa]"),  # Before Chinese, whose characters Japanese has too.
    "ko": re.compile("[\uac00-\ud7a3]"),
    "zh": re.compile("[\u4e00-\u9fff]{2}"),
    "th": re.compile("[\u0e01-\u0e5b]"),
    "el": re.compile("[α-ω]{3}"),
}
_OTHER_LETTERS = re.compile("[åøæąęłńśźżčěřšůžőűğışășțđơưіїєґјљњپچژگ]")
"""Letters of unlisted languages, whose short words would be mistaken for those of a listed one."""
_WORD = re.compile(r"[\w\u0900-\u0963]+")
_CHARACTERS = 300
"""Length of the beginning that is read."""
_LEAD = 1.1
"""Factor by which a text's language leads the next one."""
_LEAST_SHARE = 0.2
"""Share of a text's words that are function words of its language."""


def language_of(text: str) -> str:
    """Returns a key of :data:`LANGUAGE_NAMES`, or '' if the language is unclear or another one."""
    text = text[:_CHARACTERS].lower()
    words = _WORD.findall(fold_in_place(text))
    counts = {code: sum(word in listed for word in words) for code, listed in FUNCTION_WORDS.items()}
    best, second, *_ = sorted(counts, key=counts.__getitem__, reverse=True)
    # Questions begin with a function word. A single one elsewhere is often another language's, as in "fee per year".
    is_clear = counts[best] > _LEAD * counts[second] and (counts[best] > 1 or words[0] in FUNCTION_WORDS[best])
    if is_clear and counts[best] >= _LEAST_SHARE * len(words) and not _OTHER_LETTERS.search(text):
        return best
    return next((code for code, script in _SCRIPTS.items() if script.search(text)), "")


def asked_language(messages: Sequence[Mapping[str, Any]]) -> str:
    """Returns the language of a conversation's last question that shows one, which a short follow-up may not; or ''."""
    questions = (message["content"] for message in reversed(messages) if message["role"] == "user")
    return next(filter(None, map(language_of, questions)), "")


def reply(name: str, language: str) -> str:
    """Returns a text of ``words/replies.toml`` in a language, or else in English."""
    return REPLIES[name].get(language, REPLIES[name]["en"])
