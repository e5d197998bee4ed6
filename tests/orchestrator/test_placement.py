"""Who hosts what: memory, classes, near the best, and no needless moves."""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import replace
from functools import cache
from itertools import product

import pytest

from dcnr.ids import PeerId, VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.builder import Graph
from dcnr.model.memory import BACKWARD_WORK, edge_bytes, memory, unit_cost
from dcnr.model.model import Model
from dcnr.model.recipe.recipe import PORTABLE, Recipe
from dcnr.model.templates import gpt, mlp
from dcnr.orchestrator.placement import cost, search
from dcnr.orchestrator.placement.cost import predicted
from dcnr.orchestrator.placement.problem import Candidate, Placement, Problem
from dcnr.orchestrator.placement.search import solve

MLP = analyse(mlp(64, [256, 512, 128, 256], 16).definition())


def a_peer(number: int) -> PeerId:
    return PeerId(f"{number:032x}")


def candidates(*gflops: float, memory_bytes: int = 1 << 30, numeric_class: str = "a") -> tuple[Candidate, ...]:
    return tuple(
        Candidate(peer=a_peer(n), numeric_class=numeric_class, gflops=g, memory_bytes=memory_bytes)
        for n, g in enumerate(gflops)
    )


def a_problem(network: Model, offers: tuple[Candidate, ...], rows: int = 64) -> Problem:
    return Problem(
        model=network,
        candidates=offers,
        rows=rows,
        training=True,
        optimizer="adamw",
        momentum=0.0,
        delay=0,
        prefer_class="",
        window_extra=1,
    )


def solved(problem: Problem) -> Placement:
    answer = solve(problem)
    assert isinstance(answer, Placement), answer
    return answer


def test_a_pnode_that_is_often_away_gets_a_stage_only_if_the_others_lack_memory() -> None:
    problem = a_problem(MLP, candidates(100.0, 90.0, 1.0))
    fast, large, steady = problem.candidates
    assert fast.peer in solved(problem).spots.values()
    fast, large = replace(fast, often_away=True, memory_bytes=1 << 29), replace(large, often_away=True)
    assert {*solved(replace(problem, candidates=(fast, large, steady))).spots.values()} == {steady.peer}
    small = replace(steady, memory_bytes=1)
    assert {*solved(replace(problem, candidates=(fast, large, small))).spots.values()} == {large.peer}
    other_bits = replace(steady, numeric_class="b")
    assert steady.peer not in solved(replace(problem, candidates=(fast, other_bits))).spots.values()


def test_a_pnode_that_is_often_away_is_an_updater_only_if_no_other_can_be() -> None:
    fast, *steady = (replace(c, contributing_class="a") for c in candidates(100.0, 2.0, 1.0))
    for count, updaters in ((2, [1, 2]), (1, [1, 0]), (0, [0])):
        offers = (replace(fast, often_away=True), *steady[:count])
        placed = solved(replace(a_problem(MLP, offers), gradient_bits=8))
        assert [*{*placed.spots.values()}, *placed.standbys.values()] == list(map(a_peer, updaters))


def need(problem: Problem, vnodes: list[VNodeId], window: int) -> int:
    return memory(
        problem.model,
        vnodes,
        rows=problem.rows,
        window=window,
        training=True,
        optimizer=problem.optimizer,
        momentum=problem.momentum,
        delay=problem.delay,
    ).total


def slowest_s(problem: Problem, spots: dict[VNodeId, PeerId]) -> float:
    """The slowest PNode's seconds per microbatch, written down anew from the model's description."""
    network, links = problem.model, {c.peer: c.link_bytes_per_s for c in problem.candidates}
    speed = {c.peer: c.gflops * cost.KERNEL_SHARE * 1e9 for c in problem.candidates}
    seconds = dict.fromkeys(speed, 0.0)
    for groups in network.placement_units():
        peer = spots[network.groups[groups[0]].vnodes[0]]
        seconds[peer] += unit_cost(network, groups) * problem.rows * BACKWARD_WORK / speed[peer]
    for index, edge in enumerate(network.definition.edges):
        if spots[edge.source] != spots[edge.target]:
            frames = 2 if index in network.gradient_edges else 1
            for peer in (spots[edge.source], spots[edge.target]):
                sent_s = problem.rows * edge_bytes(network, index) / links[peer]
                seconds[peer] += frames * (cost.FRAME_S + sent_s)
    return max(seconds.values())


