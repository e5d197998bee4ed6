"""Transfers take the time of their bytes, and share lines fairly."""

from __future__ import annotations

import numpy as np
import pytest

from dcnr.base.limits import LIMITS
from dcnr.devtools.sim.bandwidth import Bandwidth, ObjectTransfer, SharedBandwidth, fair_shares
from dcnr.devtools.sim.process import Process
from dcnr.devtools.sim.timeline import Timeline
from dcnr.protocol.machine import Event


class Homes(Timeline):
    """Machines a to d send 100 bytes a second, and receive 200."""

    def __init__(self) -> None:
        super().__init__(0, LIMITS, trace=False)
        self.net = SharedBandwidth(self, pause_us=1)
        self.ends: dict[str, tuple[float, bool]] = {}
        for name in "abcd":
            self.net.connect(name, Bandwidth(up_bytes_per_s=100, down_bytes_per_s=200))

    def deliver(self, process: Process, event: Event) -> None:
        raise AssertionError

    def send(self, way: str, size_bytes: int) -> ObjectTransfer:
        def then(arrived: bool) -> None:
            assert way not in self.ends
            self.ends[way] = round(self.now_us / 1e6, 3), arrived

        transfer = ObjectTransfer(source=way[0], sink=way[1], size_bytes=size_bytes, then=then)
        self.net.begin(transfer)
        return transfer

    def finish(self) -> dict[str, tuple[float, bool]]:
        self.run(lambda: 10**9, lambda: False)
        return self.ends


def test_a_sender_shares_its_line_until_one_transfer_ends() -> None:
    homes = Homes()
    homes.send("ab", 100)
    homes.send("ac", 300)
    homes.send("ba", 100)
    assert homes.finish() == {"ba": (1.0, True), "ab": (2.0, True), "ac": (4.0, True)}


def test_a_receiver_limits_its_senders() -> None:
    homes = Homes()
    for way in ("ad", "bd", "cd"):
        homes.send(way, 200)
    assert set(homes.finish().values()) == {(3.0, True)}


def test_a_transfer_that_is_broken_off_leaves_the_line_to_others() -> None:
    homes = Homes()
    broken = homes.send("ab", 1000)
    homes.send("ac", 200)
    homes.after(2_000_000, lambda: homes.net.end(broken))
    assert homes.finish() == {"ab": (2.0, False), "ac": (3.0, True)}


@pytest.mark.parametrize("seed", range(10))
def test_each_transfer_is_the_fastest_on_a_line_that_is_full(seed: int) -> None:
    draw = np.random.default_rng(seed)
    ups, downs, speeds = draw.integers(0, 6, 30), draw.integers(6, 12, 30), draw.uniform(1, 100, 12)
    shares = fair_shares(np.stack([ups, downs], axis=1), speeds)
    using = [shares[(ups == way) | (downs == way)] for way in range(12)]
    assert all(found.sum() <= speed + 1e-9 for found, speed in zip(using, speeds, strict=True))
    for share, *ways in zip(shares, ups, downs, strict=True):
        assert any(using[way].sum() > speeds[way] - 1e-9 and using[way].max() < share + 1e-9 for way in ways)
