"""``dcnr bench mirror``: what a mirror on the same disk costs, in speed of training, processor time and bytes.

The speed of a shared machine changes by more within a minute than a mirror costs. So two networks, one with a mirror and one without,
train the same model for two steps at a time, and all processes of the other one are stopped meanwhile. Each round has new processes, because
two of them can differ in speed as long as they live.

Two things go on while a process is stopped. Its timers do, so the mirror looks for new objects twice as often for each step as it would
otherwise. And the disk does, so a write that has begun ends while the other network trains.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from statistics import mean, stdev
from time import perf_counter
from typing import Any

import psutil

from dcnr.base.platform import processes
from dcnr.devtools.bench.harness import Figure, Testbed, progress, steps_done, train_gpt
from dcnr.devtools.bench.processes import cpu_seconds
from dcnr.errors import Unavailable
from dcnr.runtime.local.supervisor import LocalNetwork, OrchestratorSetup

MODEL: dict[str, Any] = {"layers": 4, "dim": 192, "heads": 6, "vocab": 1024, "context": 64}
CHECKPOINT_EVERY = 20
"""Steps between checkpoints, as by default."""
DROPPED = 10
STEPS = 60
"""Number of measured steps. They include three checkpoints."""
SLICE_STEPS = 2
"""Steps that one of the two compared networks trains while the other is stopped. A process stopped for much longer counts as lost."""
THREADS = (1, 2)
"""Thread counts of the PNode. On two cores, the first leaves one core to the orchestrator, and the second none."""
GOAL = 0.99


class _Side:
    """A network of an orchestrator and a PNode that only runs during :meth:`train`."""

    def __init__(self, bed: Testbed, folder: Path, threads: int, *, mirrored: bool) -> None:
        setup = OrchestratorSetup(mirror=str(folder / "mirror") if mirrored else None)
        network = LocalNetwork(folder, 1, threads, orchestrator_setup=setup)
        self._network = bed.enter_context(network)
        self._client = bed.client(network)
        bed.callback(self._resume)
        self._steps = self._session()

    def _session(self) -> Iterator[int]:
        recipe = {"batch_size": 16, "microbatches": 2, "checkpoint_every": CHECKPOINT_EVERY}
        for event, _ in steps_done(train_gpt(self._client, MODEL, steps=DROPPED + STEPS + SLICE_STEPS, **recipe)):
            yield event.step

    def _resume(self) -> None:
        for child in self._network.children:
            with suppress(psutil.NoSuchProcess):
                psutil.Process(processes.program_pid(child.pid)).resume()

    def train(self, last: int) -> float:
        """Resume the processes until step ``last`` is done. Returns the seconds that this took."""
        begun = perf_counter()
        self._resume()
        if last not in self._steps:
            raise Unavailable(f"the session ended before step {last}")
        for child in self._network.children:
            psutil.Process(processes.program_pid(child.pid)).suspend()
        return perf_counter() - begun

    def cpu_s(self) -> float:
        """Return the CPU seconds that the orchestrator has used."""
        return cpu_seconds([self._network.orchestrator.pid])

    def copied_bytes(self) -> int:
        self._resume()
        return self._client.status().mirror[0].copied_bytes

    def end(self) -> None:
        """Train the session to its end, and wait until the mirror has copied it."""
        self._resume()
        for _ in self._steps:
            pass
        while (state := self._client.mirrored()) is not None and state.behind_s:
            if state.problem:
                raise Unavailable(f"the mirror is not complete: {state.problem}")


def _round(threads: int, *, mirror_first: bool) -> dict[str, float]:
    sample: dict[str, float] = defaultdict(float)
    with Testbed() as files:
        with Testbed() as bed:
            kinds = ("with", "without") if mirror_first else ("without", "with")
            sides = {kind: _Side(bed, files.folder / kind, threads, mirrored=kind == "with") for kind in kinds}
            for last in range(SLICE_STEPS, DROPPED + STEPS + 1, SLICE_STEPS):
                for kind, side in sides.items():
                    cpu_s, taken_s = side.cpu_s(), side.train(last)
                    if last > DROPPED:
                        sample[f"{kind}_s"] += taken_s
                        sample[f"{kind}_cpu_s"] += side.cpu_s() - cpu_s
            sample["copied_meanwhile_bytes"] = sides["with"].copied_bytes()
            sides["with"].end()
        for name in ("mirror", "store"):
            paths = (files.folder / "with" / name).rglob("*")
            sample[f"{name}_bytes"] = sum(path.stat().st_size for path in paths if path.is_file())
    return {key: round(value, 6) for key, value in sample.items()}


def _mean(name: str, threads: int, values: list[float], against: str) -> Figure:
    """Return the figure of a mean ratio with its standard error, which is ``None`` for a single value."""
    error = round(stdev(values) / len(values) ** 0.5, 4) if len(values) > 1 else None
    line = {"unit": "ratio", "threads": threads, "figure": name, "value": round(mean(values), 4)}
    return line | {"standard_error": error, "against": against}


def measure(rounds: int) -> Iterator[Figure]:
    for threads in THREADS:
        numbers = progress(rounds, f"round {{}} with {threads} thread{'s' if threads != 1 else ''}")
        samples = [_round(threads, mirror_first=number % 2 == 0) for number in numbers]
        speeds = [each["without_s"] / each["with_s"] for each in samples]
        line = _mean("training_speed", threads, speeds, "a network without a mirror")
        yield line | {"goal": GOAL, "holds": mean(speeds) >= GOAL, "samples": samples}
        more = [(each["with_cpu_s"] - each["without_cpu_s"]) / each["with_s"] for each in samples]
        yield _mean("processor_time", threads, more, "the duration of the training")
        yield _mean("size", threads, [each["mirror_bytes"] / each["store_bytes"] for each in samples], "the store")
