"""Predicts the step time of either training strategy. The forecasts have the keys of ``dcnr plan --json``."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from dcnr.base.limits import LIMITS
from dcnr.ids import PeerId, VNodeId
from dcnr.model.compatibility import recorded, required
from dcnr.model.memory import edge_bytes
from dcnr.model.model import Model
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.statistics import tokens_per_row
from dcnr.orchestrator.placement.data_parallel import step_estimator
from dcnr.orchestrator.placement.problem import Candidate, Placement, Problem, StageTime, training_problem

GRADIENT_BITS = 8
"""Bits per quantized gradient that the forecast of data-parallel training assumes."""
SMALL_S = 5e-3
"""Stage time per microbatch below which the prediction is too optimistic. It omits the processor time of messages: 1.3 ms at each end of a
frame (measured), and each microbatch has at least two."""


def placement_problem(written: Model, run: Model, recipe: Recipe, candidates: Iterable[Candidate]) -> Problem:
    """Builds the placement problem for training ``run``, the rewritten form of the model ``written``, which PNodes also have to read."""
    return training_problem(
        run,
        recipe,
        sorted(candidates, key=lambda candidate: candidate.peer),
        window_extra=LIMITS.window_extra,
        node_types=required((written, run), *recorded((written, run))),
    )


def pipeline_forecast(
    model: Model, recipe: Recipe, spots: Mapping[VNodeId, PeerId], stages: Mapping[PeerId, StageTime]
) -> dict[str, Any]:
    """Predicts step time, throughput, bubble and traffic of a pipeline placement. Stage times include transfers; placement minimizes them."""
    times = [stage.seconds for stage in stages.values()]
    slowest, count = max(times), recipe.microbatches
    # In a pipeline the slowest stage works on all microbatches; filling and draining it takes the others' time once.
    step_s = slowest * count + sum(times) - slowest
    links: dict[tuple[PeerId, PeerId], int] = {}
    for index, edge in enumerate(model.definition.edges):
        ends = spots[edge.source], spots[edge.target]
        if ends[0] != ends[1]:
            sent = edge_bytes(model, index) * recipe.batch_size
            links[ends] = links.get(ends, 0) + sent
            if index in model.gradient_edges:
                links[ends[::-1]] = links.get(ends[::-1], 0) + sent
    hosted: dict[PeerId, list[VNodeId]] = {}
    for vnode in model.order:
        hosted.setdefault(spots[vnode], []).append(vnode)
    return {
        "step_s": step_s,
        "tokens_per_s": recipe.batch_size * tokens_per_row(model) / step_s,
        "rows_per_s": recipe.batch_size / step_s,
        "bubble": max(0.0, 1.0 - slowest * count / step_s),
        "underestimated": slowest < SMALL_S,
        "stages": [
            {
                "pnode": peer,
                "vnodes": vnodes,
                "seconds": stages[peer].seconds,
                "links_s": stages[peer].links_s,
                "idle": 1.0 - stages[peer].seconds * count / step_s,
            }
            for peer, vnodes in hosted.items()
        ],
        "links": [{"from": a, "to": b, "bytes_per_step": sent} for (a, b), sent in sorted(links.items())],
    }


def data_parallel_forecast(problem: Problem, recipe: Recipe, pipeline: Placement) -> dict[str, Any] | None:
    """Predicts data-parallel step times, and compares them with ``pipeline``; ``None`` with twins, or if no PNode fits the model."""
    if problem.twins or (estimator := step_estimator(problem, GRADIENT_BITS)) is None:
        return None
    step, slowest_s = estimator.step(recipe.microbatches), max(stage.seconds for stage in pipeline.stages.values())
    return {
        "gradient_bits": GRADIENT_BITS,
        "microbatches": step.microbatches,
        "step_s": step.step_s,
        "step_s_with_delay": step.delayed_s,
        "exchange_s": step.exchange_s,
        "bytes_per_pnode_and_step": step.sent_bytes,
        "faster_from_microbatches": estimator.worthwhile(slowest_s, recipe.microbatches),
    }
