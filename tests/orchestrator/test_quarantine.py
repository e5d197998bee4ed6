"""What follows when a PNode of a community has computed a wrong result."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from dcnr.community.trust.ledger import SettledWork
from dcnr.devtools.sim.process import Process
from dcnr.ids import Instance, PeerId, SessionId
from dcnr.orchestrator.audit.wrong_result import WrongResult
from dcnr.orchestrator.placement.problem import Placement, Problem
from dcnr.orchestrator.steps.commits import RestorePoint
from dcnr.pnode.activity import sentence
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant
from tests.orchestrator.test_charter import Community
from tests.orchestrator.test_orchestrator import asked
from tests.orchestrator.test_peer_snapshots import owner_at
from tests.scenarios.stage import halves


def failed(peer: PeerId) -> SettledWork:
    return SettledWork(
        peer=peer, session=SessionId("x" * 32), instance=Instance(2), first=1, last=9, flops=9, result="failed"
    )


def accuse(stage: Community, *accused: Process) -> None:
    """Settle made-up failures. The simulator must not object that these PNodes compute correctly."""
    watch: Any = stage.world.checker
    watch._quarantined = lambda peer, reason: None
    machine: Any = stage.orchestrator.machine
    machine._community.ledger.settle([failed(process.peer) for process in accused])


def shown(stage: Community) -> Any:
    """The only session, as `dcnr session show` gets it."""
    (listed,) = asked(stage, m.SessionQuery(session=""))
    (session,) = listed.sessions  # type: ignore[attr-defined]
    return session


def test_a_quarantined_pnode_hands_over_its_work_and_its_owner_learns_why() -> None:
    stage = Community(steps=3000, compute_s=0.1)
    stage.run_until("orchestrator tells: step_done step=3")
    wrong, other = stage.pnodes
    accuse(stage, wrong)
    stage.run_till(lambda: any(": Move" in line for line in stage.lines))
    stage.run_for(1.0)
    (listed,) = asked(stage, m.ListNodes())
    nodes = {node.descriptor.peer: node for node in listed.nodes}
    assert len(nodes[other.peer].vnodes) > 0 == len(nodes[wrong.peer].vnodes)
    assert nodes[other.peer].quarantine == ""
    assert nodes[wrong.peer].quarantine.startswith("its results of steps 1 to 9 of session xxxxxxxxxxxx were wrong")
    assert 3500 < nodes[wrong.peer].quarantine_s < 3600
    said = sentence(wrong.machine.activity(), None, "")  # type: ignore[union-attr]
    assert said.startswith("the community gives this machine no work until ")
    assert ": its results of steps 1 to 9" in said
    assert 3500 < wrong.machine.activity().notice_until - wrong.machine._now < 3600  # type: ignore[union-attr]
    assert "`dcnr doctor --compute` tests the machine" in said
    assert sentence(other.machine.activity(), None, "").startswith("computing")  # type: ignore[union-attr]
    assert not any("no_place_to_move" in line or ": Rollback" in line for line in stage.lines)


@pytest.mark.trial
def test_a_quarantine_outlives_a_restart_and_ends_by_itself() -> None:
    stage = Community(steps=3000, compute_s=0.1)
    stage.limits = replace(stage.limits, quarantine_first_s=40.0)
    stage.run_until("orchestrator tells: step_done step=3")
    accuse(stage, *stage.pnodes)
    stage.run_for(10.0)
    stage.kill(stage.orchestrator)
    stage.start(stage.orchestrator)
    stage.run_for(10.0)
    (listed,) = asked(stage, m.ListNodes())
    assert all(0 < node.quarantine_s < 25 for node in listed.nodes)
    for process in stage.pnodes:
        stage.kill(process)
        stage.start(process)
    stage.run_for(5.0)
    session = shown(stage)
    assert session.state == "waiting"
    assert f"PNode {stage.pnodes[0].peer[:12]} is quarantined until 2001-09-09 01:47 UTC: its results" in session.reason
    assert "start another PNode, or wait until this is over" in session.reason
    assert all("gives this machine no work" in sentence(p.machine.activity(), None, "") for p in stage.pnodes)  # type: ignore[union-attr]
    stage.run_for(25.0)
    session = shown(stage)
    assert session.state == "running"
    assert not any("gives this machine no work" in sentence(p.machine.activity(), None, "") for p in stage.pnodes)  # type: ignore[union-attr]
    assert any("quarantine_ended" in line for line in stage.lines)


@pytest.mark.trial
@pytest.mark.parametrize("connected", [True, False])
def test_a_quarantine_ends_by_the_wall_clock(*, connected: bool) -> None:
    """The volunteer reads the same as the orchestrator decides, also if the PNode is away when the quarantine ends."""
    stage = Community(client_at_s=200.0)
    stage.limits = replace(stage.limits, quarantine_first_s=40.0)
    stage.run_for(5.0)
    pnode = stage.pnodes[0]

    def quarantined() -> tuple[bool, bool]:
        (listed,) = asked(stage, m.ListNodes())
        (node,) = (node for node in listed.nodes if node.descriptor.peer == pnode.peer)
        return bool(node.quarantine), pnode.machine.activity().quarantine is not None

    accuse(stage, pnode)
    stage.run_for(10.0)
    stage.clock_s -= 3600.0
    stage.run_for(60.0)
    assert quarantined() == (True, True)
    for orchestrator in () if connected else stage.orchestrators:
        stage.world.network.cut(pnode, orchestrator)
    stage.clock_s += 3600.0
    stage.run_for(20.0)
    for orchestrator in () if connected else stage.orchestrators:
        stage.world.network.heal(pnode, orchestrator)
    stage.run_for(10.0)
    assert quarantined() == (False, False)
    assert stage.lines.count("pnode-1 tells: quarantined") == 1


def both(problem: Problem) -> Placement | str:
    """The network is too large for one PNode."""
    return halves(problem) if len(problem.candidates) > 1 else "the model needs two PNodes"


@pytest.mark.parametrize("apart", [False, True])
def test_a_session_waits_for_a_pnode_whose_results_it_does_not_trust(*, apart: bool) -> None:
    """They were contradicted twice, or once, by the only other PNode. Nobody is quarantined."""
    stage = Community(steps=3000, compute_s=0.1)
    stage.limits = replace(stage.limits, pair_memory_s=20.0, quarantine_first_s=40.0)
    stage.world.planner = both
    stage.run_until("orchestrator tells: step_done step=3")
    owner, one, other = owner_at(stage), *(process.peer for process in stage.pnodes)
    if apart:
        owner.effects.nodes.parted[frozenset({one, other})] = Instant(owner.effects.now + 20.0)
    else:
        owner.excluded.add(one)
    base = RestorePoint(step=0, states={})
    owner.corrections.roll_back(
        WrongResult(instance=owner.state.instance, step=1, base=base, reason="they contradict each other")
    )
    stage.run_until("orchestrator tells: waiting")
    stage.run_for(15.0 if apart else 35.0)
    session = shown(stage)
    assert session.state == "waiting"
    assert session.reason.startswith(f"the model needs two PNodes; PNode {one[:12]} ")
    assert session.reason.endswith("; start another PNode, or wait until this is over")
    stage.run_for(10.0)
    assert shown(stage).state == "running"


def test_a_session_that_waits_for_the_end_of_a_quarantine_can_be_ended() -> None:
    stage = Community(steps=3000, compute_s=0.1)
    stage.run_until("orchestrator tells: step_done step=3")
    accuse(stage, *stage.pnodes)
    owner = owner_at(stage)
    owner.placing.roll_back()
    stage.run_until("orchestrator tells: waiting")
    asked(stage, m.ControlSession(session=owner.id, action="stop"))
    assert shown(stage).state == "stopped"


@pytest.mark.trial
def test_one_pnode_cannot_end_a_session_by_failing_before_and_after_a_restart_of_the_orchestrator() -> None:
    stage = Community(steps=3000, compute_s=0.1)
    stage.run_until("orchestrator tells: step_done step=3")
    hosts = []
    for _ in range(3):
        owner = owner_at(stage)
        vnode, spot = next(iter(owner.state.placement.items()))
        hosts.append(spot.peer)
        stage.world.checker.causes += 1
        owner.failures.task_failed(vnode, 2500, "no memory")
        stage.run_for(5.0)
        if len(hosts) == 1:
            stage.kill(stage.orchestrator)
            stage.start(stage.orchestrator)
            stage.run_for(10.0)
        assert shown(stage).state == ("failed" if len(hosts) == 3 else "running")
    assert hosts[0] == hosts[1] != hosts[2], "the same step fails on another PNode, too"
