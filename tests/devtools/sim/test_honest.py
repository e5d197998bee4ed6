"""Communities of honest PNodes accuse nobody. A race is forced, because a seed would soon miss it."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

import pytest

from dcnr.devtools.bench.trust import honest_session
from dcnr.devtools.sim import run_seed
from dcnr.devtools.sim.network import Network
from dcnr.model.templates import mlp
from dcnr.orchestrator.audit.pipeline.intervals import Intervals
from dcnr.protocol.messages import Receipt
from tests.devtools.sim.occasions import SECOND_US, calm, fault

pytestmark = pytest.mark.trial


def test_the_sessions_of_the_benchmark_are_audited_and_accuse_nobody() -> None:
    for seed in range(10):
        recomputed, violation = honest_session(seed)
        assert violation == ""
        if recomputed:
            break
    assert recomputed, "no session was audited"


def test_receipts_that_arrive_after_a_move_count(monkeypatch, results) -> None:
    """The session moves as soon as a step is stored, while the receipts for it are held up."""
    send, late_receipt, counted = Network.send, Intervals.late_receipt, []

    def held_up(network, process, peer, message):
        act = partial(send, network, process, peer, message)
        network._world.after(3 * SECOND_US, act, process) if isinstance(message, Receipt) else act()

    def noted(*arguments):
        counted.append(late_receipt(*arguments))
        return counted[-1]

    def moving(plan):
        drain = fault("drain", "step", 2, duration_us=30 * SECOND_US)
        recipe = replace(plan.recipe, steps=6, checkpoint_every=0, eval_every=0, eval_top_k=0, columns=())
        model = {"definition": mlp(4, [4] * 3, 4).definition(), "context": 0, "recipe": recipe}
        return calm(plan, drain, pnodes=4, community=True, trusted=2, scatter=True, **model)

    monkeypatch.setattr(Network, "send", held_up)
    monkeypatch.setattr(Intervals, "late_receipt", noted)
    assert run_seed(0, change=moving).violation == ""
    assert any(counted), "no receipt came late"
    assert results.keys() == {"passed"}
