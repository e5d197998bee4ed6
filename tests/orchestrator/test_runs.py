"""More steps for sessions that have ended, names, and deleted sessions."""

from __future__ import annotations

import gc
import json
import weakref
from dataclasses import replace
from typing import Any

import pytest

from dcnr.ids import SessionId
from dcnr.model.recipe.recipe import Constant, Recipe
from dcnr.protocol import messages as m
from dcnr.protocol.session.checkpoint import CheckpointManifest
from dcnr.protocol.session.log import log_prefix, manifest_key, object_key, record_key
from tests.orchestrator.test_peer_snapshots import OFTEN, owner_at
from tests.orchestrator.test_succession import LEASE_S, a_stage, ask, entries, info, kinds, machine, session_of
from tests.scenarios.stage import Stage

RECIPE = Recipe(steps=3, batch_size=1, microbatches=1, checkpoint_every=2, schedule=Constant())


def finished(*, orchestrators: int = 1, recipe: Recipe = RECIPE) -> Stage:
    stage = Stage(pnodes=2, recipe=recipe, orchestrators=orchestrators)
    stage.run_to_end()
    assert stage.client.ended == "finished"
    return stage


def extend(stage: Stage, steps: int, learning_rate: float = 0.0) -> Any:
    message = m.ControlSession(session=session_of(stage), action="extend", steps=steps, learning_rate=learning_rate)
    return ask(stage, stage.orchestrator, message, for_s=0.1)[-1]


def steps_told(stage: Stage) -> list[dict[str, Any]]:
    found = ask(stage, stage.orchestrator, m.FollowSession(session=session_of(stage), after_step=0), for_s=10.0)
    return [json.loads(record.data) for record in found if record.kind == "step_done"]


# --- more steps ---------------------------------------------------------------------------------------------


def test_a_finished_session_gets_more_steps_twice() -> None:
    stage = finished()
    assert isinstance(extend(stage, 5), m.Controlled)
    stage.run_for(5.0)
    assert isinstance(extend(stage, 6, 0.25), m.Controlled)
    stage.run_for(5.0)
    assert stage.lines.count("orchestrator tells: finished step=6") == 1
    done = steps_told(stage)
    assert [step["step"] for step in done] == [1, 2, 3, 4, 5, 6]
    lr = RECIPE.optimizer.lr
    assert [step["learning_rate"] for step in done] == [lr, lr, lr, lr, lr, 0.25]
    added = [entry.body for entry in entries(stage) if entry.kind == "Extend"]
    assert added == [{"steps": 5, "learning_rate": lr}, {"steps": 6, "learning_rate": 0.25}]


@pytest.mark.trial
def test_a_restarted_orchestrator_knows_the_added_steps() -> None:
    stage = finished()
    extend(stage, 300)
    stage.run_until("orchestrator tells: step_done step=50")
    stage.kill(stage.orchestrator)
    stage.start(stage.orchestrator)
    stage.run_until("orchestrator tells: step_done step=90")
    assert info(stage, stage.orchestrator).steps == 300


@pytest.mark.parametrize(
    ("steps", "learning_rate", "recipe", "expected"),
    [
        (3, 0.0, RECIPE, "has 3 steps: give a larger number than 3"),
        (5, 0.0, replace(RECIPE, schedule=Recipe(steps=1).schedule), "ends at 0"),
        (5, -1.0, RECIPE, "learning rate"),
        (5, float("nan"), RECIPE, "learning rate"),
    ],
)
def test_steps_that_would_change_nothing_are_refused(
    steps: int, learning_rate: float, recipe: Recipe, expected: str
) -> None:
    stage = finished(recipe=recipe)
    refusal = extend(stage, steps, learning_rate)
    assert refusal.kind == "UsageError"
    assert expected in refusal.reason
    assert kinds(stage)[-1] == "Finish"


@pytest.mark.trial
@pytest.mark.parametrize("finished_again", [False, True])
def test_a_repeated_request_for_more_steps_adds_none(finished_again: bool) -> None:
    stage = finished()
    extend(stage, 100, 0.25)
    if finished_again:
        stage.run_until("orchestrator tells: finished step=100")
    assert isinstance(extend(stage, 100, 0.25), m.Controlled)
    assert "has 100 steps" in extend(stage, 100, 0.5).reason
    assert kinds(stage).count("Extend") == 1


