"""Partitions a model into pipeline stages for a group: machines that pool their memory to act as one data-parallel contributor.

Each machine gets consecutive placement units, so VNodes that share a weight stay together. The machine with the most memory comes first,
because the first unit of a language model has its embedding and its head. The partition never changes a bit of the result.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cache
from itertools import accumulate

from dcnr.ids import VNodeId
from dcnr.model.memory import unit_cost
from dcnr.model.model import Model

VNodes = tuple[VNodeId, ...]
_BISECTIONS = 10
"""Bisection steps for balancing, which find the slowest stage's time to a thousandth of the whole model's."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Capacity:
    """Memory and compute of one of the machines that split a model among them to act as one data-parallel contributor."""

    memory_bytes: int
    threads: int = 1
    gflops: float = 1.0
    """Speed of the machine with all its threads, in GFLOP/s."""


def cut(
    model: Model, rooms: Sequence[Capacity], need: Callable[[VNodes, int], int], *, balanced: bool = False
) -> list[VNodes] | None:
    """Splits a model into pipeline stages: returns each machine's VNodes, maybe none; ``None`` = the model does not fit.

    ``need`` maps (VNodes, threads) to bytes of memory. ``balanced``: equalize the machines' compute times, as far as their memory allows.
    """
    units = model.placement_units()
    members = [[vnode for group in unit for vnode in model.groups[group].vnodes] for unit in units]
    work = [0, *accumulate(unit_cost(model, unit) + 1 for unit in units)]
    order = sorted(range(len(rooms)), key=lambda machine: -rooms[machine].memory_bytes)

    def vnodes(first: int, end: int) -> VNodes:
        return tuple(vnode for each in members[first:end] for vnode in each)

    @cache
    def fits(room: Capacity, first: int, end: int) -> bool:
        return first == end or need(vnodes(first, end), room.threads) <= room.memory_bytes

    def fill(time: float) -> list[VNodes] | None:
        parts: list[VNodes] = [()] * len(rooms)
        first = 0
        for machine in order:
            room = rooms[machine]
            low, high = first, bisect_right(work, work[first] + time * room.gflops) - 1
            end = high
            while low < high:
                low, high = (end, high) if fits(room, first, end) else (low, end - 1)
                end = (low + high + 1) // 2
            parts[machine], first = vnodes(first, low), low
        return parts if first == len(units) else None

    low, high = 0.0, (work[-1] + 1) / min(room.gflops for room in rooms)
    best = fill(high)
    for _ in range(_BISECTIONS if balanced and best else 0):
        middle = (low + high) / 2
        if (filled := fill(middle)) is None:
            low = middle
        else:
            best, high = filled, middle
    return best
