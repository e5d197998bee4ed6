"""``dcnr bench portable``: compares the speed of the portable kernels with torch's own.

As the main module it is a measured process, one for each kind of kernels. It trains a small language model with one thread and
answers each line on its standard input with the seconds of one step. The two alternate, so that other load affects both.
Finally the process with portable kernels trains a second model and prints the hash of its state, which people compare
between machines.
"""

from __future__ import annotations

import hashlib
import subprocess
import sys
import time
from contextlib import ExitStack
from statistics import median
from typing import Any

from dcnr.devtools.bench.measuring import figure, random_tokens
from dcnr.errors import ComputeError

MODEL: dict[str, Any] = {"layers": 4, "dim": 512, "heads": 8, "vocab": 8192, "context": 256}
ROWS, MICROBATCHES = 4, 2
STEPS = 3
"""Timed training steps per round, for each of the two kinds of kernels."""
KERNELS = ("default", "portable")
COMPARED: dict[str, Any] = {"layers": 3, "dim": 192, "heads": 6, "vocab": 512, "context": 64}
"""Shape of the GPT that is trained with portable kernels and hashed, so that people can compare its bits between machines."""
COMPARED_STEPS = 20
_HASH = "hash"


def measure(rounds: int) -> list[dict[str, Any]]:
    """Return one figure: the speed of the portable kernels relative to torch's, with the hash of the trained state."""
    samples: dict[str, list[float]] = {kernels: [] for kernels in KERNELS}
    with ExitStack() as running:
        processes = {
            kernels: running.enter_context(
                subprocess.Popen(
                    [sys.executable, "-P", "-m", __name__, kernels],
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    text=True,
                )
            )
            for kernels in KERNELS
        }
        for process in processes.values():
            running.callback(process.kill)
        # The first step of each process includes page faults.
        for turn in range(1 + rounds * STEPS):
            for kernels, process in processes.items():
                seconds = float(_answer(process, ""))
                if turn:
                    samples[kernels].append(seconds)
        trained = _answer(processes["portable"], _HASH)
    value = median(samples["default"]) / median(samples["portable"])
    against = (
        f"torch's own kernels: steps of {MODEL['layers']} layers of width {MODEL['dim']}, {ROWS} rows of "
        f"{MODEL['context']} tokens in {MICROBATCHES} microbatches, one thread"
    )
    raw = {f"{kernels}_s": seconds for kernels, seconds in samples.items()}
    return [figure("portable", "portable_speed", value, "ratio", against, raw, trained_state_sha256=trained)]


def _answer(process: subprocess.Popen[str], request: str) -> str:
    assert process.stdin is not None
    assert process.stdout is not None
    process.stdin.write(f"{request}\n")
    process.stdin.flush()
    line = process.stdout.readline()
    if not line:
        raise ComputeError("a measured process ended early; its error is above")
    return line.strip()


def main(kernels: str) -> None:
    from dcnr.compute.environment import prepare

    prepare(1, portable=kernels == "portable")

    from dcnr.model import templates
    from dcnr.oracle import Trainer
    from dcnr.session.recipe import Recipe

    trainer = Trainer(
        templates.gpt(**MODEL),
        Recipe(steps=1 << 20, batch_size=ROWS, microbatches=MICROBATCHES),
        random_tokens(MODEL["vocab"], MODEL["context"], ROWS),
    )
    for request in sys.stdin:
        if request.strip() == _HASH:
            sys.stdout.write(f"{_trained_state_sha256()}\n")
        else:
            begun = time.perf_counter()
            trainer.step()
            sys.stdout.write(f"{time.perf_counter() - begun}\n")
        sys.stdout.flush()


def _trained_state_sha256() -> str:

    from dcnr.model import templates
    from dcnr.oracle import Trainer
    from dcnr.session.recipe import PORTABLE, AdamW, Recipe

    trainer = Trainer(
        templates.gpt(**COMPARED),
        Recipe(steps=COMPARED_STEPS, batch_size=8, microbatches=4, optimizer=AdamW(), exact=PORTABLE),
        random_tokens(COMPARED["vocab"], COMPARED["context"], 64),
    )
    trainer.run(COMPARED_STEPS)
    digest = hashlib.sha256()
    for _, state in sorted(trainer.state_objects().items()):
        digest.update(state)
    return digest.hexdigest()


if __name__ == "__main__":
    main(sys.argv[1])
