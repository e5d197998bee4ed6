"""The clocks of a process. Machines and services receive them as arguments, so that tests can pass others."""

from __future__ import annotations

import time

from dcnr.protocol.machine import Instant


def monotonic() -> Instant:
    """Monotonic seconds, the same clock as that of the asyncio loop. Only valid in this process."""
    return Instant(time.monotonic())


def unix_s() -> float:
    """Unix time, for time stamps and dates of expiry. It may jump, so it is read anew each time and measures no duration."""
    return time.time()
