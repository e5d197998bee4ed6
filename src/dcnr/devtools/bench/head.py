"""``dcnr bench head``: peak memory of a tied head with its cross entropy, as written and as rewritten for training.

Run as a script, it is the measured process: it trains one step of the embedding, head and loss of the larger published model, with one
thread, and prints how far its memory rose above that of weights and optimizer state.
"""

from __future__ import annotations

import sys
from statistics import median
from typing import Any

import psutil

from dcnr.devtools.bench.measuring import figure, peak_bytes
from dcnr.roles.compute_child import run_child
from dcnr.runtime.forks import FORK_SERVERS

VOCAB, DIM, CONTEXT, ROWS = 32_768, 512, 512, 4
FORMS = ("written", "run")


def measure(rounds: int) -> list[dict[str, Any]]:
    """Return one figure: the peak memory of the rewritten head relative to the written one."""
    samples: dict[str, list[int]] = {form: [] for form in FORMS}
    with FORK_SERVERS.hold():
        for _ in range(rounds):
            for form in FORMS:
                samples[form] += run_child(__name__, [form, ROWS, DIM], 1, portable=False)
    value = median(samples["run"]) / median(samples["written"])
    against = (
        f"a linear and a cost of their own: [{ROWS}, {CONTEXT}, {DIM}] to a vocabulary of {VOCAB}, forward and "
        "backward, peak bytes above weights and optimizer"
    )
    return [figure("head", "tied_head_memory", value, "ratio", against, samples)]


def train_one_step(form: str, rows: int, dim: int) -> int:
    """Train one step and return its peak of additional bytes, weight gradients included."""
    from dcnr.compute.environment import prepare

    prepare(1)
    import numpy as np

    from dcnr.model.builder import Graph
    from dcnr.model.rewrite import TRAINING
    from dcnr.oracle import Trainer
    from dcnr.session.recipe import Recipe

    graph = Graph("head")
    hidden = graph.embedder(
        graph.input("tokens", [CONTEXT], "int64"), vocab_size=VOCAB, dim=dim, position_encoding="none", alias="tok"
    )
    graph.cost("ce_logits", graph.linear(hidden, tie="tok", bias=False), target="targets")
    tokens = np.random.default_rng(0).integers(0, VOCAB, (rows, CONTEXT))
    trainer = Trainer(
        graph,
        Recipe(steps=1, batch_size=rows, microbatches=1),
        {"tokens": tokens, "targets": tokens},
        rewrites=TRAINING if form == "run" else (),
    )
    before = psutil.Process().memory_info().rss
    trainer.step()
    return peak_bytes() - before


def main() -> None:
    sys.stdout.write(f"{train_one_step(sys.argv[1], *map(int, sys.argv[2:]))}\n")


if __name__ == "__main__":
    main()
