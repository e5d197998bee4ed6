"""Idle trusted PNodes audit the training that the draw has not selected."""

from __future__ import annotations

from dataclasses import replace

import pytest

from dcnr.community.membership.roster import Node
from dcnr.community.trust.ledger import Ledger
from dcnr.devtools.sim.network import Network
from dcnr.model.templates import mlp
from dcnr.orchestrator.audit.auditors import Auditors
from dcnr.orchestrator.audit.data_parallel.step_audit import StepAudit
from dcnr.orchestrator.audit.pipeline.idle_audits import IdleAudits
from dcnr.protocol import messages as m
from tests.devtools.sim import occasions
from tests.devtools.sim.test_unreachable import works
from tests.devtools.sim.test_untrusted import community, events, finished, results

__all__ = ["events", "works"]

pytestmark = pytest.mark.trial


STEPS = 6


@pytest.fixture(autouse=True)
def never_drawn(monkeypatch):
    monkeypatch.setattr(Ledger, "rate", lambda ledger, peer, trusted: 0.0)


@pytest.fixture
def no_suspicion(monkeypatch):
    monkeypatch.setattr(Auditors, "suspect", lambda auditors, *peers: peers and pytest.fail("a PNode is suspected"))


def pipeline(*liars, idle=1, **limits):
    """Two untrusted hosts, and ``idle`` trusted PNodes."""

    def change(plan):
        recipe = replace(plan.recipe, steps=STEPS, batch_size=4, microbatches=2, checkpoint_every=2, delay=0)
        return occasions.calm(
            plan,
            pnodes=2 + idle,
            definition=mlp(4, [4, 4], 4).definition(),
            context=0,
            recipe=replace(recipe, eval_every=0, eval_top_k=0, columns=()),
            limits=replace(plan.limits, rebalance_every_s=occasions.NEVER_S, **limits),
            community=True,
            trusted=idle,
            auditors_only=True,
            scatter=True,
            liars=tuple(enumerate(liars)),
        )

    return change


def data_parallel(*liars, delay=0, **limits):
    def change(plan):
        plan = community(*liars, trusted=1, steps=3, delay=delay)(plan)
        return replace(plan, pnodes=3, speeds=(1.0,) * 3, limits=replace(plan.limits, **limits))

    return change


def audited_steps(events):
    audits = (data for kind, data in events if kind == "audited")
    return sorted(step for data in audits for step in range(data["first"], data["last"] + 1))


def stall_idle_audits(monkeypatch):
    """Returns the list of the idle audits of pipelines that have begun, whose auditors never report progress."""
    send, begun = Network.send, []

    def stalling(network, process, peer, message):
        if isinstance(message, m.Tickets) and message.preemptible:
            begun.append(message.session)
        if not (isinstance(message, m.Done | m.Receipt) and message.session in begun):
            send(network, process, peer, message)

    monkeypatch.setattr(Network, "send", stalling)
    return begun


@pytest.mark.parametrize("saturated", [False, True])
def test_a_low_throughput_prevents_idle_audits_only_if_it_has_saturated_the_uplink(monkeypatch, events, saturated):
    offer = IdleAudits.offer

    def offer_after_measurement(audits, audit):
        link = m.LineSpeed(peer="", round_trip_s=0.001, bytes_per_s=10.0, saturated=saturated)
        nodes, host = audits._effects.nodes, audit.host.peer
        nodes.measured(host, [replace(link, peer=other) for other in nodes if other != host])
        offer(audits, audit)

    monkeypatch.setattr(IdleAudits, "offer", offer_after_measurement)
    finished(pipeline())
    assert (STEPS in audited_steps(events)) != saturated


def test_every_interval_of_a_pipeline_is_audited(events):
    finished(pipeline())
    assert (results(events).keys(), audited_steps(events)) == ({"passed"}, sorted(2 * [*range(1, STEPS + 1)]))