@pytest.mark.parametrize("restarted", [False, True])
@pytest.mark.parametrize("damaged", ["manifest", "object"])
def test_more_steps_after_a_damaged_last_checkpoint_begin_at_an_older_one(damaged: str, restarted: bool) -> None:
    stage = finished()
    session = session_of(stage)
    sha256 = next(entry.body["manifest"] for entry in reversed(entries(stage)) if entry.kind == "Commit")
    key = manifest_key(session, sha256)
    if damaged == "object":
        states = CheckpointManifest.from_bytes(stage.world.store.objects[key], sha256).states
        key = object_key(session, next(iter(states.values())).sha256)
    stage.world.store.damage(key, missing=False)
    stage.world.checker.causes += 1
    if restarted:
        stage.kill(stage.orchestrator)
        stage.start(stage.orchestrator)
        stage.run_for(5.0)
    extend(stage, 5)
    stage.run_for(5.0)
    assert [step["step"] for step in steps_told(stage)] == [1, 2, 3, 4, 5]
    assert info(stage, stage.orchestrator).state == "finished"


def test_a_running_session_gets_no_steps() -> None:
    stage = Stage(pnodes=2, recipe=replace(RECIPE, steps=1000))
    stage.run_until("orchestrator tells: step_done step=1")
    assert "is running" in extend(stage, 2000).reason


# --- names --------------------------------------------------------------------------------------------------


def test_sessions_are_found_by_name_unless_several_have_it() -> None:
    stage = finished()
    sessions = machine(stage.orchestrator)._sessions
    (first,) = sessions.owners.values()
    first.record = replace(first.record, name="baseline")
    assert sessions.find("baseline") is first
    assert sessions.find(first.id[:6]) is first
    second = sessions.add(SessionId("f" * 32), first.record, first.written, first.state, first.batches.targets)
    (refusal,) = ask(stage, stage.orchestrator, m.SessionQuery(session="baseline"))
    assert refusal.kind == "UsageError"
    assert first.id[:12] in refusal.reason
    assert second.id[:12] in refusal.reason


# --- deleting -----------------------------------------------------------------------------------------------


def delete(stage: Stage) -> Any:
    return ask(stage, stage.orchestrator, m.ControlSession(session=session_of(stage), action="delete"), for_s=2.0)[-1]


def keys(stage: Stage) -> list[str]:
    return sorted(key for key in stage.world.store.objects if key.startswith(f"sessions/{session_of(stage)}/"))


def only_the_log_is_left(stage: Stage) -> bool:
    return all(key.startswith(log_prefix(session_of(stage))) for key in keys(stage)) and kinds(stage)[-1] == "Delete"


def test_a_deleted_session_leaves_its_log() -> None:
    stage = finished(orchestrators=2)
    session = session_of(stage)
    assert delete(stage) == m.Controlled(session=session, state="deleted")
    assert only_the_log_is_left(stage)
    for orchestrator in stage.orchestrators:
        (listed,) = ask(stage, orchestrator, m.SessionQuery())
        assert listed.sessions == ()
        (refusal,) = ask(stage, orchestrator, m.ControlSession(session=session, action="resume"), for_s=5.0)
        assert refusal.kind == "UnknownName"


@pytest.mark.trial
@pytest.mark.parametrize("gradient_bits", [0, 8])
@pytest.mark.parametrize("certified", [None, 2])
def test_a_deleted_session_is_freed_although_its_timers_were_pending(gradient_bits, certified) -> None:
    recipe = replace(RECIPE, steps=12, checkpoint_every=6, gradient_bits=gradient_bits)
    stage = Stage(pnodes=3, recipe=recipe, limits=OFTEN, certified=certified)
    stage.run_to_end()
    owner_at(stage).placing.readmit_later()
    owner = weakref.ref(owner_at(stage))
    delete(stage)
    gc.collect()
    assert owner() is None


