"""Cuts a passage into quotes: the units that search ranks and that a model chooses from."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache

from dcnr.documents.content.excerpts import Excerpt, joined_text
from dcnr.documents.content.outline import Block, Span, outline
from dcnr.documents.content.passages import HEADING_SEPARATOR, LINK_TARGET, Passage
from dcnr.documents.language.terms import UNSPACED, UNSPACED_WORD_CHARACTERS

CANDIDATES = 5
"""Number of quotes from which a model chooses."""
QUOTE_WORDS = 60
"""Length limit of a quote without its introduction, unless one sentence is longer."""
_HEADINGS = 2
"""Number of the nearest headings in a label."""


def word_count(text: str) -> int:
    """Returns the number of words that a reader sees in a text of any script."""
    spaced = LINK_TARGET.sub("", text)
    unspaced_characters = sum(map(len, UNSPACED.findall(spaced)))
    return len(spaced.split()) + unspaced_characters // UNSPACED_WORD_CHARACTERS


def label_names(passage: Passage) -> list[str]:
    """Returns a passage's title and nearest headings, without empty or repeated ones."""
    return list(dict.fromkeys(filter(None, (passage.title, *passage.heading.split(HEADING_SEPARATOR)[-_HEADINGS:]))))


def labeled_text(quote: Excerpt) -> str:
    """Returns a quote as search reads it: below its label, and without the targets of links."""
    text = LINK_TARGET.sub("", joined_text([quote], marks_ends=False))
    return f"{HEADING_SEPARATOR.join(label_names(quote.passage))}:\n{text}".removeprefix(":\n")


@lru_cache(maxsize=2048)
def quotes_of(text: str) -> tuple[tuple[Span, ...], ...]:
    """Returns the quotes of a passage's text, each as the spans of whole sentences, rows or items below their introduction."""
    return tuple(map(tuple, _cut(text, outline([text]), [])))


def _cut(text: str, blocks: Sequence[Block], introduction: list[Span]) -> Iterator[list[Span]]:
    """Packs neighboring blocks. A block that is too long is divided, and its items repeat the sentence above them."""
    short: list[list[Span]] = []
    for block in blocks:
        whole = [place.span for place in block.all_sentences]
        if _words(text, whole) <= QUOTE_WORDS:
            short.append(whole)
            continue
        own = [place.span for place in block.sentences]
        yield from (introduction + quote for quote in _packed(text, short))
        short = []
        above_items = [place.span for place in block.introduction]
        # Alone, the last sentence would only introduce the items.
        yield from (introduction + quote for quote in _packed(text, ([span] for span in own)) if quote != above_items)
        yield from _cut(text, block.children, introduction + above_items)
    yield from (introduction + quote for quote in _packed(text, short))


def _packed(text: str, parts: Iterable[list[Span]]) -> Iterator[list[Span]]:
    """Joins consecutive parts as long as they fit into one quote."""
    quote: list[Span] = []
    for part in parts:
        if quote and _words(text, quote + part) > QUOTE_WORDS:
            yield quote
            quote = []
        quote = quote + part
    if quote:
        yield quote


def _words(text: str, spans: Iterable[Span]) -> int:
    return sum(word_count(text[start:end]) for start, end in spans)
