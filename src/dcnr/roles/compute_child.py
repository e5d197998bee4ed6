"""Runs a computation in a child process, because the settings of a numeric class must be made before torch is loaded."""

from __future__ import annotations

import json
import math
import os
import tempfile
import threading
from collections.abc import Generator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from dcnr.compute.environment import variables
from dcnr.config import LIMITS
from dcnr.errors import ComputeError
from dcnr.runtime.forks import FORK_SERVERS, ChildProcess, can_fork, computing
from dcnr.runtime.watchdog import Backoff, Watchdog, cpu_seconds


def run_child(
    module: str, arguments: Sequence[object], threads: int, portable: bool, kernels: Mapping[str, str] | None = None
) -> Generator[Any]:
    """Runs ``python -m MODULE ARGUMENTS`` with the settings of a numeric class, and yields its JSON lines. Raises :class:`ComputeError` if
    it fails or hangs. ``kernels``: more environment variables, which are read while torch is loaded."""
    # A fork server sets these variables itself. Passing them would select another server than that of this process's PNodes.
    loaded = None if kernels else computing(threads, portable)
    environment = os.environ | ({} if loaded is not None and can_fork() else variables(threads, portable))
    environment |= kernels or {}
    with tempfile.TemporaryFile() as stderr, FORK_SERVERS.hold():
        process = FORK_SERVERS.popen(module, [*map(str, arguments)], environment, stderr, loaded)
        assert process.stdin is not None
        assert process.stdout is not None
        over, hung = threading.Event(), list[str]()
        threading.Thread(target=_kill_if_hung, args=(process, over, hung), name="watchdog", daemon=True).start()
        with process.stdin, process.stdout:
            try:
                yield from map(json.loads, process.stdout)
                code = process.wait()
            finally:
                over.set()
                process.kill()
                process.wait()
        if hung:
            raise ComputeError(f"recomputing failed: {hung[0]}. Run the command again")
        if code != 0:
            stderr.seek(0)
            last = stderr.read().decode(errors="replace").strip().splitlines()[-1:]
            raise ComputeError(f"recomputing failed: {last[0] if last else f'exit {code}'}")


def _kill_if_hung(process: ChildProcess, over: threading.Event, reasons: list[str]) -> None:
    """Kills a recomputing child process that uses no CPU for longer than a transfer of examples may take. A fixed deadline is unknown."""
    limits = replace(
        LIMITS, worker_idle_s=LIMITS.transfer_timeout_s + LIMITS.worker_idle_s, worker_first_result_s=math.inf
    )
    watchdog = Watchdog(limits, Backoff())
    while not over.wait(limits.worker_check_s):
        if reason := watchdog.check(("recomputing",), cpu_seconds(process.pid)):
            reasons.append(reason)
            process.kill()
            return
