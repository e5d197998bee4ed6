"""Keeps the resident memory of an orchestrator, standby or gateway near what it uses, however long it runs.

Left alone, such a process grows for hours without a leak. Each of its threads has a ``malloc`` arena that stays at its peak size. And Python
runs a full garbage collection only when the long-lived objects have grown by a quarter, so deleted sessions and failed calls, which are
reference cycles, stay with their buffers until then.
"""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Coroutine
from typing import Any

from dcnr.base.platform import allocator

COLLECT_INTERVAL_S = 60.0
"""Time between two full garbage collections, each of which pauses the process for tens of milliseconds."""


def run[T](main: Coroutine[Any, Any, T], interval_s: float = COLLECT_INTERVAL_S) -> T:
    """Like :func:`asyncio.run`, but all new threads share one arena, and garbage returns to the operating system every ``interval_s``."""

    def collect() -> None:
        gc.collect()
        allocator.return_freed_memory()
        asyncio.get_running_loop().call_later(interval_s, collect)

    allocator.use_one_arena()
    with asyncio.Runner() as runner:
        runner.get_loop().call_later(interval_s, collect)
        return runner.run(main)
