"""Chooses the PNode for a replica of a whole model, or explains why there is none."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from typing import Final

from dcnr.ids import PeerId
from dcnr.membership.roster import Node
from dcnr.model.compatibility import announced
from dcnr.model.memory import mb
from dcnr.orchestrator.community.rules import trusts
from dcnr.orchestrator.effects import Effects
from dcnr.session.recipe import INFERENCE, LORA

TYPICAL_TOKENS: Final = 100
"""Length of a typical completion. PNodes are ranked by the time for it, with the latency to the first token."""
_TOKEN_BYTES: Final = 200
"""Bytes on the wire per streamed token, with the overhead of its message."""
_DECODE_EFFICIENCY: Final = 0.1
"""Share of its GFLOP/s that a PNode is assumed to reach in decoding, where each token reads all weights, until a speed is measured. It is
the same for all PNodes, so it only weighs their speed against their latency."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaNeeds:
    """The requirements of one replica of a model version."""

    serving: str
    """Id of the model version, as in :class:`~dcnr.protocol.messages.ServeModel`."""
    model: str
    """Key for measured speeds: the model and the precision, whatever the weights are."""
    size_bytes: int
    """Least memory with which a PNode can serve the model."""
    flops: int
    """Floating-point operations per token."""
    lora: bool = False
    """Whether the weights include a LoRA adapter, which an older PNode would ignore."""
    node_types: frozenset[str]


def speeds(need: ReplicaNeeds, effects: Effects) -> Callable[[Node], float]:
    """Returns a function for a PNode's decode speed in tokens/s: measured, or estimated from its GFLOP/s and the speeds of others."""
    known = [
        node.speeds[need.model] / node.capabilities.gflops
        for node in effects.nodes.values()
        if need.model in node.speeds
    ]
    per_gflops = max(known, default=_DECODE_EFFICIENCY * 1e9 / max(need.flops, 1))
    return lambda node: node.speeds.get(need.model) or per_gflops * node.capabilities.gflops


def choose_pnode(
    need: ReplicaNeeds,
    effects: Effects,
    without: Collection[PeerId],
    failed: Mapping[PeerId, str],
    *,
    trusted: bool = True,
) -> Node | str:
    """The best PNode for a new replica, or the reason why there is none.

    ``without``: PNodes that have a replica, or that a client cannot reach. ``failed``: recent failures, with their reasons.
    """
    obstacles: dict[str, int] = {}
    speed = speeds(need, effects)
    fit: list[tuple[tuple[bool, bool, float, PeerId], Node]] = []
    for peer, node in effects.nodes.items():
        if not node.usable or peer in without:
            continue
        obstacle = failed.get(peer) or unfit(need, effects, node, trusted=trusted) or _no_memory(need, effects, node)
        if obstacle:
            obstacles[obstacle] = obstacles.get(obstacle, 0) + 1
            continue
        loaded = any(state.serving == need.serving for state in node.servings)
        sending_s = effects.nodes.upload_s(peer, TYPICAL_TOKENS * _TOKEN_BYTES)
        seconds = max(TYPICAL_TOKENS / speed(node), sending_s) + node.latency_s
        fit.append(((effects.nodes.on_probation(peer), not loaded, seconds, peer), node))
    if fit:
        return min(fit, key=lambda one: one[0])[1]
    if not obstacles:
        return "no other PNode is connected" if without else "no PNode is connected"
    return "; ".join(f"{count} PNode{'s' * (count > 1)}: {obstacle}" for obstacle, count in sorted(obstacles.items()))


def unfit(need: ReplicaNeeds, effects: Effects, node: Node, *, trusted: bool = True) -> str:
    """Why a PNode cannot host a replica, apart from memory and recent failures, or ''. ``trusted``: refuse untrusted PNodes."""
    if node.leaving:
        return "paused, drained or about to end"
    if node.quarantine:
        return "quarantined by the community"
    if node.descriptor.peer in effects.nodes.distrusted:
        return "not trusted at the moment, because its results differ from those of others"
    if INFERENCE not in node.capabilities.features:
        return "too old to serve models, upgrade it"
    if need.lora and LORA not in node.capabilities.features:
        return "too old to serve LoRA adapters, upgrade it"
    types = announced(node.capabilities.catalogue, node.capabilities.node_types)
    if types and not need.node_types <= types:
        return "without the node types of this model, install the version or package that has them"
    if not trusts(effects, node) and (trusted or not node.operator_known):
        return "not certified by an operator whom the community trusts"
    return ""


def _no_memory(need: ReplicaNeeds, effects: Effects, node: Node) -> str:
    if any(state.serving == need.serving and state.state == "ending" for state in node.servings):
        return "finishing its last requests of this model before it begins again"
    held = sum(state.reserved_bytes for state in node.servings if state.serving == need.serving)
    free = effects.nodes.free_bytes(node, None) + held
    if free < need.size_bytes:
        return f"less memory than the {mb(need.size_bytes)} that the model needs for inference"
    return ""
