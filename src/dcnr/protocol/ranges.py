"""Run-length encoding of microbatch indexes and steps as (first, last) pairs, as messages and logs carry them."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

Ranges = tuple[tuple[int, int], ...]


def ranges(microbatches: Iterable[int]) -> Ranges:
    """Encodes microbatch indexes in their order; consecutive ones become one pair."""
    return _coalesced((microbatch, microbatch) for microbatch in microbatches)


def microbatches(pairs: Sequence[tuple[int, int]], count: int) -> tuple[int, ...] | None:
    """Decodes pairs to microbatch indexes, in order. ``None`` if an index is repeated or outside ``range(count)``."""
    if any(not 0 <= first <= last < count for first, last in pairs) or sum(b - a + 1 for a, b in pairs) > count:
        return None
    numbers = tuple(microbatch for first, last in pairs for microbatch in range(first, last + 1))
    return numbers if len(set(numbers)) == len(numbers) else None


def joined(sets: Iterable[Ranges]) -> Ranges:
    """The union of disjoint sets of microbatches, ascending."""
    return _coalesced(sorted(pair for pairs in sets for pair in pairs))


def union(pairs: Iterable[tuple[int, int]]) -> Ranges:
    """The union of ranges that may overlap, sorted and disjoint."""
    spans: list[tuple[int, int]] = []
    for first, last in sorted(pairs):
        if spans and first <= spans[-1][1] + 1:
            spans[-1] = spans[-1][0], max(spans[-1][1], last)
        else:
            spans.append((first, last))
    return tuple(spans)


def _coalesced(pairs: Iterable[tuple[int, int]]) -> Ranges:
    """Joins each pair to the one before it if it continues that one. The order and any overlaps remain."""
    spans: list[tuple[int, int]] = []
    for first, last in pairs:
        if spans and spans[-1][1] + 1 == first:
            spans[-1] = spans[-1][0], last
        else:
            spans.append((first, last))
    return tuple(spans)
