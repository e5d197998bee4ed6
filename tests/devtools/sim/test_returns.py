"""How often a PNode can make a session return to an older state before the session continues without it."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from functools import partial
from importlib import import_module
from typing import Any

import pytest

from dcnr.devtools.bench.trust import LIARS, calm
from dcnr.devtools.sim import run_seed
from dcnr.devtools.sim.network import Network
from dcnr.devtools.sim.process import Process
from dcnr.devtools.sim.scenario import Scenario, ScenarioFault
from dcnr.ids import AUDIT, PeerId, Sha256
from dcnr.orchestrator.audit.findings import DOUBTS_MOST
from dcnr.orchestrator.placement.problem import Placement, Problem
from dcnr.protocol import messages as m
from tests.scenarios.stage import halves

pytestmark = pytest.mark.trial


@pytest.mark.parametrize("kind", ["scaled", "corrupt", "withheld", "colluding"])
def test_a_liar_costs_a_session_no_more_returns_than_it_takes_to_exclude_it(kind: str) -> None:
    outcome = run_seed(2, change=partial(calm, kind=kind, trusted=False))
    assert (outcome.violation, outcome.stats["wrong_at_end"]) == ("", 0)
    assert 1 <= outcome.stats["corrections"] <= len(LIARS.get(kind, (0,))) * (DOUBTS_MOST + 1)


def test_states_stay_until_the_steps_after_them_were_audited() -> None:
    """The liar keeps the states of the others, so auditors get its own states from itself."""
    outcome = run_seed(10, change=partial(calm, kind="frozen", trusted=False))
    assert (outcome.violation, outcome.stats["wrong_at_end"]) == ("", 0)
    assert outcome.stats["quarantined"]


def moved_to_liars(plan: Scenario) -> Scenario:
    """An honest PNode hosts everything until it is drained. Then two that collude take over, while the only trusted one still audits earlier
    steps. Its speed tells each PNode from the others."""
    drained = ScenarioFault(
        kind="drain",
        trigger="step",
        when=23,
        delay_us=0,
        first=HONEST,
        second=1,
        duration_us=60_000_000,
        coin=False,
    )
    plan = calm(plan, "colluding", trusted=False)
    return replace(
        plan,
        recipe=replace(plan.recipe, steps=40, checkpoint_every=10),
        pnodes=len(SPEEDS),
        speeds=SPEEDS,
        trusted=1,
        faults=(drained,),
        limits=replace(plan.limits, peer_snapshot_least_s=0.3, peer_snapshot_cost_factor=0.0, rebalance_every_s=1e9),
    )


HONEST, SPEEDS = 2, (1.0, 1.1, 1.2, 4.0)
"""The number of the honest PNode; the first two collude, and the last one is trusted."""


def on_the_honest_one(_solve: Any, _draw: Any, _spares_trusted: bool, problem: Problem) -> Placement | str:
    here = {SPEEDS.index(round(10.0 / candidate.gflops, 1)): candidate for candidate in problem.candidates}
    chosen = [here[HONEST]] if HONEST in here else [here[number] for number in sorted(here)[:HONEST]]
    return halves(replace(problem, candidates=tuple(chosen)))


def test_steps_are_audited_that_follow_a_move_between_two_checkpoints(
    monkeypatch: pytest.MonkeyPatch, results: Counter[str]
) -> None:
    monkeypatch.setattr(import_module("dcnr.devtools.sim.run"), "_scattered", on_the_honest_one)
    outcome = run_seed(4, change=moved_to_liars)
    assert (outcome.violation, outcome.stats["ended"], outcome.stats["wrong_at_end"]) == ("", "finished", 0)
    assert outcome.stats["wrong"], "the liars took part"
    assert outcome.stats["corrections"] == 1


def test_steps_are_computed_again_if_the_states_from_before_them_are_lost(
    monkeypatch: pytest.MonkeyPatch, results: Counter[str]
) -> None:
    """All PNodes lose them when the first auditor is to begin after the move."""
    send: Any = Network.send
    lost: set[Sha256] = set()
    bases: list[int] = []

    def sent(network: Network, process: Process, peer: PeerId, message: Any) -> None:
        if isinstance(message, m.Tickets) and not message.session.startswith(AUDIT):
            bases.append(message.base_step)
        elif isinstance(message, m.Tickets) and not lost:
            lost.update(state.sha256 for state in message.states if state.holder and message.base_step == bases[-1] > 0)
            for each in network._world.processes:
                for kept in (each.snapshots, each.guarded):
                    for key in [key for key in kept if key[1] in lost]:
                        del kept[key]
        send(network, process, peer, message)

    monkeypatch.setattr(import_module("dcnr.devtools.sim.run"), "_scattered", on_the_honest_one)
    monkeypatch.setattr(Network, "send", sent)
    outcome = run_seed(4, change=moved_to_liars)
    assert lost
    assert (outcome.violation, outcome.stats["ended"], outcome.stats["wrong_at_end"]) == ("", "finished", 0)
    assert outcome.stats["corrections"] == 2, "the steps are computed again, and then without the liars"
