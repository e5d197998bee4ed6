"""Plans the training of a model: its recipe, its placement and its predicted speed."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

from dcnr.cli.planning.forecast import pipeline_forecast, placement_problem
from dcnr.cli.planning.inputs import PlannedData, PlannedModel, planned_recipe
from dcnr.cli.planning.memory import inference_bytes, inference_fit
from dcnr.client.train_options import TrainOptions
from dcnr.community.trust.tolerance import why_not_mixed
from dcnr.errors import NoCapacity, UsageError
from dcnr.model.recipe.fit import context_of
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.rewrite import TRAINING, rewritten
from dcnr.model.tensor_types import check_frozen
from dcnr.orchestrator.placement.data_parallel import mixed_speedup
from dcnr.orchestrator.placement.problem import Candidate, Placement, Problem, fill_of
from dcnr.orchestrator.placement.search import solve
from dcnr.orchestrator.placement.twins import paired


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The recipe that ``dcnr train`` would choose, and the placement that an orchestrator would find for it."""

    model: PlannedModel
    data: PlannedData
    recipe: Recipe
    problem: Problem
    placement: Placement
    pipeline: dict[str, Any]
    """The :func:`pipeline_forecast` of the placement, with the reason and the twin of each stage."""
    mixed_speedup: float
    """Predicted speedup of ``--exact mixed``; 0 = no clear one."""
    inference_bytes: int | None
    """The least memory of a replica of the model; ``None`` = it cannot have replicas."""


def plan_training(
    model: PlannedModel,
    data: PlannedData,
    options: TrainOptions,
    candidates: Sequence[Candidate],
    *,
    twins: bool = False,
) -> Plan:
    """Places a model on ``candidates``. ``twins``: two PNodes compute each stage. Raises :class:`NoCapacity`, :class:`UsageError`."""
    check_frozen(model.written.definition, options.lora)
    return plan_recipe(model, data, planned_recipe(options, data), candidates, twins=twins)


def plan_recipe(
    model: PlannedModel, data: PlannedData, recipe: Recipe, candidates: Sequence[Candidate], *, twins: bool = False
) -> Plan:
    """Like :func:`plan_training`, for a recipe that is complete."""
    if data.manifest is not None and data.manifest.tokenizer is not None:
        context_of(model.written, data.manifest, recipe)
    run = rewritten(model.written, (*TRAINING, *recipe.rewrites))
    if recipe.mixed and (reason := why_not_mixed(run)):
        raise UsageError(f"--exact mixed: {reason}")
    problem = replace(placement_problem(model.written, run, recipe, candidates), fill=fill_of(data.manifest, recipe))
    if twins:
        problem = paired(problem, {one.peer: one.operator for one in candidates}, {})
    placement, serving = solve(problem), inference_bytes(model.written)
    if isinstance(placement, str):
        fit = serving and inference_fit(serving, candidates, "")
        raise NoCapacity(f"{placement}. That is for training; inference needs {fit}" if fit else placement)
    pipeline = pipeline_forecast(run, recipe, placement.spots, placement.stages)
    for stage in pipeline["stages"]:
        stage["why"] = placement.why[stage["vnodes"][0]]
        if stage["pnode"] in problem.twins:
            stage["twin"] = problem.twins[stage["pnode"]]
    return Plan(
        model=model,
        data=data,
        recipe=recipe,
        problem=problem,
        placement=placement,
        pipeline=pipeline,
        mixed_speedup=mixed_speedup(
            problem, recipe.microbatches, 0.0 if placement.data_parallel else pipeline["step_s"]
        ),
        inference_bytes=serving,
    )
