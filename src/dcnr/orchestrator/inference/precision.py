"""Chooses the precision of a model whose clients ask for none, in a network that may have PNodes without the default format."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import product

from dcnr.membership.roster import Node
from dcnr.model.weight_formats import DEFAULT_FORMAT, FALLBACK_FORMAT
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.inference.model_version import ModelVersion
from dcnr.orchestrator.inference.replica_placement import choose_pnode
from dcnr.orchestrator.inference.replicas import ReplicaSet
from dcnr.orchestrator.inference.splitting import divide, stage_rooms


def default_precision(weights: ModelVersion, current: Sequence[ReplicaSet], effects: Effects) -> str:
    """Returns the default format, unless only the fallback has or can get a replica; trusted PNodes count first. ``current``: the replica
    sets that serve the model's name, and that are about to."""
    if all(DEFAULT_FORMAT.feature in node.capabilities.features for node in effects.nodes.values() if node.usable):
        return DEFAULT_FORMAT.name
    if len({each.weights.precision for each in current}) > 1 and current[-1].replicas:
        return current[-1].weights.precision  # A change that has begun is finished.
    for trusted, precision in product((True, False), (DEFAULT_FORMAT.name, FALLBACK_FORMAT.name)):
        version = weights.in_precision(precision)
        sets = [each for each in current if each.weights.precision == precision]
        failed = {peer: why for each in sets for peer, why in each.recent_failures().items()}
        if (
            any(not trusted or one.trusted(effects) for each in sets for one in each.replicas.values())
            or isinstance(choose_pnode(version.need, effects, (), failed, trusted=trusted), Node)
            or (trusted and divide(version.layout, version.need, effects, stage_rooms(version.need, effects, failed)))
        ):
            return precision
    return DEFAULT_FORMAT.name
