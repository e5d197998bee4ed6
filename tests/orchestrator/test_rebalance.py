"""A session moves to a better placement only where the rest of the run gains far more than the move costs."""

from __future__ import annotations

from dataclasses import replace

import pytest

from dcnr.base.limits import Limits
from dcnr.model.recipe.recipe import Recipe
from dcnr.orchestrator.placement.search import solve
from dcnr.protocol import messages as m
from dcnr.protocol.session.log import Entry
from tests.scenarios.stage import Stage

pytestmark = pytest.mark.trial


def a_stage(gflops: float, *, cost_s: float) -> Stage:
    """One slow PNode trains; another one comes later."""
    limits = Limits(rebalance_every_s=1.0, move_cost_s=cost_s)
    stage = Stage(
        pnodes=2,
        recipe=Recipe(steps=100, batch_size=1, microbatches=1, checkpoint_every=0),
        limits=limits,
        compute_s=0.02,
    )
    stage.world.planner = solve
    late = stage.pnodes[1]
    late.capabilities = replace(late.capabilities, gflops=gflops)
    stage.run_until(f"{late.name} starts as boot 1")
    stage.kill(late)
    stage.run_until("orchestrator tells: step_done step=5")
    stage.start(late)
    stage.run_to_end()
    assert stage.client.ended == "finished"
    return stage


def kinds(stage: Stage) -> list[str]:
    return [Entry.from_bytes(entry).kind.value for entry in stage.entries()]


def test_a_far_better_pnode_is_moved_to_without_a_step_withdrawn() -> None:
    stage = a_stage(1000.0, cost_s=0.1)
    assert kinds(stage) == ["Acquire", "Place", "Move", "Commit", "Finish"]
    move = Entry.from_bytes(stage.entries()[2]).body
    assert {spot[0] for spot in move["folded"]["placement"].values()} == {stage.pnodes[1].peer}
    assert "100% of the predicted work" in move["why"][stage.pnodes[1].peer], "`dcnr explain` reads it after a restart"
    assert sum("rebalancing" in line for line in stage.lines) == 1


@pytest.mark.parametrize(("gflops", "cost_s"), [(11.0, 0.1), (1000.0, 1000.0)], ids=["hardly better", "too dear"])
def test_nothing_moves_where_that_gains_too_little(gflops: float, cost_s: float) -> None:
    assert kinds(a_stage(gflops, cost_s=cost_s)) == ["Acquire", "Place", "Commit", "Finish"]


def test_a_pipeline_on_slow_lines_moves_to_one_pnode_and_tries_no_others() -> None:
    stage = Stage(
        pnodes=4,
        recipe=Recipe(steps=40, batch_size=2, microbatches=2, checkpoint_every=0),
        limits=Limits(rebalance_every_s=0.5, move_cost_s=0.01),
        compute_s=0.3,
    )
    stage.world.planner = solve
    for pnode in stage.pnodes:
        pnode.capabilities = replace(pnode.capabilities, gflops=1e-4)
    stage.run_until("orchestrator tells: step_done step=2")
    assert len(Entry.from_bytes(stage.entries()[1]).body["why"]) == 4
    for one, other in (stage.pnodes[:2], stage.pnodes[1::-1]):
        line = m.LineSpeed(peer=other.peer, round_trip_s=0.05, bytes_per_s=100.0, saturated=True)
        beat = m.Heartbeat(sequence=0, memory_free_bytes=1 << 30, progress=(), lines=(line,))
        stage.world.network.send(one, stage.orchestrator.peer, beat)
    stage.run_to_end()
    assert kinds(stage) == ["Acquire", "Place", "Move", "Commit", "Finish"]
    assert len(Entry.from_bytes(stage.entries()[2]).body["why"]) == 1
