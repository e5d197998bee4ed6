"""Chooses the PNode for a replica of a whole model, or explains why there is none."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from typing import Final

from dcnr.base.sizes import mb
from dcnr.community.membership.roster import Node, packed_bytes
from dcnr.community.trust.readers import TRUSTED_DATA, Privacy
from dcnr.ids import NetworkId, PeerId
from dcnr.model.compatibility import announced
from dcnr.model.inference_memory import InferenceMemory
from dcnr.model.recipe.recipe import LORA_INT8, missing_features, remedy_for
from dcnr.model.weight_formats import WeightFormat
from dcnr.orchestrator.community.rules import may_serve_on_gpu, reads, trusts
from dcnr.orchestrator.effects import Effects
from dcnr.protocol.messages.heartbeats import ServingState
from dcnr.protocol.messages.registration import NO_TORCH
from dcnr.protocol.session.gpu_speed import expected_speedup
from dcnr.protocol.session.light_pnodes import is_light

UNREADABLE_WEIGHTS: Final = "not allowed to read these weights, which come from the community's data"
TYPICAL_TOKENS: Final = 100
"""Length of a typical completion. PNodes are ranked by the time for it, with the latency to the first token."""
_TOKEN_BYTES: Final = 200
"""Bytes on the wire per streamed token, with the overhead of its message."""
_DECODE_EFFICIENCY: Final = 0.1
"""Share of its GFLOP/s that a PNode is assumed to reach in decoding, where each token reads all active weights, until a speed is measured. It is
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
    unmerged: bool = False
    """Whether a LoRA adapter is served beside its base, which needs the native kernels."""
    torch: bool = False
    """Whether some of the model's VNodes have no native kernels."""
    format: WeightFormat
    node_types: frozenset[str]
    memory: InferenceMemory
    network: NetworkId
    base: str = ""
    """Id of the base, whose replicas on a PNode share a process; '' = this one shares nothing."""
    packed: str = ""
    """Digest of the base's packed weights, which training may have mapped already."""
    privacy: Callable[[], Privacy] = lambda: TRUSTED_DATA
    """Returns the privacy of the weights, which can change while they are served."""

    @property
    def features(self) -> list[str]:
        """The features that a PNode needs for the replica."""
        needed = [self.format.feature] if self.format.feature else []
        if self.unmerged:
            needed.append(LORA_INT8)
        return needed

    def sharing_on(self, node: Node) -> list[ServingState]:
        """The replicas on a PNode whose process this one would join."""
        return [state for state in node.servings if self.base and state.base == self.base]

    def free_on(self, node: Node, effects: Effects) -> int:
        """The memory that a PNode has for the replica, including a process or packed weights that it would share."""
        if self.sharing_on(node):
            return room_on(node, effects, self.serving) + self.memory.fixed + self.memory.least
        # Other replicas of the model have other weights.
        replicas = [state.serving for state in node.servings]
        mapped = packed_bytes(node, self.network, replicas, self.packed) if self.base else 0
        return room_on(node, effects, self.serving) + mapped

    def missing_on(self, node: Node, effects: Effects) -> int:
        """The memory that a PNode lacks for a whole replica; not positive = it has enough."""
        held_bytes = sum(state.reserved_bytes for state in node.servings if state.serving == self.serving)
        return self.size_bytes - self.free_on(node, effects) - held_bytes

    def context_on(self, node: Node, effects: Effects) -> int:
        """The context length of a PNode's replica of the whole model: as it has reported, or else as its free memory would allow."""
        own = [
            state for state in node.servings if state.serving == self.serving and state.state in ("loading", "ready")
        ]
        if states := own or self.sharing_on(node):
            return min(states[0].context or self.memory.declared, self.memory.longest)
        return self.memory.context(self.free_on(node, effects))

    def context_class(self, context: int) -> int:
        """Ranks a context length, 0 being the model's full one. Those within a factor of two mostly rank equal, so that speed decides."""
        return ((self.memory.longest - 1) // max(context, 1)).bit_length()


def room_on(node: Node, effects: Effects, serving: str) -> int:
    """The memory that a PNode has for the replica ``serving``, including the replicas that it would preempt and the caches that would shrink."""
    room_bytes = effects.nodes.free_bytes(node, None) - effects.nodes.transient_bytes(node)
    others = (state for state in node.servings if state.serving != serving)
    return room_bytes + sum(
        state.reserved_bytes if effects.may_preempt(state) else state.spare_bytes for state in others
    )


def speeds(need: ReplicaNeeds, effects: Effects) -> Callable[[Node], float]:
    """Returns a function for a PNode's decode speed in tokens/s: measured, or estimated from its GFLOP/s and the speeds of others."""
    measured = [node for node in effects.nodes.values() if need.model in node.speeds]
    # An untrusted PNode can report any speed.
    credible = [node for node in measured if trusts(effects, node)] or measured
    known = (node.speeds[need.model] / node.capabilities.int8_gflops for node in credible)
    per_gflops = max(known, default=_DECODE_EFFICIENCY * 1e9 / max(need.flops, 1))
    return lambda node: node.speeds.get(need.model) or per_gflops * node.capabilities.int8_gflops


def answer_speeds(need: ReplicaNeeds, effects: Effects) -> Callable[[Node], float]:
    """Like :func:`speeds`, but for the questions of members, which a trusted PNode answers on its GPU."""
    on_cpu = speeds(need, effects)
    return lambda node: on_cpu(node) * (_gpu_speedup(need, node, effects) if may_serve_on_gpu(effects, node) else 1.0)


def _gpu_speedup(need: ReplicaNeeds, node: Node, effects: Effects) -> float:
    """How many times as fast a PNode's GPU is as its CPU: as measured with the model, or else as estimated."""
    if any(state.gpu and state.gpu.exclusive and state.serving != need.serving for state in node.servings):
        return 1.0  # A second model would take the memory of the GPU's only copy.
    speedup, expires_at = node.gpu_speedups.get(need.model, (0.0, 0.0))
    if speedup and effects.now < expires_at:
        return speedup
    offered = node.capabilities
    return expected_speedup(offered.serving_gpu, offered.int8_gflops, need.size_bytes)


def choose_pnode(
    need: ReplicaNeeds,
    effects: Effects,
    without: Collection[PeerId],
    failed: Mapping[PeerId, str],
    *,
    trusted: bool = True,
    longest: bool = False,
) -> Node | str:
    """The best PNode for a new replica, or the reason why there is none.

    ``without``: PNodes that have a replica, or that a client cannot reach. ``failed``: recent failures, with their reasons.
    ``longest``: a long context counts for more than speed.
    """
    obstacles = Counter[str]()
    speed = answer_speeds(need, effects)
    fit: list[tuple[tuple[bool, bool, bool, int, float, PeerId], Node]] = []
    for peer, node in effects.nodes.items():
        if not node.usable or peer in without:
            continue
        obstacle = failed.get(peer) or unfit(need, effects, node, trusted=trusted) or _no_memory(need, effects, node)
        if obstacle:
            obstacles[obstacle] += 1
            continue
        loaded = any(state.serving == need.serving for state in node.servings)
        sending_s = effects.nodes.upload_s(peer, TYPICAL_TOKENS * _TOKEN_BYTES)
        seconds = max(TYPICAL_TOKENS / speed(node), sending_s) + node.latency_s
        shortness = need.context_class(need.context_on(node, effects)) if longest else 0
        fit.append(
            ((effects.nodes.on_probation(peer), not loaded, not need.sharing_on(node), shortness, seconds, peer), node)
        )
    if fit:
        return min(fit, key=lambda one: one[0])[1]
    if not obstacles:
        return "no other PNode is connected" if without else "no PNode is connected"
    return counted(obstacles)


def counted(obstacles: Mapping[str, int]) -> str:
    """Lists obstacles, each with the number of PNodes that have it."""
    return "; ".join(
        f"{count} PNode{'s' if count > 1 else ''}: {obstacle}" for obstacle, count in sorted(obstacles.items())
    )


def unfit(need: ReplicaNeeds, effects: Effects, node: Node, *, trusted: bool = True) -> str:
    """Why a PNode cannot host a replica, apart from memory and recent failures, or ''. ``trusted``: refuse untrusted PNodes."""
    if node.leaving:
        return "paused, drained or about to end"
    if node.quarantine:
        return "quarantined by the community"
    if node.descriptor.peer in effects.nodes.distrusted:
        return "not trusted at the moment, because its results differ from those of others"
    if missing := missing_features(need.features, node.capabilities.features):
        return f"without {remedy_for(missing)}"
    if need.torch and is_light(node.capabilities):
        return NO_TORCH
    types = announced(node.capabilities.catalogue, node.capabilities.node_types)
    if types and not need.node_types <= types:
        return "without the node types of this model, install the version or package that has them"
    if not trusts(effects, node) and (trusted or not node.operator_known):
        return "not certified by an operator whom the community trusts"
    if not reads(effects, node, need.privacy()):
        return UNREADABLE_WEIGHTS
    return ""


def _no_memory(need: ReplicaNeeds, effects: Effects, node: Node) -> str:
    if any(state.serving == need.serving and state.state == "ending" for state in node.servings):
        return "finishing its last requests of this model before it begins again"
    if need.missing_on(node, effects) > 0:
        return f"less free memory than the {mb(need.size_bytes)} that the model needs for inference"
    return ""
