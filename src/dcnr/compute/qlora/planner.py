"""Gives each open microbatch a plan and its memory. As many kernel groups keep their activations as the spare memory allows."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Final

from dcnr.base.platform import memory
from dcnr.compute.kernels.binding import blocks
from dcnr.compute.kernels.language import LANES
from dcnr.compute.qlora.compiler import Arena, Arenas
from dcnr.compute.qlora.loss import Loss
from dcnr.compute.qlora.plan import Plan
from dcnr.compute.qlora.workspace import Workspace
from dcnr.model.int8_blocks import CHUNK_TOKENS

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
    """Compiles and caches the plans and the loss of a segment. Its callers hold the workspace's lock.

    The scratch memory is what the leanest plan needs. Its first part holds gradients, chunks and logits in turn, and activations at its end.
    """

    def __init__(
        self,
        compile_plan: Callable[[int, Arenas, Collection[int], bool], Plan],
        compile_loss: Callable[[Arena], Loss | None],
        most_tokens: int,
        workspace: Workspace,
        *,
        has_chunks: bool,
    ) -> None:
        """``compile_plan`` takes the capacity in tokens, the arenas, the kernel groups that keep their activations, and whether it is lean.
        ``has_chunks``: a lean plan differs from a plain one."""
        self._compile, self._most_bands = compile_plan, blocks(most_tokens, LANES)
        # All buffers grow in proportion to the capacity, so a plan for one band of tokens measures them.
        self._plain = self._lean = Arenas()
        self._group_bytes = compile_plan(LANES, self._plain, (), False).group_bytes
        if has_chunks:
            self._lean = Arenas()
            compile_plan(LANES, self._lean, (), True)
        logits = Arena()
        compile_loss(logits)
        self._least_bytes = self._most_bands * self._lean.own.peak_bytes
        working_bytes, temporary_bytes = _scratch_bytes(self._lean, self._most_bands)
        working_bytes = max(working_bytes, logits.peak_bytes)
        self._scratch = workspace.memory(working_bytes + temporary_bytes)
        self._working = self._scratch[:working_bytes]
        self._temporaries = self._scratch[working_bytes : working_bytes + temporary_bytes]
        self.loss = compile_loss(Arena(memory.commit(self._working[: logits.peak_bytes])))
        self._idle: deque[Slot] = deque()

    def take(self, tokens: int, spare_bytes: int) -> tuple[Slot, Plan]:
        """Returns a plan for ``tokens`` tokens. Its slot takes at most ``spare_bytes`` more than the checkpoints of the longest microbatch,
        and idle slots that have taken more are freed."""
        step = 1 << max((tokens // LANES).bit_length() - _CAPACITY_BITS, 0)
        bands = min(blocks(tokens, step * LANES) * step, self._most_bands)
        allowed_bytes = self._least_bytes + spare_bytes
        kept, size_bytes = set(), self._slot_bytes(bands)
        # Without a backward pass nothing is kept, so one plan serves all lengths.
        if lean := size_bytes > allowed_bytes or not self._least_bytes:
            bands, size_bytes = self._most_bands, self._least_bytes
        for group, group_bytes in self._group_bytes.items():
            if not lean and size_bytes + bands * group_bytes <= allowed_bytes:
                kept.add(group)
                size_bytes += bands * group_bytes
        self._idle = deque(slot for slot in self._idle if slot.touched_bytes <= allowed_bytes)
        slot = self._idle.popleft() if self._idle else None
        if slot is None or len(slot.memory) < size_bytes:
            everything = self._slot_bytes(self._most_bands) + self._most_bands * sum(self._group_bytes.values())
            slot = Slot(memory.reserve(min(everything, 2 * allowed_bytes)))
        for plan in slot.plans:
            if plan.capacity >= tokens and len(plan.kept) >= len(kept):
                return slot, plan
        slot.touched_bytes = max(slot.touched_bytes, size_bytes)
        arenas = self._arenas(self._lean if lean else self._plain, slot.memory[:size_bytes], bands)
        slot.plans.append(self._compile(bands * LANES, arenas, kept, lean))
        return slot, slot.plans[-1]

    def give_back(self, slot: Slot) -> None:
        """Lets a later microbatch use the slot of one that is done."""
        self._idle.append(slot)

    def _slot_bytes(self, bands: int) -> int:
        """Returns what a plain plan that keeps no activations needs in its slot: checkpoints, and what the scratch memory cannot hold."""
        parts = zip(_scratch_bytes(self._plain, bands), (self._working, self._temporaries), strict=True)
        return bands * self._plain.own.peak_bytes + sum(size for size, shared in parts if size > len(shared))

    def _arenas(self, sizes: Arenas, own: memoryview, bands: int) -> Arenas:
        parts = []
        for size_bytes, source in zip(_scratch_bytes(sizes, bands), (self._working, self._temporaries), strict=True):
            if size_bytes > len(source):
                source, own = own, own[size_bytes:]
            parts.append(memory.commit(source[:size_bytes]))
        working, temporaries = parts
        return Arenas(
            own=Arena(memory.commit(own)),
            activations=Arena(working[len(working) - bands * sizes.activations.peak_bytes :]),
            gradients=Arena(working),
            chunk=Arena(working),
            temporaries=Arena(temporaries),
        )


def _scratch_bytes(sizes: Arenas, bands: int) -> tuple[int, int]:
    """Returns the sizes of the two parts of a plan's scratch memory, from the arenas that have measured it for one band."""
    activations, gradients = bands * sizes.activations.peak_bytes, bands * sizes.gradients.peak_bytes
    chunk = CHUNK_TOKENS // LANES * sizes.chunk.peak_bytes
    differentiable = sizes.own.peak_bytes > 0
    working = activations + max(gradients, chunk) if differentiable else max(activations, chunk)
    return working, bands * sizes.temporaries.peak_bytes
