"""Auditors that cannot connect to the audited PNode: nobody counts as withholding data, and two such auditors cause a rollback."""

from __future__ import annotations

from dataclasses import replace

import pytest

from dcnr.community.trust.verdict import UNREACHABLE, WITHHELD
from dcnr.devtools.sim import run_seed
from dcnr.devtools.sim.store import DataService, TransientFailure
from dcnr.orchestrator.audit.auditors import Auditors
from dcnr.orchestrator.audit.data_parallel.contributor_trust import ContributorTrust
from dcnr.protocol.machine import FetchRetained, Obtain
from tests.devtools.sim.test_auditors import calm
from tests.devtools.sim.test_mixed import ARM, X86, machines
from tests.devtools.sim.test_untrusted import events, finished

__all__ = ["events"]

pytestmark = pytest.mark.trial


@pytest.fixture
def works(monkeypatch):
    """The items that the orchestrator gives to the ledger."""
    found, settle = [], Auditors.settle

    def settled(auditors, given):
        given = list(given)
        found.extend(given)
        settle(auditors, given)

    monkeypatch.setattr(Auditors, "settle", settled)
    return found


def cut(monkeypatch, is_cut):
    """Lets the transfers fail to connect for which ``is_cut(process, target, effect)``. Returns the list of their targets."""
    call, targets = DataService._call, []

    async def refused(service):
        return TransientFailure("Connection refused")

    def failing(data, process, effect, serve, end, once):
        target = data._world.by_peer.get(effect.peer)
        if target not in (None, process) and is_cut(process, target, effect):
            targets.append(target.peer)
            serve, once = refused, True
        call(data, process, effect, serve, end, once)

    monkeypatch.setattr(DataService, "_call", failing)
    return targets


def pipeline(pnodes, **changes):
    def change(plan):
        recipe = replace(plan.recipe, steps=10, batch_size=4, microbatches=2, checkpoint_every=2)
        return replace(calm(plan, pnodes), recipe=recipe, second=None, **changes)

    return change


def test_a_single_auditor_that_cannot_connect_costs_no_pnode_its_credit_or_its_record(monkeypatch, works, events):
    targets = cut(monkeypatch, lambda process, target, effect: isinstance(effect, FetchRetained))
    stats = finished(pipeline(2, auditors_only=False))
    assert targets
    assert {work.obstacle for work in works} - {""} == {UNREACHABLE}
    assert all(work.flops and work.result != WITHHELD for work in works)
    assert (stats["quarantined"], stats["unchecked"]) == ({}, [()])
    assert stats["corrections"], "the steps of the untrusted host are computed again"
    assert {data["reason"] for kind, data in events if kind == "audit_undecided"} == {"they could not connect to it"}


def test_the_steps_of_a_liar_that_refuses_connections_are_computed_again(monkeypatch, works, events):
    targets = cut(monkeypatch, lambda process, target, effect: isinstance(effect, FetchRetained) and target.misbehave)
    outcome = run_seed(4, change=pipeline(6, liars=((0, "scaled"),), trusted=4))
    assert (outcome.violation, outcome.stats["wrong_at_end"]) == ("", 0)
    unchecked = {(work.peer, work.result, work.flops) for work in works if work.obstacle == UNREACHABLE}
    assert unchecked == {(targets[0], "unaudited", 0)}
    assert any("could not connect" in data["reason"] for kind, data in events if kind == "corrected")


def test_a_sum_that_auditors_cannot_download_is_no_strike_against_its_contributor(monkeypatch, works, events):
    """In a mixed session, auditors of another numeric class download the sum."""
    strikes = []
    monkeypatch.setattr(ContributorTrust, "doubt", lambda trust, peer, **named: strikes.append(peer))
    targets = cut(monkeypatch, lambda process, target, effect: isinstance(effect, Obtain) and target.name == "pnode-1")
    stats = finished(machines([ARM, X86, X86, X86, X86]))
    assert targets
    assert (strikes, stats["quarantined"]) == ([], {})
    assert all(work.result != WITHHELD for work in works)
