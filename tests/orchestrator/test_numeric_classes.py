"""The numeric class of a data-parallel session, the gain of a mixed one, and the contributors that are not worth their risk."""

from dataclasses import replace

import pytest

from dcnr.model import templates
from dcnr.model.analysis import analyse
from dcnr.model.recipe.recipe import Recipe
from dcnr.orchestrator.data_parallel.assignment import MicrobatchAssignment
from dcnr.orchestrator.data_parallel.churn import Churn
from dcnr.orchestrator.data_parallel.contributors import Contributor
from dcnr.orchestrator.data_parallel.load_balancing import Throughput, assign_microbatches
from dcnr.orchestrator.placement.data_parallel import mixed_speedup, step_estimator
from dcnr.orchestrator.placement.problem import Candidate, training_problem
from dcnr.orchestrator.placement.search import solve
from dcnr.protocol.machine import Instant

MODEL = analyse(templates.gpt(layers=2, dim=256, heads=4, vocab=256, context=256).definition())
RECIPE = Recipe(steps=1, batch_size=512, microbatches=64, gradient_bits=8)


def pnode(peer, own, portable="portable", speed=1.0, **more):
    classes = {"numeric_class": own, "contributing_class": own, "portable_class": portable}
    return Candidate(peer=peer, gflops=10.0, portable_gflops=10.0 * speed, memory_bytes=8 << 30, **classes, **more)


def problem(*pnodes, exact="best", **more):
    return replace(training_problem(MODEL, replace(RECIPE, exact=exact), pnodes, window_extra=1), **more)


def test_a_community_takes_the_portable_class_if_a_possible_updater_offers_it():
    assert solve(problem(pnode("a", "intel", speed=0.6, operator="x"))).numeric_class == "portable"
    mac, stranger = pnode("a", "arm", "", operator="x"), pnode("b", "intel", trusted=False)
    assert solve(problem(mac, stranger)).numeric_class == "arm"


def test_otherwise_the_class_in_which_the_machines_are_fastest_together():
    alike = [pnode(name, "intel", speed=0.6) for name in "abc"]
    assert solve(problem(*alike, pnode("d", "amd", speed=0.6))).numeric_class == "intel"
    assert solve(problem(*alike[:1], pnode("d", "amd", speed=0.6))).numeric_class == "portable"


def test_an_existing_session_keeps_its_class():
    assert solve(problem(pnode("a", "intel", operator="x"), prefer_class="intel")).numeric_class == "intel"


def test_a_portable_session_needs_no_option_if_it_is_data_parallel():
    plain = pnode("a", "intel", speed=0.6, features=frozenset({"gradient-bits", "weight-gradients-step"}))
    assert solve(problem(plain, exact="portable")).numeric_class == "portable"


def test_the_second_updater_is_of_another_operator_if_there_is_one():
    own = [pnode(name, "intel", operator="x") for name in "ab"]
    assert solve(problem(*own)).second_updater == "b"
    assert solve(problem(*own, pnode("c", "intel", operator="y"))).second_updater == "c"


def test_the_gain_of_a_mixed_session_counts_other_classes_and_gpus_with_enough_memory():
    x86, arm = pnode("a", "intel"), pnode("b", "arm", "")
    assert mixed_speedup(problem(x86, pnode("b", "amd")), 64, 0.0) == 0
    assert mixed_speedup(problem(x86, arm), 64, 0.0) == pytest.approx(2, rel=0.1)
    assert mixed_speedup(problem(replace(x86, gpu_gflops=500.0, gpu_bytes=8 << 30)), 64, 0.0) > 10
    assert mixed_speedup(problem(replace(x86, gpu_gflops=500.0, gpu_bytes=1 << 20)), 64, 0.0) == 0


def test_the_plan_says_why_a_pnode_or_its_gpu_is_not_used():
    pnodes = pnode("a", "intel", gpu_gflops=500.0, gpu_bytes=1 << 20), pnode("b", "zarm", ""), pnode("c", "intel")
    assert step_estimator(problem(*pnodes), 8).unused == {"b": "it has another numeric class"}
    assert "its GPU lacks" in step_estimator(problem(*pnodes, exact="mixed"), 8).unused["a"]


def test_an_untrusted_gpu_is_no_faster_than_its_auditor():
    gpu = pnode("b", "intel", trusted=False, gpu_gflops=500.0, gpu_bytes=8 << 30)
    auditor = replace(pnode("a", "intel"), gflops=30.0, portable_gflops=30.0)
    step = step_estimator(problem(auditor, gpu, exact="mixed"), 8, untrusted=True).step(64)
    assert step.microbatches == {"a": 32, "b": 32}


def test_a_gpu_that_is_not_measured_yet_gets_some_of_a_small_batch():
    contributor, assignment = Contributor(), MicrobatchAssignment(1, 4, 1)
    contributor.report_gpu(16, "")
    speeds = {"cpu": Throughput(), "gpu": contributor.speed}
    for peer in speeds:
        assignment.join(peer)
    assign_microbatches(assignment, speeds, speeds, Instant(0.0))
    assert assignment.workloads["gpu"].given


def test_slow_contributors_on_slow_uplinks_are_spared_only_while_machines_leave():
    def speeds(upload_s):
        fast = {f"gpu {n}": Throughput(seconds=1.0, upload_s=upload_s) for n in range(8)}
        return fast | {f"cpu {n}": Throughput(seconds=30.0, upload_s=upload_s) for n in range(20)}

    churn = Churn(Instant(0.0))
    churn.observe(Instant(1000.0), 28, lost=1)
    assert not churn.not_worth_it(speeds(60.0), 512, lambda peer: False)
    churn.observe(Instant(1500.0), 28, lost=2)
    assert churn.not_worth_it(speeds(60.0), 512, "cpu 0".__eq__) == {f"cpu {n}" for n in range(1, 20)}
    assert not churn.not_worth_it(speeds(1.0), 512, lambda peer: False)


def test_a_gpu_keeps_its_measured_speed_while_a_new_worker_process_tests_it():
    contributor = Contributor()
    contributor.report_gpu(2, "")
    contributor.speed.measured(0.25, Instant(1.0))
    contributor.report_gpu(0, "")
    assert contributor.speed.seconds == 0
    contributor.report_gpu(2, "")
    assert contributor.speed.seconds == 0.25


@pytest.mark.parametrize("exact", ["best", "mixed"])
def test_a_session_that_needs_torch_is_not_placed_on_a_pnode_without_it(exact):
    light = replace(pnode("a", "int8", "", has_torch=False), contributing_class="", gflops=100.0)
    assert solve(problem(light, exact=exact)).startswith("1 PNode has no torch")
    assert set(solve(problem(light, pnode("b", "intel"), exact=exact)).spots.values()) == {"b"}
