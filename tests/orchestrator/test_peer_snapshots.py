"""Fast regain: what PNodes keep between commits, and what a loss then costs."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

import pytest

from dcnr.base.limits import Limits
from dcnr.devtools.sim.process import Process
from dcnr.ids import SessionId, Sha256
from dcnr.model.recipe.recipe import Recipe
from dcnr.orchestrator.orchestrator import OrchestratorMachine
from dcnr.orchestrator.owner import Owner
from dcnr.orchestrator.steps.commits import RestorePoint
from dcnr.protocol.session.checkpoint import CheckpointManifest
from dcnr.protocol.session.log import Entry, manifest_key
from tests.scenarios.stage import Stage

OFTEN = Limits(peer_snapshot_least_s=0.02, peer_snapshot_cost_factor=0.0, peer_snapshot_retry_s=1.0)
"""A mark every step or two."""
ENDLESS = 1000


def a_stage(
    steps: int = 30,
    *,
    pnodes: int = 3,
    orchestrators: int = 1,
    checkpoint_every: int = 0,
    limits: Limits = OFTEN,
    seed: int = 1,
    client_at_s: float = 0.1,
) -> Stage:
    """Every step takes at least a twentieth of a second."""
    recipe = Recipe(steps=steps, batch_size=1, microbatches=1, checkpoint_every=checkpoint_every)
    return Stage(
        pnodes=pnodes,
        recipe=recipe,
        orchestrators=orchestrators,
        limits=limits,
        compute_s=0.01,
        seed=seed,
        client_at_s=client_at_s,
    )


def session_of(stage: Stage) -> SessionId:
    session = stage.checkers.session
    assert session is not None
    return session


def owner_at(stage: Stage, process: Process | None = None) -> Owner:
    machine = (process or stage.orchestrator).machine
    assert isinstance(machine, OrchestratorMachine)
    return machine._sessions.owners[session_of(stage)]


def newest(stage: Stage, process: Process | None = None) -> RestorePoint:
    mark = owner_at(stage, process).peer_snapshots.newest
    assert mark is not None
    return mark


def marked(stage: Stage, step: int, process: Process | None = None) -> RestorePoint:
    """Until the state after ``step``, or a later one, is whole on PNodes."""

    def whole() -> bool:
        if stage.checkers.session is None:
            return False
        mark = owner_at(stage, process).peer_snapshots.newest
        return mark is not None and mark.step >= step

    stage.run_till(whole, f"a mark of step {step}")
    return newest(stage, process)


def entries(stage: Stage) -> list[Entry]:
    return stage.checkers.log


def kinds(stage: Stage) -> list[str]:
    return [entry.kind.value for entry in entries(stage)]


def bases(stage: Stage, kind: str = "Rollback") -> list[int]:
    """Steps from which the session was placed anew."""
    return [int(e.body["folded"]["base"][0]) for e in entries(stage) if e.kind.value == kind]


def manifest(stage: Stage, entry: Entry) -> CheckpointManifest:
    sha256 = Sha256(entry.body["folded"]["base"][1])
    return CheckpointManifest.from_bytes(stage.world.store.objects[manifest_key(session_of(stage), sha256)], sha256)


def told(stage: Stage, kind: str) -> list[str]:
    return [line for line in stage.lines if f"tells: {kind}" in line]


def steps_told(stage: Stage) -> list[int]:
    return [int(line.rpartition("step=")[2].split()[0]) for line in told(stage, "step_done")]


def finished_well(stage: Stage) -> None:
    """The simulator's checkers compare every loss and state with the oracle's on the way."""
    stage.run_to_end()
    assert stage.client.ended == "finished"
    assert steps_told(stage) == list(range(1, stage.checkers.oracle.recipe.steps + 1))


# --- losses -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("lost", [0, 1, 2])
def test_a_loss_goes_back_to_the_mark_and_not_to_the_commit(lost: int) -> None:
    """Each of them is a host and the guard of another one."""
    stage = a_stage(checkpoint_every=10)
    stage.run_until("log 3: Commit")
    mark = marked(stage, 12)
    stage.kill(stage.pnodes[lost])
    finished_well(stage)
    (base,) = bases(stage)
    assert base >= mark.step
    rollback = next(e for e in entries(stage) if e.kind.value == "Rollback")
    found = manifest(stage, rollback)
    assert [step for step, _ in found.losses] == list(range(11, base + 1))
    assert stage.checkers.marks_used == 1


def test_the_manifest_of_a_mark_does_not_follow_a_commit_that_is_being_invalidated() -> None:
    stage = a_stage(checkpoint_every=10)
    stage.run_until("log 3: Commit")
    marked(stage, 12)
    owner, written = owner_at(stage), len(owner_at(stage).commits.manifests)
    stage.slow_store(0.1)
    stage.kill(stage.pnodes[0])
    stage.run_till(lambda: len(owner.commits.manifests) > written, "the manifest of the mark is being written")
    stage.run_for(0.05)
    owner.effects.flows.start(owner.commits._invalidate(10, "it is damaged"))
    stage.run_till(lambda: bool(bases(stage)), "a rollback")
    assert kinds(stage)[-2:] == ["Invalidate", "Rollback"]
    assert manifest(stage, entries(stage)[-1]).previous is None


def test_a_commit_completes_at_the_step_of_a_peer_snapshot_whose_keepers_are_lost() -> None:
    """The owner still knows the snapshot while the steps are computed again, and must not take the commit's states for its."""
    stage = a_stage(12)
    mark = marked(stage, 5)
    owner = owner_at(stage)
    for process in stage.pnodes:
        stage.kill(process)
    known_at_the_commit = []

    def early(step: int) -> bool:
        if step == mark.step:
            known_at_the_commit.append(newest(stage).step)
        return step == mark.step

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner.checkpoints, "_early", early)
        patch.setattr(owner.peer_snapshots, "_take", lambda step: False)
        for process in stage.pnodes:
            stage.start(process)
        stage.run_till(lambda: owner.state.newest().step == mark.step, "the commit")
    assert set(known_at_the_commit) == {mark.step}
    finished_well(stage)