def random_problem(seed: int) -> Problem:
    """At most 7 units on at most 3 PNodes, large enough that dividing the work pays now and then."""
    draw = random.Random(seed)
    graph = Graph("random")
    width = draw.choice((64, 256, 1024))
    layers = [graph.input("x", [width], "float32")]
    for number in range(draw.randint(2, 5)):
        source = draw.choice(layers[-2:])
        made = graph.linear(source, out_dim=width, id=f"n{number}")
        layers.append(graph.add(made, source, id=f"sum{number}") if draw.random() < 0.2 else made)
    graph.cost("mse", layers[-1], target="y", id="cost")
    network = analyse(graph.definition())
    offers = candidates(*(draw.choice((5.0, 10.0, 20.0, 80.0)) for _ in range(draw.randint(2, 3))))
    problem = a_problem(network, offers, rows=draw.choice((8, 64, 512)))
    if draw.random() < 0.5:
        whole = need(problem, list(network.vnodes), 2)
        problem = replace(
            problem,
            candidates=tuple(replace(c, memory_bytes=int(whole * draw.uniform(0.7, 1.5))) for c in offers),
        )
    return problem


def fits_anywhere(problem: Problem) -> bool:
    """Exhaustively, with one microbatch open."""
    units = [[v for g in groups for v in problem.model.groups[g].vnodes] for groups in problem.model.placement_units()]

    @cache
    def size(together: tuple[int, ...]) -> int:
        return need(problem, [v for unit in together for v in units[unit]], 1)

    offers = range(len(problem.candidates))
    return any(
        all(
            size(tuple(u for u, at in enumerate(hosts) if at == host)) <= problem.candidates[host].memory_bytes
            for host in offers
            if host in hosts
        )
        for hosts in product(offers, repeat=len(units))
    )


@pytest.mark.parametrize("seed", range(60))
def test_predicted_times_are_those_of_the_model_of_costs(seed: int) -> None:
    problem = random_problem(seed)
    answer = solve(problem)
    if isinstance(answer, str):
        assert "MiB" in answer
        assert not fits_anywhere(problem)
        return
    assert max(stage.seconds for stage in answer.stages.values()) == pytest.approx(
        slowest_s(problem, dict(answer.spots)), rel=1e-6
    )
    assert predicted(problem, answer.spots) == answer.stages


# --- stability ----------------------------------------------------------------------------------------------


def moved(before: Placement, after: Placement) -> set[VNodeId]:
    return {v for v in before.spots if before.spots[v] != after.spots[v]}


@pytest.mark.trial
def test_the_same_problem_again_moves_nothing() -> None:
    placed = 0
    for seed in range(60):
        problem = random_problem(seed)
        answer = solve(problem)
        if isinstance(answer, Placement):
            assert not moved(answer, solved(replace(problem, current=answer.spots))), seed
            placed += 1
    assert placed > 40


def a_chain(units: int) -> Model:
    """Equal layers, of which each may go anywhere at little cost."""
    graph = Graph("chain")
    current = graph.input("x", [1024], "float32")
    for number in range(units):
        current = graph.linear(current, out_dim=1024, id=f"n{number}")
    graph.cost("mse", current, target="y", id="cost")
    return analyse(graph.definition())


def test_after_a_loss_those_that_have_not_lost_anything_keep_what_they_have() -> None:
    network = a_chain(16)
    problem = a_problem(network, candidates(10.0, 10.0, 10.0, 10.0), rows=512)
    before = solved(problem)
    lost = before.spots[network.order[5]]
    rest = replace(problem, candidates=tuple(c for c in problem.candidates if c.peer != lost), current=before.spots)
    after = solved(rest)
    fresh = solved(replace(rest, current={}))
    assert lost not in after.spots.values()
    hosted = {v for v, peer in before.spots.items() if peer == lost}
    assert moved(before, after) == hosted
    assert len(moved(before, fresh)) > len(hosted), "the case shows nothing"
    assert slowest_s(rest, dict(after.spots)) <= search.STAY_FACTOR * slowest_s(rest, dict(fresh.spots))


