"""Extends ranked passages to sections, so that a list which was cut into several passages can be read as a whole."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from sqlite3 import Connection

from dcnr.answers.search.index import Source, select
from dcnr.documents.content.outline import begins_in_list

Section = dict[Source, float]
"""Consecutive passages with their scores."""

_NEIGHBORS = 4
"""Most passages on each side of a ranked one that are added to its section."""
_NEIGHBOR_PENALTY = 0.3
"""A passage that is not ranked itself scores this much less than the best of its section."""


def sections(db: Connection, ranked: Mapping[Source, float]) -> list[Section]:
    """Returns the sections of passages, which are given with their scores, in the same order. No passage is in two sections."""
    found: list[Section] = []
    taken: set[Source] = set()
    for source, score in ranked.items():
        if source not in taken:
            before, after = (_continuations(db, source, step, taken) for step in (-1, 1))
            passages = [*reversed(before), source, *after]
            found.append({passage: ranked.get(passage, score - _NEIGHBOR_PENALTY) for passage in passages})
            taken.update(passages)
    return found


def _continuations(db: Connection, source: Source, step: int, taken: set[Source]) -> list[Source]:
    """Returns the passages before (``step`` = -1) or after ``source`` into which its list extends, the nearest first."""
    rows = [row for row, same in select(db, "id", source.passage.id) if same.document == source.document]
    found = [source]
    for distance in range(1, _NEIGHBORS + 1 if rows else 0):
        neighbor = next(
            (replace(other, date=source.date) for _, other in select(db, "row", rows[0] + step * distance)), None
        )
        if neighbor is None or neighbor in taken:
            break
        later = neighbor if step > 0 else found[-1]
        is_same_section = neighbor.document == source.document and neighbor.passage.heading == source.passage.heading
        if not (is_same_section and begins_in_list(later.passage.text)):
            break
        found.append(neighbor)
    return found[1:]