def test_without_a_loss_the_store_hears_nothing_of_marks() -> None:
    stage = a_stage(checkpoint_every=10)
    marked(stage, 25)
    finished_well(stage)
    assert kinds(stage).count("Commit") == 3
    assert not bases(stage)
    manifests = [key for key in stage.world.store.objects if "/manifests/" in key]
    assert len(manifests) == kinds(stage).count("Commit")


def test_a_second_loss_during_recovery_begins_from_the_same_mark() -> None:
    """Of four, two that keep no state together."""
    stage = a_stage(pnodes=4)
    mark = marked(stage, 5)
    stage.kill(stage.pnodes[0])
    stage.run_till(lambda: bool(bases(stage)), "a rollback")
    stage.kill(stage.pnodes[2])
    finished_well(stage)
    first, second = bases(stage)
    assert first == second >= mark.step


def test_where_both_keepers_of_a_state_are_dead_the_commit_is_the_base() -> None:
    stage = a_stage(checkpoint_every=4)
    stage.run_until("log 3: Commit")
    marked(stage, 6)
    stage.kill(stage.pnodes[0])
    stage.kill(stage.pnodes[1])
    finished_well(stage)
    assert all(base % 4 == 0 for base in bases(stage))
    assert not stage.checkers.marks_used


@pytest.mark.parametrize(("leaves_after", "store_s"), [(5, 0.002), (9, 0.2)], ids=["an older mark", "a newer mark"])
def test_a_move_begins_from_the_newest_state_though_a_commit_came_while_it_was_written_down(
    leaves_after: int, store_s: float
) -> None:
    """The store confirms the manifest of the mark after the commit, to which that does not refer."""
    stage = a_stage(checkpoint_every=10)
    create, after = stage.world.store.create, stage.world.after

    def confirmed_late(owner: Process, key: str, data: bytes, answer: Any) -> None:
        of_mark = "/manifests/" in key and json.loads(data)["step"] % 10 != 0

        def confirm(outcome: Any) -> None:
            if of_mark and "orchestrator tells: checkpoint_committed step=10 index=3" not in stage.lines:
                after(10_000, lambda: confirm(outcome))
            else:
                answer(outcome)

        create(owner, key, data, confirm)

    stage.world.store.create = confirmed_late  # type: ignore[method-assign]
    stage.run_until(f"orchestrator tells: step_done step={leaves_after}")
    stage.slow_store(store_s)
    stage.leave(stage.pnodes[0])
    stage.run_till(lambda: "Move" in kinds(stage), "a move")
    move, (base,) = entries(stage)[-1], bases(stage, "Move")
    assert base == steps_told(stage)[-1], "no step is withdrawn"
    chosen = manifest(stage, move)
    assert chosen.previous == stage.checkers.state.commits[0].manifest
    assert [step for step, _ in chosen.losses] == list(range(11, base + 1))
    stage.slow_store(0.002)
    finished_well(stage)
    assert "Rollback" not in kinds(stage)


