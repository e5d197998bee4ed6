"""The hint at sentences that address the assistant, for those who add or review a document."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice

from dcnr.documents.grounding.injection import addressing_sentences

_QUOTES_MOST = 5
_QUOTE_CHARACTERS = 300


def addressing_quotes(title: str, passages: Iterable[tuple[str, str]]) -> list[str]:
    """Returns the first such sentences in a title and in pairs of heading and text, each shortened to one line."""
    texts = dict.fromkeys([title, *(text for passage in passages for text in passage)])
    found = (" ".join(sentence.split()) for text in texts for sentence in addressing_sentences(text))
    quotes = dict.fromkeys(islice(found, _QUOTES_MOST))
    return [one if len(one) <= _QUOTE_CHARACTERS else f"{one[:_QUOTE_CHARACTERS]}…" for one in quotes]
