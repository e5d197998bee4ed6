"""Chooses the precision of a model whose clients ask for none, in a network that may have PNodes without int8."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import product

from dcnr.membership.roster import Node
from dcnr.orchestrator.community.rules import trusts
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.inference.replica_placement import choose_pnode
from dcnr.orchestrator.inference.replicas import ModelVersion, ReplicaSet
from dcnr.orchestrator.inference.splitting import divide
from dcnr.session.recipe import INT8


def default_precision(weights: ModelVersion, current: Sequence[ReplicaSet], effects: Effects) -> str:
    """Returns ``int8``, unless only ``fp16`` has or can get a replica; trusted PNodes count first. ``current``: the replica sets that serve
    the model's name, and that are about to."""
    if all(INT8 in node.capabilities.features for node in effects.nodes.values() if node.usable):
        return "int8"
    if len({each.weights.precision for each in current}) > 1 and current[-1].replicas:
        return current[-1].weights.precision  # A change that has begun is finished.
    for trusted, precision in product((True, False), ("int8", "fp16")):
        version = weights.in_precision(precision)
        sets = [each for each in current if each.weights.precision == precision]
        failed = {peer: why for each in sets for peer, why in each.recent_failures().items()}
        if (
            any(not trusted or trusts(effects, effects.nodes[peer]) for each in sets for peer in each.replicas)
            or isinstance(choose_pnode(version.need, effects, (), failed, trusted=trusted), Node)
            or (trusted and divide(version.layout, version.need, effects, failed))
        ):
            return precision
    return "int8"
