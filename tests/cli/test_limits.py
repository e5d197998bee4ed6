"""`dcnr limits` beside `dcnr join`, without a running PNode."""

import json
import os
import re
import time

import pytest
from typer.testing import CliRunner

from dcnr.cli.main import app
from dcnr.runtime.home.home_lock import lock_home
from dcnr.runtime.home.totals import STATUS, Totals
from tests.cli.test_join import home

__all__ = ["home"]


def run(*arguments, code=0):
    result = CliRunner().invoke(app, list(arguments))
    assert result.exit_code == code, result.output
    return result.output


def limits():
    return {name: value for name, value in json.loads(run("limits", "--json"))["limits"].items() if value is not None}


@pytest.fixture
def started(monkeypatch, home):
    options = []
    monkeypatch.setattr(
        "dcnr.pnode.process.main.run_pnode", lambda **given: (options.append(given), (home / "boot").touch())
    )
    return options


def test_only_a_new_volunteer_rests_on_battery_by_default(home, started):
    (home / "boot").touch()
    run("join")
    assert limits() == {}
    (home / "boot").unlink()
    run("join")
    assert limits() == {"mains_only": True}


def test_limits_are_remembered_and_shared_with_join(started):
    assert "Sat-Sun" in run("limits", "--hours", "sat-sun", "--memory", "1G", "--up", "1M", "--no-mains-only")
    run("join", "--up", "2M", "--keep-awake", "--name", "attic")
    assert (started[-1]["memory_bytes"], started[-1]["up_bytes_per_s"]) == (1 << 30, 2 << 20)
    run("limits", "--memory", "OFF", "--traffic", "unlimited")
    assert limits() == {"hours": "sat-sun", "up": "2M", "mains_only": False, "keep_awake": True}
    run("join", "--defaults", "--name", "attic")
    assert limits() == {"hours": "sat-sun", "mains_only": False}
    run("limits", "--defaults", "--cpu", "50")
    assert limits() == {"cpu": "50", "mains_only": True}
    run("join")
    assert started[-1]["name"] == "attic"


def test_a_volunteer_yields_the_processor_unless_told_otherwise(started, monkeypatch):
    monkeypatch.delenv("DCNR_JOIN_LOW_PRIORITY")
    for options in ((), ("--no-low-priority",), (), ("--low-priority",)):
        run("join", *options)
    assert (
        [each["yields"] for each in started] == [each["low_priority"] for each in started] == [True, False, False, True]
    )


def test_a_rate_may_be_typed_as_it_is_shown():
    assert "500.0 KiB/s" in run("limits", "--down", "500.0 KiB/s")


def test_a_wrong_limit_changes_nothing(home):
    assert "found '9am-5pm'" in run("limits", "--cpu", "50%", "--hours", "9am-5pm", code=2)
    assert "expected a unit" in run("limits", "--memory", "1023K", code=2)
    assert "this machine has only" in run("limits", "--memory", "1000T", code=2)
    assert "no such folder" in run("limits", "--home", str(home / "typo"), code=2)
    assert limits() == {"mains_only": True}
    (home / "join.json").write_text("[")
    assert "is damaged: --defaults forgets them" in run("limits", code=2)
    assert "no PNode runs" in run("limits", "--defaults") + run("limits")


@pytest.fixture
def running(home):
    """The home is in use, as by a PNode."""
    with os.fdopen(lock_home(home / "lock")):
        yield


@pytest.mark.usefixtures("running")
@pytest.mark.parametrize(
    ("options", "totals", "answer"),
    [
        (("--hours", "mon 8-18", "--no-mains-only"), {}, "PNode goes on"),
        (("--hours", "22-7"), {}, "still resting until Monday 22:00"),
        (("--mains-only",), {}, "still resting: this machine runs on battery"),
        (("--traffic", "1G"), {"month": "2027-03", "month_bytes": 1 << 30}, "still resting until next month"),
        (("--traffic", "1G", "--no-mains-only"), {"month": "2027-02", "month_bytes": 1 << 30}, "PNode goes on"),
        (("--idle-only", "--no-mains-only"), {"busy": True}, "still resting: other programs"),
    ],
)
def test_the_end_of_a_pause_names_what_keeps_the_pnode_resting(home, monkeypatch, options, totals, answer):
    monkeypatch.setattr("dcnr.runtime.home.sensors.unix_s", lambda: time.mktime((2027, 3, 1, 12, 0, 0, 0, 0, -1)))
    monkeypatch.setattr("dcnr.runtime.home.sensors.on_battery", lambda: True)
    run("limits", *options)
    Totals(**totals).save(home)
    run("pause")
    assert answer in run("pause", "--undo")


def test_a_pnode_that_does_not_run_neither_hands_over_nor_goes_on():
    assert "is paused, and does not run" in run("pause")
    assert "but does not run" in run("pause", "--undo")


@pytest.mark.usefixtures("running")
def test_the_status_of_an_earlier_start_is_not_shown(home):
    Totals(doing="computing gradients").save(home)
    assert "computing gradients" in run("limits")
    os.utime(home / STATUS, (0, 0))
    assert re.search("status +starting", run("limits"))
