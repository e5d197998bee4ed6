"""Checks for all readers that the visible text of a file has reached its passages.

The text is divided into phrases at all punctuation, and compared by its letters and digits alone. So the order of
phrases, the marks that readers add, and divided words do not matter.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterable, Iterator, Sequence

from dcnr.documents.content.passages import LINK_TARGET, Passage
from dcnr.documents.readers.link_secrets import ADDRESS, without_secrets
from dcnr.documents.readers.passages import Extracted

_PHRASE = re.compile(r"[^\W_]+(?: [^\W_]+)*")
_NO_LETTER = re.compile(r"[\W_]+")
_LEAST_CHARACTERS = 4
"""A shorter phrase may be a marker, or a symbol in a special font."""
_NEARBY_CHARACTERS = 4000
"""A phrase is first looked for this far around the one before it."""
_SEARCHED_CHARACTERS = 500_000_000
"""Limit of all searches in the whole text, after which the check ends. It keeps the time linear."""
_EXAMPLE_CHARACTERS = 40


def coverage_note(texts: Iterable[str], extracted: Extracted, passages: Sequence[Passage]) -> str:
    """Returns a note with the first phrase of ``texts`` that is in no passage, or ''."""
    shown = "\n".join([passages[0].title if passages else "", *_passage_texts(passages), extracted.invalid])
    kept = _letters(LINK_TARGET.sub("", shown))
    uncut = linked = ""
    position, budget = 0, _SEARCHED_CHARACTERS
    for phrase in dict.fromkeys(_phrases(texts)):
        letters = _letters(phrase)
        if len(letters) < _LEAST_CHARACTERS:
            continue
        place = kept.find(letters, max(0, position - _NEARBY_CHARACTERS), position + _NEARBY_CHARACTERS + len(letters))
        if place < 0:
            place, budget = kept.find(letters), budget - len(kept)
        if place >= 0:
            position = place + len(letters)
        else:  # A passage may end within the phrase, and the next one begin with a repeated caption.
            uncut = uncut or _letters("\n".join(block.text for block in extracted.blocks))
            linked = linked or _letters(shown)
            words = set(map(_letters, phrase.split()))
            budget -= len(linked) * len(words)
            if letters not in uncut or not all(word in linked for word in words):
                return f"some of its text is in no passage, such as “{phrase[:_EXAMPLE_CHARACTERS]}”"
        if budget < 0:
            break
    return ""


def _passage_texts(passages: Sequence[Passage]) -> Iterator[str]:
    heading = ""
    for passage in passages:
        if passage.heading != heading:
            yield (heading := passage.heading)
        yield passage.text


def _phrases(texts: Iterable[str]) -> list[str]:
    """Returns the phrases outside of web addresses, whose personal parts are left out on purpose."""
    text = without_secrets(unicodedata.normalize("NFC", "\n".join(texts)), set())
    return _PHRASE.findall(ADDRESS.sub("\n", text))


def _letters(text: str) -> str:
    return _NO_LETTER.sub("", unicodedata.normalize("NFKC", text)).casefold()
