"""How a group cuts a model, and that its leader and the placement agree on whether it fits."""

from dataclasses import replace

import pytest

from dcnr.ids import PeerId
from dcnr.model.analysis import analyse
from dcnr.model.recipe.recipe import FEATURES, Recipe
from dcnr.orchestrator.placement.problem import bytes_needed, candidate, training_problem
from dcnr.orchestrator.placement.search import solve
from dcnr.pnode.data_parallel.group import MachineGroup
from dcnr.protocol.machine import Member
from dcnr.protocol.messages import Capabilities
from tests.numerics.networks import gpt

NETWORK = analyse(gpt(layers=6))
RECIPE = Recipe(steps=1, batch_size=8, microbatches=8, gradient_bits=8)
LEADER = PeerId("leader")
WHOLE = bytes_needed(NETWORK, RECIPE, 1, dict.fromkeys(NETWORK.vnodes, LEADER), {}, data_parallel=True)[LEADER]
OWN = Capabilities(
    cores=1,
    memory_bytes=0,
    architecture="",
    numeric_class="same",
    class_facts=(),
    gflops=1.0,
    threads=1,
    features=tuple(FEATURES),
    contributing_class="same",
)


def cut(own, *lent, gflops=1.0):
    group = MachineGroup(OWN)
    group.members = tuple(
        Member(address=str(number), memory_bytes=each, threads=1, gflops=gflops) for number, each in enumerate(lent)
    )
    return group.cut(NETWORK, RECIPE, own, updates=True)


@pytest.mark.trial
def test_the_placement_chooses_a_group_exactly_if_its_leader_finds_a_cut():
    seen = set()
    for percent in range(32, 46, 3):
        each = WHOLE * percent // 100
        offered = candidate(LEADER, replace(OWN, member_bytes=(each, each)), each)
        placed = solve(training_problem(NETWORK, RECIPE, [offered], window_extra=1))
        found = cut(each, each, each)
        assert (found is not None) == (not isinstance(placed, str) and placed.data_parallel), percent
        seen.add(found is not None)
        if found is not None:
            assert found.own_bytes <= each
            assert sorted(vnode for share in found.shares for vnode in share.vnodes) == sorted(NETWORK.vnodes)
    assert seen == {True, False}


def test_a_pipeline_gets_no_memory_of_members():
    offered = candidate(LEADER, replace(OWN, member_bytes=(9 * WHOLE,)), WHOLE // 9)
    refusal = solve(training_problem(NETWORK, replace(RECIPE, gradient_bits=0), [offered], window_extra=1))
    assert "are missing" in refusal


def test_faster_machines_get_more_and_tied_weights_stay_together():
    equal, unequal = cut(9 * WHOLE, 9 * WHOLE), cut(9 * WHOLE, 9 * WHOLE, gflops=3.0)
    assert 0 < len(unequal.shares[0].vnodes) < len(equal.shares[0].vnodes) < len(NETWORK.vnodes)
    assert equal.window == 3
    (tied,) = NETWORK.tie_classes()
    assert set(tied) <= set(equal.shares[0].vnodes)
