"""Audits of a model that is split because PNodes have little memory."""

from __future__ import annotations

from dataclasses import replace
from importlib import import_module

import pytest

from dcnr.model.templates import mlp
from dcnr.trust.verdict import MEMORY
from tests.sim import occasions
from tests.sim.test_unreachable import works
from tests.sim.test_untrusted import events, finished, results

__all__ = ["events", "works"]

pytestmark = pytest.mark.trial


def split(monkeypatch, *, idle):
    """Two untrusted PNodes have just the memory for the model. ``idle`` more of the same size join after the placement."""
    run = import_module("dcnr.devtools.sim.run")  # The package has a function of the same name.
    memory = run.pnode_memory
    monkeypatch.setattr(run, "pnode_memory", lambda plan, *given: memory(replace(plan, pnodes=2), *given))

    def change(plan):
        recipe = replace(plan.recipe, steps=6, batch_size=48, microbatches=2, checkpoint_every=3, delay=0)
        return occasions.calm(
            plan,
            *(occasions.fault("join", "step", 1, first=2 + number) for number in range(idle)),
            pnodes=2 + idle,
            definition=mlp(4, [16] * 3, 4).definition(),
            context=0,
            recipe=replace(recipe, eval_every=0, eval_top_k=0, columns=()),
            limits=replace(plan.limits, rebalance_every_s=occasions.NEVER_S),
            community=True,
            trusted=0,
            scatter=False,
            memory_share=1.0,
        )

    return change


def test_an_idle_pnode_of_the_size_of_the_hosts_audits_them(monkeypatch, events):
    finished(split(monkeypatch, idle=1))
    assert [data["window"] for kind, data in events if kind == "placed"] == [1]
    assert results(events).keys() == {"passed"}


def test_without_room_for_an_audit_the_placement_warns_and_the_ledger_has_the_reason(monkeypatch, events, works):
    finished(split(monkeypatch, idle=0))
    warnings = {data["peer"]: data["reason"] for kind, data in events if kind == "no_auditor"}
    assert len(warnings) == 2
    assert all("which no other suitable PNode has free" in reason for reason in warnings.values())
    assert {(work.peer, work.obstacle) for work in works} == {(peer, MEMORY) for peer in warnings}


def test_a_placement_whose_hosts_can_audit_each_other_does_not_warn(events):
    finished(lambda plan: occasions.calm(plan, pnodes=2, community=True, trusted=0, scatter=True))
    assert "passed" in results(events)
    assert "no_auditor" not in dict(events)
