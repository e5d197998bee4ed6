"""Processes that are restarted gently, each as soon as the previous one runs again, cost no step."""

import random
from dataclasses import replace

import pytest

from dcnr.model.recipe.recipe import Recipe
from dcnr.model.templates import mlp
from dcnr.orchestrator.placement.search import solve
from tests.orchestrator.test_moves import gone
from tests.orchestrator.test_peer_snapshots import ENDLESS, steps_told, told
from tests.scenarios.stage import Stage


def restart_in_turn(seed, gradient_bits):
    draw = random.Random(seed)
    pnodes = draw.choice((1, 2, 2, 3))
    recipe = Recipe(steps=ENDLESS, batch_size=2, microbatches=2, checkpoint_every=0, gradient_bits=gradient_bits)
    stage = Stage(pnodes=pnodes, recipe=recipe, seed=seed, compute_s=draw.choice((0.05, 0.5)), graph=mlp(4, [8], 4))
    stage.world.planner = solve
    for pnode in stage.pnodes:
        pnode.capabilities = replace(pnode.capabilities, contributing_class="c" * 64)
    stage.run_until("orchestrator tells: step_done step=3")
    processes = [stage.orchestrator, *stage.pnodes]
    for process in draw.sample(processes, len(processes)):
        stage.leave(process)
        gone(stage, process)
        stage.run_for(draw.uniform(0, 2))
        stage.start(process)
        stage.run_for(draw.choice((0.0, 0.1, 1.0, 3.0)))
    reached = max(steps_told(stage))
    stage.run_till(lambda: max(steps_told(stage)) > reached + 1, "further steps")
    return told(stage, "replaying")


@pytest.mark.parametrize("gradient_bits", [0, 8])
@pytest.mark.parametrize("seeds", [range(3), pytest.param(range(3, 60), marks=pytest.mark.trial(long=True))])
def test_no_step_is_computed_twice(seeds, gradient_bits):
    assert not {seed: replayed for seed in seeds if (replayed := restart_in_turn(seed, gradient_bits))}
