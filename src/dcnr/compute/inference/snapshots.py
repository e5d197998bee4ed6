"""State snapshots: prefix caching for models with state per sequence, such as that of recurrent layers.

Such state cannot be truncated. So cached keys and values can only be continued at their end, or at a position for which a copy of the state
was kept. A snapshot has no pages: it fits every slot of the KV cache that begins with its tokens.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise


@dataclass(frozen=True, slots=True, eq=False)
class Snapshot:
    """The state after ``token_ids``, for sequences with ``cache_salt``."""

    cache_salt: str
    token_ids: list[int]
    appended: bool
    """Whether the prompt of this snapshot only extended an earlier one, as after a tool call."""

    def __len__(self) -> int:
        return len(self.token_ids)


class Snapshots:
    """Decides which snapshots the given ``slots`` hold. There must be at least as many as there are slots with keys and values."""

    def __init__(self, slots: range) -> None:
        self._free = list(reversed(slots))
        self.slots: dict[Snapshot, int] = {}
        """The slot of each snapshot."""

    def along(self, cache_salt: str, token_ids: list[int]) -> list[Snapshot]:
        """The snapshots of the prefixes of ``token_ids``, the shortest first."""
        # Comparing the last token first rules out most of them without copying a prefix.
        likely = (one for one in self.slots if token_ids[len(one) - 1 : len(one)] == one.token_ids[-1:])
        found = (one for one in likely if one.cache_salt == cache_salt and token_ids[: len(one)] == one.token_ids)
        return sorted(found, key=len)

    def longest(self, cache_salt: str, token_ids: list[int]) -> int:
        """Length of the longest prefix of ``token_ids`` that has a snapshot."""
        return max(map(len, self.along(cache_salt, token_ids)), default=0)

    def add(self, snapshot: Snapshot, cached: Iterable[tuple[str, list[int]]]) -> int:
        """Returns the slot for a new snapshot, after evicting the least useful one if all are taken.

        ``cached``: the salt and the tokens of each slot with keys and values, the most recently used first.
        """
        self.slots[snapshot] = -1
        if not self._free:
            values = _values([self.along(*each) for each in cached])
            victim = min((one for one in self.slots if one is not snapshot), key=values.__getitem__)
            self._free.append(self.slots.pop(victim))
        self.slots[snapshot] = self._free.pop()
        return self.slots[snapshot]

    def keep(self, count: int, cached: Iterable[tuple[str, list[int]]]) -> None:
        """Evicts all but the ``count`` most useful snapshots. :meth:`renumber` must follow. ``cached``: as in :meth:`add`."""
        values = _values([self.along(*each) for each in cached])
        for victim in sorted(self.slots, key=values.__getitem__, reverse=True)[count:]:
            del self.slots[victim]

    def renumber(self, moves: Mapping[int, int], free: Iterable[int]) -> None:
        """Takes the new slots of the snapshots that ``moves`` names, and the ``free`` slots for further ones."""
        self.slots = {snapshot: moves.get(slot, slot) for snapshot, slot in self.slots.items()}
        self._free = sorted(free, reverse=True)


def _values(chains: Sequence[list[Snapshot]]) -> defaultdict[Snapshot, float]:
    """Rates snapshots by their use to the cached sequences, whose snapshots are ``chains``, the most recently used first.

    The next turn of a conversation needs its last snapshot. An earlier one is worth the share of the recomputation that it saves if the
    text after it is rewritten, so those that survive lie further apart the older they are. A common prefix counts for each sequence.
    The question after a series of tool calls removes the reasoning from all of them, and so needs the last snapshot before them.
    """
    values = defaultdict[Snapshot, float](float)
    for age, chain in enumerate(chains, 1):
        for snapshot, (before, own) in zip(chain, pairwise((0, *map(len, chain))), strict=True):
            values[snapshot] += math.inf if snapshot is chain[-1] else (own - before) / (len(chain[-1]) - before) / age
        not_appended = [one for one in chain if not one.appended]
        if not_appended:
            values[not_appended[-1]] += 1 / age
    return values
