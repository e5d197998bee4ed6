"""Many PNodes in virtual time: they are as fast as ``dcnr plan`` says, and send as much."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace

import pytest

from dcnr.devtools.sim import scale
from dcnr.devtools.sim.bandwidth import Bandwidth
from dcnr.devtools.sim.cost_model import CostModel, CostModelExecutor
from dcnr.devtools.sim.scale import ScaleSetting, ScaleWorld
from dcnr.devtools.sim.violation import Violation
from dcnr.model.analysis import analyse
from dcnr.model.lora import LoRA
from dcnr.model.recipe.hyperparameters import with_home_links
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.templates import gpt
from dcnr.orchestrator.owner import Owner
from dcnr.orchestrator.placement.data_parallel import costs_of, step_estimator
from dcnr.pnode.data_parallel import tasks as t

pytestmark = pytest.mark.trial


PATIENCE_S = 600.0


def setting(pnodes: int) -> ScaleSetting:
    """A model of six slices, whose exchange takes about as long as its microbatches."""
    return ScaleSetting(
        definition=gpt(layers=1, dim=256, heads=2, vocab=20_000, context=64).definition(),
        context=64,
        recipe=Recipe(steps=100, batch_size=8 * pnodes, microbatches=8 * pnodes, gradient_bits=8, checkpoint_every=0),
        gflops=(10.0,) * pnodes,
        line=Bandwidth(up_bytes_per_s=1e6, down_bytes_per_s=5e6),
        latency_us=(10_000, 50_000),
        heartbeat_factor=4,
    )


@pytest.mark.parametrize("pnodes", [2, 3, 6])
def test_steps_take_the_time_and_the_bytes_that_are_planned(pnodes: int) -> None:
    chosen = setting(pnodes)
    sharing = step_estimator(chosen.problem(), 8)
    assert sharing is not None
    planned, found = sharing.step_with(pnodes, 8 * pnodes), ScaleWorld(chosen, seed=0).measure(2, PATIENCE_S)
    assert planned.exchange_s > planned.step_s / 3
    assert sum(found.step_s) / 2 == pytest.approx(planned.step_s, rel=0.25)
    assert sum(found.phases_s.values()) == pytest.approx(sum(found.step_s) / 2, rel=0.05)
    assert sum(found.sent_bytes.values()) == pytest.approx(planned.sent_bytes, rel=0.1)


def test_home_links_take_the_bytes_that_are_planned_and_less_time_than_a_delay_alone() -> None:
    chosen = replace(setting(6), gflops=(40.0,) * 6)
    delayed, home = (
        replace(chosen, recipe=recipe) for recipe in (replace(chosen.recipe, delay=1), with_home_links(chosen.recipe))
    )
    planned, found = (
        step_estimator(home.problem(), home.recipe.gradient_bits).step_with(6, 48),
        ScaleWorld(home, 0).measure(4, PATIENCE_S),
    )
    assert sum(found.sent_bytes.values()) == pytest.approx(planned.sent_bytes, rel=0.15)
    assert found.tokens_per_s > 1.3 * ScaleWorld(delayed, 0).measure(4, PATIENCE_S).tokens_per_s


def test_a_relay_limits_the_pnodes_behind_it() -> None:
    def tokens_per_s(bytes_per_s):
        relay = Bandwidth(up_bytes_per_s=bytes_per_s, down_bytes_per_s=bytes_per_s)
        return ScaleWorld(replace(setting(6), relay=relay), 0).measure(2, PATIENCE_S).tokens_per_s

    direct = ScaleWorld(setting(6), 0).measure(2, PATIENCE_S).tokens_per_s
    assert tokens_per_s(1e8) == pytest.approx(direct, rel=0.2)
    assert tokens_per_s(1e6) < direct / 2


def test_idle_audits_take_place_and_cost_time(monkeypatch) -> None:
    chosen = replace(setting(5), trusted_every=2)
    chosen = replace(chosen, recipe=replace(with_home_links(chosen.recipe), steps=20))
    worlds = [ScaleWorld(chosen, 0)]
    monkeypatch.setattr(scale, "LIMITS", replace(scale.LIMITS, idle_audit_wait_s=0.0, idle_audit_wait_share=0.0))
    worlds.append(ScaleWorld(chosen, 0))
    with_them, without = (world.finish(PATIENCE_S) for world in worlds)
    assert with_them > without
    assert worlds[0].audits > worlds[1].audits


def test_with_a_delay_a_step_is_computed_while_the_one_before_is_exchanged() -> None:
    chosen = setting(6)
    chosen = replace(chosen, recipe=replace(chosen.recipe, delay=1))
    planned, found = (
        step_estimator(chosen.problem(), 8).step_with(6, 48),
        ScaleWorld(chosen, seed=0).measure(4, PATIENCE_S),
    )
    assert 0.9 * planned.delayed_s < sum(found.step_s) / 4 < 0.85 * planned.step_s


def test_pnodes_that_leave_are_replaced_by_some_that_get_the_weights() -> None:
    chosen = replace(setting(4), stay_s=200.0)
    found = ScaleWorld(chosen, seed=0).measure(10, PATIENCE_S)
    assert found.lost > 0
    assert found.sent_bytes["weights"] > 0


def test_steps_that_take_longer_than_a_token_is_valid_are_committed(monkeypatch: pytest.MonkeyPatch) -> None:
    kinds: list[str] = []
    emit = Owner.emit
    monkeypatch.setattr(Owner, "emit", lambda owner, event: (kinds.append(type(event).__name__), emit(owner, event)))
    chosen = setting(1)
    chosen = replace(chosen, gflops=(0.06,), heartbeat_factor=20, recipe=replace(chosen.recipe, checkpoint_every=1))
    found = ScaleWorld(chosen, seed=0).measure(2, 10 * PATIENCE_S)
    assert min(found.step_s) > chosen.limits.token_ttl_s
    assert "CheckpointCommitted" in kinds
    assert "CheckpointAbandoned" not in kinds


def test_a_step_that_takes_too_long_is_reported() -> None:
    with pytest.raises(Violation, match="step 1 is not done after 11 virtual seconds"):
        ScaleWorld(setting(2), seed=0).measure(1, 11.0)


def with_lora(pnodes: int, microbatches: int) -> ScaleSetting:
    """PNodes of 1 to 3 threads, whose speeds differ tenfold."""
    chosen = setting(pnodes)
    return replace(
        chosen,
        recipe=replace(chosen.recipe, batch_size=microbatches, microbatches=microbatches, lora=LoRA()),
        gflops=tuple(3.0 / 10 ** (number / (pnodes - 1)) for number in range(pnodes)),
        thread_gflops=1.0,
    )


def test_few_microbatches_go_to_the_fastest_threads_and_the_base_is_passed_on() -> None:
    chosen = with_lora(10, 6)
    planned, found = step_estimator(chosen.problem(), 8).step(6), ScaleWorld(chosen, seed=0).measure(2, PATIENCE_S)
    assert sum(found.step_s) / 2 == pytest.approx(planned.step_s, rel=0.15)
    base_bytes = 2 * analyse(chosen.definition).parameter_count
    assert base_bytes <= found.founder_bytes <= 2 * base_bytes
    assert base_bytes / chosen.line.down_bytes_per_s < found.base_s <= found.start_s
    assert ScaleWorld(replace(chosen, base_cached=True), seed=0).measure(1, PATIENCE_S).founder_bytes == 0


def test_a_step_whose_sums_are_all_audited_takes_less_than_three_times_as_long() -> None:
    chosen = replace(with_lora(10, 30), trusted_every=5)
    planned = step_estimator(chosen.problem(), 8, untrusted=True).step(30)
    found = ScaleWorld(chosen, seed=0).measure(2, PATIENCE_S)
    assert found.audits >= 12
    assert 1.5 * planned.step_s < sum(found.step_s) / 2 < 3 * planned.step_s


def test_a_pnode_whose_gpu_has_computed_in_a_step_audits_with_the_bits_of_its_cpu() -> None:
    chosen = with_lora(2, 4)
    problem = chosen.problem()
    costs = CostModel(problem.model, chosen.recipe, costs_of(problem))

    def last_sum(*gpu_seconds: float) -> t.Sliced:
        process = SimpleNamespace(name="pnode", capabilities=chosen.capabilities("pnode", 0), snapshots={})
        executor = CostModelExecutor(process, costs)
        for microbatch, gpu_s in enumerate(gpu_seconds):
            executor.execute(t.Microbatch(step=0, microbatch=microbatch, columns=(), valid_targets=()), gpu_s)
            executor.execute(t.Credit(step=0, microbatches=(microbatch,), dropped=()))
            written = executor.execute(t.WriteSum(step=0, slices=1))
        return written

    assert last_sum(1.0, 0.0) == last_sum(0.0, 0.0) != last_sum(0.0, 1.0)
