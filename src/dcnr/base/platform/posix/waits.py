"""Waits that Ctrl-C can interrupt, on Linux and macOS."""

from __future__ import annotations

from queue import SimpleQueue
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

WAIT_SLICE_S: float | None = None
"""Timeout with which the main thread must repeat a wait to notice Ctrl-C; ``None`` = signals interrupt waits."""


def take[T](results: SimpleQueue[T], loop: AbstractEventLoop) -> T:
    """Waits for the next item that ``loop``, which runs in another thread, puts into ``results``."""
    return results.get()
