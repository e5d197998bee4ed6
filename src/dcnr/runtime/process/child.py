"""The start of a child process (:mod:`dcnr.base.platform.children`): it reserves stdout for its parent, and ends with that parent.

This module imports little, so a child can report that the rest does not load.
"""

from __future__ import annotations

import json
import os
import sys
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from queue import SimpleQueue
from typing import BinaryIO, NoReturn

from dcnr.base.platform import processes
from dcnr.errors import DCNRError
from dcnr.runtime.driver import frames

_READ_BYTES = 4096
"""Size of the reads with which a child waits for the end of its stdin."""


def open_pipes() -> frames.Pipes:
    """Returns a worker process's pipes to its parent. The process ends when the parent closes them, whatever it computes."""
    pipes = frames.Pipes(inbox=SimpleQueue(), out=_take_stdout())
    descriptor = processes.take_stdin()

    def read() -> None:
        # Not sys.stdin: the interpreter aborts at its exit if a daemon thread holds the lock of that buffer.
        with suppress(EOFError), os.fdopen(descriptor, "rb") as stdin:
            while True:
                pipes.inbox.put(frames.read(stdin))
        os._exit(0)

    threading.Thread(target=read, name="frames", daemon=True).start()
    return pipes


def json_lines(results: Callable[[], Iterable[object]]) -> Callable[[], NoReturn]:
    """Makes a generator the ``main`` of a child of :mod:`~dcnr.runtime.process.compute_child`, which prints each result as a JSON line."""

    def main() -> NoReturn:
        end_with_parent()
        out = _take_stdout()
        try:
            for result in results():
                out.write(json.dumps(result).encode() + b"\n")
                out.flush()
        except DCNRError as error:
            sys.exit(str(error))
        sys.exit(0)

    return main


def end_with_parent() -> None:
    """Ends this process, which gets no input, when its parent has died: only the parent holds the other end of stdin."""
    descriptor = processes.take_stdin()

    def wait() -> None:
        processes.resume_when_orphaned()
        while os.read(descriptor, _READ_BYTES):
            pass
        os._exit(1)

    threading.Thread(target=wait, name="lifeline", daemon=True).start()


def _take_stdout() -> BinaryIO:
    """Returns the pipe to the parent. From now on, what libraries print goes to stderr, and Ctrl-C is left to the parent."""
    processes.ignore_interrupt()
    out = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)
    return out
