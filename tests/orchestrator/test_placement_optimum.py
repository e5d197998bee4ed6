"""The found placement beside the best there is, by exhaustive search over 300 random networks and sets of PNodes."""

from __future__ import annotations

import itertools
import math
import random
import sys
from collections.abc import Sequence
from dataclasses import replace
from statistics import median

import numpy as np
import pytest

from dcnr.model.analysis import analyse
from dcnr.model.builder import Graph, Symbol
from dcnr.model.memory import BACKWARD_WORK, edge_bytes, unit_cost
from dcnr.model.model import Model
from dcnr.orchestrator.placement.cost import CUT, CUTS_MOST, FRAME_S, KERNEL_SHARE
from dcnr.orchestrator.placement.problem import LINK_BYTES_PER_S, Candidate, Placement, Problem
from dcnr.orchestrator.placement.search import STAY_FACTOR, solve
from tests.orchestrator.test_placement import a_chain, a_problem, candidates, need, slowest_s, solved

CASES = 300
WITHIN = 1.05


def random_network(draw: random.Random) -> Model:
    """3 to 7 units: layers in a chain or with branches, some of them in required groups, some tied to the first."""
    while True:
        graph = Graph("random")
        width = draw.choice((32, 128, 512))
        branching, grouping, tying = draw.random() < 0.5, draw.random() < 0.5, draw.random() < 0.4

        def layer(source: Symbol, width: int, group: str | None, graph: Graph = graph) -> Symbol:
            if group is None:
                return graph.linear(source, out_dim=width)
            with graph.colocate(group):
                return graph.linear(source, out_dim=width)

        if tying:
            tokens = graph.input("tokens", [4], "int64")
            current = graph.embedder(tokens, vocab_size=width, dim=width, position_encoding="none", alias="shared")
        else:
            current = graph.input("x", [width], "float32")
        layers = [current]
        for _ in range(draw.randint(2, 5)):
            source = draw.choice(layers[-3:]) if branching else layers[-1]
            made = layer(source, width, draw.choice(("g", "h", None, None)) if grouping else None)
            if branching and draw.random() < 0.4:
                made = graph.add(made, draw.choice(layers)) if layers[-1] is not source else graph.relu(made)
            layers.append(made)
        if tying:
            layers.append(graph.linear(layers[-1], tie="shared", bias=False))
            graph.cost("ce_logits", layers[-1], target="y")
        else:
            graph.cost("mse", layers[-1], target="y")
        if branching and draw.random() < 0.3 and len(layers) > 3 and not tying:
            graph.cost("mse", layers[2], target="z")
        network = analyse(graph.definition())
        if 3 <= len(network.placement_units()) <= 7:
            return network


def random_problem(seed: int) -> Problem:
    """2 to 4 PNodes, up to ten times as fast as one another, some with slow links; in half of the cases with hardly room."""
    draw = random.Random(f"optimum {seed}")
    network = random_network(draw)
    offers = candidates(*(10.0 * draw.uniform(1, 10) for _ in range(draw.randint(2, 4))))
    offers = tuple(replace(c, link_bytes_per_s=draw.choice((1e7, 1e8, LINK_BYTES_PER_S))) for c in offers)
    if draw.random() < 0.2:
        offers = tuple(replace(c, numeric_class=draw.choice("ab")) for c in offers)
    problem = a_problem(network, offers, rows=draw.choice((8, 64, 512)))
    if draw.random() < 0.5:
        whole = need(problem, list(network.vnodes), 1)
        share = draw.uniform(0.3, 1.2)
        offers = tuple(replace(c, memory_bytes=int(whole * share * draw.uniform(0.7, 1.3))) for c in offers)
    return replace(problem, candidates=offers)


