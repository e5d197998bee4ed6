"""Units of placement, and where networks of the templates are cut."""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from dcnr.model import templates
from dcnr.model.analysis import analyse
from dcnr.model.builder import Graph
from dcnr.model.model import Model
from dcnr.model.rewrite import TRAINING, rewritten
from dcnr.orchestrator.placement import cost, search
from dcnr.orchestrator.placement.problem import Placement
from dcnr.orchestrator.placement.search import solve
from dcnr.orchestrator.placement.units import merged, paired
from tests.orchestrator.test_placement import a_problem, candidates


def decoder(tied: bool = False, layers: int = 8) -> Model:
    graph = templates.gpt(layers=layers, dim=512, heads=8, vocab=8192, context=128, tied=tied)
    return rewritten(analyse(graph.definition()), TRAINING)


def cut_tensors(network: Model, answer: Placement) -> list[tuple[int, ...]]:
    """Shapes that cross between PNodes."""
    return [
        network.vnodes[edge.source].outputs[edge.source_slot].shape
        for edge in network.definition.edges
        if answer.spots[edge.source] != answer.spots[edge.target]
    ]


@pytest.mark.parametrize("seed", range(10))
def test_joined_units_cost_what_their_parts_cost_together(seed: int) -> None:
    """Otherwise, a starting point would be chosen by wrong times or not fit."""
    draw = random.Random(seed)
    problem = a_problem(decoder(tied=seed % 2 == 0, layers=4), candidates(10.0, 20.0, 40.0), rows=draw.randint(1, 8))
    window = draw.choice((1, 2))
    units = cost.units_of(problem, [window])[window]
    part_of = paired(units)
    wholes = merged(units, part_of)
    assert len(units) / 2 <= len(wholes) < len(units)
    assert sorted(v for whole in wholes for v in whole.vnodes) == sorted(v for unit in units for v in unit.vnodes)
    hosts = [draw.randrange(3) for _ in wholes]
    together = cost.Stages(wholes, list(problem.candidates))
    together.load(hosts)
    apart = cost.Stages(units, list(problem.candidates))
    apart.load([hosts[whole] for whole in part_of])
    assert together.cuts <= apart.cuts
    assert together.spent == pytest.approx(apart.spent, rel=1e-9)
    assert [together.need(host) for host in range(3)] == [apart.need(host) for host in range(3)]


def test_units_with_the_most_data_between_them_are_joined() -> None:
    problem = a_problem(decoder(), candidates(10.0), rows=2)
    units = cost.units_of(problem, [1])[1]
    whole_of = dict(zip((unit.vnodes[0] for unit in units), paired(units), strict=True))
    assert whole_of["head"] == whole_of["loss"]


@pytest.mark.parametrize("tied", [True, False])
def test_each_cut_of_a_decoder_sends_one_tensor(tied: bool) -> None:
    """Of the width of the model, which is the narrowest place."""
    network = decoder(tied)
    answer = solve(a_problem(network, candidates(10.0, 10.0, 10.0), rows=2))
    assert isinstance(answer, Placement)
    segments = network.segments({v: str(peer) for v, peer in answer.spots.items()})
    assert len({segment.host for segment in segments}) == 3
    # With a tied head, the last cut leads back to the PNode of the embedder.
    assert cut_tensors(network, answer) == [(128, 512)] * (2 + tied)
    assert len(segments) == 3 + tied


def test_two_equal_pnodes_get_similar_shares_with_a_single_cut() -> None:
    network = decoder()
    answer = solve(a_problem(network, candidates(100.0, 100.0), rows=2))
    assert isinstance(answer, Placement)
    work = [stage.compute_s for stage in answer.stages.values()]
    assert max(work) < 0.54 * sum(work)
    assert len(cut_tensors(network, answer)) == 1


def test_parallel_branches_are_spread() -> None:
    """The number of cuts between them must not prevent it."""
    graph = Graph("wide")
    x = graph.linear(graph.input("x", [1024]), out_dim=1024)
    graph.cost("mse", graph.add(*(graph.linear(x, out_dim=1024) for _ in range(24))), target="y")
    answer = solve(a_problem(analyse(graph.definition()), candidates(10.0, 10.0), rows=512))
    assert isinstance(answer, Placement)
    work = [stage.compute_s for stage in answer.stages.values()]
    assert len(work) == 2
    assert max(work) < 0.55 * sum(work)


def test_pairs_find_a_faster_placement(monkeypatch: pytest.MonkeyPatch) -> None:
    graph = templates.gpt(layers=16, dim=768, heads=8, vocab=32768, context=128)
    network = rewritten(analyse(graph.definition()), TRAINING)
    problem = a_problem(network, candidates(100.0, 100.0, memory_bytes=1 << 34), rows=2)
    offers = tuple(replace(c, link_bytes_per_s=1e7) for c in problem.candidates)
    problem = replace(problem, candidates=offers)

    def slowest() -> float:
        answer = solve(problem)
        assert isinstance(answer, Placement)
        return max(stage.seconds for stage in answer.stages.values())

    paired_s = slowest()
    monkeypatch.setattr(search, "paired", lambda units: list(range(len(units))))
    assert paired_s < 0.7 * slowest()
