"""``dcnr bench group``: speed and memory of a group of two machines, compared with one PNode.

All have one thread and run on this machine. Both networks update the model, and train in turn while the other one is idle. Memory is the
largest resident size of a process that holds weights, torch included. Such a process keeps what it has freed.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import suppress
from statistics import median
from typing import Any

import psutil

from dcnr.cli.show.output import warn
from dcnr.client.blocking import Client
from dcnr.devtools.bench.harness import Figure, Testbed, alternate, short_figure, step_speeds, train_gpt
from dcnr.errors import Unavailable
from dcnr.runtime.driver.process_worker import PROGRAM
from dcnr.runtime.local.supervisor import LocalNetwork

MODEL: dict[str, Any] = {"layers": 4, "dim": 256, "heads": 4, "vocab": 1024, "context": 128}
ROWS, MICROBATCHES, STEPS = 4, 8, 3
"""Sequences per microbatch, microbatches per step, and steps of a speed run. The first step is not measured."""
LARGE: dict[str, Any] = {"layers": 6, "dim": 768, "heads": 12, "vocab": 1024, "context": 32}
"""Model of the memory measurement: 43 million parameters, trained for two steps of two sequences."""
_MEMORY = "--memory", "4G"
_START_S = 180.0


class _Group(LocalNetwork):
    """A local network whose only PNode is a group of two machines."""

    def form(self, client: Client) -> None:
        """Start the leader and the group machine, and wait until the group has registered. Raises :class:`Unavailable` if one ends."""
        local = "--bootstrap", self.address, "--listen", "127.0.0.1:0", "--store", self._store
        self.pnodes.append(self._spawn("pnode-0", ["pnode", *local, *_MEMORY, "--lead", "127.0.0.1:0"]))
        code = self.pnodes[0].lines.get(timeout=_START_S).decode().rpartition(" ")[2].strip()
        self.pnodes.append(self._spawn("member", ["pnode", *_MEMORY], secrets={"DCNR_PNODE_GROUP": code}))
        while not any(node.capabilities.member_bytes for node in client.nodes()):
            for child in self.pnodes:
                if not child.running:
                    raise Unavailable(f"{child.name} has ended:\n{child.log_tail()}")
            threading.Event().wait(0.1)


def measure(rounds: int) -> Iterator[Figure]:
    peaks = {"alone/pnode-0": 0, "group/pnode-0": 0, "group/member": 0}
    with Testbed() as bed:
        alone = bed.network(1, name="alone", memory_bytes=4 << 30)
        group = bed.enter_context(_Group(bed.folder / "group", 0, 1))
        clients = {"alone": bed.client(alone), "group": bed.client(group)}
        group.form(clients["group"])
        speeds = alternate(rounds, clients, lambda k, _: _train(clients[k], MODEL, ROWS, MICROBATCHES, STEPS, {}), str)
        warn("memory")
        for client in clients.values():
            _train(client, LARGE, 1, 2, 2, peaks)
    single, *two = peaks.values()
    for name, value, model, samples in (
        ("speed_of_one", median(speeds["group"]) / median(speeds["alone"]), MODEL, speeds),
        ("memory_of_one", max(two) / max(single, 1), LARGE, peaks),
    ):
        yield short_figure(name, value, "ratio", f"one PNode: a GPT of {model}, 8 bits", samples=samples)


def _train(
    client: Client, model: dict[str, Any], rows: int, microbatches: int, steps: int, peaks: dict[str, int]
) -> list[float]:
    """Return the tokens per second of each step after the first. Updates ``peaks``: resident bytes, by the suffix of a process's home."""
    run = train_gpt(
        client, model, steps=steps, batch_size=rows * microbatches, microbatches=microbatches, gradient_bits=8
    )
    speeds = []
    for speed in step_speeds(run, 0):
        speeds.append(round(speed, 1))
        _update_peaks(peaks)
    return speeds[1:]


def _update_peaks(peaks: dict[str, int]) -> None:
    for process in psutil.Process().children(recursive=True):
        with suppress(psutil.Error):
            line = " ".join(process.cmdline()).strip()
            for home in peaks:
                if line.endswith(home) and (PROGRAM in line or home == "group/member"):
                    peaks[home] = max(peaks[home], process.memory_info().rss)
