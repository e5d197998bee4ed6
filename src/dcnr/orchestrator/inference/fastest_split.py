"""Searches the idle, trusted PNodes near each other for the pipeline stages that answer a typical request soonest."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import islice
from typing import Final

from dcnr.community.membership.roster import Node, Roster
from dcnr.ids import PeerId
from dcnr.model.weight_formats import GGUF_FORMAT
from dcnr.orchestrator.inference.forecasts import Forecaster
from dcnr.orchestrator.inference.model_version import ModelVersion
from dcnr.orchestrator.inference.replica_placement import counted, unfit
from dcnr.orchestrator.inference.splitting import LEAST_GAIN, Split, ends_by_speed, split_at
from dcnr.protocol import messages as m

_NEAR_S: Final = 0.02
"""Longest round trip between stages. It includes Wi-Fi, but hardly home connections, whose uplinks are often not measured yet."""
_TRIED: Final = 8
"""Number of groups of nearby PNodes that are tried, beginning with the fastest PNodes."""


def why_no_stage(weights: ModelVersion, node: Node) -> str:
    """Why a PNode must not have a stage of a split for speed, or ''."""
    if reason := unfit(weights.need, weights.effects, node):
        return reason
    if GGUF_FORMAT.feature not in node.capabilities.features:
        return "without the native kernels"
    if node.capabilities.often_away:
        return "often paused"
    return "busy with training" if node.trains or node.reserved else ""


def serves_others(weights: ModelVersion, node: Node, own: str) -> bool:
    """Whether a PNode has requests of another model, or a stage of another split than ``own``. Of two splits that orchestrators have
    started at the same time, the one with the lower id stays."""
    others = (state for state in node.servings if state.serving not in (weights.id, own))
    return any((not own or state.serving < own) if state.preemptible else state.open for state in others)


def fastest_split(
    weights: ModelVersion, forecaster: Forecaster, context: int, without: Mapping[PeerId, str], own: str
) -> tuple[Split, m.ReplicaForecast] | str:
    """The best split with a context of at most ``context``, or why there is none. ``own``: the id of the split that it would replace."""
    effects, layout, nodes = weights.effects, weights.layout, weights.effects.nodes
    free, obstacles = _idle_rooms(weights, without, own)
    # Among equals, those with a whole replica come first, because they download nothing.
    loaded = {peer for peer in free if any(state.serving == weights.id for state in nodes[peer].servings)}
    fastest = sorted(free, key=lambda peer: (-forecaster.prefill_per_s(peer), peer not in loaded, peer))
    reason, options = "it needs two idle machines near each other", []
    for group in islice(_groups(nodes, fastest, effects.limits.parts_most), _TRIED):
        for count in range(2, len(group) + 1):
            reason = "the idle machines have too little memory beside the whole replicas"
            # The last stage sends no activations, so it gets the slowest uplink.
            hosts = sorted(group[:count], key=lambda peer: nodes.upload_s(peer, layout.row_bytes))
            rooms = {peer: free[peer] for peer in hosts}
            if ends := ends_by_speed(layout, rooms, forecaster.prefill_per_s, layout.cached(count, effects.limits)):
                options.append((forecaster.forecast(hosts, layout.shares(ends)), rooms, ends))
    if not options:
        return f"{reason} ({counted(obstacles)})" if obstacles else reason
    forecast, rooms, ends = min(options, key=lambda option: option[0].response_s * LEAST_GAIN ** len(option[1]))
    need = replace(weights.need, memory=replace(weights.need.memory, longest=context))
    return split_at(layout, need, effects, rooms, ends), forecast


def _idle_rooms(
    weights: ModelVersion, without: Mapping[PeerId, str], own: str
) -> tuple[dict[PeerId, int], Counter[str]]:
    """The memory that each idle PNode has for a stage, and the number of the other PNodes by their obstacle."""
    nodes, limits, layout = weights.effects.nodes, weights.effects.limits, weights.layout
    least_bytes = layout.size(0, len(layout.vnodes), layout.cached(2, limits)) // limits.parts_most
    free, obstacles = {}, Counter[str]()
    for peer, node in nodes.items():
        if not node.usable:
            continue
        held_bytes = sum(state.reserved_bytes for state in node.servings if state.serving == own)
        room = nodes.free_bytes(node, None) + held_bytes - limits.serving_overhead_bytes
        if obstacle := why_no_stage(weights, node) or without.get(peer):
            obstacles[obstacle] += 1
        elif serves_others(weights, node, own):
            obstacles["busy with another model or split"] += 1
        elif nodes.on_probation(peer):
            obstacles["was often lost recently"] += 1
        elif room < least_bytes:
            obstacles["too little free memory"] += 1
        else:
            free[peer] = room
    return free, obstacles


def _groups(nodes: Roster, peers: Sequence[PeerId], most: int) -> Iterator[list[PeerId]]:
    """Divides ``peers``, in their order, into groups that are near each other and have their own cores."""

    def near(a: PeerId, b: PeerId) -> bool:
        cut_off = b in nodes[a].unreachable or a in nodes[b].unreachable
        return nodes.round_trip_s(a, b) <= _NEAR_S and not cut_off and not nodes.share_cores(a, b)

    while peers:
        group: list[PeerId] = []
        for peer in peers:
            if len(group) < most and all(near(peer, other) for other in group):
                group.append(peer)
        yield group
        peers = [peer for peer in peers if peer not in group]