def test_a_mark_that_is_older_than_a_commit_is_no_base_though_the_commit_is_damaged() -> None:
    """Its keepers have deleted it when they heard of the commit."""
    stage = a_stage(checkpoint_every=10, limits=Limits(peer_snapshot_least_s=1e6))
    stage.run_till(lambda: stage.checkers.session is not None, "a session")
    stage.run_until("orchestrator tells: step_done step=2")
    owner = owner_at(stage)
    owner.peer_snapshots.wanted = True  # One mark, and none after it.
    mark = marked(stage, 3)
    owner.peer_snapshots.release()
    owner.advance()
    stage.run_until("orchestrator tells: checkpoint_committed step=10 index=3")
    assert mark.step < 10
    owner.log.state = replace(owner.state, commits=())
    assert owner.peer_snapshots.base() is None


def test_a_guard_that_is_no_host_dies_and_nothing_goes_back() -> None:
    stage = a_stage(pnodes=3)
    spare = stage.pnodes[2]
    stage.run_until(f"{spare.name} starts as boot 1")
    stage.kill(spare)
    stage.run_until("log 2: Place")
    stage.start(spare)
    stage.run_till(lambda: bool(spare.guarded), "the spare keeps a state")
    stage.kill(spare)
    stage.run_until("orchestrator tells: pnode_gone")
    before = owner_at(stage).peer_snapshots.newest
    marked(stage, 1 if before is None else before.step + 1)
    finished_well(stage)
    assert not bases(stage)


@pytest.mark.trial
def test_a_guard_that_dies_while_a_state_is_to_be_had_from_it_costs_another_rollback() -> None:
    """The second one begins from the commit: nobody keeps the mark's state any more."""
    stage = a_stage(pnodes=4)
    mark = marked(stage, 5)
    dead = stage.pnodes[0]
    state = next(v for v, keepers in mark.keepers.items() if keepers[0].peer == dead.peer)
    guard = next(p for p in stage.pnodes if p.peer == mark.keepers[state][1].peer)
    stage.kill(dead)
    stage.run_till(lambda: bool(bases(stage)), "a rollback")
    stage.kill(guard)
    finished_well(stage)
    first, second = bases(stage)
    assert first >= mark.step
    assert second == 0


# --- taking one ---------------------------------------------------------------------------------------------


def test_a_mark_that_fails_is_forgotten_and_training_goes_on() -> None:
    stage = a_stage(ENDLESS)
    marked(stage, 3)
    stage.pnodes[1].full = True  # It guards pnode-1's, and keeps its own.
    stage.run_till(lambda: bool(told(stage, "mark_failed")), "a mark fails")
    failed_at = newest(stage).step
    done = len(steps_told(stage))
    stage.run_for(0.9)
    assert len(steps_told(stage)) > done + 5
    assert len(told(stage, "mark_failed")) == 1  # It is tried again after a while.
    assert newest(stage).step == failed_at
    stage.pnodes[1].full = False
    marked(stage, failed_at + 1)
    assert "Rollback" not in kinds(stage)


@pytest.mark.trial
def test_after_a_mark_that_was_too_slow_the_links_are_left_alone() -> None:
    """For twenty times as long as it took: a line that is too slow must not be busy with marks all the time."""
    limits = Limits(
        peer_snapshot_least_s=0.02,
        peer_snapshot_patience_s=0.4,
        peer_snapshot_retry_s=0.1,
        replica_holder_distrust_s=0.2,
    )
    stage = a_stage(ENDLESS, limits=limits)
    marked(stage, 3)
    stage.world._keep_us = (2_000_000, 2_000_000)
    stage.run_till(lambda: bool(told(stage, "mark_failed")), "a mark fails")
    stage.world._keep_us = (500, 30_000)
    asked = sum(": SnapshotAt " in line for line in stage.lines)
    stage.run_for(7.0)
    assert sum(": SnapshotAt " in line for line in stage.lines) == asked
    stage.run_for(3.0)
    assert sum(": SnapshotAt " in line for line in stage.lines) > asked


def test_the_deadline_of_a_peer_snapshot_begins_after_its_step() -> None:
    stage = a_stage(ENDLESS, limits=Limits(peer_snapshot_least_s=0.02, peer_snapshot_patience_s=0.4))
    step = marked(stage, 3).step
    stage.world._compute_us = (300_000, 300_000)
    marked(stage, step + 3)
    assert not told(stage, "mark_failed")


