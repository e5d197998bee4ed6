"""``dcnr bench scale``: the speedup of data-parallel training with quantized gradients.

Two real PNodes of one thread are compared with one, directly connected and behind slow connections. Both networks stay up and train in
turn. The first steps of every session are ignored, because processes load and measure then. Larger numbers of PNodes are simulated
(:mod:`dcnr.devtools.bench.scale_simulated`).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from statistics import median
from typing import Any

from dcnr.cli.planning.candidates import as_candidate
from dcnr.cli.planning.forecast import placement_problem
from dcnr.cli.show.output import warn
from dcnr.client.blocking import Client
from dcnr.compute.datasets.text import python_corpus
from dcnr.devtools.bench import scale_home_links, scale_simulated
from dcnr.devtools.bench.harness import Figure, Testbed, alternate, figure, step_speeds
from dcnr.errors import NoCapacity
from dcnr.model import templates
from dcnr.model.analysis import analyse
from dcnr.model.recipe.recipe import AdamW, Constant, Recipe
from dcnr.model.rewrite import TRAINING, rewritten
from dcnr.orchestrator.placement.data_parallel import step_estimator
from dcnr.runtime.local.supervisor import LocalNetwork
from dcnr.runtime.local.switch import Switch

MODEL: dict[str, Any] = {"layers": 4, "dim": 256, "heads": 4, "vocab": 4096, "context": 128}
ROWS = 8
"""Sequences per microbatch."""
MICROBATCHES = 8
GRADIENT_BITS = 8
DROPPED, MEASURED = 3, 6
GOAL = 1.0
"""Goal for the tokens per second of two data-parallel PNodes, as a multiple of those of one."""
LINE_BYTES_PER_S, LINE_DELAY_S = 10e6 / 8, 0.05
LINE_MODEL: dict[str, Any] = {"layers": 2, "dim": 128, "heads": 4, "vocab": 1024, "context": 128}
"""Model for slow connections: smaller, because its last checkpoint crosses them too."""
LINE_DROPPED, LINE_MEASURED = 1, 3
LINE_GAIN = 1.3
"""Speedup on slow connections that ``dcnr plan`` must predict. The batch is doubled until it does."""
_MICROBATCHES_MOST = 1024
SIMULATED_MOST = 100

Clients = Mapping[int, Client]
"""Clients of the compared networks, by their number of PNodes."""


class _SlowNetwork(LocalNetwork):
    """A local network in which each PNode connects through its own throttled uplink."""

    def start(self) -> None:
        self._switch = Switch(LINE_BYTES_PER_S, LINE_DELAY_S)
        self._switch.start()
        super().start()


def measure(rounds: int, pnodes: int | None = None, only: str = "") -> Iterator[Figure]:
    """Yield the scaling figures. With ``pnodes``, only simulate, up to that many PNodes; with 0, only run real ones. ``only``: just these
    cases of :mod:`~dcnr.devtools.bench.scale_home_links`."""
    if only:
        yield from scale_home_links.measure(rounds, only.split(","), pnodes or SIMULATED_MOST)
        return
    if not pnodes:
        with Testbed() as bed:
            clients = _networks(bed, LocalNetwork)
            yield _compare("two_pnodes_of_one", clients, MODEL, MICROBATCHES, (DROPPED, MEASURED), rounds)
        with Testbed() as bed:
            clients = _networks(bed, _SlowNetwork)
            microbatches, gain = _planned(clients[2])
            steps = LINE_DROPPED, LINE_MEASURED
            line = _compare("two_pnodes_on_lines_of_one", clients, LINE_MODEL, microbatches, steps, rounds)
        line["against"] += (
            f"; the two have lines of {8e-6 * LINE_BYTES_PER_S:g} Mbit/s, {1e3 * LINE_DELAY_S:g} ms each way"
        )
        yield line | {"planned": round(gain, 2)}
    yield from scale_simulated.measure(rounds, SIMULATED_MOST if pnodes is None else pnodes)
    if pnodes is None:
        yield from scale_home_links.measure(rounds, scale_home_links.CASES, SIMULATED_MOST)


def _networks(bed: Testbed, two: type[LocalNetwork]) -> Clients:
    return {1: bed.client(bed.network(1)), 2: bed.client(bed.enter_context(two(bed.folder / "two", 2)))}


def _planned(client: Client) -> tuple[int, float]:
    """Return a number of microbatches with which two PNodes gain on slow connections, and the speedup that ``dcnr plan`` predicts."""
    written = analyse(templates.gpt(**LINE_MODEL).definition())
    candidates = (replace(as_candidate(info), link_bytes_per_s=LINE_BYTES_PER_S) for info in client.nodes())
    recipe = Recipe(steps=1, batch_size=ROWS, microbatches=1)
    estimator = step_estimator(
        placement_problem(written, rewritten(written, TRAINING), recipe, candidates), GRADIENT_BITS
    )
    count = MICROBATCHES
    while estimator is not None and count <= _MICROBATCHES_MOST:
        if (gain := estimator.step_with(1, count).step_s / estimator.step(count).step_s) >= LINE_GAIN:
            return count, gain
        count *= 2
    raise NoCapacity(
        f"no batch was found with which two PNodes on slow lines would be {LINE_GAIN} times as fast as one"
    )


def _compare(
    name: str, clients: Clients, model: Mapping[str, Any], microbatches: int, steps: tuple[int, int], rounds: int
) -> Figure:
    """Return the figure of two PNodes' speed relative to one. ``steps``: the numbers of warm-up and measured steps."""
    warn("preparing the text")
    datasets = {
        count: client.add_data(python_corpus(), name="python", tokenizer=f"bpe:{model['vocab']}")
        for count, client in clients.items()
    }

    def train(count: int, seed: int) -> list[float]:
        run = clients[count].train(
            templates.gpt(**model),
            datasets[count],
            steps=sum(steps),
            batch_size=ROWS * microbatches,
            microbatches=microbatches,
            optimizer=AdamW(),
            schedule=Constant(),
            gradient_bits=GRADIENT_BITS,
            checkpoint_every=0,
            seed=seed,
        )
        return [round(speed, 1) for speed in step_speeds(run, steps[0])]

    tokens_per_s = alternate(rounds, clients, train, lambda count: f"{count} PNode{'s' if count > 1 else ''}")
    value = median(tokens_per_s[2]) / median(tokens_per_s[1])
    against = f"one PNode: steps of {ROWS * microbatches} rows of {model['context']} tokens in {microbatches} microbatches, {GRADIENT_BITS} bits"
    raw = {f"pnodes_{count}": samples for count, samples in tokens_per_s.items()}
    return figure(name, value, "ratio", against, raw, above=GOAL)
