"""Placement of LoRA on an int8 base: one numeric class for every CPU."""

from dataclasses import replace

import pytest

from dcnr.devtools.sim.run import capabilities_of
from dcnr.ids import Incarnation
from dcnr.model import templates
from dcnr.model.analysis import analyse
from dcnr.model.int8_base import INT8_CLASS
from dcnr.model.lora import LoRA
from dcnr.model.memory import memory
from dcnr.model.recipe.recipe import FEATURES, LORA_INT8, Recipe
from dcnr.model.rewrite import TRAINING, rewritten
from dcnr.orchestrator.data_parallel.load_balancing import microbatch_gflops
from dcnr.orchestrator.placement.data_parallel import StepEstimator
from dcnr.orchestrator.placement.problem import bytes_needed, candidate, training_problem
from dcnr.orchestrator.placement.search import solve
from dcnr.orchestrator.placement.twins import paired
from dcnr.protocol import messages as m
from tests.orchestrator.test_replicas import Bench

MODEL = analyse(templates.gpt(layers=2, dim=256, heads=4, vocab=256, context=256).definition())
RECIPE = Recipe(steps=1, batch_size=8, microbatches=8, gradient_bits=8, lora=LoRA(base_precision="int8"))
PIPELINE = replace(RECIPE, gradient_bits=0)


def new(peer, cpu="intel", *, untrusted=False, **offered):
    capabilities = replace(capabilities_of(peer, cpu, 8 << 30, 1.0), contributing_class=cpu, **offered)
    descriptor = m.Descriptor(
        peer=peer, incarnation=Incarnation(boot=1, nonce=1), role="pnode", addresses=(), version_min=1, version_max=1
    )
    return m.NodeInfo(
        descriptor=descriptor,
        capabilities=capabilities,
        colour="green",
        silent_s=0.0,
        memory_free_bytes=0,
        vnodes=(),
        untrusted=untrusted,
    )


def without_kernels(peer, *arguments, **more):
    return new(peer, *arguments, **{"features": tuple(set(FEATURES) - {LORA_INT8})} | more)


def problem(*nodes, recipe=RECIPE, model=MODEL):
    pnodes = (candidate(one.descriptor.peer, one.capabilities, one.capabilities.memory_bytes) for one in nodes)
    return training_problem(rewritten(model, (*TRAINING, *recipe.rewrites)), recipe, pnodes, window_extra=1)


def test_every_cpu_with_the_feature_contributes_in_one_class():
    asked = problem(new("a", portable_class="portable", portable_gflops=5.0), new("b", "arm"), without_kernels("c"))
    placement = solve(asked)
    assert (placement.numeric_class, placement.second_updater) == (INT8_CLASS, "b")
    assert StepEstimator(asked, placement).step(8).microbatches == {"a": 4, "b": 4}


def test_work_is_shared_by_the_speed_of_the_kernels_that_do_it():
    """The PNode "b" has not timed the native kernels apart, as one of 0.6.0."""
    nodes = new("a", gflops=80.0, kernel_gflops=370.0), new("b", gflops=370.0)
    for precision, microbatches in (("int8", {"a": 4, "b": 4}), ("float32", {"a": 1, "b": 7})):
        asked = problem(*nodes, recipe=replace(RECIPE, lora=LoRA(base_precision=precision)))
        assert StepEstimator(asked, solve(asked)).step(8).microbatches == microbatches
    assert microbatch_gflops(problem().model, nodes[0].capabilities, INT8_CLASS) == 370.0


def test_a_replica_is_placed_by_the_speed_of_the_native_kernels():
    bench = Bench()
    bench.join("light", 200.0)
    bench.join("torch", 80.0, kernel_gflops=370.0)
    bench.follow()
    assert bench.serving() == ["torch"]


def test_different_cpus_share_a_pipeline_and_are_twins():
    asked = problem(new("a"), new("b", "arm"), without_kernels("c"), recipe=PIPELINE)
    assert set(solve(asked).spots.values()) == {"a", "b"}
    assert paired(asked, {}, {}).twins == {"a": "b"}


def test_without_native_kernels_the_reason_names_both_remedies():
    assert solve(problem(without_kernels("a"))) == (
        "1 PNode lacks the native kernels: see `dcnr doctor` there, or train with --base-precision float32"
    )


@pytest.mark.trial
@pytest.mark.parametrize("pnodes", ["a", "ab"])
def test_a_pipeline_is_only_placed_where_a_microbatch_fits(pnodes):
    network = problem().model
    whole_bytes = memory(network, network.order, rows=1, window=1, training=True).total
    rooms = range(whole_bytes * 3 // 4, whole_bytes * 21 // 20, whole_bytes // 100)
    answers = [solve(problem(*(new(peer, memory_bytes=room) for peer in pnodes), recipe=PIPELINE)) for room in rooms]
    assert min(answer.window for answer in answers if not isinstance(answer, str)) >= 1


@pytest.mark.trial
def test_a_pipeline_has_the_memory_that_its_hosts_will_reserve():
    """The search adds up the sizes of single layers, and a host estimates those of its whole stage."""
    model, placed = analyse(templates.gpt(layers=1, dim=4, heads=1, vocab=8, context=4).definition()), 0
    sizes = range(20_000, 40_000, 500)
    for size in sizes:
        asked = problem(new("a", memory_bytes=size), new("b", memory_bytes=size), recipe=PIPELINE, model=model)
        if not isinstance(placement := solve(asked), str):
            placed += 1
            needs = bytes_needed(asked.model, PIPELINE, placement.window, placement.spots, {})
            assert placement.window >= 1
            assert asked.has_room(placement, needs)
    assert 0 < placed < len(sizes)
