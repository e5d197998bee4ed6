"""``dcnr bench portable``: compares the speed of the portable kernels with torch's own.

Two child processes, one for each kind of kernels, alternately train a step of a small language model with one thread. Finally the one with
portable kernels trains a second model, and the hash of its state lets people compare machines.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Any

from dcnr.compute.training.environment import prepare
from dcnr.devtools.bench.harness import Figure, Testbed, alternate, random_tokens, ratio
from dcnr.devtools.bench.processes import replies
from dcnr.ids import sha256_of
from dcnr.model import templates

MODEL: dict[str, Any] = {"layers": 4, "dim": 512, "heads": 8, "vocab": 8192, "context": 256}
ROWS, MICROBATCHES = 4, 2
STEPS = 3
"""Timed training steps per round, for each of the two kinds of kernels."""
KERNELS = ("default", "portable")
COMPARED: dict[str, Any] = {"layers": 3, "dim": 192, "heads": 6, "vocab": 512, "context": 64}
"""Shape of the GPT that is trained with portable kernels and hashed, so that people can compare its bits between machines."""
COMPARED_STEPS = 20


def measure(rounds: int) -> list[Figure]:
    """Return one figure: the speed of the portable kernels relative to torch's, with the hash of the trained state."""
    with Testbed() as bed:
        children = {kernels: bed.child(_train, kernels == "portable") for kernels in KERNELS}
        seconds = alternate(1 + rounds * STEPS, KERNELS, lambda kernels, _: [children[kernels].ask()])
        trained = children["portable"].ask(compare=True)
    against = (
        f"torch's own kernels: steps of {MODEL['layers']} layers of width {MODEL['dim']}, {ROWS} rows of "
        f"{MODEL['context']} tokens in {MICROBATCHES} microbatches, one thread"
    )
    # The first step of each process includes page faults.
    samples = {f"{kernels}_s": seconds[kernels][1:] for kernels in KERNELS}
    return [ratio("portable_speed", samples, against, trained_state_sha256=trained)]


def _train(portable: bool) -> Iterator[float | str]:
    """In a child process: reply to each request with the seconds of one step, or with the hash of the model that is compared."""
    prepare(1, portable=portable)
    from dcnr.compute.oracle import Trainer
    from dcnr.model.recipe.recipe import Recipe

    trainer = Trainer(
        templates.gpt(**MODEL),
        Recipe(steps=1 << 20, batch_size=ROWS, microbatches=MICROBATCHES),
        random_tokens(MODEL["vocab"], MODEL["context"], ROWS),
    )

    def step_s() -> float:
        begun = time.perf_counter()
        trainer.step()
        return time.perf_counter() - begun

    return replies(lambda compare=False: _trained_state_sha256() if compare else step_s())


def _trained_state_sha256() -> str:
    from dcnr.compute.oracle import Trainer
    from dcnr.model.recipe.recipe import PORTABLE, AdamW, Recipe

    trainer = Trainer(
        templates.gpt(**COMPARED),
        Recipe(steps=COMPARED_STEPS, batch_size=8, microbatches=4, optimizer=AdamW(), exact=PORTABLE),
        random_tokens(COMPARED["vocab"], COMPARED["context"], 64),
    )
    trainer.run(COMPARED_STEPS)
    return sha256_of(b"".join(state for _, state in sorted(trainer.state_objects().items())))