def least_s(problem: Problem, offers: Sequence[Candidate], window: int) -> float:
    """The slowest stage with the cost of cuts, at its least over every assignment of units to ``offers`` that fits with ``window``
    microbatches.

    Written down anew from the model of costs. Infinite where nothing fits.
    """
    network = problem.model
    units = [tuple(v for g in groups for v in network.groups[g].vnodes) for groups in network.placement_units()]
    unit_of = {v: number for number, unit in enumerate(units) for v in unit}
    parts = [[v for n, unit in enumerate(units) if mask >> n & 1 for v in unit] for mask in range(1 << len(units))]
    sizes = np.array([need(problem, part, window) if part else 0 for part in parts])
    work = np.array([unit_cost(network, groups) * problem.rows * BACKWARD_WORK for groups in network.placement_units()])
    hosts = np.indices([len(offers)] * len(units)).reshape(len(units), -1).T
    slowest = np.zeros(len(hosts))
    for number, offer in enumerate(offers):
        here = hosts == number
        seconds = here @ work / (offer.gflops * KERNEL_SHARE * 1e9)
        for index, edge in enumerate(network.definition.edges):
            crosses = here[:, unit_of[edge.source]] != here[:, unit_of[edge.target]]
            frames = 2 if index in network.gradient_edges else 1
            sent_s = FRAME_S + problem.rows * edge_bytes(network, index) / offer.link_bytes_per_s
            seconds = seconds + crosses * frames * sent_s
        seconds[sizes[here @ (1 << np.arange(len(units)))] > offer.memory_bytes] = math.inf
        slowest = np.maximum(slowest, seconds)
    cuts = sum((hosts[:, a] != hosts[:, b]).astype(int) for a, b in linked(network))
    used = sum((hosts == number).any(axis=1).astype(int) for number in range(len(offers)))
    return float((slowest * (1 + np.clip(cuts - used + 1, 0, CUTS_MOST) / CUT)).min())


def linked(network: Model) -> set[tuple[int, int]]:
    """Pairs of units between which there are edges."""
    unit_of = {
        v: n for n, groups in enumerate(network.placement_units()) for g in groups for v in network.groups[g].vnodes
    }
    pairs = {(unit_of[edge.source], unit_of[edge.target]) for edge in network.definition.edges}
    return {(min(pair), max(pair)) for pair in pairs if pair[0] != pair[1]}


def cost_s(problem: Problem, answer: Placement) -> float:
    first = [problem.model.groups[groups[0]].vnodes[0] for groups in problem.model.placement_units()]
    hosts = [answer.spots[vnode] for vnode in first]
    cuts = sum(hosts[a] != hosts[b] for a, b in linked(problem.model))
    return slowest_s(problem, dict(answer.spots)) * (1 + min(max(0, cuts - len(set(hosts)) + 1), CUTS_MOST) / CUT)


def optimum_s(problem: Problem) -> float | None:
    """Within one numeric class where one has room, and with a microbatch to spare where there is room for it."""
    classes = sorted({c.numeric_class for c in problem.candidates})
    offers = {k: [c for c in problem.candidates if c.numeric_class == k] for k in classes}
    tries = sorted(offers.values(), key=lambda these: (-sum(c.gflops for c in these), these[0].numeric_class))
    for these in [*tries, problem.candidates]:
        for window in (1 + problem.window_extra, 1):
            best = least_s(problem, these, window)
            if best < math.inf:
                return best
    return None


@pytest.mark.trial
def test_it_is_within_a_twentieth_of_the_optimum_wherever_there_is_one() -> None:
    ratios, refused, several = [], 0, 0
    for seed in range(CASES):
        problem = random_problem(seed)
        answer, best = solve(problem), optimum_s(problem)
        if best is None:
            assert isinstance(answer, str), seed
            refused += 1
            continue
        assert isinstance(answer, Placement), (seed, answer)
        ratios.append(cost_s(problem, answer) / best)
        assert ratios[-1] <= WITHIN, seed
        several += len(set(answer.spots.values())) > 1
    sys.stdout.write(
        f"worst {max(ratios):.4f}, median {median(ratios):.4f}, {refused} refused, {several} on several PNodes\n"
    )
    assert min(refused, several) > CASES // 10, "the cases show nothing"


def test_after_a_loss_others_move_only_if_that_is_faster_than_staying() -> None:
    """Here, staying would need three more cuts."""
    network = a_chain(12)
    problem = a_problem(network, candidates(10.0, 10.0, 10.0, 10.0), rows=512)
    before = solved(problem)
    lost = before.spots[network.order[0]]
    rest = replace(problem, candidates=tuple(c for c in problem.candidates if c.peer != lost), current=before.spots)
    after = solved(rest)
    hosted = [v for v, peer in before.spots.items() if peer == lost]
    staying = (
        replace(after, spots={**before.spots, **dict(zip(hosted, peers, strict=True))})
        for peers in itertools.product([c.peer for c in rest.candidates], repeat=len(hosted))
    )
    assert STAY_FACTOR * cost_s(rest, after) < min(cost_s(rest, answer) for answer in staying)
