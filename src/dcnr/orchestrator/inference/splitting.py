"""Divides a model between few PNodes that are near each other, if none can serve it alone."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from itertools import accumulate, pairwise
from typing import Final

from dcnr.config import Limits
from dcnr.ids import PeerId, VNodeId
from dcnr.model.inference_memory import kv_capacity
from dcnr.model.kv_cache_support import serving_bytes
from dcnr.model.network import Network
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.inference.replica_placement import Need, speeds, unfit
from dcnr.protocol import messages as m

_TRIED: Final = 16
"""PNodes whose neighbours are looked at."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Line:
    """The VNodes of a model in the order in which they compute, and where it can be cut."""

    vnodes: tuple[VNodeId, ...]
    cuts: tuple[int, ...]
    """Places where the fewest tensors cross, and the end."""
    weights: tuple[int, ...]
    """Bytes of all VNodes before each place."""
    position: tuple[int, ...]
    """Bytes that these cache for a position."""
    context: int
    row_bytes: int
    """What goes from one part to the next for each token."""

    def cached(self, parts: int, limits: Limits) -> int:
        """Number of positions that each part caches: a long text for every group of answers. There are as many groups as parts."""
        return parts * kv_capacity(min(self.context, limits.serving_positions_least))

    def size(self, first: int, last: int, cached: int) -> int:
        """Memory of a part, without what every process needs. It is that of :func:`dcnr.model.inference_memory.memory`."""
        position = self.position[last] - self.position[first]
        return self.weights[last] - self.weights[first] + position * (cached + kv_capacity(self.context))


def line_of(network: Network, precision: str) -> Line:
    """``network``: the form that is served."""
    needed = network.upstream([network.results[0].node_id])
    vnodes = tuple(vnode for vnode in network.order if vnode in needed)
    sizes = [serving_bytes(network, precision, (vnode,)) for vnode in vnodes]
    cuts, row_bytes = _narrow(network, vnodes)
    return Line(
        vnodes=vnodes,
        cuts=cuts,
        row_bytes=row_bytes,
        weights=tuple(accumulate((weights for weights, _ in sizes), initial=0)),
        position=tuple(accumulate((position for _, position in sizes), initial=0)),
        context=network.definition.inputs[0].shape[0],
    )


def _narrow(network: Network, vnodes: Sequence[VNodeId]) -> tuple[tuple[int, ...], int]:
    """See :attr:`Line.cuts` and :attr:`Line.row_bytes`."""
    place = {vnode: number for number, vnode in enumerate(vnodes)}
    last: dict[tuple[VNodeId, int], int] = {}
    """The last reader of each tensor."""
    for edge in network.definition.edges:
        if edge.source in place and edge.target in place:
            value = edge.source, edge.source_slot
            last[value] = max(last.get(value, 0), place[edge.target])
    changes = [0] * (len(vnodes) + 1)
    for (vnode, _), reader in last.items():
        changes[place[vnode] + 1] += 1
        changes[reader + 1] -= 1
    crossing = list(accumulate(changes))
    fewest = min(crossing[1:-1], default=0)
    cuts = [cut for cut in range(1, len(vnodes)) if crossing[cut] == fewest]
    shapes = (
        network.vnodes[vnode].outputs[slot].shape
        for (vnode, slot), reader in last.items()
        if cuts and place[vnode] < cuts[0] <= reader
    )
    return (*cuts, len(vnodes)), sum(4 * math.prod(shape[1:]) for shape in shapes)


def divide(line: Line, need: Need, effects: Effects, failed: Mapping[PeerId, str]) -> tuple[m.ModelPart, ...]:
    """Parts on as few PNodes as possible, those that write a token in the shortest time; () = they have too little memory together.
    ``failed``: could not do it a moment ago."""
    speed, limits, nodes = speeds(need, effects), effects.limits, effects.nodes
    free = {
        peer: nodes.free_bytes(node, None) - limits.serving_overhead_bytes
        for peer, node in nodes.items()
        if node.usable and peer not in failed and not unfit(need, effects, node)
    }
    largest = sorted((peer for peer in free if free[peer] > 0), key=lambda p: (-free[p], -speed(nodes[p]), p))

    def near(first: PeerId, count: int) -> tuple[PeerId, ...]:
        """It and its nearest neighbours, without those that have much less memory than others."""
        useful = [peer for peer in largest if peer != first and 2 * free[peer] >= free[largest[count - 1]]]
        return first, *sorted(useful, key=lambda peer: nodes.round_trip_s(first, peer))[: count - 1]

    def token_s(hosts: Sequence[PeerId], ends: Sequence[int]) -> float:
        """Time for a token: all parts compute one after another, and what they compute goes around."""
        parts = pairwise(line.weights[end] / line.weights[-1] for end in (0, *ends))
        computing_s = sum((last - first) / speed(nodes[p]) for p, (first, last) in zip(hosts, parts, strict=True))
        travelling_s = sum(nodes.round_trip_s(a, b) / 2 for a, b in pairwise((*hosts, hosts[0])))
        return computing_s + travelling_s + sum(nodes.upload_s(peer, line.row_bytes) for peer in hosts[:-1])

    for count in range(2, min(len(largest), limits.parts_most) + 1):
        cached = line.cached(count, limits)
        found = []
        for hosts in dict.fromkeys((tuple(largest[:count]), *(near(first, count) for first in largest[:_TRIED]))):
            rooms = [free[peer] for peer in hosts]
            ends = _ends(line, rooms, cached, filled=False) or _ends(line, rooms, cached, filled=True)
            if ends:
                found.append((token_s(hosts, ends), hosts, ends))
        if found:
            _, hosts, ends = min(found)
            return tuple(
                m.ModelPart(host=nodes.neighbour(peer), vnodes=line.vnodes[first:last])
                for peer, first, last in zip(hosts, (0, *ends), ends, strict=False)
            )
    return ()


def _ends(line: Line, rooms: Sequence[int], cached: int, *, filled: bool) -> list[int]:
    """Where the parts end; [] = they do not fit. Each has the same share of its PNode's room or, if ``filled``, as much as fits."""
    first, ends = 0, []
    whole = line.size(0, len(line.vnodes), cached)
    for number, share in enumerate(accumulate(size / sum(rooms) for size in rooms)):
        last = number + 1 == len(rooms)
        cuts = line.cuts[-1:] if last else line.cuts[:-1]
        fitting = [cut for cut in cuts if cut > first and line.size(first, cut, cached) <= rooms[number]]
        if not fitting:
            return []
        near = _nearest(fitting, lambda cut: line.size(0, cut, cached), share * whole)
        first = fitting[-1] if filled else near
        ends.append(first)
    return ends


def _nearest(cuts: Sequence[int], size: Callable[[int], int], wanted: float) -> int:
    return min(cuts, key=lambda cut: abs(size(cut) - wanted))


def states_of(network: Network, part: m.ModelPart, stored: Collection[VNodeId]) -> set[VNodeId]:
    """Those VNodes of ``stored`` whose weights a part reads: its own, the heads in them, and holders of tied weights."""
    read = set(part.vnodes)
    for vnode in part.vnodes:
        read.update(network.heads.get(vnode, ()))
        if (holder := network.vnodes[vnode].tied_to) is not None:
            read.add(holder)
    return read.intersection(stored)
