"""The first reading of a corpus: its size and hash, the sample that trains a tokenizer, and which documents validate.

A document's side follows from its hash, so equal documents are on the same side. Of a document that is longer than one
piece, the first piece counts. If all documents are too large for the wanted share, the end of one validates.
"""

from __future__ import annotations

import hashlib
import heapq
import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from dcnr.data.text.documents import Chunk

DRAWS = 10_000
"""Documents are divided by this many values of their hashes."""
VALIDATION_BYTES_MIN = 512
"""Small corpora hold out at least this much text, enough for a short row, unless it is more than a quarter of all."""
CUT_BYTES_MIN = 100
"""No shorter end of a document is held out."""
CUT_CHARACTERS_LATER = 200
"""A document is cut at most this much later than at the exact share."""
_LINE, _WORD = re.compile(r"\n"), re.compile(r"\S(?=\s)")
SHOWN_CHARACTERS = 200


def draw_of(piece: bytes) -> tuple[int, int]:
    """The value that chooses a document's side, and an independent one that chooses pieces for the sample."""
    number = int.from_bytes(hashlib.blake2b(piece, digest_size=8).digest(), "big")
    return number % DRAWS, number // DRAWS


@dataclass(frozen=True, slots=True, kw_only=True)
class HoldOut:
    """Which text is validation data."""

    held: NDArray[np.bool_]
    """Shape [DRAWS]: whether documents with each draw are."""
    cut: int = -1
    """The end of documents with this draw is, after about ``kept`` bytes; -1 = none is cut."""
    kept: int = 0

    def apply(self, pieces: Iterable[Chunk]) -> Iterator[tuple[Chunk, int]]:
        """The pieces of a corpus with their sides (1 = validation). What is cut becomes two documents."""
        draw, passed = -1, 0
        for text, last in pieces:
            data = text.encode()
            if draw < 0:  # A document begins.
                draw, passed = draw_of(data)[0], 0
            after = passed + len(data)
            if draw != self.cut:
                yield (text, last), int(self.held[draw])
            elif passed < self.kept < after:
                place = _place(text, len(data[: self.kept - passed].decode("utf-8", "ignore")))
                yield (text[:place], True), 0
                if text[place:]:
                    yield (text[place:], last), 1
            else:
                yield (text, last or after == self.kept), int(passed >= self.kept)
            passed = after
            if last:
                draw = -1


def _place(text: str, wanted: int) -> int:
    """Where to cut: at the next line or word, if there is one."""
    for border in (_LINE, _WORD):
        found = border.search(text, wanted, wanted + CUT_CHARACTERS_LATER)
        if found is not None and found.end() < len(text):
            return found.end()
    return max(wanted, 1)


@dataclass(slots=True, kw_only=True)
class CorpusScan:
    documents: int
    text_bytes: int
    """As UTF-8, without the line ends between documents."""
    sha256: str
    """Of the documents, joined by single newlines."""
    sizes: NDArray[np.int64]
    """Shape [DRAWS]: bytes of the documents with each draw."""
    counts: NDArray[np.int64]
    """Shape [DRAWS]: their number."""
    sample: list[str]
    """Pieces of all documents alike, in an order that does not depend on their places."""
    beginning: str

    def divide(self, split: float) -> HoldOut:
        """Hold out whole documents with about ``split`` of all bytes, or the end of the largest one.

        If there are documents with different draws, each side gets some text.
        """
        chosen = np.zeros(DRAWS, dtype=np.bool_)
        found = np.flatnonzero(self.sizes)
        if split == 0.0 or self.documents < 2:
            return HoldOut(held=chosen)
        wanted = max(split * self.text_bytes, min(VALIDATION_BYTES_MIN, self.text_bytes / 4))
        held = 0
        for draw in found:
            # Take what brings the share closer to the wanted one, but no document that is much too large.
            after = held + self.sizes[draw]
            if held + self.sizes[draw] / 2 <= wanted and after <= 1.5 * wanted:
                chosen[draw] = True
                held = after
        if chosen[found].all():
            smallest = found[self.sizes[found].argmin()]
            chosen[smallest] = False
            held -= self.sizes[smallest]
        if held >= wanted / 2:
            return HoldOut(held=chosen)
        # What was not chosen is larger than what is wanted. Equal documents are cut at the same place.
        cut = int(self.sizes.argmax())
        part = wanted / self.counts[cut]
        if part >= CUT_BYTES_MIN:
            kept = int(self.sizes[cut] / self.counts[cut] - part)
            return HoldOut(held=np.zeros(DRAWS, dtype=np.bool_), cut=cut, kept=kept)
        if not held and len(found) > 1:
            chosen[found[np.abs(self.sizes[found] - wanted).argmin()]] = True
        return HoldOut(held=chosen)


def survey(pieces: Iterable[Chunk], sample_bytes: int, passed: Callable[[], None]) -> CorpusScan:
    """Read a corpus once. The sample has at least ``sample_bytes``, if the corpus has. ``passed`` is called now and then."""
    digest = hashlib.sha256()
    sizes, counts = np.zeros(DRAWS, dtype=np.int64), np.zeros(DRAWS, dtype=np.int64)
    documents = text_bytes = sampled = 0
    sample: list[tuple[int, int, str, int]] = []
    ranks: set[int] = set()
    beginning = ""
    draw = -1
    for number, (text, last) in enumerate(pieces):
        data = text.encode()
        side, rank = draw_of(data)
        if draw < 0:  # A document begins.
            draw = side
            if documents:
                digest.update(b"\n")
            else:
                beginning = text[:SHOWN_CHARACTERS]
        digest.update(data)
        text_bytes += len(data)
        sizes[draw] += len(data)
        if last:
            documents += 1
            counts[draw] += 1
            draw = -1
        # Keep the pieces with the lowest ranks, each text once.
        if sample_bytes and (sampled < sample_bytes or rank < -sample[0][0]) and rank not in ranks:
            heapq.heappush(sample, (-rank, number, text, len(data)))
            ranks.add(rank)
            sampled += len(data)
            while sampled - sample[0][3] >= sample_bytes:
                highest = heapq.heappop(sample)
                ranks.discard(-highest[0])
                sampled -= highest[3]
        if number % 256 == 0:
            passed()
    return CorpusScan(
        documents=documents,
        text_bytes=text_bytes,
        sha256=digest.hexdigest(),
        sizes=sizes,
        counts=counts,
        sample=[text for _, _, text, _ in sorted(sample, reverse=True)],
        beginning=beginning,
    )
