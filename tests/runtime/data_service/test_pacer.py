"""Holding back what is sent."""

from __future__ import annotations

import math

import pytest

from dcnr.base.limits import Limits
from dcnr.devtools.sim.loop import VirtualLoop
from dcnr.runtime.data_service.pacer import Pacer
from tests.devtools.sim.test_loop import Empty


def begin_times(pacer: Pacer, *sizes: int) -> list[float]:
    """When each of several simultaneous transfers may begin, in virtual seconds."""
    world = Empty(0, Limits(), trace=False)
    loop, times = VirtualLoop(world), list[float]()

    async def take(size: int) -> None:
        await pacer.take(size)
        times.append(loop.time())

    for size in sizes:
        loop.start(take(size))
    world.run(lambda: 10**9, lambda: False)
    return times


def test_a_transfer_waits_for_earlier_ones() -> None:
    assert begin_times(Pacer(1_000_000.0), 20_000, 30_000, 10**9) == pytest.approx([0.0, 0.02, 0.05], abs=1e-5)
    assert begin_times(Pacer(1.0), 10**9) == [0.0], "the first one goes at once, whatever its size"


def test_without_a_limit_nobody_waits() -> None:
    assert begin_times(Pacer(), 10**15, 10**15) == [0.0, 0.0]


@pytest.mark.parametrize("rate", [0.0, -1.0, math.nan])
def test_a_limit_that_lets_nothing_through_is_refused(rate: float) -> None:
    with pytest.raises(ValueError, match="above 0"):
        Pacer(rate)
