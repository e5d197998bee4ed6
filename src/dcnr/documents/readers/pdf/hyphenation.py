"""Joins the lines of a paragraph or cell, and the words that their ends divide."""

from __future__ import annotations

import re

_BROKEN = re.compile(r"\b(\w+)([-\u2010\xad])\n(?=(\w+))")
_HYPHENATED_SHARE = 0.25
"""A document is hyphenated automatically if more than this share of its broken words also occur without the hyphen."""
_CONJUNCTIONS = "and", "or", "und", "oder", "bzw", "sowie", "och", "og"
"""Words before which a hyphen stands for an omitted part, as in "pre- and post-season"."""
_EAST_ASIAN_BREAK = re.compile(r"(?<=[\u2e80-\ua4cf\uff00-\uff60])\n(?=[\u2e80-\ua4cf\uff00-\uff60])")
_ENDING = re.compile(r"ings?|[ts]ions?|ments?|ly|ed|ers?|i?ty|ties|ness|[ae]nces?|\w?ung(en)?|[hk]eit|schaft|lich\w*")
"""Syllables that are no words, so that a hyphen before them cannot belong to a compound."""


def is_broken(text: str) -> bool:
    """Whether a line ends within a word."""
    return text.endswith(("-", "\u2010", "\xad")) and text[-2:-1].isalpha()


class Hyphenation:
    """Decides by a document's own spelling whether a hyphen at the end of a line belongs to its word."""

    def __init__(self, text: str) -> None:
        text = text.lower()
        self._words = {word for token in set(text.split()) for word in re.findall(r"\w+(?:-\w+)?", token)}
        broken = [
            head + tail in self._words or bool(_ENDING.fullmatch(tail)) for head, _, tail in _BROKEN.findall(text)
        ]
        self._is_automatic = sum(broken) > _HYPHENATED_SHARE * len(broken)

    def unwrap(self, text: str) -> str:
        return _EAST_ASIAN_BREAK.sub("", _BROKEN.sub(self._head, text)).replace("\n", " ")

    def _head(self, match: re.Match[str]) -> str:
        head, hyphen, tail = match.groups("")
        if head[-1].isdigit() or f"{head}-{tail}".lower() in self._words:
            return f"{head}-"
        if hyphen == "\xad" or (head + tail).lower() in self._words or _ENDING.fullmatch(tail):
            return head
        if tail in _CONJUNCTIONS:
            return f"{head}- "
        return head if (self._is_automatic or hyphen == "\u2010") and tail[0].islower() else f"{head}-"
