"""Prompt lookup (Saxena, 2023): guesses that a sequence continues as it did where its last tokens occurred before."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

_PRIOR_ACCEPTANCE = (0.35, 0.6, 0.75, 0.8, 0.85, 0.85)
"""Expected share of right guesses after a match of one token, two tokens, and so on. Longer matches are not searched for."""
_PRIOR_GUESSES = 4
"""Number of a request's own guesses that weigh as much as :data:`_PRIOR_ACCEPTANCE`."""
_DECAY = 0.97
"""Weight that earlier guesses keep with each new one. A response may quote in one paragraph, and write freely in the next."""
_SEARCHED_TOKENS = 16_384
"""Last tokens of a sequence that are searched, so that a lookup stays much cheaper than a decode step."""
_OCCURRENCES = 8
"""Most recent occurrences of a match that vote on the next token."""
_CODE_POINTS = 0x110000


class Guess(NamedTuple):
    """A draft token, with the probability that it is accepted if the tokens before it are."""

    token: int
    probability: float


class _Match(NamedTuple):
    length: int
    following: str
    """The token that follows most occurrences of the matched tokens."""
    share: float
    """Share of the occurrences that ``following`` follows."""


class PromptLookup:
    """Guesses the next tokens of one request, and measures how often it is right, whether or not its guesses were drafted.

    It holds the tokens as a string with one character for each, because Python searches that fast enough to need no index.
    """

    def __init__(self, prompt: Sequence[int]) -> None:
        self._text = _as_text(prompt[-_SEARCHED_TOKENS:])
        self._right = [0.0] * len(_PRIOR_ACCEPTANCE)
        self._guessed = [0.0] * len(_PRIOR_ACCEPTANCE)

    def append(self, token: int) -> None:
        """Adds a sampled token."""
        sampled = _as_text([token])
        if match := _longest_match(self._text):
            at = match.length - 1
            self._guessed[at] = _DECAY * self._guessed[at] + match.share
            self._right[at] = _DECAY * self._right[at] + (match.following == sampled)
        self._text = self._text[-_SEARCHED_TOKENS:] + sampled

    def guesses(self) -> Iterator[Guess]:
        """Yields the likely continuation, which has no end if the text repeats itself."""
        text = self._text
        while match := _longest_match(text):
            at = match.length - 1
            right = self._right[at] + _PRIOR_GUESSES * _PRIOR_ACCEPTANCE[at]
            acceptance = right / (self._guessed[at] + _PRIOR_GUESSES)
            yield Guess(ord(match.following), min(acceptance * match.share, 1.0))
            text += match.following


def _as_text(tokens: Iterable[int]) -> str:
    return "".join(chr(token % _CODE_POINTS) for token in tokens)


def _longest_match(text: str) -> _Match | None:
    """The longest suffix of ``text`` that also occurs earlier in it."""
    length = 0
    while length < len(_PRIOR_ACCEPTANCE) and text.rfind(text[-length - 1 :], 0, -1) >= 0:
        length += 1
    if not length:
        return None
    following, end = Counter[str](), len(text) - 1
    while following.total() < _OCCURRENCES and (start := text.rfind(text[-length:], 0, end)) >= 0:
        following[text[start + length]] += 1
        end = start + length - 1
    token = max(following, key=following.__getitem__)
    return _Match(length, token, following[token] / following.total())
