"""``dcnr bench head``: peak memory of a tied head with its cross entropy, as written and as rewritten for training.

A child process with one thread trains one step of the embedding, head and loss of the larger published model.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from statistics import median

from dcnr.compute.training.environment import prepare
from dcnr.devtools.bench.harness import Figure, alternate, figure
from dcnr.devtools.bench.processes import compute, peak_bytes, resident_bytes
from dcnr.runtime.local.forks import FORK_SERVERS

VOCAB, DIM, CONTEXT, ROWS = 32_768, 512, 512, 4
FORMS = ("written", "run")


def measure(rounds: int) -> list[Figure]:
    """Return one figure: the peak memory of the rewritten head relative to the written one."""
    with FORK_SERVERS.hold():
        samples = alternate(rounds, FORMS, lambda form, _: compute(train_one_step, form, ROWS, DIM))
    value = median(samples["run"]) / median(samples["written"])
    against = (
        f"a linear and a cost of their own: [{ROWS}, {CONTEXT}, {DIM}] to a vocabulary of {VOCAB}, forward and "
        "backward, peak bytes above weights and optimizer"
    )
    return [figure("tied_head_memory", value, "ratio", against, samples)]


def train_one_step(form: str, rows: int, dim: int) -> Iterator[int]:
    """Train one step and yield how far memory rose above that of weights and optimizer state, weight gradients included."""
    prepare(1)
    import numpy as np

    from dcnr.compute.oracle import Trainer
    from dcnr.model.builder import Graph
    from dcnr.model.recipe.recipe import Recipe
    from dcnr.model.rewrite import TRAINING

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
    before = resident_bytes(os.getpid())
    trainer.step()
    yield peak_bytes() - before