def test_staying_gives_way_to_much_better() -> None:
    network = a_chain(8)
    problem = a_problem(network, candidates(10.0, 10.0, 10.0), rows=512)
    everything = dict.fromkeys(network.vnodes, a_peer(0))
    after = solved(replace(problem, current=everything))
    assert slowest_s(problem, dict(after.spots)) < 0.5 * slowest_s(problem, everything)


def test_vnodes_that_stay_must_still_fit() -> None:
    """A PNode that has refused a ticket offers less than what it would keep: then that is no placement."""
    network = a_chain(6)
    problem = a_problem(network, candidates(10.0, 10.0), rows=512)
    before = solved(problem)
    first, second = problem.candidates
    assert len(set(before.spots.values())) == 2
    room = need(problem, [v for v, peer in before.spots.items() if peer == second.peer], 1)
    offers = (replace(first, memory_bytes=0), replace(second, memory_bytes=room))
    answer = solve(replace(problem, candidates=offers, current=before.spots))
    assert isinstance(answer, str)
    assert "missing" in answer


# --- data ---------------------------------------------------------------------------------------------------

DIRECTLY = "because it reads the data directly"


def those_that_read(network: Model, answer: Placement) -> set[PeerId]:
    definition = network.definition
    return {answer.spots[entry.node_id] for entry in (*definition.inputs, *definition.costs)}


def test_among_similar_pnodes_those_near_the_data_read_it() -> None:
    network = a_chain(12)
    problem = a_problem(network, candidates(10.0, 10.1, 10.0, 9.9), rows=512)
    before = solved(problem)
    near = frozenset({a_peer(0), a_peer(1), a_peer(2), a_peer(3)} - those_that_read(network, before))
    after = solved(replace(problem, readers=near))
    assert those_that_read(network, after) <= near
    assert slowest_s(problem, dict(after.spots)) <= search.STAY_FACTOR * slowest_s(problem, dict(before.spots))
    assert {peer for v, peer in after.spots.items() if DIRECTLY in after.why[v]} == those_that_read(network, after)
    # It decides nothing where the data is near already, and moves nobody who has a place.
    for again in (
        solved(replace(problem, readers=near, current=after.spots)),
        solved(replace(problem, readers=frozenset(those_that_read(network, before)))),
        solved(replace(problem, readers=near, current=before.spots)),
    ):
        assert not any(DIRECTLY in why for why in again.why.values())
    assert not moved(before, again)


def test_a_slower_or_smaller_pnode_is_not_chosen_for_the_data() -> None:
    slow_links = tuple(replace(c, link_bytes_per_s=1e5) for c in candidates(10.0, 9.0, 10.0))
    problem = a_problem(a_chain(8), slow_links)
    before = solved(problem)
    assert set(before.spots.values()) == {a_peer(0)}
    small = tuple(replace(c, memory_bytes=1 << 10) if c.peer == a_peer(2) else c for c in problem.candidates)
    after = solved(replace(problem, candidates=small, readers=frozenset({a_peer(1), a_peer(2)})))
    assert after.spots == before.spots
    assert after.why == before.why
    assert set(solved(replace(problem, readers=frozenset({a_peer(2)}))).spots.values()) == {a_peer(2)}


# --- trust --------------------------------------------------------------------------------------------------


def untrusted(offers: tuple[Candidate, ...], *numbers: int) -> tuple[Candidate, ...]:
    return tuple(replace(c, trusted=c.peer not in map(a_peer, numbers)) for c in offers)


def test_among_similar_pnodes_trusted_ones_are_chosen() -> None:
    problem = a_problem(a_chain(2), candidates(10.0, 10.1, 10.0, 9.9, 10.0), rows=512)
    before = solved(problem)
    hosts = set(before.spots.values())
    assert 1 < len(hosts) < 5
    used = [number for number in range(5) if a_peer(number) in hosts]
    after = solved(replace(problem, candidates=untrusted(problem.candidates, used[0])))
    assert set(after.spots.values()).isdisjoint({a_peer(used[0])})
    assert slowest_s(problem, dict(after.spots)) <= search.STAY_FACTOR * slowest_s(problem, dict(before.spots))
    (new,) = set(after.spots.values()) - hosts
    assert {peer for v, peer in after.spots.items() if "because it is trusted" in after.why[v]} == {new}
    # It moves nobody who has a place, and an untrusted PNode is better than none.
    stays = solved(replace(problem, candidates=untrusted(problem.candidates, used[0]), current=before.spots))
    assert not moved(before, stays)
    assert solved(replace(problem, candidates=untrusted(problem.candidates, *range(5)))) == before