@pytest.mark.parametrize("liars", [(), ("scaled",)])
def test_an_auditor_that_lags_recomputes_adjacent_intervals_at_once(monkeypatch, events, liars):
    is_free = Auditors.is_free

    def is_late(auditors, peer):
        return dict(events).get("checkpoint_committed", {}).get("step") == STEPS and is_free(auditors, peer)

    monkeypatch.setattr(Auditors, "is_free", is_late)
    assert len(finished(pipeline(*liars))["quarantined"]) == len(liars)
    assert any(data["last"] - data["first"] > 2 for kind, data in events if kind == "audited")


def test_a_lying_stage_is_convicted_and_undone():
    stats = finished(pipeline("scaled"))
    assert stats["wrong"]
    assert len(stats["quarantined"]) == 1


@pytest.mark.usefixtures("no_suspicion")
@pytest.mark.parametrize("limits", [{"audit_silence_s": 1e6, "idle_audit_wait_s": 2.0}, {"audit_silence_s": 1.0}])
def test_a_pipeline_ends_without_its_stalled_idle_audits_and_blames_nobody(monkeypatch, events, works, limits):
    begun = stall_idle_audits(monkeypatch)
    stats = finished(pipeline(idle=2, **limits))
    assert begun
    assert (results(events), stats["corrections"]) == ({}, 0)
    assert all(work.flops and not work.obstacle for work in works)


def test_a_drawn_audit_preempts_an_idle_one(monkeypatch, events):
    begun = stall_idle_audits(monkeypatch)
    monkeypatch.setattr(Ledger, "rate", lambda ledger, peer, trusted: float(bool(begun)))
    finished(pipeline(audit_silence_s=1e6, idle_audit_wait_s=2.0))
    hosts = {data["peer"] for kind, data in events if kind == "audited"}
    assert results(events).keys() == {"passed"}
    assert all(hosts.isdisjoint(data["auditors"]) for kind, data in events if kind == "audited")


@pytest.mark.usefixtures("no_suspicion")
def test_an_idle_audit_of_a_stage_yields_to_a_request(monkeypatch):
    begun, is_idle = stall_idle_audits(monkeypatch), Node.is_idle
    serving = (m.ServingState(serving="model", state="ready", open=1),)
    monkeypatch.setattr(
        Node, "is_idle", lambda node, but: is_idle(replace(node, servings=serving if begun else ()), but)
    )
    finished(pipeline(audit_silence_s=1e6, idle_audit_wait_s=1e6))
    assert len(begun) == 1


@pytest.mark.parametrize("delay", [0, 1])
def test_no_wrong_sum_is_applied(events, delay):
    stats = finished(data_parallel("scaled", delay=delay))
    assert (stats["wrong"], stats["rollbacks"], len(stats["quarantined"])) == (0, 0, 1)
    assert set(audited_steps(events)) == {1, 2, 3}


@pytest.mark.usefixtures("busy_auditors")
def test_busy_pnodes_audit_only_the_drawn_sums(events):
    finished(data_parallel())
    assert set(audited_steps(events)) == {3}


@pytest.mark.usefixtures("no_suspicion")
@pytest.mark.parametrize(("budget_s", "patience_s", "tried"), [(15.0, 1e6, [1]), (1e6, 2.0, [1, 2])])
def test_steps_wait_for_idle_audits_only_within_their_budget_and_blame_nobody(
    monkeypatch, events, budget_s, patience_s, tried
):
    """A long session saves up a large budget, which a hanging auditor must not use up in one step."""
    computed, stalled = StepAudit.computed, []

    def stalling(audit, signed):
        if signed.receipt.step < 3:
            stalled.append(signed.receipt.step)
        else:
            computed(audit, signed)

    monkeypatch.setattr(StepAudit, "computed", stalling)
    finished(data_parallel(idle_audit_wait_s=budget_s, summing_patience_s=patience_s, idle_audit_wait_share=0.0))
    assert (stalled, set(audited_steps(events))) == (tried, {3})
    assert "contributor_left_out" not in dict(events)
