"""Tokenizes documents in parallel, span by span, with the same result as encoding each document whole."""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Iterable, Iterator
from concurrent.futures import Future
from dataclasses import dataclass
from itertools import chain

import numpy as np

from dcnr.compute.datasets.text.documents import PIECE_CHARACTERS, Chunk
from dcnr.compute.datasets.text.tokenizer import Tokenizer, Tokens, Unsuitable
from dcnr.compute.datasets.text.workers import workers

PART_CHARACTERS_MOST = 4 * PIECE_CHARACTERS
"""Characters after which a document is cut for parallel tokenization even if that changes its tokens, as in text without spaces."""
SEARCHED_CHARACTERS = 4096
"""Characters at the end of buffered text that are searched for a place to cut it, for parallel tokenization, without changing tokens."""
SEEN_CHARACTERS = 128
"""Characters on each side of a candidate cut in a document that are tokenized to test that the cut changes no token."""
CUTS_TRIED = 16
_CUTS = re.compile(r"(?<=[^\W\d_])(?=\s)|(?<=\S\n)(?=\S)|(?<=[^\w\s])(?=[^\W\d_])")
"""Matches where a document may be cut for parallel tokenization: after a word, at a line's start, between punctuation and a word."""

Span = tuple[str, bool, bool]
"""A span of a document that can be tokenized on its own: (text, begins its document, ends its document)."""


@dataclass(frozen=True, slots=True)
class Encoded:
    """Tokens of a batch of document parts. ``parts``: (token count, ends its document) each. ``changed``: how many do not round-trip."""

    tokens: Tokens
    parts: list[tuple[int, bool]]
    text_bytes: int
    changed: int


def encode(pieces: Iterable[Chunk], tokenizer: Tokenizer, lossy: bool, scheduler: str = "") -> Iterator[Encoded]:
    """Yields the tokens of a corpus in order. Raises :class:`Unsuitable` if they do not decode to the same text, unless ``lossy``."""
    with workers(tokenizer, scheduler) as pool:
        # Each thread has one batch that it works on, and one that waits.
        running: deque[Future[Encoded]] = deque()
        try:
            for batch in _batches(_parts(pieces, tokenizer)):
                running.append(pool.executor.submit(_encode, batch, pool.tokenizer, lossy))
                if len(running) > 2 * pool.threads:
                    yield running.popleft().result()
            while running:
                yield running.popleft().result()
        finally:
            for future in running:
                future.cancel()


def _batches(parts: Iterable[Span]) -> Iterator[list[Span]]:
    """Groups document parts into tokenizer tasks of about ``PIECE_CHARACTERS``, because an encoding takes about 100 bytes per token."""
    batch: list[Span] = []
    size = 0
    for part in parts:
        batch.append(part)
        size += len(part[0])
        if size >= PIECE_CHARACTERS:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch


def _parts(pieces: Iterable[Chunk], tokenizer: Tokenizer) -> Iterator[Span]:
    """Regroups streamed text into parts to tokenize independently, cutting long documents where that changes no token, if possible."""
    text = ""
    begins = True
    for piece, last in pieces:
        text += piece
        if last:
            yield text, begins, True
            text, begins = "", True
            continue
        place = _place(text, tokenizer)
        if not place and len(text) >= PART_CHARACTERS_MOST:
            place = len(text)
        if place:
            yield text[:place], begins, False
            text, begins = text[place:], False


def _place(text: str, tokenizer: Tokenizer) -> int:
    """Returns an index near the end of ``text`` at which cutting it does not change its tokens; 0 = none was found."""
    if tokenizer.is_bytes:
        return len(text)
    end = len(text) - SEEN_CHARACTERS
    places = [match.start() for match in _CUTS.finditer(text, max(1, end - SEARCHED_CHARACTERS), max(1, end))]
    for place in reversed(places[-CUTS_TRIED:]):
        if tokenizer.may_cut(text[max(0, place - SEEN_CHARACTERS) : place], text[place : place + SEEN_CHARACTERS]):
            return place
    return 0


def _encode(batch: list[Span], tokenizer: Tokenizer, lossy: bool) -> Encoded:
    text_bytes = changed = 0
    if tokenizer.is_bytes:
        # Without merges, do not use the library, which needs 100 bytes per token.
        data = [text.encode() for text, _, _ in batch]
        tokens = np.frombuffer(b"".join(data), dtype=np.uint8).astype(tokenizer.dtype)
        parts = [(len(one), ends) for one, (_, _, ends) in zip(data, batch, strict=True)]
        return Encoded(tokens, parts, len(tokens), 0)
    ids = tokenizer.encode_parts([(text, begins) for text, begins, _ in batch])
    for span_ids, (text, begins, _) in zip(ids, batch, strict=True):
        expected = text.encode()
        text_bytes += len(expected)
        # A tokenizer file can change text in many ways that its settings do not show, so decode and compare.
        if not tokenizer.exact and (decoded := tokenizer.raw(span_ids, begins)) != expected:
            if tokenizer.raw(span_ids, begins=False) == expected:
                continue  # SentencePiece puts no space before a document that begins with one.
            if not lossy:
                raise Unsuitable(_inexact(decoded.decode("utf-8", "replace"), text, tokenizer.normalizer))
            changed += 1
    parts = [(len(span_ids), ends) for span_ids, (_, _, ends) in zip(ids, batch, strict=True)]
    count = sum(size for size, _ in parts)
    return Encoded(np.fromiter(chain.from_iterable(ids), tokenizer.dtype, count), parts, text_bytes, changed)


def _inexact(decoded: str, expected: str, normalizer: str) -> str:
    pairs = enumerate(zip(decoded, expected, strict=False))
    start = next((n for n, (one, other) in pairs if one != other), min(len(decoded), len(expected)))
    normalized = f" (its normalizer is {normalizer})" if normalizer else ""
    return (
        f"does not preserve text{normalized}: found {decoded[start : start + 20]!r}, expected "
        f"{expected[start : start + 20]!r}; --lossy accepts that"
    )
