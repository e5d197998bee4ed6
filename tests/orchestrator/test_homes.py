"""The home of a PNode becomes empty, whatever it has missed."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from dcnr.base.limits import LIMITS
from dcnr.devtools.sim.process import Process
from dcnr.ids import SessionId, Sha256
from dcnr.model.recipe.dataset import Shard, Split
from dcnr.model.recipe.recipe import Recipe
from dcnr.orchestrator.ownership import sessions
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Received
from tests.orchestrator.test_succession import machine
from tests.scenarios.stage import Stage

ROUND_S = LIMITS.home_report_s + LIMITS.home_scan_s + 2


def with_a_lost_host(steps: int, orchestrators: int = 1) -> tuple[Stage, Process]:
    recipe = Recipe(steps=steps, batch_size=1, microbatches=1, checkpoint_every=1)
    stage = Stage(pnodes=2, recipe=recipe, orchestrators=orchestrators, compute_s=0.05)
    lost = stage.pnodes[1]
    stage.run_till(lambda: bool(lost.snapshots), "it has a state")
    stage.kill(lost)
    stage.run_for(3.0)
    assert lost.snapshots
    return stage, lost


def restart(stage: Stage, process: Process) -> None:
    stage.kill(process)
    stage.start(process)


@pytest.mark.parametrize("end", ["finish", "stop", "delete", "suspend"])
def test_a_pnode_that_was_off_at_the_end_of_a_session_hears_of_it_from_a_later_orchestrator(end: str) -> None:
    stage, lost = with_a_lost_host(12 if end == "finish" else 1000)
    if end == "finish":
        stage.run_to_end()
    for action in {"finish": [], "delete": ["stop", "delete"]}.get(end, [end]):
        assert isinstance(stage.ask(m.ControlSession(session=stage.session, action=action), for_s=3.0)[0], m.Controlled)
    restart(stage, stage.orchestrator)
    stage.start(lost)
    stage.run_for(ROUND_S)
    left = [pnode.name for pnode in stage.pnodes if pnode.snapshots or pnode.guarded]
    assert left == (["pnode-1", "pnode-2"] if end == "suspend" else [])
    assert not any("session_unreadable" in line for line in stage.lines)


def test_a_pnode_that_connects_hears_of_few_deleted_sessions_and_still_removes_the_files_of_older_ones(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(sessions, "_DELETED_KEPT", 2)
    stage, lost = with_a_lost_host(1000)
    known = machine(stage.orchestrator)._sessions
    owner, later = known.owners[stage.session], [SessionId(digit * 32) for digit in "123"]
    for action in ("stop", "delete"):
        stage.ask(m.ControlSession(session=stage.session, action=action), for_s=3.0)
    for session in later:
        known._forget(session, owner.state)
    monkeypatch.setattr(stage.world.checker, "effect", lambda process, effect: None)  # It knows only one session.
    stage.sent.clear()
    stage.start(lost)
    stage.run_for(ROUND_S)
    assert [message.session for _, _, message in stage.sent if isinstance(message, m.Withdraw)] == later[1:]
    assert not lost.snapshots
    assert len(known.deleted) == 2


def test_files_of_running_and_of_foreign_sessions_stay() -> None:
    stage, lost = with_a_lost_host(100_000, orchestrators=2)
    foreign = SessionId("f" * 32)
    lost.snapshots[foreign, Sha256("1" * 64)] = b"of another store"
    before = set(lost.snapshots)
    stage.start(lost)
    stage.run_for(3.0)
    answers = [message for _, _, message in stage.sent if isinstance(message, m.Unneeded)]
    assert set(answers) == {m.Unneeded(ended=(), dormant=(foreign,), objects=())}
    assert before <= set(lost.snapshots)
    assert not any("session_unreadable" in line for line in stage.lines)


def test_cached_objects_are_needed_as_long_as_their_checkpoint_or_their_session(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    shard, other = Sha256("1" * 64), Sha256("2" * 64)

    async def remote(id: str) -> SimpleNamespace:
        split = Split(count=1, shards=((Shard(sha256=shard, count=1),),))
        return SimpleNamespace(origin="a web server", train=split, validation=split)

    def unneeded() -> set[Sha256]:
        stage.run_for(LIMITS.home_scan_s)
        stage.sent.clear()
        beat = m.Heartbeat(sequence=0, memory_free_bytes=1 << 30, progress=(), inventory=(inventory,))
        stage.orchestrator.machine._effects.nodes[pnode.peer].inventory_at = 0.0  # It has sent its own ones, too.
        stage.world.deliver(stage.orchestrator, Received(peer=pnode.peer, incarnation=pnode.incarnation, message=beat))
        stage.run_for(1.0)
        return {sha256 for _, _, sent in stage.sent if isinstance(sent, m.Unneeded) for sha256 in sent.objects}

    stage = Stage(pnodes=1, recipe=Recipe(steps=1000, batch_size=1, microbatches=1), compute_s=0.05)
    (pnode,) = stage.pnodes
    stage.run_until("orchestrator tells: step_done step=1")
    stage.ask(m.ControlSession(session=stage.session, action="suspend"), for_s=3.0)
    monkeypatch.setattr(stage.orchestrator.machine._effects, "dataset", remote)
    weights = {sha256 for _, sha256 in pnode.snapshots}
    inventory = m.Inventory(sessions=(), objects=(*weights, shard, other))
    assert weights
    assert unneeded() == {other}
    stage.ask(m.ControlSession(session=stage.session, action="stop"))
    assert unneeded() == {other, shard}
    stage.ask(m.ControlSession(session=stage.session, action="delete"))
    assert unneeded() == {other, shard, *weights}
