"""Sessions with an int8 base in the simulator: one numeric class beside older PNodes, and a microbatch on all threads of a PNode."""

from __future__ import annotations

from dataclasses import replace

import pytest

from dcnr.devtools.sim import Only, Patch, run_lost_store, run_seed
from dcnr.devtools.sim.cost_model import CostModelExecutor
from dcnr.devtools.sim.scale import ScaleWorld
from dcnr.devtools.sim.scenario import with_int8_base
from dcnr.model.lora import LoRA
from dcnr.orchestrator.audit.auditors import Auditors
from dcnr.orchestrator.data_parallel.assignment import MicrobatchAssignment
from dcnr.orchestrator.data_parallel.strategy import DataParallel
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.placement.data_parallel import step_estimator
from dcnr.orchestrator.placement.search import updating_bytes
from dcnr.orchestrator.steps.batches import Batches
from dcnr.pnode.data_parallel.tasks import Microbatch
from dcnr.pnode.inference.replicas import LocalReplicas
from dcnr.protocol.messages import ServingState
from tests.devtools.sim.test_scale import PATIENCE_S, setting
from tests.devtools.sim.test_updaters import PLAN, SEED, fault

pytestmark = pytest.mark.trial


INT8 = replace(with_int8_base(PLAN), older=2)
PIPELINE = replace(INT8, recipe=replace(INT8.recipe, gradient_bits=0))


@pytest.mark.parametrize("only", [Only(lora=2), Only(lora=2, mixed=1)], ids=["pipeline", "data-parallel"])
def test_a_seed_with_faults(only: Only) -> None:
    assert run_seed(2, only=only).violation == ""


def test_a_session_continues_from_its_mirror() -> None:
    assert run_lost_store(1, only=Only(lora=2)).violation == ""


def test_the_simulator_finds_a_placement_in_the_classes_of_the_cpus() -> None:
    patch = Patch(
        module="dcnr.orchestrator.session.placing",
        old="offer_for(session.model, node.capabilities)",
        new="node.capabilities",
    )
    assert run_seed(SEED, patches=(patch,), change=lambda _: PIPELINE).invariant == "OneClass"


@pytest.mark.parametrize(("plan", "lie"), [(INT8, "scaled"), (PIPELINE, "frozen")], ids=["data-parallel", "pipeline"])
def test_other_cpus_audit_bit_for_bit_and_convict_a_liar(plan, lie, monkeypatch) -> None:
    monkeypatch.setattr(Auditors, "rate", lambda self, peer: 1.0)
    monkeypatch.setattr(Auditors, "is_trusted", lambda self, peer: True)
    community = replace(
        plan, community=True, pnodes=4, classes=4, speeds=(0.5, 1.0, 1.0, 1.0), trusted=2, scatter=False
    )
    outcome = run_seed(SEED, change=lambda _: replace(community, liars=((0, lie),)))
    assert (outcome.violation, list(outcome.stats["quarantined"])) == ("", ["pnode-1"])


def test_an_older_pnode_is_no_auditor_of_another_class(monkeypatch) -> None:
    asked = []
    monkeypatch.setattr(Auditors, "rate", lambda self, peer: 1.0)
    monkeypatch.setattr(Auditors, "_suitable", lambda self, query: asked.append(query.across) or [])
    assert run_seed(SEED, change=lambda _: replace(PIPELINE, community=True, memory_share=1.2)).violation == ""
    assert set(asked) == {False}


def test_a_session_that_has_released_its_contributors_knows_the_measured_speeds(monkeypatch) -> None:
    known, invite = {}, DataParallel.invite

    def invited(self, peer):
        if not self.uses(peer):
            invite(self, peer)
            if self.uses(peer):
                known.setdefault(peer, []).append(self._contributors[peer].throughput.seconds)

    monkeypatch.setattr(DataParallel, "invite", invited)
    plan = replace(
        INT8, recipe=replace(INT8.recipe, steps=12), faults=(replace(fault("stop_resume", 3, lasts_s=1.0), coin=True),)
    )
    assert run_seed(SEED, change=lambda _: plan).violation == ""
    assert any(first == 0 < later[0] for first, *later in known.values() if later)


def laptops(count, **changes):
    """PNodes of four threads, and a batch of eight examples."""
    chosen = setting(count)
    recipe = replace(chosen.recipe, batch_size=8, microbatches=8, lora=LoRA(base_precision="int8"))
    return replace(
        chosen, **{"recipe": recipe, "gflops": (0.4,) * count, "thread_gflops": 0.1, "base_cached": True} | changes
    )


def step_s(chosen, steps=2):
    return sum(ScaleWorld(chosen, seed=0).measure(steps, PATIENCE_S).step_s) / steps


def test_a_batch_of_eight_occupies_eight_whole_machines() -> None:
    eight = step_s(laptops(8))
    assert step_s(laptops(1)) > 4 * eight
    assert eight == pytest.approx(step_estimator(laptops(8).problem(), 8).step(8).step_s, rel=0.2)


def test_a_pnode_without_spare_memory_recomputes_its_activations() -> None:
    roomy = laptops(1)
    problem = roomy.problem()
    tight = replace(roomy, memory_bytes=updating_bytes(problem, tuple(problem.model.vnodes)))
    planned = [step_estimator(each.problem(), 8).step(8).step_s for each in (roomy, tight)]
    assert [step_s(roomy), step_s(tight)] == pytest.approx(planned, rel=0.05)
    assert planned[1] > 1.25 * planned[0]


def test_steps_are_shorter_if_long_examples_go_first_and_to_fast_machines(monkeypatch) -> None:
    chosen = laptops(4, gflops=(0.4, 0.4, 0.1, 0.1), lengths=(64, 8, 8, 8) * 8)
    chosen = replace(chosen, recipe=replace(chosen.recipe, context=64, trim_padding=True))
    by_length = step_s(chosen, 6)
    monkeypatch.setattr(Batches, "sizes", lambda self, step: [])
    assert step_s(chosen, 6) > 1.2 * by_length


def test_microbatches_of_five_minutes_and_a_paused_auditor_lose_no_work(monkeypatch) -> None:
    """Requests leave the auditor a quarter of the speed that was measured before."""
    audits, results, first_executors = [], [], {}
    audit, emit, seconds = MicrobatchAssignment.audit, Effects.emit, CostModelExecutor.seconds

    def slow(executor, task, *options):
        if not isinstance(task, Microbatch):
            return seconds(executor, task, *options)
        return 300.0 if first_executors.setdefault(task.microbatch, executor) is executor else 1200.0

    def heard(effects, kind, session, data):
        if kind == "audited":
            results.append(data["result"])
        emit(effects, kind, session, data)

    monkeypatch.setattr(CostModelExecutor, "seconds", slow)
    monkeypatch.setattr(Effects, "emit", heard)
    monkeypatch.setattr(MicrobatchAssignment, "audit", lambda *given: audits.append(given) or audit(*given))
    monkeypatch.setattr(LocalReplicas, "states", lambda self: (ServingState(serving="current", state="ready"),))
    chosen = laptops(2, trusted_every=2, heartbeat_factor=40)
    ScaleWorld(replace(chosen, recipe=replace(chosen.recipe, steps=1, batch_size=2, microbatches=2)), seed=0).finish(
        patience_s=4 * 3600
    )
    assert results == ["passed"] * len(audits) != []
