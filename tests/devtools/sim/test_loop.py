"""The event loop in virtual time."""

from __future__ import annotations

import math

from dcnr.base.limits import Limits
from dcnr.devtools.sim.loop import VirtualLoop
from dcnr.devtools.sim.process import Process
from dcnr.devtools.sim.timeline import Timeline
from dcnr.protocol.machine import Event


class Empty(Timeline):
    def deliver(self, process: Process, event: Event) -> None:
        raise AssertionError("this world has no processes")


def test_a_callback_never_runs_before_its_time() -> None:
    """Otherwise a task that sleeps for the rest of a wait would stop the virtual clock."""
    world = Empty(0, Limits(), trace=False)
    loop, early = VirtualLoop(world), list[bool]()
    for time_us in range(1, 200):
        when = math.nextafter(time_us / 1e6, math.inf)
        loop.call_at(when, lambda when: early.append(loop.time() < when), when)
    world.run(lambda: 1000, lambda: False)
    assert early == [False] * 199
