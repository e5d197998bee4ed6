"""``dcnr bench overhead``: CPU use of the orchestrator and a client while the model of `dcnr demo` trains on three PNodes.

The client is this process, which follows the session. The first steps are ignored, because processes load and compile then.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from statistics import median

from dcnr.cli.show.output import warn
from dcnr.client.blocking import Run
from dcnr.compute.datasets.text import python_corpus
from dcnr.devtools.bench.harness import Figure, Testbed, figure, progress, steps_done
from dcnr.devtools.bench.processes import cpu_seconds
from dcnr.devtools.faults.demo import PNODES, train
from dcnr.model import templates

FIRST_STEPS = 20
STEPS = 150
"""Measured steps of a round, with ten checkpoints."""
GOAL = 0.05
"""Largest share of a core that the orchestrator and the client may use together."""


def measure(rounds: int) -> Iterator[Figure]:
    with Testbed() as bed:
        local = bed.network(PNODES)
        net = bed.client(local)
        warn("preparing the text")
        network = net.create_network(templates.preset("demo"))
        dataset = net.add_data(python_corpus(), name="python", tokenizer="bpe:1024", split=0.05)
        samples = []
        for number in progress(rounds):
            run = train(net, network, dataset, FIRST_STEPS + STEPS, number)
            processes = {"orchestrator": [local.orchestrator.pid], "client": [os.getpid()], "pnodes": local.pids}
            samples.append(_shares(run, processes))
    value = median(sample["orchestrator"] + sample["client"] for sample in samples)
    against = "the duration of the steps"
    yield figure("outside_pnodes", value, "cores", against, samples, at_most=GOAL)


def _shares(run: Run, processes: Mapping[str, Sequence[int]]) -> dict[str, float]:
    """The cores that processes use during a session, and the seconds of a step."""
    (begun_at, begun), (ended_at, ended) = (
        (now, {name: cpu_seconds(pids) for name, pids in processes.items()})
        for event, now in steps_done(run)
        if event.step in (FIRST_STEPS, FIRST_STEPS + STEPS)
    )
    took_s = ended_at - begun_at
    shares = {name: round((ended[name] - begun[name]) / took_s, 4) for name in processes}
    return shares | {"step_s": round(took_s / STEPS, 4)}
