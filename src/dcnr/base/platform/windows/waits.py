"""Waits that Ctrl-C can interrupt, on Windows, where it is only noticed between two waits for a lock."""

from __future__ import annotations

from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

WAIT_SLICE_S: float | None = 0.2


def take[T](results: SimpleQueue[T], loop: AbstractEventLoop) -> T:
    while True:
        with suppress(Empty):
            return results.get(timeout=WAIT_SLICE_S)
        # Under Wine, the Proactor loop can miss a wake-up from another thread, and would then sleep for ever.
        with suppress(RuntimeError):  # The loop is closed.
            loop.call_soon_threadsafe(lambda: None)
