"""An orchestrator tells a volunteer why the sessions do not use a PNode or its group."""

from __future__ import annotations

from dataclasses import replace

import pytest

from dcnr.base.limits import WINDOWS_FACT
from dcnr.model.analysis import analyse
from dcnr.model.int8_base import INT8_CLASS
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.templates import mlp
from dcnr.orchestrator.placement.problem import Candidate, training_problem
from dcnr.orchestrator.placement.search import solve
from dcnr.orchestrator.pnodes import PNodes
from dcnr.protocol import messages as m
from dcnr.protocol.messages.registration import NO_TORCH
from tests.scenarios.stage import Stage

RECIPE = Recipe(steps=10_000, batch_size=2, microbatches=1, gradient_bits=8)


@pytest.mark.parametrize(
    ("changes", "full", "reason"),
    [
        ({}, False, "the session is a pipeline that has enough machines"),
        ({}, True, "the disk of its home folder is full"),
        ({"numeric_class": "d" * 64}, False, "it has another numeric class"),
        ({"numeric_class": "d" * 64, "class_facts": (WINDOWS_FACT,)}, False, "on Windows, and only it runs there"),
        ({"numeric_class": INT8_CLASS}, False, NO_TORCH),
        ({"memory_bytes": 1}, False, "it has less memory than the"),
    ],
)
def test_a_pnode_that_is_not_used_is_told_why(changes: dict, full: bool, reason: str) -> None:
    stage = Stage(pnodes=1, recipe=RECIPE, compute_s=0.05)
    stage.run_until("orchestrator tells: step_done step=1")
    late = stage._process("pnode-2", "127.0.0.2:50051", 2, stage._pnode)
    late.capabilities, late.full = replace(late.capabilities, **changes), full
    stage.start(late)
    stage.run_for(1.0)
    (status,), (nodes,) = stage.ask(m.GetStatus(peer=late.peer), for_s=0.1), stage.ask(m.ListNodes(), for_s=0.1)
    host, idle = (node.idle for node in nodes.nodes)
    assert (host, reason in idle) == ("", True)
    assert status.idle_code == ("no_torch" if reason == NO_TORCH else "")
    assert full or status.idle == idle, "of its disk, a PNode knows better itself"


@pytest.mark.parametrize(
    ("bits", "certified", "reason"), [(8, 0, "the leader is untrusted"), (0, 1, "it has no --gradient-bits")]
)
def test_a_leader_is_told_why_its_members_are_idle(bits: int, certified: int, reason: str) -> None:
    stage = Stage(pnodes=1, recipe=replace(RECIPE, gradient_bits=bits), compute_s=0.05, certified=certified)
    stage.run_until("orchestrator tells: step_done step=1" if certified else "orchestrator tells: waiting")
    (status,) = stage.ask(m.GetStatus(peer=stage.pnodes[0].peer), for_s=0.1)
    assert reason in status.group_idle


@pytest.mark.parametrize("memory_bytes", [1, 1 << 30])
def test_a_session_says_that_only_an_untrusted_group_has_room(memory_bytes: int) -> None:
    leader = Candidate(
        peer="p",
        numeric_class="c",
        contributing_class="c",
        gflops=1.0,
        memory_bytes=memory_bytes,
        member_bytes=(1 << 30,),
        trusted=False,
    )
    found = solve(training_problem(analyse(mlp(4, [4], 4).definition()), RECIPE, [leader], window_extra=1))
    assert "only untrusted PNodes or groups have room" in (found if memory_bytes == 1 else found.reasons["p"])


def test_a_session_whose_only_pnode_hangs_says_so(monkeypatch) -> None:
    stage = Stage(pnodes=1, recipe=Recipe(steps=1000, batch_size=1, microbatches=1), compute_s=0.05)
    stage.run_until("orchestrator tells: step_done step=1")
    stage.world.checker.causes += 1  # The hang is a fault that may cost a rollback.
    reason = "one of its computations has not ended after 99.0 s"
    monkeypatch.setattr(PNodes, "_hang_reason", lambda self, heartbeat: reason)
    stage.run_for(5.0)
    (info,) = stage.ask(m.SessionQuery(session=stage.session))[0].sessions
    assert (info.state, reason in info.reason) == ("waiting", True)
    assert "no PNode is connected" not in info.reason


def test_a_pnode_whose_results_differ_is_told_so() -> None:
    stage = Stage(pnodes=1, recipe=RECIPE, compute_s=0.05)
    stage.run_until("orchestrator tells: step_done step=1")
    (nodes,) = stage.ask(m.ListNodes(), for_s=0.1)
    peer = nodes.nodes[0].descriptor.peer
    stage.orchestrator.machine._effects.nodes.distrust(peer, stage.limits.quarantine_first_s)
    (status,) = stage.ask(m.GetStatus(peer=peer), for_s=0.1)
    assert "its results differ from those of others" in status.idle
