"""What an orchestrator tells a client that begins to watch late: evaluations, events, and what a session lacks."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

import pytest

from dcnr.base.limits import Limits
from dcnr.model.recipe.recipe import Recipe
from dcnr.orchestrator.placement.search import solve
from dcnr.protocol import messages as m
from tests.scenarios.stage import Stage

EVALUATED = Recipe(steps=40, batch_size=1, microbatches=1, checkpoint_every=5, eval_every=5, eval_batches=1)
DATA_PARALLEL = Recipe(steps=100_000, batch_size=2, microbatches=2, gradient_bits=8)


def data_of(kind: str, records: list[m.EventRecord]) -> list[dict[str, Any]]:
    return [json.loads(record.data) for record in records if record.kind == kind]


def evaluations(stage: Stage, *, wanted: bool = True) -> list[dict[str, Any]]:
    return data_of("evaluated", stage.ask(m.FollowSession(session=stage.session, evaluations=wanted)))


def restart(stage: Stage) -> None:
    stage.kill(stage.orchestrator)
    stage.start(stage.orchestrator)
    stage.run_for(1.0)


@pytest.mark.parametrize(
    ("recipe", "steps"),
    [
        (EVALUATED, list(range(5, 41, 5))),
        # Both results arrive after the last commit, so that one log entry has to hold them.
        (replace(EVALUATED, steps=5, checkpoint_every=4, eval_every=4, eval_batches=30), [4, 5]),
    ],
)
def test_all_evaluations_are_sent_after_the_end_and_after_a_restart(recipe: Recipe, steps: list[int]) -> None:
    stage = Stage(pnodes=1, recipe=recipe, compute_s=0.2, limits=Limits(log_reads=4))
    stage.run_to_end()
    emitted = data_of("evaluated", stage.ask(m.FollowEvents()))
    assert [result["step"] for result in emitted] == steps
    assert evaluations(stage) == emitted
    restart(stage)
    assert evaluations(stage) == evaluations(stage) == emitted
    assert evaluations(stage, wanted=False) == []


def test_the_evaluations_of_an_earlier_owner_precede_those_of_the_new_one() -> None:
    stage = Stage(pnodes=1, recipe=EVALUATED, compute_s=0.2)
    stage.run_till(lambda: stage.checkers.state.validation.get("step") == 10)
    restart(stage)
    stage.run_to_end()
    steps = [result["step"] for result in evaluations(stage)]
    assert (steps[:2], steps[-3:]) == ([5, 10], [30, 35, 40])


def test_steps_do_not_displace_other_events() -> None:
    recipe = Recipe(steps=60, batch_size=1, microbatches=1, checkpoint_every=0)
    stage = Stage(pnodes=1, recipe=recipe, limits=Limits(event_log_entries=20))
    stage.run_to_end()
    records = stage.ask(m.FollowEvents())
    assert (len(data_of("pnode_registered", records)), len(data_of("step_done", records))) == (1, 20)
    assert [record.sequence for record in records] == sorted(record.sequence for record in records)


def data_parallel(*memory_bytes: int, certified: int | None = None) -> Stage:
    """A running data-parallel session on PNodes with this memory."""
    stage = Stage(pnodes=len(memory_bytes), recipe=DATA_PARALLEL, certified=certified, compute_s=0.1, client_at_s=2.0)
    stage.world.planner = solve
    for pnode, size in zip(stage.pnodes, memory_bytes, strict=True):
        pnode.capabilities = replace(pnode.capabilities, contributing_class="c" * 64, memory_bytes=size)
    stage.run_until("orchestrator tells: step_done step=2")
    return stage


def second_updaters(stage: Stage) -> list[str]:
    (found,) = stage.ask(m.ListNodes(), for_s=0.1)
    return [one.second_updater for info in found.nodes for one in info.contributions if one.second_updater]


def test_the_only_updater_says_what_a_second_one_needs() -> None:
    (text,) = second_updaters(data_parallel(1 << 30))
    assert text.endswith("MiB of free memory and the same numeric class")
    (text,) = second_updaters(data_parallel(1 << 30, 1 << 30, certified=1))
    assert "a certificate of an operator" in text


def test_the_only_updater_names_a_pnode_that_qualifies_as_the_second() -> None:
    stage = data_parallel(1 << 30, 1 << 30, 1 << 30)
    assert second_updaters(stage) == []
    (twin,) = stage.checkers.state.standbys.values()
    stage.kill(next(pnode for pnode in stage.pnodes if pnode.peer == twin.peer))
    stage.run_until("orchestrator tells: updater_lost")
    (text,) = second_updaters(stage)
    assert "can become the second updater" in text


def test_the_loss_of_a_pnode_says_whether_it_contributed() -> None:
    contributing, idle = data_parallel(1 << 30), Stage(pnodes=1, recipe=DATA_PARALLEL, client_at_s=100.0)
    idle.run_for(1.0)
    for stage, contributed in ((contributing, True), (idle, False)):
        stage.kill(stage.pnodes[0])
        stage.run_until("orchestrator tells: pnode_gone")
        (gone,) = data_of("pnode_gone", stage.ask(m.FollowEvents()))
        assert gone["contributed"] is contributed
