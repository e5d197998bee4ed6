"""Gives each open microbatch a plan and its memory. As many kernel groups keep their activations as the spare memory allows."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Final

from dcnr.kernels.binding import blocks
from dcnr.kernels.language import LANES
from dcnr.platform import memory
from dcnr.qlora.compiler import Arena, Arenas
from dcnr.qlora.plan import Plan
from dcnr.qlora.workspace import Workspace

_PLANS_MOST: Final = 8
"""Number of plans that a slot keeps. One takes some megabytes, and some tenths of a second to compile."""
_CAPACITY_BITS: Final = 3
"""Significant bits to which a plan's capacity is rounded up. Four capacities per doubling waste little memory, and need few plans."""


@dataclass(slots=True)
class Slot:
    """The memory of one open microbatch, and the plans that were compiled for it."""

    memory: memoryview
    touched_bytes: int = 0
    plans: deque[Plan] = field(default_factory=lambda: deque(maxlen=_PLANS_MOST))


class Planner:
    """Compiles and caches the plans of a segment. Its callers hold the workspace's lock."""

    def __init__(
        self, compile_plan: Callable[[int, Arenas, Collection[int]], Plan], most_tokens: int, workspace: Workspace
    ) -> None:
        """``compile_plan`` takes the capacity in tokens, the arenas, and the kernel groups that keep their activations."""
        self._compile, self._most_bands = compile_plan, blocks(most_tokens, LANES)
        # All buffers grow in proportion to the capacity, so a plan for one band of tokens measures them.
        sizes = Arenas()
        self._group_bytes = compile_plan(LANES, sizes, ()).group_bytes
        self._checkpoint_bytes = sizes.own.peak_bytes
        self._scratch_bytes = [each.peak_bytes for each in (sizes.activations, sizes.gradients, sizes.temporaries)]
        self._scratch = workspace.memory(self._most_bands * sum(self._scratch_bytes))
        self._idle: deque[Slot] = deque()

    def take(self, tokens: int, spare_bytes: int) -> tuple[Slot, Plan]:
        """Returns a plan for ``tokens`` tokens. Its slot takes at most ``spare_bytes`` more than the checkpoints of the longest microbatch."""
        step = 1 << max((tokens // LANES).bit_length() - _CAPACITY_BITS, 0)
        bands = min(blocks(tokens, step * LANES) * step, self._most_bands)
        allowed_bytes = self._most_bands * self._checkpoint_bytes + spare_bytes
        kept, size_bytes = set(), bands * self._checkpoint_bytes
        for group, group_bytes in self._group_bytes.items():
            if size_bytes + bands * group_bytes <= allowed_bytes:
                kept.add(group)
                size_bytes += bands * group_bytes
        slot = self._idle.popleft() if self._idle else None
        if slot is None or slot.touched_bytes > allowed_bytes or len(slot.memory) < size_bytes:
            everything = self._most_bands * (self._checkpoint_bytes + sum(self._group_bytes.values()))
            slot = Slot(memory.reserve(min(everything, 2 * allowed_bytes)))
        for plan in slot.plans:
            if plan.capacity >= tokens and len(plan.kept) >= len(kept):
                return slot, plan
        slot.touched_bytes = max(slot.touched_bytes, size_bytes)
        slot.plans.append(self._compile(bands * LANES, self._arenas(slot.memory[:size_bytes], bands), kept))
        return slot, slot.plans[-1]

    def give_back(self, slot: Slot) -> None:
        """Lets a later microbatch use the slot of one that is done."""
        self._idle.append(slot)

    def _arenas(self, own: memoryview, bands: int) -> Arenas:
        scratch, parts = self._scratch, []
        for size_bytes in self._scratch_bytes:
            parts.append(Arena(memory.commit(scratch[: bands * size_bytes])))
            scratch = scratch[bands * size_bytes :]
        return Arenas(own=Arena(memory.commit(own)), activations=parts[0], gradients=parts[1], temporaries=parts[2])
