"""``dcnr bench gradients``: validation loss of a small GPT with quantized gradients and updates, also delayed, against float32.

It reads Python's library word by word, with as many words as a real vocabulary has. After half of the steps, one microbatch's gradient is a
thousand times too large; there is one figure before this spike (the "accident") and one for the end. Each round is a seed.
"""

from __future__ import annotations

import re
import sysconfig
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from itertools import product
from pathlib import Path
from statistics import mean
from typing import Any

from dcnr.cli.show.output import warn
from dcnr.compute.training.environment import prepare
from dcnr.devtools.bench.harness import Figure, short_figure
from dcnr.devtools.bench.processes import compute
from dcnr.runtime.local.forks import FORK_SERVERS

VOCABULARY, CONTEXT = 16_000, 16
MODEL: dict[str, Any] = {"layers": 1, "dim": 32, "heads": 2, "context": CONTEXT}
MICROBATCHES = 64
"""Microbatches per step, of one sequence each."""
STEPS = 100
RATES = {"adamw": 3e-3, "muon": 1e-2}
"""Learning rates of the optimizers."""
KINDS = {"float32": (0, 0), "8_bits": (8, 0), "delay": (8, 1)}
"""The training configurations that ``dcnr bench gradients`` compares, each as (gradient bits, delay)."""
VALIDATION_ROWS = 384
ACCIDENT = 1000.0
GOAL = 1.005


def measure(rounds: int, steps: int = STEPS) -> Iterator[Figure]:
    """Yield four loss ratios for each optimizer: with and without delay, before the gradient spike and at the end."""
    sizes = steps, MICROBATCHES, VOCABULARY
    against = f"float32: {steps} steps of {MICROBATCHES} microbatches with {CONTEXT} tokens, {VOCABULARY} words"
    for optimizer in RATES:
        losses: dict[str, list[list[float]]] = {kind: [] for kind in KINDS}
        with FORK_SERVERS.hold():
            for seed, (kind, (bits, delay)) in product(range(rounds), KINDS.items()):
                warn(f"{optimizer}, seed {seed}, {kind.replace('_', ' ')}")
                losses[kind] += compute(train, optimizer, bits, seed, *sizes, delay)
        for kind, (at, when) in product(("8_bits", "delay"), enumerate(("before_accident", "at_the_end"))):
            samples = {each: [found[at] for found in losses[each]] for each in (kind, "float32")}
            value = mean(samples[kind]) / mean(samples["float32"])
            suffix, goal = ("_with_delay", None) if kind == "delay" else ("", GOAL)
            name = f"{optimizer}_loss_{when}{suffix}"
            yield short_figure(name, value, "ratio", against, digits=5, at_most=goal, samples=samples)


def source_columns(vocabulary: int, context: int, validation_rows: int) -> list[dict[str, Any]]:
    """Returns the training and the validation columns of shuffled sequences from the top folder of Python's library. Each word is a
    token, and all rare words share one."""
    import numpy as np

    words: list[str] = []
    for path in sorted(Path(sysconfig.get_paths()["stdlib"]).glob("*.py")):
        words += re.findall(r"\w+|[^\w\s]|\n", path.read_text(encoding="utf-8", errors="replace"))
    numbers = {word: number for number, (word, _) in enumerate(Counter(words).most_common(vocabulary - 1))}
    tokens, length = np.array([numbers.get(word, vocabulary - 1) for word in words]), context + 1
    rows = tokens[: len(tokens) // length * length].reshape(-1, length)
    validation, training = np.split(rows[np.random.default_rng(0).permutation(len(rows))], [validation_rows])
    return [{"tokens": part[:, :-1], "targets": part[:, 1:]} for part in (training, validation)]


def train(
    optimizer: str, bits: int, seed: int, steps: int, microbatches: int, vocabulary: int, delay: int
) -> Iterator[list[float]]:
    """In a child process: train the model with one thread, and yield its validation loss after half of the steps and at the end."""
    prepare(1)
    from dcnr.compute.oracle import Trainer
    from dcnr.model import templates
    from dcnr.model.recipe.recipe import OPTIMIZERS, Cosine, Recipe

    class Accident(Trainer):
        """A trainer with a gradient spike in the first microbatch after half of the steps."""

        def _backward(self, passed: Any, *, step: int, microbatch: int) -> None:
            if (step, microbatch) == (self.recipe.steps // 2 + 1, 0):
                for segment, graph in passed.saved.items():
                    passed.saved[segment] = replace(graph, seeds=tuple(seed * ACCIDENT for seed in graph.seeds))
            super()._backward(passed, step=step, microbatch=microbatch)

    training, validation = source_columns(vocabulary, CONTEXT, VALIDATION_ROWS)
    trainer = Accident(
        templates.gpt(**MODEL, vocab=vocabulary),
        Recipe(
            steps=steps,
            batch_size=microbatches,
            microbatches=microbatches,
            seed=seed,
            optimizer=OPTIMIZERS[optimizer](lr=RATES[optimizer]),
            schedule=Cosine(warmup=steps // 10),
            gradient_bits=bits,
            delay=delay,
        ),
        training,
    )
    losses = []
    for count in (steps // 2, steps - steps // 2):
        trainer.run(count)
        losses.append(trainer.loss(validation))
    yield losses
