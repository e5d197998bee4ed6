"""The paged KV cache: each sequence has a slot, whose pages come from one pool as it grows.

The attention kernels follow the page tables without checks, so every slot, position and page is validated here.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from dcnr.base.platform import memory
from dcnr.compute.kernels.attention import PAGE
from dcnr.compute.kernels.binding import NDArray, blocks
from dcnr.errors import ComputeError

Row = tuple[int, int, int]
"""One token of a batch: KV cache slot, position in the sequence, token id."""


class KVCache:
    """The KV cache of one decoder. A page holds the keys and values of :data:`PAGE` positions for all layers."""

    def __init__(self, *, slots: int, context: int, tokens: int, position_bytes: int) -> None:
        """``context``: the longest sequence. ``tokens``: the capacity of the pool, which takes memory only when pages are first used."""
        self._context = context
        pages, page_bytes = max(1, min(tokens // PAGE, slots * blocks(context, PAGE))), PAGE * position_bytes
        self._memory = memory.reserve(pages * page_bytes)
        self._pool = np.frombuffer(self._memory, np.uint8, pages * page_bytes).reshape(pages, page_bytes)
        self._claimed_bytes = 0
        self._per_sequence: list[NDArray] = []
        self._state_memory: list[memoryview] = []
        """The reservation of each array in ``_per_sequence``."""
        self._state_lengths = [0] * slots
        """Number of tokens that each slot's state per sequence has seen. A snapshot is a slot with state, but without pages."""
        self._free = list(range(pages))
        """A heap: the lowest pages are used first, so that the rest of the pool stays untouched."""
        self.lengths = [0] * slots
        """Number of tokens whose keys and values each slot holds."""
        self.tables = np.zeros((slots, blocks(context, PAGE)), np.int64)
        """Each slot's pages, in order. Entries beyond its length are stale, but still pages of the pool."""

    def claim(self, shape: tuple[int, ...], dtype: Any) -> NDArray:
        """Gives a layer its part of every page, as an array [pages, *shape]."""
        first = self._claimed_bytes
        self._claimed_bytes += math.prod(shape) * np.dtype(dtype).itemsize
        part: NDArray = self._pool[:, first : self._claimed_bytes].view(dtype)
        return part.reshape(len(self._pool), *shape)

    def claim_per_sequence(self, shape: tuple[int, ...], dtype: Any) -> NDArray:
        """Gives a layer an array [slots, *shape], in which a slot is set to zeros when a sequence begins."""
        values = len(self.lengths) * math.prod(shape)
        # With huge pages, the first slot of each layer would take the memory of many.
        self._state_memory.append(memory.reserve(values * np.dtype(dtype).itemsize, huge_pages=False))
        self._per_sequence.append(np.frombuffer(self._state_memory[-1], dtype, values).reshape(-1, *shape))
        return self._per_sequence[-1]

    def free(self, slot: int) -> None:
        self._check(slot, 0)
        self._resize(slot, 0)

    def copy(self, source: int, target: int, length: int, state: int | None = None) -> None:
        """Replaces the content of slot ``target`` with the first ``length`` positions of slot ``source``.

        ``state``: the slot whose state per sequence is copied instead of the source's. A slot can then be its own source, which truncates it.
        """
        if source == target and state is None:
            raise ComputeError(f"slot {source} of the KV cache cannot be copied to itself")
        state = source if state is None else state
        self._check(source, length)
        self._check_state(state, length)
        if source == target:
            self._resize(target, length)
        else:
            self.free(target)
            self._resize(target, length)
            for number in range(blocks(length, PAGE)):
                self._pool[self.tables[target, number]] = self._pool[self.tables[source, number]]
        self._copy_state(state, target)

    def compact(self, tokens: int, slots: int, moves: Mapping[int, int]) -> None:
        """Returns to the system the memory beyond the pages for ``tokens`` and the first ``slots``, which must suffice for all content.

        ``moves``: for each later slot whose content stays, the empty one that takes it.
        """
        for source, target in moves.items():
            self.free(target)
            self._copy_state(source, target)
            self.tables[target] = self.tables[source]
            self.lengths[target], self.lengths[source] = self.lengths[source], 0
        pages = max(1, tokens // PAGE)
        if any(self.lengths[slots:]) or len(self._pool) - len(self._free) > pages:
            raise ComputeError(f"the content of the KV cache does not fit into {slots} slots and {pages} pages")
        for table, length in zip(self.tables, self.lengths, strict=True):
            table[blocks(length, PAGE) :] = 0
            for number in np.flatnonzero(table >= pages):
                page = int(table[number])
                table[number] = heapq.heapreplace(self._free, page)
                self._pool[table[number]] = self._pool[page]
        memory.release(self._memory, pages * self._pool.shape[1])
        for reservation, array in zip(self._state_memory, self._per_sequence, strict=True):
            memory.release(reservation, array[:slots].nbytes)
        self._state_lengths[slots:] = [0] * len(self._state_lengths[slots:])

    def place(self, rows: Sequence[Row]) -> None:
        """Gives a step's rows their pages. A slot's rows must be consecutive, and leave no gap after its cached positions; later cached
        positions are forgotten. Raises :class:`ComputeError` otherwise, and if the pages run out."""
        lengths: dict[int, int] = {}
        for slot, position, _ in rows:
            if slot not in lengths:
                self._check(slot, position)
                self._check_state(slot, position)
            if lengths.get(slot, position) != position or position >= self._context:
                raise ComputeError(
                    f"position {position} of slot {slot} is out of order, or beyond {self._context} tokens"
                )
            lengths[slot] = position + 1
        # Slots that shrink go first, because the others may need their pages.
        for slot in sorted(lengths, key=lambda slot: lengths[slot] > self.lengths[slot]):
            self._resize(slot, lengths[slot])
            self._state_lengths[slot] = lengths[slot]
        for slot in (slot for slot, position, _ in rows if position == 0):
            self._commit_state(slot)
            for array in self._per_sequence:
                array[slot] = 0

    def _commit_state(self, slot: int) -> None:
        for reservation, array in zip(self._state_memory, self._per_sequence, strict=True):
            _commit(reservation[array[:slot].nbytes : array[: slot + 1].nbytes])

    def _copy_state(self, source: int, target: int) -> None:
        self._commit_state(target)
        for array in self._per_sequence:
            array[target] = array[source] if self._state_lengths[source] else 0  # An unused slot has no memory.
        self._state_lengths[target] = self._state_lengths[source]

    def _check(self, slot: int, length: int) -> None:
        if not (0 <= slot < len(self.lengths) and 0 <= length <= self.lengths[slot]):
            raise ComputeError(f"the KV cache has no slot {slot} with {length} positions")

    def _check_state(self, slot: int, length: int) -> None:
        self._check(slot, 0)
        if self._per_sequence and length not in (0, self._state_lengths[slot]):
            raise ComputeError(f"slot {slot} has state per sequence, which cannot be truncated to {length} positions")

    def _resize(self, slot: int, length: int) -> None:
        held, needed = blocks(self.lengths[slot], PAGE), blocks(length, PAGE)
        if needed - held > len(self._free):
            raise ComputeError(f"the KV cache has no pages left for {length} positions")
        if needed > held:
            # The lowest pages are taken, so none lies beyond the largest number of pages that were in use at once.
            used, page_bytes = len(self._pool) - len(self._free), self._pool.shape[1]
            _commit(self._memory[used * page_bytes : (used + needed - held) * page_bytes])
        for number in range(needed, held):
            heapq.heappush(self._free, int(self.tables[slot, number]))
        for number in range(held, needed):
            self.tables[slot, number] = heapq.heappop(self._free)
        self.lengths[slot] = length


def _commit(part: memoryview) -> None:
    try:
        memory.commit(part)
    except OSError as error:
        raise ComputeError(f"the system has no memory left for the KV cache: {error}") from error