def test_a_mark_may_take_the_time_of_its_bytes() -> None:
    """All states go to one guard or another, at the lowest speed of an upload."""
    limits = Limits(
        peer_snapshot_least_s=0.02,
        peer_snapshot_patience_s=0.4,
        peer_snapshot_retry_s=0.1,
        replica_holder_distrust_s=0.2,
    )
    stage = a_stage(ENDLESS, limits=replace(limits, upload_least_bytes_per_s=1.0))
    step = marked(stage, 3).step
    stage.world._keep_us = (2_000_000, 2_000_000)
    marked(stage, step + 2)
    assert not told(stage, "mark_failed")


def test_no_mark_is_taken_of_a_step_that_is_to_be_stored() -> None:
    stage = a_stage(checkpoint_every=3)
    finished_well(stage)
    asked = {int(line.split("step=")[1].split()[0]) for line in stage.lines if ": Marked " in line}
    assert asked
    assert not {step for step in asked if step % 3 == 0}


def test_no_mark_where_nobody_else_is_there() -> None:
    stage = a_stage(pnodes=1)
    finished_well(stage)
    assert not any(": Guard" in line or ": Marked" in line for line in stage.lines)


def test_memory_and_disks_hold_the_newest_mark_and_commit_alone() -> None:
    stage = a_stage(ENDLESS, checkpoint_every=10)
    for step in (12, 17, 23):
        mark = marked(stage, step)
        stage.run_for(0.01)
        for process in stage.pnodes:
            kept = {sha for _, sha in process.guarded}
            known = {s.sha256 for s in mark.states.values()}
            assert len(kept - known) <= 2  # And of the one that is being taken.
            assert len(process.snapshots) <= 6


def test_when_the_session_is_finished_nobody_keeps_anything() -> None:
    stage = a_stage(12)
    marked(stage, 3)
    assert any(p.guarded for p in stage.pnodes)
    finished_well(stage)
    stage.run_for(5.0)
    assert not any(p.guarded or p.snapshots or p.access.sessions for p in stage.pnodes)


# --- succession ---------------------------------------------------------------------------------------------


def restarted(stage: Stage) -> None:
    stage.kill(stage.orchestrator)
    stage.start(stage.orchestrator)
    stage.run_till(lambda: bool(told(stage, "adopted")), "adoption")


def test_after_a_restart_of_the_orchestrator_marks_begin_anew() -> None:
    stage = a_stage(ENDLESS)
    old = marked(stage, 4)
    restarted(stage)
    assert owner_at(stage).peer_snapshots.newest is None
    mark = marked(stage, old.step + 1)
    stage.kill(stage.pnodes[1])
    stage.run_till(lambda: bool(bases(stage)), "a rollback")
    assert bases(stage)[0] >= mark.step


def test_a_session_whose_base_is_a_mark_is_adopted_and_finds_its_losses() -> None:
    stage = a_stage()
    mark = marked(stage, 5)
    stage.kill(stage.pnodes[1])
    stage.run_till(lambda: bool(bases(stage)), "a rollback")
    base = bases(stage)[0]
    assert base >= mark.step
    stage.run_until(f"orchestrator tells: step_done step={base + 3}")
    restarted(stage)
    assert [event.step for event in owner_at(stage).history.steps][:base] == list(range(1, base + 1))
    stage.run_to_end()
    assert stage.client.ended == "finished"
    assert stage.client.seen == 30
    assert kinds(stage).count("Rollback") == 1


def test_a_session_whose_base_is_a_mark_loses_a_host_with_its_orchestrator() -> None:
    """Who keeps what of the base nobody knows any more: the commit it is."""
    stage = a_stage(checkpoint_every=4)
    stage.run_until("log 3: Commit")
    mark = marked(stage, 5)
    stage.kill(stage.pnodes[1])
    stage.run_till(lambda: bool(bases(stage)), "a rollback")
    base = bases(stage)[0]
    stage.run_until(f"orchestrator tells: step_done step={max(base, mark.step) + 1}")
    stage.kill(stage.orchestrator)
    stage.kill(stage.pnodes[2])
    stage.start(stage.orchestrator)
    stage.run_to_end()
    assert stage.client.ended == "finished"
    assert stage.client.seen == 30
    assert bases(stage)[-1] % 4 == 0
