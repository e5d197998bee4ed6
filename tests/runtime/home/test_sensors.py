"""The power source as Linux reports it, the sleep inhibitor, and the totals of a PNode."""

import os
import resource
import sys
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import psutil
import pytest

from dcnr.base.platform.posix.sleep import SleepInhibitor, refusal
from dcnr.runtime.home import sensors
from dcnr.runtime.home.totals import STATUS, Totals
from tests.waiting import until

linux = pytest.mark.skipif(sys.platform != "linux", reason="it imitates Linux")
DISCHARGING, MOUSE = {"status": "Discharging"}, {"scope": "Device", "online": "1", "status": "Discharging"}


@linux
@pytest.mark.parametrize(
    ("supplies", "on_battery"),
    [
        ({}, False),
        ({"hidpp_battery_0": MOUSE}, False),
        ({"BAT0": DISCHARGING}, True),
        ({"AC": {"online": "0"}, "BAT0": {"status": "Full"}, "BAT1": DISCHARGING, "mouse": MOUSE}, True),
        ({"AC": {"online": "1"}, "BAT0": {"status": "Not charging"}}, False),
        ({"AC": {"online": "0"}, "usb-c": {"online": "2"}, "BAT0": DISCHARGING}, False),
        ({"usb-c": {"online": "1", "status": "Charging", "type": "USB"}, "BAT0": DISCHARGING}, False),
        ({"battery": {"online": "1", "status": "Discharging", "type": "Battery"}}, True),
    ],
)
def test_only_the_battery_of_the_machine_counts(tmp_path, monkeypatch, supplies, on_battery):
    monkeypatch.setattr(sensors, "POWER_SUPPLIES", tmp_path)
    for name, properties in supplies.items():
        (tmp_path / name).mkdir()
        for key, value in properties.items():
            (tmp_path / name / key).write_text(f"{value}\n")
    assert sensors.on_battery() == on_battery


@linux
def test_the_inhibitor_runs_while_it_is_on_and_its_failure_is_told(tmp_path, monkeypatch):
    program, started, inhibitor = tmp_path / "systemd-inhibit", tmp_path / "started", SleepInhibitor()
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    program.write_text(f'#!/bin/sh\necho $$ "$1" >{started}.new; mv {started}.new {started}; shift 4; exec "$@"\n')
    program.chmod(0o755)
    inhibitor.turn(True)
    until(started.exists)
    pid, what = started.read_text().split()
    inhibitor.turn(True)
    assert (os.path.exists(f"/proc/{pid}"), what) == (True, "--what=sleep")
    inhibitor.turn(False)
    assert (os.path.exists(f"/proc/{pid}"), inhibitor.problem) == (False, "")
    program.write_text("#!/bin/sh\necho Access denied >&2; exit 1\n")
    until(lambda: inhibitor.turn(True) or inhibitor.problem)
    assert "Access denied. Allow the polkit action" in inhibitor.problem


@linux
@pytest.mark.parametrize(
    ("error", "remedy"),
    [
        ("Failed to inhibit: Access denied", "| sudo tee /etc/polkit-1/rules.d/"),
        ("Failed to inhibit: Interactive authentication required.", "org.freedesktop.login1.inhibit-block-sleep"),
        ("Failed to connect to bus: No such file or directory", "power settings"),
    ],
)
def test_a_refused_inhibitor_has_a_remedy(error, remedy, tmp_path, monkeypatch):
    program = tmp_path / "systemd-inhibit"
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    program.write_text('#!/bin/sh\nshift 4; exec "$@"\n')
    program.chmod(0o755)
    assert refusal() == ""
    program.write_text(f"#!/bin/sh\necho {error} >&2; exit 1\n")
    assert error in refusal()
    assert remedy in refusal()


def test_totals_outlast_restarts_and_the_traffic_of_a_month_starts_from_zero(tmp_path):
    totals = Totals(processor_s=1.5)
    totals.add_traffic("2026-12", 10, 5)
    totals.save(tmp_path)
    totals = Totals.load(tmp_path)
    totals.add_traffic("2026-12", 1, 1)
    assert (totals.processor_s, totals.month_bytes) == (1.5, 17)
    totals.add_traffic("2027-01", 1, 0)
    assert (totals.sent_bytes, totals.received_bytes, totals.month_bytes) == (12, 6, 1)
    for damaged in ("", "[1]", '{"sent_bytes": "many", "rests": [null]}'):
        (tmp_path / STATUS).write_text(damaged)
        assert Totals.load(tmp_path) == Totals()


@linux
def test_a_thread_with_a_low_priority_does_not_hide_the_load_of_other_programs(monkeypatch):
    """Linux counts its time as ``nice``, not as ``user``. The machine's times are made up, because other tests run on it."""
    monkeypatch.setattr(os, "nice", lambda increment: 0)
    times = SimpleNamespace(user=0.0, system=0.0, nice=0.0, idle=0.0)
    monkeypatch.setattr(psutil, "cpu_times", lambda: times)
    load = sensors.ProcessorLoad()

    def compute():
        os.setpriority(os.PRIO_PROCESS, 0, 19)
        load.measure(0.0, 0.0, [os.getpid()])
        began = resource.getrusage(resource.RUSAGE_THREAD).ru_utime
        while (own_s := resource.getrusage(resource.RUSAGE_THREAD).ru_utime - began) < 0.05:
            sum(range(10_000))
        times.user = times.nice = own_s  # Another program has used as much.
        return load.measure(own_s, 0.0, [os.getpid()])

    with ThreadPoolExecutor(1) as thread:
        assert thread.submit(compute).result() > 0.25  # It is 0.5, in ticks of 10 ms.
