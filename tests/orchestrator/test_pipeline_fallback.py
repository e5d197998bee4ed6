"""A data-parallel session is a pipeline only while no PNode can update its model."""

from dataclasses import replace

import pytest

from dcnr.base.limits import Limits
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.templates import mlp
from dcnr.orchestrator.placement.search import solve
from dcnr.protocol.messages import DrainNode
from tests.orchestrator.test_peer_snapshots import ENDLESS, bases, owner_at, steps_told, told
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


def in_a_long_replay():
    stage, updater = with_one_updater(peer_snapshot_least_s=1e6, rebalance_every_s=1.0)
    stage.run_until("orchestrator tells: step_done step=40")
    stage.kill(updater)
    stage.run_till(lambda: 0 < owner_at(stage).steps_to_replay() < 38, "a replay")
    return stage, updater


def test_an_updater_that_is_back_does_not_pause_a_replay():
    stage, updater = in_a_long_replay()
    stage.start(updater)
    stage.run_till(lambda: is_data_parallel(stage), "the move")
    assert not told(stage, "move_given_up")
    assert len(told(stage, "replaying")) == 1


@pytest.mark.parametrize("is_drained", [False, True])
def test_a_host_that_leaves_during_a_replay_hands_its_progress_over(is_drained):
    stage, _ = in_a_long_replay()
    host = next(pnode for pnode in stage.pnodes if pnode.peer in owner_at(stage).hosts())
    if is_drained:
        stage.world.checker.causes += 1  # The handover is logged as a rollback.
        stage.ask(DrainNode(peer=host.peer, on=True))
    else:
        stage.leave(host)
    take_steps(stage)
    first, second = bases(stage)
    assert first + 3 <= second < 40
    assert not told(stage, "move_given_up")
    assert len(told(stage, "pnode_lost")) == 1
