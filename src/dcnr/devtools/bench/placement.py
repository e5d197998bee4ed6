"""``dcnr bench placement``: the time to place a large model on many PNodes."""

from __future__ import annotations

from statistics import median
from time import perf_counter

from dcnr.devtools.bench.harness import Figure, figure
from dcnr.errors import ComputeError
from dcnr.ids import PeerId
from dcnr.model.analysis import analyse
from dcnr.model.builder import Graph
from dcnr.orchestrator.placement.problem import Candidate, Problem
from dcnr.orchestrator.placement.search import solve

VNODES, PNODES = 2000, 1000
WIDTH, ROWS = 64, 64
MEMORY_BYTES = 1 << 20
"""Memory of each PNode, for a few layers, so that many PNodes are needed."""
GOAL_S = 10.0


def measure(rounds: int) -> list[Figure]:
    """Return one figure: the median time of the placement search."""
    problem = a_problem()
    samples = []
    for _ in range(rounds):
        begun = perf_counter()
        answer = solve(problem)
        samples.append(perf_counter() - begun)
        if isinstance(answer, str):
            raise ComputeError(f"nothing was placed: {answer}")
    value = median(samples)
    against = f"{VNODES} VNodes in a chain, {PNODES} PNodes of {MEMORY_BYTES >> 10} KiB and of 7 speeds"
    return [figure("placement_seconds", value, "s", against, samples, below=GOAL_S)]


def a_problem() -> Problem:
    """Build a placement problem: a chain of layers, and PNodes that each have room for a few of them."""
    graph = Graph("chain")
    current = graph.input("x", [WIDTH], "float32")
    for _ in range(VNODES - 1):
        current = graph.linear(current, out_dim=WIDTH)
    graph.cost("mse", current, target="y")
    return Problem(
        model=analyse(graph.definition()),
        candidates=tuple(
            Candidate(
                peer=PeerId(f"{number:032x}"),
                numeric_class="measured",
                gflops=10.0 * (1 + number % 7),
                memory_bytes=MEMORY_BYTES,
            )
            for number in range(PNODES)
        ),
        rows=ROWS,
        training=True,
        optimizer="adamw",
        momentum=0.0,
        delay=0,
        prefer_class="",
        window_extra=1,
    )
