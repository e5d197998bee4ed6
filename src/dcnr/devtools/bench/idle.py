"""``dcnr bench idle``: what a volunteer's PNode costs other programs, how well it keeps a share of processor time, and its use at rest.

The PNode is a real ``dcnr join`` with default limits that trains data-parallel. It runs in a session of its own, as in another terminal,
where Linux ignores its low priority. Its orchestrator runs on this machine too, and counts against it in the foreground's loss.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from statistics import median
from typing import Any

import psutil

from dcnr.base.platform import children, processes
from dcnr.base.platform.cores import usable_cores
from dcnr.devtools.bench.harness import Figure, Testbed, figure, progress, train_gpt
from dcnr.errors import Unavailable
from dcnr.pnode.limits import BUSY_S
from dcnr.pnode.process import settings

MODEL: dict[str, Any] = {"layers": 4, "dim": 256, "heads": 4, "vocab": 1024, "context": 128}
FOREGROUND_S = 0.9 * BUSY_S
"""Duration of a foreground program. It ends before the PNode would rest, so a longer one loses less."""
SHARE_S, REST_S = 20.0, 30.0
_SETTLE_S = 6.0
"""Time in which a PNode applies a changed limit, and a paused one ends its work."""
_PATIENCE_S = 180.0
_MAIN = "dcnr.cli.main"
_SPIN = """
import sys, time
end, count = time.monotonic() + float(sys.argv[1]), 0
while time.monotonic() < end:
    count += 1 + 0 * sum(range(1000))
print(count, time.process_time())
"""


class _Volunteer:
    """A running ``dcnr join``, and the files through which its volunteer controls it."""

    def __init__(self, process: subprocess.Popen[bytes], home: Path) -> None:
        self._process, self._home = psutil.Process(process.pid), home

    def pause(self) -> float:
        """Pauses the PNode, and returns the seconds until its worker processes have ended."""
        (self._home / settings.PAUSED).touch()
        began = time.monotonic()
        while self._process.children() and time.monotonic() < began + _PATIENCE_S:
            threading.Event().wait(0.05)
        stop_s = time.monotonic() - began
        threading.Event().wait(_SETTLE_S)
        return stop_s

    def work(self, cpu: str = "") -> None:
        """Sets the share of processor time, ends a pause, and waits until the worker process computes."""
        settings.change(self._home, settings.load(self._home), {"cpu": cpu, "mains_only": False})
        (self._home / settings.PAUSED).unlink(missing_ok=True)
        deadline = time.monotonic() + _PATIENCE_S
        while not self._process.children() or self.cores(1.0) < 0.3:
            if time.monotonic() > deadline:
                raise Unavailable("the PNode does not compute. End other programs, to which it may yield")
            threading.Event().wait(0.1)
        threading.Event().wait(_SETTLE_S)

    def cores(self, seconds: float) -> float:
        """Returns the number of cores that the PNode and its workers keep busy in the next ``seconds``."""
        before, began = self._sum(lambda process: sum(process.cpu_times()[:4])), time.monotonic()
        threading.Event().wait(seconds)
        return (self._sum(lambda process: sum(process.cpu_times()[:4])) - before) / (time.monotonic() - began)

    def memory_bytes(self) -> float:
        return self._sum(lambda process: process.memory_info().rss)

    def _sum(self, value: Callable[[psutil.Process], float]) -> float:
        total = 0.0
        for process in (self._process, *self._process.children(recursive=True)):
            with suppress(psutil.Error):
                total += value(process)
        return total


@contextmanager
def _joined(address: str, home: Path) -> Iterator[_Volunteer]:
    """Runs the PNode of a trusted volunteer in the community at ``address``."""
    variables = {name: value for name, value in os.environ.items() if not name.startswith("DCNR_")}
    invited = subprocess.run(
        children.command(_MAIN, "invite", "--trusted", "--json", "--network", address),
        env=variables,
        capture_output=True,
        encoding="utf-8",
    )
    if invited.returncode:
        raise Unavailable(f"no invite could be made: {invited.stderr.strip()}")
    invite = home.with_name("invite.txt")
    invite.write_bytes(json.loads(invited.stdout)["invite"].encode())
    join = children.command(_MAIN, "join", invite, "--home", home, "--listen", "127.0.0.1:0", "--device", "cpu")
    with subprocess.Popen(join, env=variables, stdout=sys.stderr, **processes.detached_options()) as process:
        try:
            yield _Volunteer(process, home)
        finally:
            process.kill()


def _foreground() -> tuple[float, float]:
    """Runs a loop on every core. Returns the iterations and the processor time of all together."""
    command = [sys.executable, "-S", "-c", _SPIN, str(FOREGROUND_S)]
    loops = [subprocess.Popen(command, stdout=subprocess.PIPE) for _ in range(usable_cores())]
    counts, seconds = zip(*(map(float, loop.communicate()[0].split()) for loop in loops), strict=True)
    return sum(counts), sum(seconds)


def measure(rounds: int) -> Iterator[Figure]:
    samples: dict[str, list[float]] = {name: [] for name in ("work", "time", "full", "half", "rest", "memory", "stop")}
    threads = max(1, usable_cores() // 2)
    with Testbed() as bed:
        network = bed.network(0, community=True)
        volunteer = bed.enter_context(_joined(network.address, bed.folder / "volunteer"))
        batch = {"batch_size": 64 * threads, "microbatches": 16 * threads}
        train_gpt(bed.client(network), MODEL, 1024, steps=1_000_000, gradient_bits=8, **batch)
        for _ in progress(rounds):
            volunteer.work("50%")
            samples["half"].append(100 * volunteer.cores(SHARE_S) / threads)
            volunteer.work()
            samples["full"].append(100 * volunteer.cores(_SETTLE_S) / threads)
            working_bytes, beside = volunteer.memory_bytes(), _foreground()
            samples["stop"].append(volunteer.pause())
            for kind, shared, alone in zip(("work", "time"), beside, _foreground(), strict=True):
                samples[kind].append(100 * (1 - shared / alone))
            samples["rest"].append(100 * volunteer.cores(REST_S))
            samples["memory"].append(100 * volunteer.memory_bytes() / working_bytes)
    paused = "the same program beside the paused PNode"
    for kind, title, against, goal in (
        ("work", "foreground_work_lost", paused, 5),
        ("time", "foreground_processor_time_lost", paused, 5),
        ("full", "share_without_limit", "the time of its threads", None),
        ("half", "share_at_50_percent", "the time of its threads", None),
        ("rest", "resting_use", "one core", 0.5),
        ("memory", "resting_memory", "its resident memory while it trains", None),
    ):
        yield figure(title, median(samples[kind]), "%", against, [round(x, 2) for x in samples[kind]], at_most=goal)
    stops_s = [round(each, 2) for each in samples["stop"]]
    yield figure("longest_stop", max(stops_s), "s", "the start of the pause", stops_s, at_most=5)
    error = max(abs(share - 50) for share in samples["half"])
    yield figure("largest_share_error", error, "points", "50 %", None, at_most=5)