def test_a_slower_or_smaller_pnode_is_not_chosen_for_its_trust() -> None:
    slow_links = tuple(replace(c, link_bytes_per_s=1e5) for c in candidates(10.0, 9.0, 10.0))
    problem = a_problem(a_chain(8), slow_links)
    before = solved(problem)
    assert set(before.spots.values()) == {a_peer(0)}
    offers = untrusted(problem.candidates, 0)
    assert set(solved(replace(problem, candidates=offers)).spots.values()) == {a_peer(2)}
    # The larger window of the untrusted PNode is worth more than trust.
    for room in (1 << 10, need(problem, list(before.spots), before.window) - 1):
        small = tuple(replace(c, memory_bytes=room) if c.peer == a_peer(2) else c for c in offers)
        assert solved(replace(problem, candidates=small)) == before


# --- memory, classes, reasons -------------------------------------------------------------------------------


def test_memory_is_honoured_with_the_window_that_is_given() -> None:
    network = analyse(gpt(layers=3, dim=32, heads=2, vocab=64, context=16).definition())
    problem = a_problem(network, (), rows=2)
    whole = need(problem, list(network.vnodes), 2)
    problem = replace(problem, candidates=candidates(10.0, 10.0, 10.0, memory_bytes=int(whole * 0.6)))
    answer = solved(problem)
    for peer in set(answer.spots.values()):
        assert need(problem, [v for v, p in answer.spots.items() if p == peer], answer.window) <= whole * 0.6
    assert answer.window >= 1


