"""When a PNode keeps its machine awake, with a fake clock, power supply and inhibitor."""

import threading
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from dcnr.base.platform import sleep
from dcnr.pnode.activity import Activity
from dcnr.pnode.awake import AWAKE_S, AwakePolicy
from dcnr.pnode.limits import VolunteerLimits
from dcnr.pnode.process import settings
from dcnr.pnode.process.awake import RETRY_S, AwakeKeeper
from dcnr.pnode.process.limiter import Limiter
from dcnr.protocol.messages import ServingState
from dcnr.runtime.home import sensors
from dcnr.runtime.home.totals import Totals

SERVING, COMPUTING = VolunteerLimits(keep_serving=True), VolunteerLimits(keep_awake=True)
IDLE = Activity(orchestrators=("server:1",), away="", paused=False, drained=False, departing=False, hosted={})
HOSTING = replace(IDLE, servings=(ServingState(serving="a", state="ready"),))
TRAINING = replace(IDLE, contributes={"session": "model"})
OFFLINE = replace(IDLE, orchestrators=())


@pytest.mark.parametrize(
    ("limits", "before", "since", "awake"),
    [
        (SERVING, IDLE, HOSTING, True),
        (SERVING, HOSTING, TRAINING, True),
        (SERVING, HOSTING, OFFLINE, True),
        (SERVING, HOSTING, IDLE, False),
        (SERVING, HOSTING, replace(HOSTING, paused=True), False),
        (SERVING, HOSTING, replace(IDLE, servings=(ServingState(serving="a", state="failed"),)), False),
        (SERVING, IDLE, TRAINING, False),
        (SERVING, IDLE, OFFLINE, False),
        (COMPUTING, IDLE, TRAINING, True),
        (COMPUTING, TRAINING, HOSTING, False),
        (VolunteerLimits(), HOSTING, TRAINING, False),
    ],
)
def test_whether_a_machine_is_still_awake_after_an_hour(limits, before, since, awake):
    policy = AwakePolicy()
    policy.decide(limits, before, 0, on_battery=False)
    decisions = [policy.decide(limits, since, now, on_battery=False) for now in range(10, 3600, 10)]
    assert decisions[-1] == all(decisions) == awake


def test_keep_awake_lasts_a_minute_beyond_the_work_also_on_battery():
    policy = AwakePolicy()
    assert policy.decide(COMPUTING, TRAINING, 0, on_battery=True)
    assert policy.decide(COMPUTING, HOSTING, AWAKE_S - 1, on_battery=True)
    assert not policy.decide(COMPUTING, HOSTING, AWAKE_S, on_battery=True)


@pytest.fixture
def system(monkeypatch):
    """The operating system: whether its inhibitor is on, the threads that have turned it, its refusal, and its power source."""
    state = SimpleNamespace(on=False, threads=set(), refusal="", on_battery=False)

    def turn(on):
        state.on = on
        state.threads.add(threading.get_ident())

    monkeypatch.setattr(sleep, "SleepInhibitor", lambda: SimpleNamespace(turn=turn, problem=""))
    monkeypatch.setattr(sleep, "refusal", lambda: state.refusal)
    monkeypatch.setattr(sensors, "on_battery", lambda: state.on_battery)
    return state


def limiter_of(home, activity):
    settings.save(home, {"keep_serving": True})
    pnode = Mock(activity=lambda: activity, status=lambda: "ready", disk_bytes=lambda: 0)
    pnode.pace.up.total_bytes = pnode.pace.down.total_bytes = 0
    pnode.throttle.processor_time.return_value = 0.0, 0.0
    return Limiter(pnode, SimpleNamespace(home=home, tell=None, yields=False, threads=1))


async def test_the_inhibitor_follows_the_power_source_on_one_thread(system, tmp_path):
    limiter = limiter_of(tmp_path, HOSTING)
    for on_battery in (False, True, False):
        system.on_battery = on_battery
        await limiter.update()
        assert system.on != on_battery
    assert system.threads == {threading.get_ident()}, "Windows keeps the state for each thread"


async def test_the_first_status_of_an_idle_pnode_has_the_refusal(system, tmp_path):
    system.refusal = "it is forbidden"
    await limiter_of(tmp_path, IDLE).update()
    assert Totals.load(tmp_path).warning == "--keep-serving has no effect, because it is forbidden"


async def test_each_start_tells_of_the_refusal_once(system, tmp_path, caplog):
    system.refusal = "it is forbidden"
    for starts in (1, 2):
        limiter = limiter_of(tmp_path, IDLE)
        await limiter.update()
        await limiter.update()
        assert caplog.text.count("it is forbidden") == starts


async def test_a_later_permission_applies_without_a_restart(system):
    keeper, system.refusal = AwakeKeeper(), "it is forbidden"
    await keeper.update(SERVING, HOSTING, 0, on_battery=False)
    system.refusal = ""
    await keeper.update(SERVING, HOSTING, RETRY_S - 1, on_battery=False)
    assert not system.on
    await keeper.update(SERVING, HOSTING, RETRY_S, on_battery=False)
    assert (system.on, keeper.warning) == (True, "")
