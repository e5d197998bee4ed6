"""Cuts a model into pipeline stages by memory and speed, and finds a few nearby PNodes for one that none can serve alone."""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import accumulate, chain, pairwise
from typing import Final

from dcnr.base.limits import Limits
from dcnr.ids import PeerId, VNodeId
from dcnr.model.inference_memory import ALL_SLOTS_TOKENS, KV_PAGE, TOKENS_PER_SLOT, CacheCost, kv_capacity
from dcnr.model.kv_cache_support import serving_bytes, state_bytes, state_key
from dcnr.model.lora import SUFFIX
from dcnr.model.model import Model
from dcnr.model.positions import declared_length
from dcnr.model.shared_base import adapter_sizes
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.inference.forecasts import Forecaster
from dcnr.orchestrator.inference.replica_placement import ReplicaNeeds, room_on, speeds, unfit
from dcnr.protocol import messages as m

_TRIED: Final = 16
"""Number of PNodes, those with most memory, that are tried as the first stage."""
LEAST_GAIN: Final = 1.03
"""Predicted speedup that is worth another stage, or cuts that use memory less evenly."""
_BISECTIONS: Final = 14
"""Steps of the search for the time of the slowest stage, which find it to a small part of a layer."""
_STAGE_SLOTS: Final = 3
"""Least slots for each stage of a model with state per sequence: for one sequence and two snapshots."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ModelLayout:
    """A model's VNodes in execution order, with their memory and the indexes at which the model can be cut into stages."""

    vnodes: tuple[VNodeId, ...]
    cuts: tuple[int, ...]
    """Possible stage boundaries: indexes into ``vnodes`` at which few tensors cross, and the end."""
    weights: tuple[int, ...]
    """Prefix sums of the VNodes' weights, in bytes."""
    active: tuple[float, ...]
    """Prefix sums of the part of ``weights`` that counts for the time of a token."""
    layers: tuple[float, ...]
    """Prefix sums of the VNodes' shares of the time of prefill, in which embeddings and the LM head take none."""
    head_share: float
    """The LM head's share of the time of a decode step."""
    adapters: tuple[int, ...]
    """Prefix sums of the part of ``weights`` that unmerged adapters take."""
    position: tuple[int, ...]
    """Prefix sums of the VNodes' KV cache per token, in bytes. A shared one counts at its first user."""
    shared: tuple[tuple[int, ...], ...]
    """For each KV cache that several VNodes use, their indexes. Each stage with one of them has a copy."""
    sequence: tuple[int, ...]
    """Prefix sums of the VNodes' state per sequence, in bytes."""
    declared: int
    """The model's declared input length, in tokens."""
    row_bytes: int
    """Bytes of activations per token that go from one stage to the next."""

    def cached(self, parts: int, limits: Limits) -> int:
        """Least KV cache size of each of ``parts`` stages, in tokens: a long sequence per stage."""
        tokens = parts * kv_capacity(min(self.declared, limits.serving_positions_least))
        return max(tokens, parts * _STAGE_SLOTS * TOKENS_PER_SLOT) if self.sequence[-1] else tokens

    def context(self, parts: int, cached: int) -> int:
        """The longest sequence for which each of ``parts`` stages has room in a KV cache of ``cached`` tokens."""
        return cached // parts // KV_PAGE * KV_PAGE

    def cache(self, first: int, last: int) -> CacheCost:
        copied = (users[0] for users in self.shared if users[0] < first and any(first <= at < last for at in users))
        position = sum(
            self.position[end] - self.position[begin]
            for begin, end in ((first, last), *((at, at + 1) for at in copied))
        )
        return CacheCost(position, self.sequence[last] - self.sequence[first])

    def shares(self, ends: Sequence[int]) -> tuple[float, ...]:
        """The share of the layers in each of the stages that end at ``ends``."""
        return tuple(self.layers[last] - self.layers[first] for first, last in pairwise((0, *ends)))

    def size(self, first: int, last: int, cached: int) -> int:
        """Bytes that a stage needs at most, without the overhead of a process."""
        return self.weights[last] - self.weights[first] + self.cache(first, last).bytes(cached)


@dataclass(frozen=True, slots=True, kw_only=True)
class Split:
    """The pipeline stages of a replica, and the longest sequence for which all of them have memory."""

    parts: tuple[m.ModelPart, ...]
    context: int
    positions: int
    """The KV cache of each stage, in tokens."""


