"""Which PNodes compute the same part."""

from dataclasses import replace

from dcnr.ids import PeerId, VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.templates import mlp
from dcnr.orchestrator.placement.problem import Candidate, Placement, Problem, training_problem
from dcnr.orchestrator.placement.search import solve
from dcnr.orchestrator.placement.twins import paired

GB = 1 << 30


def problem(**gflops: float) -> Problem:
    candidates = [
        Candidate(peer=PeerId(peer), numeric_class="k", gflops=speed, memory_bytes=GB) for peer, speed in gflops.items()
    ]
    return training_problem(analyse(mlp(4, [8, 8, 8], 2).definition()), Recipe(steps=1), candidates, window_extra=1)


def test_pnodes_of_similar_speed_are_a_pair_and_the_weaker_one_counts() -> None:
    found = paired(problem(a=10.0, b=100.0, c=90.0, d=9.0), {}, {})
    assert found.twins == {"b": "c", "a": "d"}
    assert {c.peer: c.gflops for c in found.candidates} == {"a": 9.0, "b": 90.0}


def test_pnodes_of_one_operator_do_not_check_each_other() -> None:
    operators = {PeerId("a"): "x", PeerId("b"): "x", PeerId("c"): "y", PeerId("d"): ""}
    assert paired(problem(a=1.0, b=1.0, c=1.0, d=1.0), operators, {}).twins == {"a": "c", "b": "d"}
    alone = paired(problem(a=1.0, b=1.0), operators, {})
    assert alone.twins == {}
    reason = solve(alone)
    assert isinstance(reason, str)
    assert "not certified by the same operator" in reason
    assert "among 2 connected" in reason


def test_without_pnodes_the_reason_is_not_that_they_are_no_pair() -> None:
    reason = solve(paired(problem(), {}, {}))
    assert isinstance(reason, str)
    assert reason.startswith("no PNode is connected")


def test_pairs_stay_and_the_one_with_the_vnodes_keeps_them() -> None:
    now = replace(problem(a=1.0, b=1.0, c=1.0, d=1.0), current={VNodeId("v"): PeerId("d")})
    assert paired(now, {}, {PeerId("d"): PeerId("a")}).twins == {"d": "a", "b": "c"}
    assert paired(now, {}, {}).twins == {"d": "a", "b": "c"}


def test_hosts_that_have_lost_their_twins_get_new_ones() -> None:
    now = replace(problem(a=9.0, b=9.0, c=1.0, d=1.0), current={VNodeId("v"): PeerId("a"), VNodeId("w"): PeerId("b")})
    assert paired(now, {}, {}).twins == {"a": "c", "b": "d"}


def test_two_strangers_are_a_pair_only_if_nobody_else_is_left() -> None:
    found = problem(a=9.0, b=9.0, c=1.0, d=1.0)
    mixed = replace(found, candidates=tuple(replace(c, trusted=c.peer in "cd") for c in found.candidates))
    operators = {PeerId("c"): "x", PeerId("d"): "x"}
    assert paired(mixed, operators, {}).twins == {"a": "c", "b": "d"}


def test_a_placement_uses_one_pnode_of_each_pair() -> None:
    found = paired(problem(a=1.0, b=1.0, c=1.0, d=1.0, e=1.0), {}, {})
    answer = solve(found)
    assert isinstance(answer, Placement)
    assert set(answer.spots.values()) <= set(found.twins)
