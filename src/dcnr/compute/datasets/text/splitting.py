"""First pass over a corpus: its size and hash, the sample that trains a tokenizer, and the train/validation split.

A document's split follows from the hash of its first chunk, so equal documents are in the same split. If all documents are too large for
the requested share, the tail of one is held out.
"""

from __future__ import annotations

import hashlib
import heapq
import re
from collections.abc import Callable, Iterable, Iterator, MutableSequence
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from dcnr.compute.datasets.text.documents import Chunk

DRAWS = 10_000
"""Number of hash buckets ("draws") into which a corpus's documents fall. Each goes to training or to validation as a whole."""
VALIDATION_BYTES_MIN = 512
"""Minimum size of the validation split, enough for a short sequence, unless that is more than a quarter of the corpus."""
CUT_BYTES_MIN = 100
"""Minimum bytes for cutting off a document's end as validation data, which is done if no whole documents fit the requested share."""
CUT_CHARACTERS_LATER = 200
"""Characters by which the cut between a document's training and validation parts may move on, to reach a line or word boundary."""
_LINE, _WORD = re.compile(r"\n"), re.compile(r"\S(?=\s)")
SHOWN_CHARACTERS = 200


def draw_of(piece: bytes) -> tuple[int, int]:
    """Hashes a text chunk to a bucket, which decides between training and validation, and a rank for the tokenizer's training sample."""
    number = int.from_bytes(hashlib.blake2b(piece, digest_size=8).digest(), "big")
    return number % DRAWS, number // DRAWS


@dataclass(frozen=True, slots=True, kw_only=True)
class HoldOut:
    """The part of a corpus that is held out for validation."""

    held: NDArray[np.bool_]
    """Per hash bucket of a corpus's documents, whether they go to the validation split. Shape [DRAWS]."""
    cut: int = -1
    """Hash bucket whose documents are cut after about ``kept`` bytes, the rest going to the validation split; -1 = none."""
    kept: int = 0

    def apply(self, pieces: Iterable[Chunk]) -> Iterator[tuple[Chunk, int]]:
        """Yields each chunk with its split (0 = train, 1 = validation). A document that is cut becomes two."""
        draw, offset = -1, 0
        for text, last in pieces:
            data = text.encode()
            if draw < 0:  # A document begins.
                draw, offset = draw_of(data)[0], 0
            after = offset + len(data)
            if draw != self.cut:
                yield (text, last), int(self.held[draw])
            elif offset < self.kept < after:
                place = _place(text, len(data[: self.kept - offset].decode("utf-8", "ignore")))
                yield (text[:place], True), 0
                if text[place:]:
                    yield (text[place:], last), 1
            else:
                yield (text, last or after == self.kept), int(offset >= self.kept)
            offset = after
            if last:
                draw = -1


def _place(text: str, target: int) -> int:
    """Returns where to cut a document into training and validation text: at the next line or word boundary from ``target``, if near."""
    for border in (_LINE, _WORD):
        boundary = border.search(text, target, target + CUT_CHARACTERS_LATER)
        if boundary is not None and boundary.end() < len(text):
            return boundary.end()
    return max(target, 1)


@dataclass(slots=True, kw_only=True)
class CorpusScan:
    documents: int
    text_bytes: int
    """Size of all documents in UTF-8, without separators."""
    sha256: str
    """Hash of all documents, joined by single newlines."""
    sizes: NDArray[np.int64]
    """Bytes of a corpus's documents in each hash bucket, from which the validation split is chosen. Shape [DRAWS]."""
    counts: NDArray[np.int64]
    """Number of a corpus's documents in each of the hash buckets that are assigned to training or validation. Shape [DRAWS]."""
    sample: list[str]
    """Uniform sample of chunks for training the tokenizer, in an order that is independent of their position in the corpus."""
    beginning: str

    def divide(self, split: float) -> HoldOut:
        """Choose the validation text: whole documents with about ``split`` of all bytes, or else the end of the largest. If documents fall
        into two or more hash buckets, neither split is empty."""
        chosen = np.zeros(DRAWS, dtype=np.bool_)
        buckets = np.flatnonzero(self.sizes)
        if split == 0.0 or self.documents < 2:
            return HoldOut(held=chosen)
        target_bytes = max(split * self.text_bytes, min(VALIDATION_BYTES_MIN, self.text_bytes / 4))
        held = 0
        for draw in buckets:
            # Take what brings the share closer to the wanted one, but no document that is much too large.
            after = held + self.sizes[draw]
            if held + self.sizes[draw] / 2 <= target_bytes and after <= 1.5 * target_bytes:
                chosen[draw] = True
                held = after
        if chosen[buckets].all():
            smallest = buckets[self.sizes[buckets].argmin()]
            chosen[smallest] = False
            held -= self.sizes[smallest]
        if held >= target_bytes / 2:
            return HoldOut(held=chosen)
        # What was not chosen is larger than what is wanted. Equal documents are cut at the same place.
        cut = int(self.sizes.argmax())
        part = target_bytes / self.counts[cut]
        if part >= CUT_BYTES_MIN:
            kept = int(self.sizes[cut] / self.counts[cut] - part)
            return HoldOut(held=np.zeros(DRAWS, dtype=np.bool_), cut=cut, kept=kept)
        if not held and len(buckets) > 1:
            chosen[buckets[np.abs(self.sizes[buckets] - target_bytes).argmin()]] = True
        return HoldOut(held=chosen)


def hashed(pieces: Iterable[Chunk], hashes: MutableSequence[int]) -> Iterator[Chunk]:
    """Yields the chunks of a corpus, and appends a hash of each document to ``hashes``, which only this process can compare."""
    value = 0
    for text, last in pieces:
        value = hash((value, text))
        if last:
            hashes.append(value)
            value = 0
        yield text, last


def survey(pieces: Iterable[Chunk], sample_bytes: int, on_progress: Callable[[], None]) -> CorpusScan:
    """First pass over a corpus: measures and hashes it, and samples ``sample_bytes``, if it has that many, to train a tokenizer."""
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
            on_progress()
    return CorpusScan(
        documents=documents,
        text_bytes=text_bytes,
        sha256=digest.hexdigest(),
        sizes=sizes,
        counts=counts,
        sample=[text for _, _, text, _ in sorted(sample, reverse=True)],
        beginning=beginning,
    )