def layout_of(model: Model, precision: str, trained: Model | None = None) -> ModelLayout:
    """Computes the layout of a model in its serving form. ``trained``: the model with its adapters."""
    needed = model.upstream([model.results[0].node_id])
    vnodes = tuple(vnode for vnode in model.order if vnode in needed)
    sizes = [serving_bytes(model, precision, (vnode,)) for vnode in vnodes]
    adapted = adapter_sizes(trained or model)
    adapters = [adapted.get(vnode, 0) for vnode in vnodes]
    weights = [size[0] + more for size, more in zip(sizes, adapters, strict=True)]
    shares = model.active_shares
    users: dict[tuple[VNodeId, int], list[int]] = {}
    for index, (vnode, (_, position)) in enumerate(zip(vnodes, sizes, strict=True)):
        if position:
            users.setdefault(state_key(model, model.vnodes[vnode]), []).append(index)
    owners = {first for first, *_ in users.values()}
    cuts, row_bytes = _narrowest_cuts(model, vnodes, sorted(chain(*users.values())))
    active = [shares[vnode] * size for vnode, size in zip(vnodes, weights, strict=True)]
    work = [0.0 if model.vnodes[v].node.type == "embedder" else size for v, size in zip(vnodes, active, strict=True)]
    head = max((at for at, size in enumerate(work) if size), default=0)
    head_share, work[head] = work[head] / max(sum(work), 1), 0.0
    total = max(sum(work), 1)
    return ModelLayout(
        vnodes=vnodes,
        cuts=cuts,
        row_bytes=row_bytes,
        weights=tuple(accumulate(weights, initial=0)),
        active=tuple(accumulate(active, initial=0.0)),
        layers=tuple(done / total for done in accumulate(work, initial=0.0)),
        head_share=head_share,
        adapters=tuple(accumulate(adapters, initial=0)),
        position=tuple(accumulate((size[1] if at in owners else 0 for at, size in enumerate(sizes)), initial=0)),
        shared=tuple(tuple(indexes) for indexes in users.values() if len(indexes) > 1),
        sequence=tuple(accumulate((state_bytes(model, precision, "sequence", (v,)) for v in vnodes), initial=0)),
        declared=declared_length(model.definition),
    )


