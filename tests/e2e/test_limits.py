"""Real volunteers whose limits make them rest and resume while a session trains."""

import json
import os
import subprocess
import sys
import time
from contextlib import ExitStack
from functools import partial

import psutil
import pytest

from dcnr.protocol.session.events import ExactnessLost
from tests.e2e.following import Following
from tests.e2e.test_contributors import weights
from tests.e2e.test_misbehaving import processes
from tests.e2e.test_mixed import Club, command
from tests.waiting import until

__all__ = ["processes"]

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="it imitates the power supply of Linux")


class Volunteer:
    def __init__(self, club, stack, name):
        self.club, self.stack, self.name, self.home = club, stack, name, club.processes.folder / name
        self.home.mkdir()

    def start(self):
        arguments = "join", self.club.invite, "--home", self.home, "--name", self.name, "--listen", "127.0.0.1:0"
        self.process = subprocess.Popen(
            [sys.executable, "-m", "tests.e2e.fake_machine", *arguments, "--threads", "1"],
            env=os.environ | {"FAKE_MACHINE": str(self.club.processes.folder)},
        )
        self.stack.callback(self.process.wait)
        self.stack.callback(self.process.kill)

    def limits(self, *options):
        return json.loads(command("limits", "--home", str(self.home), "--json", *options))["totals"]

    def rests(self, reason):
        until(lambda: reason in self.limits()["doing"] and self.club.node(self.name).paused)
        children = psutil.Process(self.process.pid).children
        until(lambda: not children())

    def computes(self):
        until(lambda: any(one.computes for one in self.club.node(self.name).contributions))
        before = self.club.node(self.name).computed_flops
        until(lambda: self.club.node(self.name).computed_flops > before)


def set_clock(folder, hour, month=3):
    (folder / "clock").touch()
    os.utime(folder / "clock", (0, time.mktime((2027, month, 1, hour, 0, 0, 0, 0, -1))))


def set_power(folder, status):
    (folder / "BAT0").mkdir(exist_ok=True)
    (folder / "BAT0" / "status").write_text(status)


@pytest.mark.trial
@pytest.mark.timeout(100)
def test_a_volunteer_rests_outside_of_its_hours_and_on_battery(processes):
    with ExitStack() as stack:
        club = Club(processes, stack)
        night = Volunteer(club, stack, "night")
        night.limits("--hours", "20-8", "--memory", "1G")
        set_clock(processes.folder, 12)
        night.start()
        until(club.net.nodes)
        night.rests("resting until Monday 20:00")
        set_clock(processes.folder, 23)
        until(lambda: not club.node("night").paused)
        assert club.node("night").capabilities.memory_bytes == 1 << 30
        set_power(processes.folder, "Discharging")
        night.rests("battery")


@pytest.mark.trial(long=True)
@pytest.mark.timeout(400)
def test_a_session_has_equal_bits_although_its_pnodes_rest_by_schedule_battery_and_traffic(processes):
    clock, power = partial(set_clock, processes.folder), partial(set_power, processes.folder)
    with ExitStack() as stack:
        club = Club(processes, stack)
        day, night = Volunteer(club, stack, "day"), Volunteer(club, stack, "night")
        day.limits("--hours", "8-22", "--no-mains-only")
        night.limits("--hours", "20-8", "--cpu", "70%")
        clock(12)
        day.start()
        night.start()
        until(lambda: len(club.net.nodes()) == 2)
        club.trust("day", "night")
        run = club.train()
        following = Following(run)
        day.computes()
        night.rests("resting until Monday 20:00")
        assert club.node("night").capabilities.often_away

        clock(23)
        day.rests("resting until Tuesday 08:00")
        night.computes()
        until(lambda: "throttled to 70 %" in night.limits()["doing"])
        power("Discharging")
        night.rests("battery")
        given = night.limits()
        assert min(given[name] for name in ("working_s", "processor_s", "sent_bytes", "received_bytes")) > 0
        night.process.terminate()
        night.process.wait()

        clock(21)
        day.computes()
        day.limits("--traffic", "1M")
        day.rests("next month")
        clock(21, month=4)
        day.limits("--traffic", "100G", "--up", "50M", "--memory", "1G")
        until(lambda: club.node("day").capabilities.memory_bytes == 1 << 30)
        assert club.node("day").capabilities.upload_limit_bytes_per_s == 50 << 20
        day.computes()
        until(lambda: day.limits()["month"] == "2027-04")  # The status file may be saved after the first work.
        traffic = day.limits()
        assert traffic["month_bytes"] < traffic["sent_bytes"] + traffic["received_bytes"]
        day.limits("--memory", "1M")
        until(lambda: not club.node("day").vnodes and not psutil.Process(day.process.pid).children())
        until(lambda: "It offers 1.0 MiB of memory" in day.limits()["doing"])
        day.limits("--memory", "off")
        day.computes()
        kept = day.home / "retained" / run.id / "tensors"
        kept.parent.mkdir(parents=True, exist_ok=True)
        kept.touch()
        os.truncate(kept, 64 << 20)
        day.limits("--disk", "64M")
        until(lambda: "disk limit" in day.limits()["doing"] and not psutil.Process(day.process.pid).children())
        assert day.limits()["disk_bytes"] > 64 << 20
        assert kept.exists()
        day.limits("--disk", "off")
        day.computes()

        following.until_further_step()
        stored = following.suspend()
        assert not following.all(ExactnessLost)
        undisturbed = club.train(stored)
        undisturbed.wait()
        assert weights(run, stored) == weights(undisturbed, stored)
        assert night.limits()["processor_s"] >= given["processor_s"], "the totals outlast the process"
