"""``dcnr bench group``: speed and memory of a group of two machines, compared with one PNode.

All have one thread and run on this machine. Both networks update the model, and train in turn while the other one is idle. Memory is the
largest resident size of a process that holds weights, torch included. Such a process keeps what it has freed.
"""

from __future__ import annotations

import tempfile
import threading
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from statistics import median
from typing import Any

import psutil

from dcnr.cli.show.output import warn
from dcnr.client.blocking import Client
from dcnr.devtools.bench.measuring import random_tokens, step_speeds
from dcnr.errors import Unavailable
from dcnr.model import templates
from dcnr.roles.client import connect
from dcnr.runtime.process_worker import PROGRAM
from dcnr.runtime.supervisor import LocalNetwork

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


def measure(rounds: int) -> Iterator[dict[str, Any]]:
    speeds: dict[str, list[float]] = {"alone": [], "group": []}
    peaks = {"alone/pnode-0": 0, "group/pnode-0": 0, "group/member": 0}
    with tempfile.TemporaryDirectory(prefix="dcnr-bench-") as name, ExitStack() as running:
        alone = running.enter_context(LocalNetwork(Path(name) / "alone", 1, 1, memory_bytes=4 << 30))
        group = running.enter_context(_Group(Path(name) / "group", 0, 1))
        clients = [running.enter_context(connect(each.address)) for each in (alone, group)]
        group.form(clients[1])
        for turn in range(rounds):
            for kind, client in zip(speeds, clients, strict=True):
                warn(f"round {turn + 1} of {rounds}: {kind}")
                speeds[kind] += _train(client, MODEL, ROWS, MICROBATCHES, STEPS, {})
        warn("memory")
        for client in clients:
            _train(client, LARGE, 1, 2, 2, peaks)
    single, *two = peaks.values()
    for figure, value, model, samples in (
        ("speed_of_one", median(speeds["group"]) / median(speeds["alone"]), MODEL, speeds),
        ("memory_of_one", max(two) / max(single, 1), LARGE, peaks),
    ):
        found = {"bench": "group", "figure": figure, "value": round(value, 4), "unit": "ratio"}
        yield found | {"against": f"one PNode: a GPT of {model}, 8 bits", "samples": samples}


def _train(
    client: Client, model: dict[str, Any], rows: int, microbatches: int, steps: int, peaks: dict[str, int]
) -> list[float]:
    """Return the tokens per second of each step after the first. Updates ``peaks``: resident bytes, by the suffix of a process's home."""
    run = client.train(
        templates.gpt(**model),
        random_tokens(model["vocab"], model["context"], 256),
        steps=steps,
        batch_size=rows * microbatches,
        microbatches=microbatches,
        gradient_bits=8,
        checkpoint_every=0,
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