def _narrowest_cuts(model: Model, vnodes: Sequence[VNodeId], attentions: Sequence[int]) -> tuple[tuple[int, ...], int]:
    """Returns the indexes at which the fewest tensors cross, and the bytes per token that cross at the middle one.

    Tensors may pass many blocks, as Gemma 4's shared keys and values and per-layer inputs do. So between each two successive
    ``attentions``, the narrowest places count too.
    """
    index = {vnode: number for number, vnode in enumerate(vnodes)}
    last: dict[tuple[VNodeId, int], int] = {}
    """Index of the last VNode that reads each tensor."""
    for edge in model.definition.edges:
        if edge.source in index and edge.target in index:
            value = edge.source, edge.source_slot
            last[value] = max(last.get(value, 0), index[edge.target])
    changes = [0] * (len(vnodes) + 1)
    for (vnode, _), reader in last.items():
        changes[index[vnode] + 1] += 1
        changes[reader + 1] -= 1
    crossing = list(accumulate(changes))
    spans = [range(1, len(vnodes))]
    spans += (range(a + 1, b + 1) for a, b in pairwise(attentions) if vnodes[a] in model.upstream([vnodes[b]]))
    fewest = {span: min((crossing[cut] for cut in span), default=0) for span in spans}
    cuts = sorted({cut for span in spans for cut in span if crossing[cut] == fewest[span]})
    shapes = (
        model.vnodes[vnode].outputs[slot].shape
        for (vnode, slot), reader in last.items()
        if cuts and index[vnode] < cuts[len(cuts) // 2] <= reader
    )
    return (*cuts, len(vnodes)), sum(4 * math.prod(shape[1:]) for shape in shapes)


def divide(layout: ModelLayout, need: ReplicaNeeds, effects: Effects, free: Mapping[PeerId, int]) -> Split | None:
    """Splits a replica into stages: fewest PNodes first, then the earliest response; ``None`` = too little memory. ``free``: from :func:`stage_rooms`."""
    speed, limits, nodes = speeds(need, effects), effects.limits, effects.nodes
    forecaster = Forecaster(need, effects, layout.row_bytes, layout.head_share)
    largest = sorted((peer for peer in free if free[peer] > 0), key=lambda p: (-free[p], -speed(nodes[p]), p))

    def near(first: PeerId, count: int) -> tuple[PeerId, ...]:
        """The PNode ``first`` and its nearest neighbors, without those that have much less memory than others."""
        useful = [peer for peer in largest if peer != first and 2 * free[peer] >= free[largest[count - 1]]]
        return first, *sorted(useful, key=lambda peer: nodes.round_trip_s(first, peer))[: count - 1]

    def response_s(hosts: Sequence[PeerId], ends: Sequence[int]) -> float:
        return forecaster.forecast(hosts, layout.shares(ends)).response_s

    for count in range(2, min(len(largest), limits.parts_most) + 1):
        cached = layout.cached(count, limits)
        options = []
        for hosts in dict.fromkeys((tuple(largest[:count]), *(near(first, count) for first in largest[:_TRIED]))):
            rooms = {peer: free[peer] for peer in hosts}
            if not (ends := stage_ends(layout, list(rooms.values()), cached)):
                continue
            options.append((response_s(hosts, ends), hosts, ends))
            # With room for this KV cache, the context is at least half of that with cuts by memory.
            kept = max(cached, split_at(layout, need, effects, rooms, ends).positions)
            if ends := ends_by_speed(layout, rooms, forecaster.prefill_per_s, kept):
                options.append((LEAST_GAIN * response_s(hosts, ends), hosts, ends))
        if options:
            _, hosts, ends = min(options)
            return split_at(layout, need, effects, {peer: free[peer] for peer in hosts}, ends)
    return None


def stage_ends(layout: ModelLayout, rooms: Sequence[int], cached: int) -> list[int]:
    """The end index of each stage on PNodes with ``rooms`` bytes, each with a KV cache of ``cached`` tokens; [] = no fit."""
    return _stage_ends(layout, rooms, cached, filled=False) or _stage_ends(layout, rooms, cached, filled=True)


def fewest_stages(layout: ModelLayout, sizes: Sequence[int], limits: Limits) -> list[int]:
    """The :func:`stage_ends` of a split on as few as possible of the PNodes with this much memory, the largest first; [] = no fit."""
    rooms = [
        size - limits.serving_overhead_bytes
        for size in sizes[: limits.parts_most]
        if size > limits.serving_overhead_bytes
    ]
    for count in range(2, len(rooms) + 1):
        if ends := stage_ends(layout, rooms[:count], layout.cached(count, limits)):
            return ends
    return []


def ends_by_speed(
    layout: ModelLayout, rooms: Mapping[PeerId, int], speed: Callable[[PeerId], float], cached: int
) -> list[int]:
    """Like :func:`stage_ends`, but the slowest stage, which sets the pace of pipelined prefill, is as fast as memory allows."""

    def within(token_s: float) -> list[int]:
        """Gives each stage as much as it computes in ``token_s``, but leaves a cut for each later one."""
        first, ends = 0, []
        for number, (peer, room) in enumerate(rooms.items(), 1):
            most = layout.layers[first] + token_s * speed(peer)
            count = bisect_right(layout.cuts, most, key=lambda cut: layout.layers[cut])
            count = min(count, len(layout.cuts) - len(rooms) + number)
            cuts = layout.cuts[bisect_right(layout.cuts, first) : max(count, 0)]
            if cuts and layout.size(first, cuts[-1], cached) > room:
                cuts = cuts[: bisect_right(cuts, room, key=partial(layout.size, first, cached=cached))]
            if not cuts:
                return []
            first = cuts[-1]
            ends.append(first)
        return ends if first == len(layout.vnodes) else []

    low_s, high_s = 0.0, 2 / min(map(speed, rooms))
    for _ in range(_BISECTIONS):
        middle_s = (low_s + high_s) / 2
        low_s, high_s = (low_s, middle_s) if within(middle_s) else (middle_s, high_s)
    return within(high_s)


def beside_stages(
    parts: Sequence[m.ModelPart],
    layout: ModelLayout,
    need: ReplicaNeeds,
    effects: Effects,
    free: Mapping[PeerId, int],
) -> Split | None:
    """Splits a replica like the ``parts`` of another one with its base, whose weights it shares; ``None`` = the rest does not fit."""
    rooms = {}
    ends = list(accumulate(len(part.vnodes) for part in parts))
    for part, (first, last) in zip(parts, pairwise((0, *ends)), strict=True):
        if (peer := part.host.peer) not in free:
            return None
        own_bytes = layout.adapters[last] - layout.adapters[first]
        rooms[peer] = free[peer] + layout.weights[last] - layout.weights[first] - own_bytes
        if rooms[peer] < layout.size(first, last, layout.cached(len(parts), effects.limits)):
            return None
    return split_at(layout, need, effects, rooms, ends)


def same_stages(
    parts: Sequence[m.ModelPart],
    layout: ModelLayout,
    need: ReplicaNeeds,
    effects: Effects,
    free: Mapping[PeerId, int],
) -> Split | None:
    """Splits a replica like the ``parts`` of one that has ended, so that only the PNodes that replace lost ones download weights;
    ``None`` = no former host is left, or there is no room for a stage."""
    speed, nodes = speeds(need, effects), effects.nodes
    if not (staying := [part.host.peer for part in parts if part.host.peer in free]):
        return None
    ends, rooms = list(accumulate(len(part.vnodes) for part in parts)), dict[PeerId, int]()
    for part, (first, last) in zip(parts, pairwise((0, *ends)), strict=True):
        size = layout.size(first, last, layout.cached(len(parts), effects.limits))
        share = (layout.active[last] - layout.active[first]) / layout.active[-1]
        others = [part.host.peer] if part.host.peer in free else free.keys() - {*staying, *rooms}
        if not (fitting := [peer for peer in others if free[peer] >= size]):
            return None
        _, peer = min((share / speed(nodes[one]) + nodes.round_trip_s(staying[0], one), one) for one in fitting)
        rooms[peer] = free[peer]
    return split_at(layout, need, effects, rooms, ends)


def stage_rooms(
    need: ReplicaNeeds,
    effects: Effects,
    omitted: Collection[PeerId],
    ending: Collection[str] = (),
    *,
    trusted: bool = True,
) -> dict[PeerId, int]:
    """The memory that each suitable PNode has for a stage, without the overhead of its process, once the leases ``ending`` are over."""
    return {
        peer: room_on(node, effects, need.serving)
        + sum(state.reserved_bytes - state.spare_bytes for state in node.servings if state.serving in ending)
        - effects.limits.serving_overhead_bytes
        for peer, node in effects.nodes.items()
        if node.usable and peer not in omitted and not unfit(need, effects, node, trusted=trusted)
    }


def split_at(
    layout: ModelLayout, need: ReplicaNeeds, effects: Effects, rooms: Mapping[PeerId, int], ends: Sequence[int]
) -> Split:
    """The stages that end at ``ends``, on PNodes with this much memory for them."""
    cached = layout.cached(len(rooms), effects.limits)
    parts, capacities = [], []
    for peer, first, last in zip(rooms, (0, *ends), ends, strict=False):
        parts.append(m.ModelPart(host=effects.nodes.neighbour(peer), vnodes=layout.vnodes[first:last]))
        # Half of what exceeds the minimum stays free for training.
        spare_bytes = (rooms[peer] - layout.size(first, last, cached)) // 2
        cache = layout.cache(first, last)
        capacities.append(cache.tokens(cache.bytes(cached) + spare_bytes))
    context = min(layout.context(len(rooms), min(capacities)), need.memory.longest)
    positions = len(rooms) * kv_capacity(context)
    if layout.sequence[-1]:  # The number of slots follows from the KV cache, however short the context is.
        positions = max(positions, min(*capacities, ALL_SLOTS_TOKENS))
    return Split(parts=tuple(parts), context=context, positions=positions)


def _stage_ends(layout: ModelLayout, rooms: Sequence[int], cached: int, *, filled: bool) -> list[int]:
    """The end index of each stage; [] = no fit. Each uses the same share of its PNode's memory or, if ``filled``, as much as fits."""
    first, ends = 0, []
    whole = layout.size(0, len(layout.vnodes), cached)
    for number, share in enumerate(accumulate(size / sum(rooms) for size in rooms)):
        last = number + 1 == len(rooms)
        cuts = layout.cuts[-1:] if last else layout.cuts[:-1]
        fitting = [cut for cut in cuts if cut > first and layout.size(first, cut, cached) <= rooms[number]]
        if not fitting:
            return []
        near = _nearest(fitting, lambda cut: layout.size(0, cut, cached), share * whole)
        first = fitting[-1] if filled else near
        ends.append(first)
    return ends


def _nearest(cuts: Sequence[int], size: Callable[[int], int], target: float) -> int:
    return min(cuts, key=lambda cut: abs(size(cut) - target))


def states_of(model: Model, part: m.ModelPart, stored: Collection[VNodeId]) -> set[VNodeId]:
    """The VNodes of ``stored`` whose weights a stage reads: its own, their fused heads and LoRA adapters, and the holders of tied weights."""
    read = set(part.vnodes)
    for vnode in part.vnodes:
        read.update((*model.heads.get(vnode, ()), VNodeId(f"{vnode}{SUFFIX}")))
        if (holder := model.vnodes[vnode].tied_to) is not None:
            read.add(holder)
    return read.intersection(stored)
