"""The demands that a replica and a whole training session would make of one PNode's memory, for forecasts before they start."""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import replace

from dcnr.base.limits import Limits
from dcnr.model.inference_memory import InferenceMemory
from dcnr.model.int8_memory import packed_bytes
from dcnr.model.memory import contributor_bytes
from dcnr.model.memory_budget import Demand, Priority
from dcnr.model.model import Model
from dcnr.model.recipe.recipe import Recipe
from dcnr.protocol.session.memory import evaluation_bytes, hosted_bytes


def replica_demand(name: str, needs: InferenceMemory, adapter_bytes: int, base: Hashable, limits: Limits) -> Demand:
    """The demand of a replica of ``current``. ``base`` identifies its packed weights."""
    return Demand(
        name=name,
        priority=Priority.CURRENT,
        least_bytes=needs.fixed + needs.least + adapter_bytes,
        weights=base,
        weights_bytes=needs.fixed - limits.serving_overhead_bytes,
        headroom_bytes=limits.pnode_overhead_bytes,
    )


def training_demand(model: Model, recipe: Recipe, base: Hashable, limits: Limits, *, data_parallel: bool) -> Demand:
    """The demand of a PNode that trains a whole model alone: as its updater, or as a pipeline of one stage."""
    vnodes = tuple(model.vnodes)
    least_bytes = hosted_bytes(model, recipe, vnodes, recipe.rows, window=1, training=True, data_parallel=data_parallel)
    if data_parallel:
        least_bytes += contributor_bytes(model, rows=recipe.rows, threads=1, delay=recipe.delay, updates=True)
    demand = Demand(name="training", priority=Priority.TRAINING, least_bytes=least_bytes)
    if not model.int8_base:
        return demand
    headroom_bytes = limits.pnode_overhead_bytes + evaluation_bytes(model, recipe, vnodes)
    return replace(demand, weights=base, weights_bytes=packed_bytes(model), headroom_bytes=headroom_bytes)


def least_training_demand(model: Model, recipe: Recipe, base: Hashable, limits: Limits) -> Demand:
    """The :func:`training_demand` of the strategy that needs less, among those that the recipe allows."""
    demands = [training_demand(model, recipe, base, limits, data_parallel=False)]
    if recipe.gradient_bits:
        demands.append(training_demand(model, recipe, base, limits, data_parallel=True))
    return min(demands, key=lambda demand: demand.least_bytes)