@pytest.mark.parametrize(("layers", "training"), [(40, True), (10, True), (10, False)])
def test_memory_is_exact(layers: int, training: bool) -> None:
    """Two PNodes with room for a half each, to the byte, of a network that can be searched through and of a larger one."""
    network = a_chain(layers)
    problem = replace(a_problem(network, (), rows=2048), training=training)

    def size(vnodes: Sequence[VNodeId]) -> int:
        return memory(network, vnodes, rows=2048, window=2, training=training).total

    halves = network.order[: layers // 2], network.order[layers // 2 :]
    offers = tuple(replace(c, memory_bytes=size(half)) for c, half in zip(candidates(20.0, 10.0), halves, strict=True))
    answer = solved(replace(problem, candidates=offers))
    for offer in offers:
        assert size([v for v in network.order if answer.spots[v] == offer.peer]) <= offer.memory_bytes


def test_a_slow_link_is_not_worth_what_it_costs() -> None:
    problem = a_problem(a_chain(8), candidates(10.0, 10.0), rows=64)
    assert len(set(solved(problem).spots.values())) == 2
    slow = tuple(replace(c, link_bytes_per_s=1e5) for c in problem.candidates)
    assert len(set(solved(replace(problem, candidates=slow)).spots.values())) == 1


def test_a_refusal_says_how_much_is_missing() -> None:
    problem = a_problem(MLP, candidates(10.0, memory_bytes=1 << 20))
    answer = solve(problem)
    assert isinstance(answer, str)
    assert "are missing" in answer
    assert (
        solve(replace(problem, candidates=()))
        == "no PNode is connected: start one with `dcnr pnode`, in a community with `dcnr join`, or wait for one to join. "
        "A PNode that rests does not count"
    )
    largest = solve(replace(problem, candidates=candidates(*[10.0] * 40, memory_bytes=1 << 20)))
    assert isinstance(largest, str)
    assert "are missing there" in largest


def test_one_numeric_class_is_enough_where_it_has_room_and_the_sessions_own_comes_first() -> None:
    fast = candidates(80.0, 80.0)
    slow = tuple(replace(c, peer=a_peer(10 + n), numeric_class="b") for n, c in enumerate(candidates(5.0, 5.0)))
    network = a_chain(8)
    problem = a_problem(network, fast + slow)
    classes = {c.peer: c.numeric_class for c in problem.candidates}
    assert {classes[p] for p in solved(problem).spots.values()} == {"a"}
    assert {classes[p] for p in solved(replace(problem, prefer_class="b")).spots.values()} == {"b"}
    part = int(need(problem, list(network.vnodes), 2) * 0.4)
    tight = replace(problem, candidates=tuple(replace(c, memory_bytes=part) for c in fast + slow))
    assert {classes[p] for p in solved(tight).spots.values()} == {"a", "b"}


def test_tied_and_colocated_vnodes_stay_together() -> None:
    network = analyse(gpt(layers=2, dim=32, heads=2, vocab=64, context=16).definition())
    answer = solved(a_problem(network, candidates(10.0, 10.0, 10.0), rows=2))
    for groups in network.placement_units():
        assert len({answer.spots[v] for g in groups for v in network.groups[g].vnodes}) == 1


# --- node types ---------------------------------------------------------------------------------------------


def test_a_pnode_that_lacks_node_types_hosts_nothing() -> None:
    more, other, silent = (
        replace(c, node_types=frozenset(marks))
        for c, marks in zip(candidates(10.0, 80.0, 10.0), (("linear 1", "cube 1"), ("linear 2",), ()), strict=True)
    )
    network = a_chain(8)
    problem = replace(a_problem(network, (more, other, silent), rows=512), node_types=frozenset({"linear 1"}))
    assert set(solved(problem).spots.values()) == {more.peer, silent.peer}
    uncompared = replace(problem, node_types=frozenset())
    assert other.peer in solved(uncompared).spots.values()


def test_a_refusal_says_who_lacks_node_types() -> None:
    offers = tuple(replace(c, node_types=frozenset({"linear 1"})) for c in candidates(10.0, 10.0))
    problem = replace(a_problem(MLP, offers), node_types=frozenset({"linear 1", "cube 1"}))
    assert (
        solve(problem)
        == "2 PNodes lack this model's node types (cube 1): install the version or package that has them, and restart the PNodes"
    )
    small = replace(offers[0], peer=a_peer(9), node_types=problem.node_types, memory_bytes=1 << 20)
    refusal = solve(replace(problem, candidates=(offers[0], small)))
    assert isinstance(refusal, str)
    assert "the PNode has" in refusal
    assert refusal.endswith(
        "are missing; 1 PNode lacks this model's node types (cube 1): install the version or package that has them, and restart the PNode"
    )


def test_a_pnode_that_is_too_old_for_the_recipe_hosts_nothing() -> None:
    old, new, silent = (
        replace(c, features=features)
        for c, features in zip(
            candidates(80.0, 10.0, 10.0), (frozenset(), frozenset({"rounding", "folding"}), None), strict=True
        )
    )
    problem = replace(a_problem(a_chain(8), (old, new, silent), rows=512), features=("rounding",))
    assert set(solved(problem).spots.values()) == {new.peer, silent.peer}
    assert old.peer in solved(replace(problem, features=())).spots.values()
    refusal = "1 PNode lacks support for rounding: upgrade DCNR"
    assert solve(replace(problem, candidates=(old,))) == refusal
    both = replace(problem, candidates=(old, replace(old, peer=a_peer(9))), features=("rounding", "folding"))
    assert solve(both) == "2 PNodes lack support for folding, rounding: upgrade DCNR"


def test_a_portable_session_is_placed_on_portable_pnodes_alone() -> None:
    """However much slower they are, and also where they have no room."""
    ordinary, portable, other = (
        replace(c, features=features, numeric_class=name)
        for c, features, name in zip(
            candidates(80.0, 10.0, 80.0), (frozenset(), frozenset({PORTABLE}), frozenset()), "aba", strict=True
        )
    )
    problem = replace(a_problem(a_chain(8), (ordinary, portable, other), rows=512), features=(PORTABLE,))
    assert set(solved(problem).spots.values()) == {portable.peer}
    start = "start one with `dcnr pnode --portable`"
    refusal = "2 PNodes lack the portable kernels: add --portable to `dcnr pnode` or `dcnr join`"
    assert solve(replace(problem, candidates=(ordinary, other))) == refusal
    full = solve(replace(problem, candidates=(ordinary, replace(portable, memory_bytes=1))))
    assert isinstance(full, str)
    assert full.endswith("1 PNode lacks the portable kernels: add --portable to `dcnr pnode` or `dcnr join`")
    assert (
        solve(replace(problem, candidates=()))
        == f"no PNode is connected: {start}, in a community with `dcnr join`, or wait for one to join. "
        "A PNode that rests does not count"
    )
    assert PORTABLE in Recipe(steps=1, exact="portable").needs()
    assert PORTABLE not in Recipe(steps=1).needs()
