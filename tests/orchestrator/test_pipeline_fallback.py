"""A data-parallel session is a pipeline only while no PNode can update its model."""

from dataclasses import replace

from dcnr.config import Limits
from dcnr.model.templates import mlp
from dcnr.orchestrator.placement.search import solve
from dcnr.training.recipe import Recipe
from tests.orchestrator.test_peer_snapshots import ENDLESS, owner_at, steps_told, told
from tests.scenarios.stage import Stage


def with_one_updater(**limits):
    recipe = Recipe(steps=ENDLESS, batch_size=2, microbatches=2, checkpoint_every=0, gradient_bits=8)
    stage = Stage(pnodes=3, recipe=recipe, compute_s=0.1, graph=mlp(4, [8], 4), limits=Limits(**limits))
    stage.world.planner = solve
    updater = stage.pnodes[0]
    updater.capabilities = replace(updater.capabilities, contributing_class="c" * 64)
    stage.run_until("orchestrator tells: step_done step=3")
    assert is_data_parallel(stage)
    return stage, updater


def is_data_parallel(stage):
    return owner_at(stage).state.data_parallel


def take_steps(stage):
    reached = max(steps_told(stage))
    stage.run_till(lambda: max(steps_told(stage)) > reached + 1, "further steps")


def lose(stage, pnode):
    stage.kill(pnode)
    stage.run_until("orchestrator tells: pnode_gone")
    take_steps(stage)


def test_the_pipeline_ends_when_the_updater_is_back():
    stage, updater = with_one_updater()
    lose(stage, updater)
    assert not is_data_parallel(stage)
    replays = len(told(stage, "replaying"))
    stage.start(updater)
    stage.run_for(2 * stage.limits.rebalance_every_s)
    assert is_data_parallel(stage)
    take_steps(stage)
    assert len(told(stage, "replaying")) == replays


def test_an_updater_on_probation_is_preferred_to_a_pipeline():
    stage, updater = with_one_updater()
    for _ in range(2):
        lose(stage, updater)
        stage.start(updater)
        stage.run_for(0.5)
    assert owner_at(stage).effects.nodes.on_probation(updater.peer)
    lose(stage, next(pnode for pnode in stage.pnodes if pnode.peer in owner_at(stage).hosts()))
    assert is_data_parallel(stage)
    assert not told(stage, "updater_found")


def test_a_move_does_not_pause_a_replay():
    stage, updater = with_one_updater(peer_snapshot_least_s=1e6, rebalance_every_s=1.0)
    stage.run_until("orchestrator tells: step_done step=40")
    stage.kill(updater)
    stage.run_until("orchestrator tells: replaying first=1 last=40")
    stage.start(updater)
    stage.run_till(lambda: told(stage, "updater_found"), "the updater's return")
    assert owner_at(stage).steps_to_replay() > 10
    stage.run_till(lambda: is_data_parallel(stage), "the move")
    assert not told(stage, "move_given_up")
    assert len(told(stage, "replaying")) == 1
