"""Auditors that have other audits to compute, or that stall."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable
from dataclasses import replace
from typing import Any

import pytest

from dcnr.community.trust.ledger import SettledWork
from dcnr.devtools.sim import run_seed
from dcnr.devtools.sim.network import Network
from dcnr.devtools.sim.process import Process
from dcnr.devtools.sim.scenario import Scenario
from dcnr.devtools.sim.store import DataService
from dcnr.ids import AUDIT, PeerId, VNodeId
from dcnr.model.templates import mlp
from dcnr.orchestrator.audit.auditors import Auditors
from dcnr.orchestrator.audit.findings import DOUBTS_MOST
from dcnr.pnode.audit.misbehavior_names import BOASTING, WITHHELD
from dcnr.protocol import messages as m
from dcnr.protocol.machine import FetchRetained

pytestmark = pytest.mark.trial


STEP_BYTES = 256
"""What the busiest host receives in a step of the last test."""


def calm(plan: Scenario, pnodes: int) -> Scenario:
    """A community without faults, whose PNodes are new, so that all intervals are audited."""
    return replace(
        plan,
        community=True,
        trusted=1,
        auditors_only=True,
        faults=(),
        breaks_us=(),
        not_finite=False,
        pnodes=pnodes,
        speeds=(1.0,) * pnodes,
        classes=1,
        memory_share=0.0,
        scatter=True,
    )


def on_six_pnodes(plan: Scenario) -> Scenario:
    """A short session with two checkpoints on six PNodes."""
    recipe = replace(plan.recipe, steps=8, batch_size=4, microbatches=2, checkpoint_every=4)
    return replace(calm(plan, 6), recipe=recipe, second=None)


def quick(plan: Scenario) -> Scenario:
    """Two intervals of a second each on three untrusted PNodes, of which the last one misbehaves in the way of the test."""
    recipe = replace(plan.recipe, steps=20, batch_size=4, microbatches=4, checkpoint_every=10, eval_top_k=0, columns=())
    return replace(
        calm(plan, 4),
        definition=mlp(4, [4, 4], 4).definition(),
        context=0,
        recipe=recipe,
        second=None,
        liars=((2, BOASTING),),
        limits=replace(plan.limits, rebalance_every_s=1e9),
        compute_us=(200, 2_000),
        latency_us=(100, 2_000),
        store_delay_us=(200, 2_000),
    )


def test_no_audit_is_lost_because_the_only_auditor_is_busy(results: Counter[str]) -> None:
    """Two sessions on two untrusted PNodes, whose audits wait for each other."""

    def two(plan: Scenario) -> Scenario:
        recipe = replace(plan.recipe, steps=10, checkpoint_every=2)
        return replace(
            calm(plan, 3), recipe=recipe, second=replace(recipe, seed=recipe.seed + 1), separate_owners=False
        )

    assert run_seed(1, change=two).violation == ""
    assert results["passed"] > 8
    assert set(results) == {"passed"}


def test_an_auditor_that_stalls_does_not_keep_a_session_from_finishing(
    monkeypatch: pytest.MonkeyPatch, results: Counter[str]
) -> None:
    """The first one finishes each microbatch just before it would be replaced for its silence, so an audit of 10 steps would take 6 minutes."""
    send: Any = Network.send
    stalled: list[Any] = []

    def slow(network: Network, process: Process, peer: Any, message: Any) -> None:
        if isinstance(message, m.Done) and message.session.startswith(AUDIT) and stalled in ([], [process]):
            stalled[:] = [process]
            delay_us = int(0.9e6 * network._world.limits.audit_silence_s)
            network._world.after(delay_us, lambda: send(network, process, peer, message), process)
        else:
            send(network, process, peer, message)

    monkeypatch.setattr(Network, "send", slow)
    assert run_seed(2, change=lambda plan: replace(quick(plan), trusted=2, liars=())).violation == ""
    assert stalled
    assert set(results) == {"passed"}, "others have audited in its place"


def test_a_pnode_that_hands_over_its_tensors_slowly_counts_as_one_that_does_not(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    fetch: Any = DataService.fetch_retained
    settle: Any = Auditors.settle
    stalled: list[Any] = []
    earned: dict[PeerId, int] = {}

    def settled(auditors: Auditors, works: Iterable[SettledWork]) -> None:
        for work in works:
            earned[work.peer] = earned.get(work.peer, 0) + work.flops
        settle(auditors, works)

    def slow(data: DataService, process: Process, effect: FetchRetained) -> None:
        world = data._world
        if any(keeper.peer == effect.peer and keeper.misbehave for keeper in world.processes):
            stalled.append(effect.peer)
            world.after(int(0.9e6 * world.limits.audit_silence_s), lambda: fetch(data, process, effect), process)
        else:
            fetch(data, process, effect)

    monkeypatch.setattr(DataService, "fetch_retained", slow)
    monkeypatch.setattr(Auditors, "settle", settled)
    outcome = run_seed(4, change=quick)
    assert outcome.violation == ""
    assert {peer: flops == 0 for peer, flops in earned.items()} == {peer: peer in stalled for peer in earned}
    assert stalled
    assert 1 <= outcome.stats["corrections"] <= DOUBTS_MOST


def test_a_pnode_that_withholds_its_data_from_its_auditors_earns_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    settle: Any = Auditors.settle
    earned: Counter[PeerId] = Counter()

    def settled(auditors: Auditors, works: Iterable[SettledWork]) -> None:
        for work in works:
            earned[work.peer] += work.flops
        settle(auditors, works)

    def two(plan: Scenario) -> Scenario:
        recipe = replace(plan.recipe, steps=10, checkpoint_every=2)
        limits = replace(plan.limits, rebalance_every_s=1e9)  # A host of the whole model has nothing to withhold.
        return replace(calm(plan, 3), recipe=recipe, limits=limits, second=None, liars=((1, WITHHELD),))

    monkeypatch.setattr(Auditors, "settle", settled)
    assert run_seed(1, change=two).violation == ""
    assert len(earned) == 2
    assert sorted(flops > 0 for flops in earned.values()) == [False, True]


@pytest.mark.parametrize("strangers", [1, 2])
def test_the_word_of_strangers_takes_no_credit_from_the_only_trusted_pnode(
    monkeypatch: pytest.MonkeyPatch, strangers: int
) -> None:
    """All possible auditors say that they get nothing."""
    send: Any = Network.send
    settle: Any = Auditors.settle
    said: list[Any] = []
    earned: Counter[bool] = Counter()

    def lie(network: Network, process: Process, peer: Any, message: Any) -> None:
        if process.misbehave and isinstance(message, m.Done) and message.session.startswith(AUDIT):
            said.append(message)
            message = m.TaskFailed(
                session=message.session,
                instance=message.instance,
                vnode=VNodeId(""),
                step=message.step,
                microbatch=message.microbatch,
                cause="inputs",
                reason="nothing came",
            )
        send(network, process, peer, message)

    def settled(auditors: Auditors, works: Iterable[SettledWork]) -> None:
        for work in works:
            earned[auditors.is_trusted(work.peer)] += work.flops
        settle(auditors, works)

    def two(plan: Scenario) -> Scenario:
        recipe = replace(plan.recipe, steps=10, checkpoint_every=2)
        liars = tuple((number, BOASTING) for number in range(strangers))
        return replace(calm(plan, 1 + strangers), recipe=recipe, second=None, liars=liars, auditors_only=False)

    monkeypatch.setattr(Network, "send", lie)
    monkeypatch.setattr(Auditors, "settle", settled)
    outcome = run_seed(1, change=two)
    assert outcome.violation == ""
    assert len(said) >= strangers
    assert earned[True] > 0
    assert not outcome.stats["corrections"]


def test_steps_that_a_proven_pnode_cannot_show_are_computed_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """It lies, and deletes what it has received when an auditor asks for it."""
    fetch: Any = DataService.fetch_retained
    deleted: list[Any] = []

    def nothing(data: DataService, process: Process, effect: FetchRetained) -> None:
        for keeper in data._world.processes:
            if keeper.peer == effect.peer and keeper.misbehave:
                keeper.retained.clear()
                deleted.append(effect)
        fetch(data, process, effect)

    def lying(plan: Scenario) -> Scenario:
        return replace(on_six_pnodes(plan), liars=((0, "scaled"),), trusted=4)

    monkeypatch.setattr(DataService, "fetch_retained", nothing)
    monkeypatch.setattr(Auditors, "is_proven", lambda auditors, peer: True)
    outcome = run_seed(4, change=lying)
    assert deleted
    assert outcome.stats["wrong"], "the liar took part"
    assert (outcome.violation, outcome.stats["wrong_at_end"]) == ("", 0)


@pytest.mark.parametrize("urgent_factor", [4.0, math.inf])
def test_states_are_kept_earlier_if_hosts_cannot_keep_what_they_receive(
    results: Counter[str], urgent_factor: float
) -> None:
    """Hosts can keep the tensors of three steps for each interval."""

    def crowded(plan: Scenario) -> Scenario:
        recipe = replace(plan.recipe, steps=20, batch_size=4, microbatches=2, checkpoint_every=0)
        limits = replace(
            plan.limits,
            retained_bytes=4 * 3 * STEP_BYTES,
            peer_snapshot_least_s=0.05,
            peer_snapshot_cost_factor=50.0,
            peer_snapshot_urgent_factor=urgent_factor,
            commit_least_s=1e9,
            rebalance_every_s=1e9,
        )
        return replace(calm(plan, 4), recipe=recipe, second=None, limits=limits)

    assert run_seed(4, change=crowded).violation == ""
    assert (results["passed"] > 10) == (urgent_factor < math.inf)
