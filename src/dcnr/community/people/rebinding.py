"""Decides which passages take the place of a correction's changed ones, and which of their sentences it then refers to."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any

from dcnr.community.people.examples import EXAMPLE_BYTES, RatedExample
from dcnr.documents.content.excerpts import Span
from dcnr.documents.content.passages import Passage
from dcnr.documents.content.quotation import Quotation
from dcnr.documents.language.sentences import sentences
from dcnr.documents.language.terms import terms

_LEAST_FIT = 0.4
"""Least share of the wanted terms that a successor has. A reviewer checks it, so a wrong one costs less than a missed one."""
_SAME_HEADING = 0.3
"""Bonus of a passage that stands under the changed one's heading."""
_STOOD_BESIDE = 0.3
"""Penalty of a passage that the changed one's edition had too. It was not written in that one's place."""
_TOPIC_WEIGHT = 2
"""Weight of the terms that the correction is about, against that of all terms of the changed passage."""
_SPANS_MOST = 40
"""Most spans of a passage in a log entry."""
_UNCHANGED: dict[str, Any] = {"changes": [], "references": None}


@dataclass
class Change:
    """The search for the successor of a passage that no document has any more."""

    correction: RatedExample
    """The correction, whose answer stands in for the passage if that is not stored any more."""
    old: Passage | None = None
    lineage: str = ""
    """The document that had the passage; '' = it is unknown, so all are searched."""
    beside: frozenset[str] = frozenset()
    """Ids of the passages of the editions that had the passage."""
    after: int = 0
    """Only documents that were approved after this log entry are searched."""
    new: Passage | None = None
    date: str = ""
    """The date of the successor's document."""
    _rank: float = 0.0

    @cached_property
    def _wanted(self) -> set[str]:
        return set(terms(self.old.text if self.old else self.correction.chosen))

    @cached_property
    def _topic(self) -> dict[str, float]:
        """The weights of the terms that the old passage shares with the correction. One that many of its sentences have weighs less."""
        text = self.old.text if self.old else ""
        counts = Counter(term for start, end in sentences(text) for term in set(terms(text[start:end])))
        own = terms(f"{self.correction.prompt[-1]['content']} {self.correction.chosen}")
        return {term: 1 / counts[term] for term in own if term in counts}

    def consider(self, passage: Passage, passage_terms: set[str], date: str) -> None:
        """Takes a passage as the successor if it fits better than those before. A new edition may be cut at other places, so the
        passage with the correction's topic outranks the one with the rest of the old text."""
        of_text = len(self._wanted & passage_terms) / max(len(self._wanted), 1)
        found = sum(weight for term, weight in self._topic.items() if term in passage_terms)
        of_topic = found / sum(self._topic.values()) if self._topic else of_text
        bonus = 0.0
        if passage.id in self.beside:
            bonus = -_STOOD_BESIDE
        elif self.old and self.old.heading and self.old.heading == passage.heading:
            bonus = _SAME_HEADING
        rank = (of_text + _TOPIC_WEIGHT * of_topic) / (1 + _TOPIC_WEIGHT) + bonus
        if max(of_text, of_topic) + bonus > _LEAST_FIT and (self.new is None or rank > self._rank):
            self.new, self.date, self._rank = passage, date, rank

    def spans(self, before: tuple[Span, ...]) -> list[list[int]]:
        """Returns the sentences of the successor, except those that the old passage had outside of the spans ``before``."""
        assert self.new is not None
        old, new = self.old.text if self.old and before else "", self.new.text
        outside = {old[start:end] for start, end in sentences(old) if not _overlaps(start, end, before)}
        spans = [[start, end] for start, end in sentences(new) if new[start:end] not in outside]
        return spans if 0 < len(spans) <= _SPANS_MOST else [[0, len(new)]]


def _overlaps(start: int, end: int, spans: tuple[Span, ...]) -> bool:
    return any(other_start < end and start < other_end for other_start, other_end in spans)


def _rebound(quotation: Quotation, changes: Mapping[str, Change]) -> Quotation:
    """Returns a quotation of the successors. If several passages have the same one, it lacks what any of them left out."""
    quoted: dict[str, set[Span]] = {}
    for id, spans in quotation.spans.items():
        successor, own = id, set(spans)
        if (change := changes.get(id)) and change.new:
            successor, own = change.new.id, {(start, end) for start, end in change.spans(spans)}
        quoted[successor] = quoted.get(successor, own) & own or own
    return replace(quotation, sentences=tuple((id, span) for id, spans in quoted.items() for span in sorted(spans)))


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
    references = {
        "passages": [id for id, _ in kept],
        "excerpts": [excerpt for _, excerpt in kept if excerpt],
        "quotation": example.quotation and _rebound(example.quotation, changes).to_json(),
    }
    fits = len(example.with_references(references).to_bytes()) <= EXAMPLE_BYTES
    return {"changes": pairs, "references": references if kept and fits else None}
