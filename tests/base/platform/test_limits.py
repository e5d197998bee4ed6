"""A volunteer's limits work on every system: the CPU share, the load of other programs, and the battery."""

import asyncio
import math
import os
import struct
import subprocess
import sys
from types import SimpleNamespace

import psutil
import pytest

from dcnr.base.platform import processes
from dcnr.runtime.home import sensors
from dcnr.runtime.home.throttle import Throttle
from tests.base.platform.test_processes import UNDER_WINE
from tests.waiting import until

pytestmark = pytest.mark.portable


SPINNING = """
import mmap, struct, sys, time
with open(sys.argv[1], "r+b") as file, mmap.mmap(file.fileno(), 8) as clock:
    while True:
        clock[:] = struct.pack("d", time.process_time())
"""


@pytest.fixture
def spinning(tmp_path):
    """A process that computes for ever, and a function that returns its CPU time."""
    path = tmp_path / "clock"
    path.write_bytes(bytes(8))
    with subprocess.Popen([sys.executable, "-c", SPINNING, path], **processes.child_options()) as process:
        processes.bind_to_parent(process.pid)
        yield process, lambda: struct.unpack("d", path.read_bytes())[0]
        process.kill()


@pytest.mark.trial
async def test_a_worker_is_suspended_at_its_budget_and_resumed_without_one(spinning, monkeypatch):
    (worker, cpu_s), throttle, seen_s = spinning, Throttle(), []
    if UNDER_WINE:  # It gives the caller's own times for every process.
        monkeypatch.setattr(psutil.Process, "cpu_times", lambda _: (cpu_s(), 0.0))

    def stands_still():
        seen_s.append(cpu_s())
        return len(seen_s) > 10 and seen_s[-10] == seen_s[-1] > 0

    await asyncio.to_thread(until, cpu_s)
    throttle.track(worker)
    throttle.limit(0.01)
    running = asyncio.create_task(throttle.run())
    await asyncio.to_thread(until, lambda: stands_still() and not throttle.gate.is_set())
    throttle.limit(math.inf)
    await asyncio.to_thread(until, lambda: cpu_s() > seen_s[-1] + 0.3)
    assert throttle.gate.is_set()
    running.cancel()


def test_the_load_of_other_programs_is_measured(spinning):
    load = sensors.ProcessorLoad()
    until(lambda: 0 < load.measure(0.0, 0.0, [os.getpid()]) <= 1)


@pytest.mark.parametrize(("plugged", "on_battery"), [(False, True), (True, False), (None, False)])
def test_windows_and_macos_are_on_battery_when_they_report_no_mains_power(monkeypatch, plugged, on_battery):
    assert isinstance(sensors.on_battery(), bool)
    monkeypatch.setattr(sensors, "sys", SimpleNamespace(platform="win32"))
    monkeypatch.setattr(psutil, "sensors_battery", lambda: SimpleNamespace(power_plugged=plugged))
    assert sensors.on_battery() == on_battery
