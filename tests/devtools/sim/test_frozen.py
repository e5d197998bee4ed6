"""LoRA sessions in the simulator: their frozen weights come from a release, which may arrive slowly or be damaged."""

from __future__ import annotations

import sys
from dataclasses import replace
from typing import Any

import pytest

from dcnr.devtools.sim import Only, Patch, run_lost_store, run_seed
from dcnr.devtools.sim.compute import trained
from dcnr.devtools.sim.scenario import with_lora
from dcnr.devtools.sim.store import DataService, Store
from dcnr.devtools.sim.weight_cache import WeightCaches
from dcnr.model.analysis import analyse
from dcnr.model.templates import mlp
from dcnr.orchestrator.data_parallel import strategy
from dcnr.orchestrator.placement.problem import training_problem
from dcnr.orchestrator.placement.search import updating_bytes
from dcnr.protocol.machine import WeightsReserved
from dcnr.protocol.session.release import WEIGHTS
from tests.devtools.sim.test_updaters import PLAN, SEED, Seen, fault, seen

__all__ = ["seen"]

LORA = with_lora(PLAN)


@pytest.mark.trial
@pytest.mark.parametrize(("seed", "contributors"), [(2, 0), (2, 1), (186, 1), (195, 1)])
def test_seeds_with_faults(seed: int, contributors: int) -> None:
    outcome = run_seed(seed, only=Only(lora=1, contributors=contributors))
    assert outcome.ok, outcome.violation


@pytest.mark.trial
def test_a_session_continues_from_its_mirror() -> None:
    outcome = run_lost_store(1, only=Only(lora=1))
    assert outcome.ok, outcome.violation


@pytest.mark.parametrize("bits", [0, 8], ids=["pipeline", "data-parallel"])
def test_the_simulator_finds_a_host_that_snapshots_frozen_weights(bits: int) -> None:
    patch = Patch(module="dcnr.pnode.hosting.snapshots", old=" - self._host.model.frozen", new="")
    plan = replace(LORA, recipe=replace(LORA.recipe, gradient_bits=bits))
    assert run_seed(SEED, patches=(patch,), change=lambda _: plan).invariant == "Frozen"


@pytest.mark.trial
@pytest.mark.parametrize("slow", ["pnode-2", "pnode-3"], ids=["second updater", "contributor"])
def test_steps_do_not_wait_for_a_pnode_that_downloads_the_base(
    seen: Seen, monkeypatch: pytest.MonkeyPatch, slow: str
) -> None:
    invited, invitation, obtain = [], strategy.invitation, DataService.obtain

    def slowly(service: DataService, process: Any, effect: Any) -> None:
        delay_us = 12_000_000 if effect.cached and process.name == slow else 0
        service._world.after(delay_us, lambda: obtain(service, process, effect), process)

    monkeypatch.setattr(DataService, "obtain", slowly)
    monkeypatch.setattr(strategy, "invitation", lambda *given: invited.append(given[1]) or invitation(*given))
    plan = replace(LORA, recipe=replace(LORA.recipe, steps=50), limits=replace(LORA.limits, summing_patience_s=2.0))
    outcome = run_seed(SEED, change=lambda _: plan)
    assert outcome.ok, outcome.violation
    assert sum(done["at"] < seen.of("placed")[0]["at"] + 10 for done in seen.of("step_done")) > 5
    assert not seen.of("contributor_left_out") + seen.of("contribution_refused") + seen.of("replaying")
    assert len(invited) <= 3 * len(seen.of("placed")) + len(seen.of("updater_lost"))


def test_a_damaged_base_suspends_the_session_and_invalidates_no_checkpoint(
    seen: Seen, monkeypatch: pytest.MonkeyPatch
) -> None:
    get = Store.get

    def damaged(store: Store, caller: Any, key: str, answer: Any) -> None:
        name = key.rpartition("/")[2]
        lost = seen.of("checkpoint_committed") and f"{WEIGHTS}{name}" in store.objects
        get(store, caller, key, (lambda data: answer(None)) if lost else answer)

    monkeypatch.setattr(Store, "get", damaged)
    recipe = replace(LORA.recipe, gradient_bits=0, steps=20)
    plan = replace(LORA, recipe=recipe, scatter=False, faults=(fault("crash", 6, 0, lasts_s=60.0),))
    run_seed(SEED, change=lambda _: plan)
    (suspended,) = seen.of("suspended")
    assert suspended["reason"].startswith("the base model cannot be read")
    assert suspended["step"] == 3
    assert not seen.of("checkpoint_damaged")


def test_a_session_waits_and_says_why_while_all_disks_are_too_small_for_the_base(
    seen: Seen, monkeypatch: pytest.MonkeyPatch
) -> None:
    reserve = WeightCaches.reserve

    def small(caches: WeightCaches, process: Any, effect: Any) -> None:
        if seen.of("waiting"):
            reserve(caches, process, effect)
        else:
            caches._world.checker.causes += 1  # It may cost a rollback.
            caches._world.post(
                1_000, process, WeightsReserved(id=effect.id, objects=(), problem="no room" * bool(effect.wanted))
            )
        assert len(seen.of("placed")) < 8

    monkeypatch.setattr(WeightCaches, "reserve", small)
    outcome = run_seed(SEED, change=lambda _: LORA)
    assert outcome.ok, outcome.violation
    assert outcome.stats["ended"] == "finished"
    assert "no room" in seen.of("waiting")[0]["reason"]


def test_an_evaluation_goes_elsewhere_if_the_updater_has_no_room_for_a_second_copy_of_the_base(
    seen: Seen, monkeypatch: pytest.MonkeyPatch
) -> None:
    plan = replace(LORA, definition=mlp(4, [64, 64], 4).definition(), recipe=replace(LORA.recipe, eval_every=3))
    network = trained(analyse(plan.definition), plan.recipe)
    problem = training_problem(network, plan.recipe, (), window_extra=0)
    monkeypatch.setattr(
        sys.modules[run_seed.__module__],
        "pnode_memory",
        lambda *_: updating_bytes(problem, tuple(network.vnodes)) + 1000,
    )
    outcome = run_seed(SEED, change=lambda _: plan)
    assert outcome.ok, outcome.violation
    assert seen.of("placed")[0]["twins"]
    assert ([each["step"] for each in seen.of("evaluated")], seen.of("evaluation_skipped")) == ([3, 6], [])
