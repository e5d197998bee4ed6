"""Run-length encoding of microbatch indexes as (first, last) pairs, as messages carry them."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

Ranges = tuple[tuple[int, int], ...]


def ranges(microbatches: Iterable[int]) -> Ranges:
    """Encodes microbatch indexes in their order; consecutive ones become one pair."""
    found: list[tuple[int, int]] = []
    for microbatch in microbatches:
        if found and found[-1][1] + 1 == microbatch:
            found[-1] = found[-1][0], microbatch
        else:
            found.append((microbatch, microbatch))
    return tuple(found)


def microbatches(pairs: Sequence[tuple[int, int]], count: int) -> tuple[int, ...] | None:
    """Decodes pairs to microbatch indexes, in order. ``None`` if an index is repeated or outside ``range(count)``."""
    if any(not 0 <= first <= last < count for first, last in pairs) or sum(b - a + 1 for a, b in pairs) > count:
        return None
    found = tuple(microbatch for first, last in pairs for microbatch in range(first, last + 1))
    return found if len(set(found)) == len(found) else None


def joined(sets: Iterable[Ranges]) -> Ranges:
    """The union of disjoint sets of microbatches, ascending."""
    found: list[tuple[int, int]] = []
    for first, last in sorted(pair for pairs in sets for pair in pairs):
        if found and found[-1][1] + 1 == first:
            found[-1] = found[-1][0], last
        else:
            found.append((first, last))
    return tuple(found)
