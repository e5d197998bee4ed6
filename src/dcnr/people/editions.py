"""Decides what a document inherits from the edition that it replaces: former passages, and a producer's decisions."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace

from dcnr.people.documents import DocumentText, Passage

FIRST_READER = 1
_BATCH_PASSAGES = 50
"""Passages that are looked up without a pause: some 50 ms in the longest document."""
_HEADING_SEPARATOR = " › "


@dataclass(frozen=True, slots=True, kw_only=True)
class Details:
    """What can change about a document while its text and id stay."""

    reader: int = FIRST_READER
    """Version of the readers that have last read the file."""
    found_date: str = ""
    corrected_date: str | None = None
    """A producer's date; '' = it has none, whatever was found."""
    keeps_addressing: bool = False
    """Whether a producer has kept the sentences that address the assistant. A changed file may have others, so it ends that."""

    @property
    def date(self) -> str:
        return self.found_date if self.corrected_date is None else self.corrected_date

    def after(self, previous: Details, *, same_file: bool) -> Details:
        """Returns these details with the correction of the previous edition, unless a changed file gives a new date."""
        if same_file:
            return replace(self, corrected_date=previous.corrected_date, keeps_addressing=previous.keeps_addressing)
        if self.found_date in ("", previous.found_date):
            return replace(self, corrected_date=previous.corrected_date)
        return self


def former_passages(previous: DocumentText, document: DocumentText, *, same_reader: bool) -> Iterator[list[Passage]]:
    """Yields in batches the passages that other readers have made, and that examples may go on citing when ``document`` replaces ``previous``.

    If the file has changed, only those remain that it still has word for word, so that deleted text is deleted from the store."""
    current = {one.id for one in document.passages}
    candidates = previous.former if same_reader else previous.citable
    former = list({one.id: one for one in candidates if one.id not in current}.values())
    if not former or previous.source_sha256 == document.source_sha256:
        yield former
        return
    labels = {label for one in document.passages for label in _labels(one)}
    text = _words(" ".join(one.text for one in document.passages))
    for start in range(0, len(former), _BATCH_PASSAGES):
        batch = former[start : start + _BATCH_PASSAGES]
        yield [one for one in batch if _labels(one) <= labels and _words(one.text) in text]


def _labels(passage: Passage) -> set[str]:
    return {passage.title, *passage.heading.split(_HEADING_SEPARATOR)} - {""}


def _words(text: str) -> str:
    """Returns a text with one space around each word."""
    return f" {' '.join(text.split())} "
