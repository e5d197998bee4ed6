"""Limits that a sandbox process sets for itself, on Linux and macOS."""

from __future__ import annotations

import os
import resource
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

assert sys.platform != "win32"  # mypy skips the rest on Windows.


def limit_memory(size_bytes: int) -> None:
    """Limits the memory of this process, and leaves no dump if it crashes. macOS refuses the limit; there, only that of CPU time applies."""
    with suppress(ValueError, OSError):
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        resource.setrlimit(resource.RLIMIT_AS, (size_bytes, size_bytes))


@contextmanager
def cpu_time_limit(cpu_s: float, *, system_time: bool) -> Iterator[None]:
    """Ends this process when the block has used ``cpu_s`` of CPU time, so a busy machine does not matter. ``system_time``: count the
    kernel's time too."""
    timer = signal.ITIMER_PROF if system_time else signal.ITIMER_VIRTUAL
    signal.setitimer(timer, cpu_s)
    try:
        yield
    finally:
        signal.setitimer(timer, 0)


def timed_out(code: int | None) -> bool:
    """Whether :func:`cpu_time_limit` has ended the process with this exit code."""
    return code in (-signal.SIGPROF, -signal.SIGVTALRM)


def run_isolated(work: Callable[[], None], stack_bytes: int) -> int:
    """Runs ``work``, which may crash or time out, on a stack of that size in a fork, and returns its exit code. The process must have no
    other thread."""
    if not (child := os.fork()):  # noqa: TID251 - A sandbox never uses gRPC.
        try:
            threading.stack_size(stack_bytes)
            thread = threading.Thread(target=work)
            thread.start()
            thread.join()
        finally:
            os._exit(0)
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


def ended_by_work(code: int) -> bool:
    """Whether the work of :func:`run_isolated` has ended its caller with this exit code. A fork cannot."""
    return False
