"""Runs long work in a daemon thread, so that neither an interrupted program nor a canceled call has to wait for it."""

from __future__ import annotations

import asyncio
import atexit
import threading
from collections.abc import Callable
from concurrent.futures import Future

from dcnr.errors import DCNRError

Progress = Callable[[str, int, int], None]
"""Callback with what is being done, the amount that is done, and the total."""

ENDING_S = 1.5
"""Longest time that program exit waits for canceled work to delete its temporary files."""
_ending: set[threading.Thread] = set()
"""Background threads whose work was canceled and that are still cleaning up; program exit waits briefly for them."""


class Stopped(DCNRError):
    """Raised in a worker thread to end work whose caller no longer waits for it."""


async def in_background[T](work: Callable[[Progress], T], progress: Progress | None) -> T:
    """Run ``work`` in a thread and pass it a function for its progress.

    Unlike :func:`asyncio.to_thread`, the program can end while the thread still computes. If the call is cancelled, the
    work ends when it next reports progress. ``progress`` is called on that thread.
    """
    abandoned = threading.Event()
    future: Future[T] = Future()

    def report(doing: str, done: int, total: int) -> None:
        if abandoned.is_set():
            _ending.add(thread)
            raise Stopped("the caller no longer waits")
        if progress is not None:
            progress(doing, done, total)

    def run() -> None:
        try:
            future.set_result(work(report))
        except BaseException as error:
            # The caller raises it.
            future.set_exception(error)
        finally:
            _ending.discard(thread)

    # A running future ignores the cancellation of its caller.
    future.set_running_or_notify_cancel()
    thread = threading.Thread(target=run, name="dcnr-prepare", daemon=True)
    thread.start()
    try:
        return await asyncio.wrap_future(future)
    finally:
        abandoned.set()


@atexit.register
def _wait_for_ending() -> None:
    for thread in tuple(_ending):
        thread.join(ENDING_S)