def test_the_planner_forgets_a_dataset_with_its_last_session() -> None:
    stage = finished()
    sessions = machine(stage.orchestrator)._sessions
    (first,), planner = sessions.owners.values(), sessions.planner
    second = sessions.add(SessionId("f" * 32), first.record, first.written, first.state, first.batches.targets)
    trimming = replace(first.record, recipe=replace(RECIPE, trim_padding=True))
    first.effects.flows.start(planner.read_dataset(trimming))
    delete(stage)
    assert (len(planner._servers), len(planner._fills)) == (1, 1)
    sessions._forget(second.id, second.state)
    assert (len(planner._servers), len(planner._fills)) == (0, 0)


def test_an_orchestrator_that_has_not_read_on_does_not_continue_a_deleted_session() -> None:
    stage = a_stage(12)
    owner, other = stage.orchestrators
    stage.run_until("orchestrator tells: step_done step=2")
    assert info(stage, other).state == "running"
    stage.run_to_end()
    delete(stage)
    stage.kill(owner)
    stage.run_for(4 * LEASE_S)
    assert kinds(stage)[-1] == "Delete"
    (listed,) = ask(stage, other, m.SessionQuery())
    assert listed.sessions == ()


def test_nothing_restarts_a_session_while_it_is_deleted() -> None:
    stage = finished()
    replies: list[Any] = []
    for action, steps in (("delete", 0), ("extend", 5), ("delete", 0)):
        message = m.ControlSession(session=session_of(stage), action=action, steps=steps)
        stage.world.request(stage.orchestrator, message, lambda reply, last: replies.append(reply))
    for _ in range(
        20
    ):  # Some of these questions arrive when the entry is stored, but its author does not know that yet.
        ask(stage, stage.orchestrator, m.SessionQuery(), for_s=0.0005)
    stage.run_for(2.0)
    assert sorted(type(reply).__name__ for reply in replies) == ["Controlled", "Refusal", "Refusal"]
    assert only_the_log_is_left(stage)


def test_a_pnode_that_was_cut_off_releases_a_deleted_session() -> None:
    stage = Stage(pnodes=2, recipe=replace(RECIPE, steps=1000))
    stage.run_until("orchestrator tells: step_done step=1")
    pnode = stage.pnodes[0]
    stage.world.network.cut(pnode, stage.orchestrator)
    ask(stage, stage.orchestrator, m.ControlSession(session=session_of(stage), action="stop"))
    delete(stage)
    stage.world.network.heal(pnode, stage.orchestrator)
    stage.run_until("pnode-1 -> orchestrator: Withdrawn epoch=1 before=5")


def test_a_pnode_that_was_away_removes_the_states_of_a_deleted_session() -> None:
    stage = Stage(pnodes=2, recipe=replace(RECIPE, steps=1000))
    stage.run_until("orchestrator tells: step_done step=1")
    pnode = stage.pnodes[0]
    stage.kill(pnode)
    ask(stage, stage.orchestrator, m.ControlSession(session=session_of(stage), action="stop"))
    delete(stage)
    stage.start(pnode)
    stage.run_until("pnode-1 -> orchestrator: Withdrawn epoch=1 before=5")


@pytest.mark.trial
def test_a_running_session_is_not_deleted() -> None:
    stage = Stage(pnodes=2, recipe=replace(RECIPE, steps=1000))
    stage.run_until("orchestrator tells: step_done step=1")
    assert "stop it first" in delete(stage).reason
    assert info(stage, stage.orchestrator).state == "running"


@pytest.mark.parametrize("record_gone", [False, True])
def test_an_interrupted_deletion_is_continued(record_gone: bool) -> None:
    stage = finished()
    session = session_of(stage)
    before = dict(stage.world.store.objects)
    delete(stage)
    # As if the orchestrator had been killed after the log entry, or after the record was removed as well.
    lost = {key: value for key, value in before.items() if key.startswith(f"sessions/{session}/")}
    if record_gone:
        del lost[record_key(session)]
    stage.world.store.objects |= lost
    stage.kill(stage.orchestrator)
    stage.start(stage.orchestrator)
    stage.run_for(10.0)
    assert only_the_log_is_left(stage)
    (listed,) = ask(stage, stage.orchestrator, m.SessionQuery())
    assert listed.sessions == ()
