"""Decides which passages take the place of a correction's changed ones, and which of their sentences it then refers to."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from dcnr.documents.content.excerpts import Span
from dcnr.documents.content.passages import Passage
from dcnr.documents.language.sentences import sentences
from dcnr.documents.language.terms import terms
from dcnr.people.examples import EXAMPLE_BYTES, RatedExample

_LEAST_FIT = 0.4
"""Least share of the wanted terms that a successor has. A reviewer checks it, so a wrong one costs less than a missed one."""
_SAME_HEADING = 0.3
"""Bonus of a passage that stands under the changed one's heading."""
_SPANS_MOST = 40
"""Most spans of a passage in a log entry."""
_UNCHANGED: dict[str, Any] = {"changes": [], "references": None}


@dataclass(slots=True)
class Change:
    """The search for the successor of a passage that no document has any more."""

    answer: str
    """The correction's answer, which stands in for the passage if that is not stored any more."""
    old: Passage | None = None
    lineage: str = ""
    """The document that had the passage; '' = it is unknown, so all are searched."""
    after: int = 0
    """Only documents that were approved after this log entry are searched."""
    new: Passage | None = None
    date: str = ""
    """The date of the successor's document."""
    _fit: float = _LEAST_FIT
    _wanted: set[str] = field(default_factory=set)

    def consider(self, passage: Passage, passage_terms: set[str], date: str) -> None:
        """Takes a passage as the successor if it fits better than those before."""
        self._wanted = self._wanted or set(terms(self.old.text if self.old else self.answer))
        fit = len(self._wanted & passage_terms) / max(len(self._wanted), 1)
        if self.old and self.old.heading and self.old.heading == passage.heading:
            fit += _SAME_HEADING
        if fit > self._fit:
            self.new, self.date, self._fit = passage, date, fit

    def spans(self, before: tuple[Span, ...]) -> list[list[int]]:
        """Returns the sentences of the successor, except those that the old passage had outside of the spans ``before``."""
        assert self.new is not None
        old, new = self.old.text if self.old and before else "", self.new.text
        outside = {old[start:end] for start, end in sentences(old) if not _overlaps(start, end, before)}
        spans = [[start, end] for start, end in sentences(new) if new[start:end] not in outside]
        return spans if 0 < len(spans) <= _SPANS_MOST else [[0, len(new)]]


def _overlaps(start: int, end: int, spans: tuple[Span, ...]) -> bool:
    return any(other_start < end and start < other_end for other_start, other_end in spans)


def rests_on(example: RatedExample) -> tuple[str, ...]:
    """Returns the ids of the passages whose change sends a correction to review: those that it cites, or else all."""
    cited = example.cited
    return tuple(id for id in dict.fromkeys(example.passages) if id in cited or not cited)


def rebinding(example: RatedExample, changes: Mapping[str, Change]) -> dict[str, Any]:
    """Returns a correction's part of the entry ``rebind``, given the changes by the old passages' ids. It has no text."""
    if not changes:
        return _UNCHANGED
    successors = {id: change.new.id if change.new else "" for id, change in changes.items()}
    pairs = list(map(list, successors.items()))
    value, cited = example.to_json(), example.cited
    excerpts = value.get("excerpts") or [None] * len(example.passages)
    kept: list[tuple[str, Any]] = []
    for number, (id, excerpt) in enumerate(zip(example.passages, excerpts, strict=True)):
        if id not in changes:
            kept.append((id, excerpt))
        elif successors[id] and (cited or successors[id] not in (*example.passages, *dict(kept))):
            change = changes[id]
            kept.append(
                (
                    successors[id],
                    excerpt and {"spans": change.spans(example.excerpts[number].spans), "date": change.date},
                )
            )
        elif cited:  # Without this passage, the citation numbers would be wrong.
            return {"changes": pairs, "references": None}
    if kept and {id for id, _ in kept} <= set(example.passages) and not cited:  # It is served with its other passages.
        return _UNCHANGED
    quotation = value.get("quotation")
    for part in quotation["passages"] if quotation else ():
        if part["id"] in changes:
            part.update(id=successors[part["id"]], spans=changes[part["id"]].spans(tuple(part["spans"])))
    references = {
        "passages": [id for id, _ in kept],
        "excerpts": [excerpt for _, excerpt in kept if excerpt],
        "quotation": quotation,
    }
    fits = len(example.with_references(references).to_bytes()) <= EXAMPLE_BYTES
    return {"changes": pairs, "references": references if kept and fits else None}
