"""Runs a computation in a child process, because the settings of a numeric class must be made before torch is loaded."""

from __future__ import annotations

import json
import math
import os
import threading
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

from dcnr.base.limits import LIMITS
from dcnr.base.platform.children import ChildProcess
from dcnr.base.platform.forks import can_fork
from dcnr.compute.training.environment import variables
from dcnr.errors import ComputeError
from dcnr.runtime.driver.watchdog import Backoff, Watchdog, cpu_seconds
from dcnr.runtime.local.forks import FORK_SERVERS, computing


def run_child(
    module: str, arguments: Sequence[object], threads: int, portable: bool, kernels: Mapping[str, str] | None = None
) -> Generator[Any]:
    """Yields the JSON lines of a :func:`started` child."""
    with started("recomputing", module, arguments, threads, portable, kernels) as lines:
        yield from lines


@contextmanager
def started(
    subject: str,
    module: str,
    arguments: Sequence[object],
    threads: int,
    portable: bool,
    kernels: Mapping[str, str] | None = None,
) -> Iterator[Iterator[Any]]:
    """Runs ``python -m MODULE ARGUMENTS`` with the settings of a numeric class until the block ends, and gives its JSON lines. These raise
    :class:`ComputeError` about ``subject`` if it fails or hangs. ``kernels``: more environment variables, for the loading of torch."""
    # A fork server sets these variables itself. Passing them would select another server than that of this process's PNodes.
    loaded = None if kernels else computing(threads, portable)
    environment = os.environ | ({} if loaded is not None and can_fork() else variables(threads, portable))
    environment |= kernels or {}
    over, hung = threading.Event(), list[str]()

    def lines() -> Iterator[Any]:
        yield from map(json.loads, process.stdout)
        code = process.wait()
        if hung:
            raise ComputeError(f"{subject} failed: {hung[0]}. Run the command again")
        if code != 0:
            last = errors().splitlines()[-1:]
            raise ComputeError(f"{subject} failed: {last[0] if last else f'exit {code}'}")

    with FORK_SERVERS.running(module, [*map(str, arguments)], environment, loaded) as (process, errors):
        threading.Thread(target=_kill_if_hung, args=(process, over, hung), name="watchdog", daemon=True).start()
        try:
            yield lines()
        finally:
            over.set()


def _kill_if_hung(process: ChildProcess, over: threading.Event, reasons: list[str]) -> None:
    """Kills a child process that uses no CPU for longer than a transfer of examples may take. A fixed deadline is unknown."""
    limits = replace(
        LIMITS, worker_idle_s=LIMITS.transfer_timeout_s + LIMITS.worker_idle_s, worker_first_result_s=math.inf
    )
    watchdog = Watchdog(limits, Backoff())
    while not over.wait(limits.worker_check_s):
        if reason := watchdog.check(("recomputing",), cpu_seconds(process.pid)):
            reasons.append(reason)
            process.kill()
            return
