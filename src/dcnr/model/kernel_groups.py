"""Topological sort, cycle search and kernel groups (nodes computed as one unit). Nodes are their indexes in the file, which break ties."""

from __future__ import annotations

import heapq
from collections.abc import Sequence

Edges = Sequence[tuple[int, int]]


class UnionFind:
    """Disjoint sets of integers, with path halving. The representative of a set is its smallest member."""

    def __init__(self, count: int) -> None:
        self._parent = list(range(count))

    def find(self, member: int) -> int:
        parent = self._parent
        while parent[member] != member:
            parent[member] = parent[parent[member]]
            member = parent[member]
        return member

    def join(self, first: int, second: int) -> None:
        low, high = sorted((self.find(first), self.find(second)))
        self._parent[high] = low


def topological_order(count: int, edges: Edges) -> list[int]:
    """Topological sort, smallest ready position first (Kahn, 1962). The result is shorter than ``count`` if there is a cycle."""
    waiting = [0] * count
    after: list[list[int]] = [[] for _ in range(count)]
    for source, target in edges:
        waiting[target] += 1
        after[source].append(target)
    ready = [position for position in range(count) if not waiting[position]]
    heapq.heapify(ready)
    order: list[int] = []
    while ready:
        position = heapq.heappop(ready)
        order.append(position)
        for target in after[position]:
            waiting[target] -= 1
            if not waiting[target]:
                heapq.heappush(ready, target)
    return order


def find_cycle(count: int, edges: Edges, order: Sequence[int]) -> list[int]:
    """Returns a cycle, in edge order, among the nodes that the topological ``order`` left out."""
    left = set(range(count)).difference(order)
    before: dict[int, int] = {}
    for source, target in edges:
        if source in left and target in left:
            # Any predecessor that is left over will do: each such node has one, so walking back must come round.
            before.setdefault(target, source)
    steps_to: dict[int, int] = {}
    position = min(left)
    while position not in steps_to:
        steps_to[position] = len(steps_to)
        position = before[position]
    cycle = list(steps_to)[steps_to[position] :][::-1]
    start = cycle.index(min(cycle))
    return cycle[start:] + cycle[:start]


def kernel_pieces(required: Sequence[str | None], edges: Edges) -> list[int]:
    """Labels each node with the smallest index in its kernel group: the connected nodes with the same ``required`` colocation group."""
    pieces = UnionFind(len(required))
    for source, target in edges:
        if required[source] is not None and required[source] == required[target]:
            pieces.join(source, target)
    return [pieces.find(position) for position in range(len(required))]
