"""``dcnr bench mirror``: what a mirror on the same disk costs, in speed of training, processor time and bytes.

The speed of a shared machine changes by more within a minute than a mirror costs. So two networks, one with a mirror and one without,
train the same model in turns of two steps, and all processes of the other one are stopped meanwhile. Each round has new processes, because
two of them can differ in speed as long as they live.

Two things go on while a process is stopped. Its timers do, so the mirror looks for new objects twice as often for each step as it would
otherwise. And the disk does, so a write that has begun ends in the other network's turn.
"""

from __future__ import annotations

import signal
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from statistics import mean, stdev
from time import perf_counter
from typing import Any

import psutil

from dcnr.cli.show.output import warn
from dcnr.devtools.bench.measuring import random_tokens
from dcnr.errors import Unavailable
from dcnr.model import templates
from dcnr.roles.client import connect
from dcnr.runtime.supervisor import LocalNetwork
from dcnr.session.events import StepDone

MODEL: dict[str, Any] = {"layers": 4, "dim": 192, "heads": 6, "vocab": 1024, "context": 64}
CHECKPOINT_EVERY = 20
"""Steps between checkpoints, as by default."""
DROPPED = 10
STEPS = 60
"""Number of measured steps. They include three checkpoints."""
TURN = 2
"""Steps that one of the two compared networks trains while the other is stopped. A process stopped for much longer counts as lost."""
THREADS = (1, 2)
"""Thread counts of the PNode. On two cores, the first leaves one core to the orchestrator, and the second none."""
GOAL = 0.99


class _Side:
    """A network of an orchestrator and a PNode that only runs during :meth:`train`."""

    def __init__(self, stack: ExitStack, folder: Path, threads: int, *, mirrored: bool) -> None:
        network = LocalNetwork(folder, 1, threads, mirror=str(folder / "mirror") if mirrored else None)
        self._network = stack.enter_context(network)
        self._client = stack.enter_context(connect(network.address))
        stack.callback(self._signal, signal.SIGCONT)
        self._steps = self._session()

    def _session(self) -> Iterator[int]:
        run = self._client.train(
            templates.gpt(**MODEL),
            data=random_tokens(MODEL["vocab"], MODEL["context"], 256),
            steps=DROPPED + STEPS + TURN,
            batch_size=16,
            microbatches=2,
            checkpoint_every=CHECKPOINT_EVERY,
        )
        yield from (event.step for event in run if isinstance(event, StepDone))

    def _signal(self, number: int) -> None:
        for child in self._network.children:
            child.process.send_signal(number)

    def train(self, last: int) -> float:
        """Resume the processes until step ``last`` is done. Returns the seconds that this took."""
        begun = perf_counter()
        self._signal(signal.SIGCONT)
        if last not in self._steps:
            raise Unavailable(f"the session ended before step {last}")
        self._signal(signal.SIGSTOP)
        return perf_counter() - begun

    def cpu_s(self) -> float:
        """Return the CPU seconds that the orchestrator has used."""
        return sum(psutil.Process(self._network.orchestrator.pid).cpu_times()[:2])

    def copied_bytes(self) -> int:
        self._signal(signal.SIGCONT)
        return self._client.status().mirror[0].copied_bytes

    def end(self) -> None:
        """Train the session to its end, and wait until the mirror has copied it."""
        self._signal(signal.SIGCONT)
        for _ in self._steps:
            pass
        while (state := self._client.mirrored()) is not None and state.behind_s:
            if state.problem:
                raise Unavailable(f"the mirror is not complete: {state.problem}")


def _round(threads: int, *, mirror_first: bool) -> dict[str, float]:
    sample: dict[str, float] = defaultdict(float)
    with tempfile.TemporaryDirectory(prefix="dcnr-bench-") as name:
        with ExitStack() as stack:
            kinds = ("with", "without") if mirror_first else ("without", "with")
            sides = {kind: _Side(stack, Path(name, kind), threads, mirrored=kind == "with") for kind in kinds}
            for last in range(TURN, DROPPED + STEPS + 1, TURN):
                for kind, side in sides.items():
                    cpu_s, taken_s = side.cpu_s(), side.train(last)
                    if last > DROPPED:
                        sample[f"{kind}_s"] += taken_s
                        sample[f"{kind}_cpu_s"] += side.cpu_s() - cpu_s
            sample["copied_meanwhile_bytes"] = sides["with"].copied_bytes()
            sides["with"].end()
        for place in ("mirror", "store"):
            files = Path(name, "with", place).rglob("*")
            sample[f"{place}_bytes"] = sum(file.stat().st_size for file in files if file.is_file())
    return {key: round(value, 6) for key, value in sample.items()}


def _mean(values: list[float]) -> dict[str, float | None]:
    """Return the mean and its standard error, which is ``None`` for a single value."""
    error = round(stdev(values) / len(values) ** 0.5, 4) if len(values) > 1 else None
    return {"value": round(mean(values), 4), "standard_error": error}


def measure(rounds: int) -> Iterator[dict[str, Any]]:
    for threads in THREADS:
        samples = []
        for number in range(rounds):
            warn(f"round {number + 1} of {rounds} with {threads} thread{'s' * (threads != 1)}")
            samples.append(_round(threads, mirror_first=number % 2 == 0))
        common = {"bench": "mirror", "unit": "ratio", "threads": threads}
        speeds = [each["without_s"] / each["with_s"] for each in samples]
        yield {
            **common,
            "figure": "training_speed",
            **_mean(speeds),
            "against": "a network without a mirror",
            "goal": GOAL,
            "holds": mean(speeds) >= GOAL,
            "samples": samples,
        }
        more = [(each["with_cpu_s"] - each["without_cpu_s"]) / each["with_s"] for each in samples]
        yield {**common, "figure": "processor_time", **_mean(more), "against": "the duration of the training"}
        sizes = [each["mirror_bytes"] / each["store_bytes"] for each in samples]
        yield {**common, "figure": "size", **_mean(sizes), "against": "the store"}
