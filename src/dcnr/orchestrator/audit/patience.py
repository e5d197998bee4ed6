"""The deadlines of auditors and twins whose training pauses for inference requests (:mod:`dcnr.pnode.pause_policy`)."""

from __future__ import annotations

from dcnr.ids import PeerId
from dcnr.orchestrator.effects import Effects


def with_pauses(effects: Effects, peer: PeerId, patience_s: float) -> float:
    """Returns the time that a PNode gets for a computation for which one without replicas gets ``patience_s``.

    An untrusted PNode gets only one longest pause more, because it could otherwise stall sessions by claiming to serve.
    """
    node, limits = effects.nodes.get(peer), effects.limits
    if node is None or not node.servings:
        return patience_s
    slowdown = limits.serving_slowdown if node.operator else 1.0
    return limits.training_pause_s + slowdown * patience_s
