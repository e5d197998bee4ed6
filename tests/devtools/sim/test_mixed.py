"""Data-parallel sessions on several CPU types and GPUs, and communities with one operator."""

from __future__ import annotations

from dataclasses import replace

import pytest

from dcnr import Graph
from dcnr.devtools.sim import Only, Patch, data_parallel, run_seed
from dcnr.devtools.sim.world import World
from dcnr.orchestrator.audit.data_parallel import step_audit
from dcnr.pnode.data_parallel import tasks
from tests.devtools.sim.test_untrusted import community, events, finished, results

__all__ = ["events"]

pytestmark = pytest.mark.trial


X86, ARM, GPU = (True, ""), (False, ""), (True, "GPU")


def smooth():
    """A model without ReLU, whose gradients alone can convict."""
    graph = Graph("smooth")
    hidden = graph.tanh(graph.linear(graph.input("x", [4], "float32"), out_dim=4))
    graph.cost("mse", graph.linear(hidden, out_dim=4), target="y")
    return graph.definition()


def machines(kinds, *liars, exact="mixed", relu=False, **options):
    """The liars come first, and the trusted PNodes last."""

    def change(plan):
        plan = community(*liars, **options)(plan)
        plan = plan if relu else replace(plan, definition=smooth())
        return replace(plan, classes=5, machines=tuple(kinds), recipe=replace(plan.recipe, exact=exact))

    return change


@pytest.fixture
def computed(monkeypatch):
    """The names of the PNodes that have computed microbatches, each with " GPU" if it was allowed to use that."""
    found, run = set(), World._run_model

    def seen(world, process, task, what):
        if isinstance(what, tasks.Microbatch):
            found.add(process.name + " GPU" * what.gpu)
        run(world, process, task, what)

    monkeypatch.setattr(World, "_run_model", seen)
    return found


@pytest.mark.parametrize("seed", [pytest.param(seed, marks=pytest.mark.trial(long=seed >= 4)) for seed in range(12)])
def test_seeds_on_mixed_machines(seed):
    assert run_seed(seed, only=Only(mixed=1)).violation == ""


def test_an_exact_session_takes_every_x86_cpu_and_neither_arm_nor_a_gpu(computed, events):
    finished(machines([GPU, ARM, X86, X86, X86], exact="best"))
    assert computed == {"pnode-1", "pnode-3", "pnode-4", "pnode-5"}
    assert results(events).keys() == {"passed"}


def test_a_mixed_session_takes_all_and_accuses_nobody(computed, events):
    stats = finished(machines([GPU, ARM, X86, ARM, X86]))
    assert computed >= {"pnode-1 GPU", "pnode-2", "pnode-3", "pnode-4", "pnode-5"}
    assert (results(events).keys(), stats["quarantined"]) == ({"passed"}, {})


def test_a_sum_from_a_gpu_would_be_blamed_if_it_were_signed_as_the_cpus():
    old = "GPU_CLASS if from_gpu else identity.numeric_class"
    planted = Patch(module="dcnr.pnode.data_parallel.local_step", old=old, new="identity.numeric_class")

    def alike(plan):
        return replace(machines([GPU] * 5)(plan), classes=1)

    assert run_seed(1, change=alike, patches=(planted,)).invariant == "Honest"
    finished(alike)


@pytest.mark.parametrize("kind", [ARM, GPU])
@pytest.mark.parametrize("lie", ["zero", "scaled", "flipped", "copied", "stale", "timed", "colluding"])
def test_a_liar_of_another_class_is_convicted_before_its_sum_counts(events, lie, kind):
    stats = finished(machines([kind, X86, X86, X86, X86], lie, steps=2))
    assert (list(stats["quarantined"]), stats["wrong"]) == (["pnode-1"], 0)
    assert "evidence_incomplete" not in dict(events)


@pytest.mark.parametrize("lie", ["nan", "corrupt", "mislabelled", "withheld"])
def test_other_misbehavior_of_another_class_changes_no_weight(lie):
    assert finished(machines([ARM, X86, X86, X86, X86], lie, steps=2))["wrong"] == 0


def test_a_gpu_slightly_beyond_the_tolerance_is_replaced_by_its_cpu_and_nobody_is_accused(events, monkeypatch):
    compare = data_parallel.ModelExecutor._compare

    def rough(executor, task):
        shard = executor._read(tasks.shared(executor.session), task.claimed[0])
        return tasks.Compared(distance=3.0) if shard["kernels"] == "GPU" else compare(executor, task)

    monkeypatch.setattr(data_parallel.ModelExecutor, "_compare", rough)
    stats = finished(machines([GPU, X86, X86, X86, X86]))
    reasons = [data["reason"] for kind, data in events if kind == "audited" and data["result"] != "passed"]
    assert (stats["quarantined"], set(reasons)) == ({}, {"its GPU's sum exceeds the tolerance, so its CPU takes over"})


def test_with_relu_a_distant_gradient_is_discarded_and_then_excluded_but_convicts_nobody(events):
    stats = finished(machines([ARM, X86, X86, X86, X86], "scaled", relu=True))
    reasons = [data["reason"] for kind, data in events if kind == "audited" and data["result"] != "passed"]
    assert (stats["quarantined"], stats["wrong"], len(reasons)) == ({}, 0, 2)
    assert "by rounding" in reasons[0]


def test_a_step_goes_on_if_the_sum_of_the_only_updater_cannot_be_fetched_at_first(events, monkeypatch):
    fetch, tried = step_audit.fetch, set()

    async def failing_once(orders, flows, auditor, claimed, holders):
        again = claimed in tried
        tried.add(claimed)
        return again and await fetch(orders, flows, auditor, claimed, holders)

    def pair(plan):
        plan = machines([X86, ARM], trusted=2)(plan)
        return replace(plan, pnodes=2, limits=replace(plan.limits, audit_floor=1.0, direct_senders_most=3))

    monkeypatch.setattr(step_audit, "fetch", failing_once)
    finished(pair)
    assert results(events).keys() == {"passed"}


def test_a_gpu_that_has_failed_stays_off_when_the_worker_process_is_replaced(monkeypatch):
    run, given = World._run_model, []

    def seen(world, process, task, what):
        if isinstance(what, tasks.Microbatch) and process.name == "pnode-1":
            given.append(what.gpu_failure)
            process.fail_next += sum(map(bool, given)) == 1
        run(world, process, task, what)

    monkeypatch.setattr(World, "_run_model", seen)
    finished(machines([(True, "2"), X86, X86, X86, X86], steps=16))
    after = given[given.index("injected failure") :]
    assert (len(after) > 10, all(after)) == (True, True)


def test_machines_of_one_operator_are_second_updaters_and_audit_each_other_at_a_low_rate(events):
    def school(plan):
        plan = community(trusted=5, steps=30)(plan)
        return replace(plan, limits=replace(plan.limits, audit_floor=0.2))

    finished(school)
    assert all(data["twins"] for kind, data in events if kind == "placed")
    assert 0 < results(events)["passed"] < 30 * 5 / 2


def test_faulty_hardware_of_the_only_operator_is_found_and_its_steps_are_computed_again(events):
    def school(plan):
        plan = community("scaled", trusted=5, steps=12, checkpoint_every=0)(plan)
        return replace(plan, speeds=(1.5, 1.0, 1.0, 1.0, 1.0), limits=replace(plan.limits, audit_floor=0.3))

    stats = finished(school)
    assert list(stats["quarantined"]) == ["pnode-1"]
