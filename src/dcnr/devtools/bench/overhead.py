"""``dcnr bench overhead``: CPU use of the orchestrator and a client while the model of `dcnr demo` trains on three PNodes.

The client is this process, which follows the session. The first steps are ignored, because processes load and compile then.
"""

from __future__ import annotations

import os
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING, Any

import psutil

from dcnr.cli.show.output import warn
from dcnr.data.text import python_corpus
from dcnr.devtools.bench.measuring import figure
from dcnr.devtools.faults.demo import PNODES, train
from dcnr.model import templates
from dcnr.roles.client import connect
from dcnr.runtime.supervisor import LocalNetwork
from dcnr.session.events import StepDone

if TYPE_CHECKING:
    from dcnr.client.blocking import Run

FIRST_STEPS = 20
STEPS = 150
"""Measured steps of a round, with ten checkpoints."""
GOAL = 0.05
"""Largest share of a core that the orchestrator and the client may use together."""


def measure(rounds: int) -> Iterator[dict[str, Any]]:
    with (
        tempfile.TemporaryDirectory(prefix="dcnr-bench-") as name,
        LocalNetwork(Path(name), PNODES, 1) as local,
        connect(local.address) as net,
    ):
        warn("preparing the text")
        network = net.create_network(templates.preset("demo"))
        dataset = net.add_data(python_corpus(), name="python", tokenizer="bpe:1024", split=0.05)
        samples = []
        for number in range(rounds):
            warn(f"round {number + 1} of {rounds}")
            run = train(net, network, dataset, FIRST_STEPS + STEPS, number)
            processes = {"orchestrator": [local.orchestrator.pid], "client": [os.getpid()], "pnodes": local.pids}
            samples.append(_shares(run, processes))
    value = median(sample["orchestrator"] + sample["client"] for sample in samples)
    against = "the duration of the steps"
    yield figure("overhead", "outside_pnodes", value, "cores", against, samples, at_most=GOAL)


def _shares(run: Run, processes: Mapping[str, Sequence[int]]) -> dict[str, float]:
    """The cores that processes use during a session, and the seconds of a step."""
    begun_at, begun = 0.0, {}
    for event in run:
        if isinstance(event, StepDone) and event.step == FIRST_STEPS:
            begun_at, begun = time.monotonic(), _computed(processes)
        if isinstance(event, StepDone) and event.step == FIRST_STEPS + STEPS:
            took_s, ended = time.monotonic() - begun_at, _computed(processes)
    return {name: round((ended[name] - begun[name]) / took_s, 4) for name in processes} | {
        "step_s": round(took_s / STEPS, 4)
    }


def _computed(processes: Mapping[str, Sequence[int]]) -> dict[str, float]:
    """Return the CPU seconds that each set of processes has used so far."""
    times = {name: [psutil.Process(pid).cpu_times() for pid in pids] for name, pids in processes.items()}
    return {name: float(sum(spent.user + spent.system for spent in each)) for name, each in times.items()}
