"""Runs a function of a benchmark in a child process, and reads the CPU time and memory of processes.

The function is defined at the top level of a module. Its arguments arrive as JSON, paths as strings, and each value that it yields goes to
the parent as a JSON line. As the main module this is the child, so it imports little: the memory of some children is measured.
"""

from __future__ import annotations

import importlib
import json
import os
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any, Self

import psutil

from dcnr.base.platform import machine
from dcnr.compute.training.environment import prepare
from dcnr.errors import ComputeError

Measurement = Callable[..., Iterable[Any] | None]
"""A function that runs in a child process."""
_PYTHON = sys.executable, "-P", "-m"


def _arguments(function: Measurement, arguments: Iterable[object]) -> list[str]:
    return [function.__module__, function.__name__, json.dumps(arguments, default=os.fspath)]


def call(function: Measurement, *arguments: object) -> list[Any]:
    """Run a function in a new process with this one's environment, and return its values."""
    done = subprocess.run([*_PYTHON, __name__, *_arguments(function, arguments)], stdout=subprocess.PIPE, check=True)
    return [json.loads(line) for line in done.stdout.splitlines()]


def compute(
    function: Measurement,
    *arguments: object,
    threads: int = 1,
    portable: bool = False,
    kernels: Mapping[str, str] | None = None,
) -> Iterator[Any]:
    """Run a function in a process with the settings of a numeric class, and yield its values. ``kernels``: more environment variables."""
    from dcnr.runtime.process.compute_child import run_child

    return run_child(__name__, _arguments(function, arguments), threads, portable, kernels)


class JsonChild:
    """A process that stays up between rounds, and whose function returns :func:`replies`. ``threads``: its limit; 0 = none is set."""

    def __init__(self, function: Measurement, *arguments: object, threads: int = 0) -> None:
        limits = dict.fromkeys(("OMP_NUM_THREADS", "MKL_NUM_THREADS") if threads else (), str(threads))
        command = [*_PYTHON, __name__, *_arguments(function, arguments)]
        self._process: Any = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=1, encoding="utf-8", env=os.environ | limits
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with suppress(BrokenPipeError), self._process:
            self._process.kill()

    def send(self, **request: object) -> None:
        with suppress(BrokenPipeError):  # If the process has ended, receive() reports it.
            self._process.stdin.write(json.dumps(request) + "\n")

    def receive(self) -> Any:
        """Return the next value. Raises :class:`ComputeError` if the process has ended."""
        if not (line := self._process.stdout.readline()):
            raise ComputeError("a process of the comparison ended early; its error is above")
        return json.loads(line)

    def ask(self, **request: object) -> Any:
        self.send(**request)
        return self.receive()


# --- within a child ----------------------------------------------------------------------------------------


def replies(handle: Callable[..., Any]) -> Iterator[Any]:
    """Yield the result of ``handle`` for each request of the parent, whose fields are its keyword arguments."""
    return (handle(**json.loads(line)) for line in sys.stdin)


def match_instruction_set() -> None:
    """Limit torch, before it is loaded, to AVX2 if the native kernels are."""
    if os.environ.get("DCNR_KERNELS") == "avx2":
        os.environ.update(ATEN_CPU_CAPABILITY="avx2", MKL_ENABLE_INSTRUCTIONS="AVX2", ONEDNN_MAX_CPU_ISA="AVX2")


def prepare_baseline() -> None:
    """Load torch with the allocator settings of a PNode, which speed a baseline up too, but without deterministic mode."""
    prepare(int(os.environ["OMP_NUM_THREADS"]))
    import torch

    torch.set_deterministic_debug_mode("default")


def timed_steps(backward: Callable[[], None], optimizer: Any, tokens: int, dropped: int, measured: int) -> list[float]:
    """Train a torch model, and return the tokens per second of each step after the first ``dropped`` ones."""
    speeds = []
    for _ in range(dropped + measured):
        started = time.perf_counter()
        backward()
        optimizer.step()
        optimizer.zero_grad()
        speeds.append(tokens / (time.perf_counter() - started))
    return speeds[dropped:]


# --- resource use ------------------------------------------------------------------------------------------


def cpu_seconds(pids: Iterable[int]) -> float:
    """Return the user and system time of these processes together, without that of their children."""
    return float(sum(sum(psutil.Process(pid).cpu_times()[:2]) for pid in pids))


def resident_bytes(pid: int) -> int:
    """Return a process's resident set size, shared libraries included."""
    return int(psutil.Process(pid).memory_info().rss)


def peak_bytes(pid: int = 0) -> int:
    """Return the peak resident memory of a process, by default of this one, in bytes."""
    return machine.peak_bytes(pid or os.getpid())


def tree_peak_bytes(pid: int) -> int:
    """Return the sum of the peak memory of a process and its descendants. A file that several of them map counts once. Only on Linux."""
    total, mapped = 0, defaultdict(list)
    parent = psutil.Process(pid)
    for process in (parent, *parent.children(recursive=True)):
        total += peak_bytes(process.pid)
        for part in process.memory_maps():
            mapped[part.path].append(part.rss - part.anonymous)
    return total - sum(sum(sizes) - max(sizes) for sizes in mapped.values())


def loopback() -> str:
    """Return the name of the network interface of 127.0.0.1."""
    interfaces = psutil.net_if_addrs().items()
    return next(name for name, addresses in interfaces if any(one.address == "127.0.0.1" for one in addresses))


def main() -> None:
    module, function, arguments = sys.argv[1:]
    for value in getattr(importlib.import_module(module), function)(*json.loads(arguments)) or ():
        sys.stdout.write(json.dumps(value) + "\n")
        sys.stdout.flush()


if __name__ == "__main__":
    main()
