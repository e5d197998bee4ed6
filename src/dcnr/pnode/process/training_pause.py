"""Pauses a running PNode's training while it answers inference requests. :mod:`dcnr.pnode.pause_policy` decides."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress

from dcnr.base.limits import LIMITS
from dcnr.base.platform.cores import physical_cores
from dcnr.pnode.activity import Activity
from dcnr.pnode.pause_policy import PausePolicy, may_pause
from dcnr.runtime.home.throttle import Throttle

_ANSWERING_POLL_S, _POLL_S = 0.05, 1.0
"""Interval of the decisions during requests, which training loses after the last one, and at other times."""


class TrainingPause:
    """Applies a :class:`PausePolicy` to the PNode's throttle. ``threads``: those of training and inference together."""

    def __init__(self, throttle: Throttle, threads: int) -> None:
        self._throttle, self._threads = throttle, threads
        self._policy = PausePolicy(LIMITS)
        self._wake = asyncio.Event()
        self._allowed = False

    @property
    def status(self) -> str:
        """The remark for the PNode's status. It does not follow single requests, because each change prints a line."""
        return "training pauses during inference requests" if self._allowed else ""

    def request_arrived(self) -> None:
        if self._allowed and not self._policy.paused:
            self._wake.set()

    async def run(self, activity: Callable[[], Activity], is_answering: Callable[[], bool]) -> None:
        """Pauses and continues training until the task is canceled."""
        cores, decided_at = physical_cores(), time.monotonic()
        try:
            while True:
                now, answering = time.monotonic(), is_answering()
                self._allowed = may_pause(activity(), threads=self._threads, cores=min(cores, self._throttle.budget))
                self._policy.update(now - decided_at, allowed=self._allowed, answering=answering)
                self._throttle.pause_training(self._policy.paused)
                decided_at = now
                self._wake.clear()
                with suppress(TimeoutError):
                    async with asyncio.timeout(_ANSWERING_POLL_S if self._allowed and answering else _POLL_S):
                        await self._wake.wait()
        finally:
            self._throttle.pause_training(False)
