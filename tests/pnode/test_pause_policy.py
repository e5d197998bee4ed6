"""When training pauses for inference requests."""

from dataclasses import replace

import pytest

from dcnr.base.limits import LIMITS
from dcnr.pnode.activity import Activity
from dcnr.pnode.pause_policy import PausePolicy, may_pause
from dcnr.protocol.messages import ServingState

TICK_S = 0.125


def paused_s(policy, seconds, *, answering, allowed=True):
    """Lets time pass, and returns how much of it training was paused."""
    total_s = 0.0
    for _ in range(round(seconds / TICK_S)):
        policy.update(TICK_S, allowed=allowed, answering=answering)
        if policy.paused:
            total_s += TICK_S
    return total_s


@pytest.mark.parametrize(("response_s", "gap_s"), [(20, 40), (44, 16), (90, 31)])
def test_training_pauses_for_whole_responses_and_runs_between_them(response_s, gap_s):
    policy = PausePolicy(LIMITS)
    for _ in range(10):
        assert paused_s(policy, gap_s, answering=False) == 0
        assert paused_s(policy, response_s, answering=True) == response_s


def test_endless_requests_leave_training_a_quarter_in_short_turns():
    policy = PausePolicy(LIMITS)
    paused_s(policy, 1000, answering=False)
    assert paused_s(policy, LIMITS.training_pause_s, answering=True) == LIMITS.training_pause_s
    assert [paused_s(policy, 4, answering=True) for _ in range(50)] == [3] * 50
    assert paused_s(policy, 4, answering=True, allowed=False) == 0


def test_only_training_that_competes_for_cores_and_stays_is_paused():
    activity = Activity(
        orchestrators=(),
        away="",
        paused=False,
        drained=False,
        departing=False,
        hosted={},
        contributes={"session": "model"},
        servings=(ServingState(serving="model", state="ready"),),
    )
    assert may_pause(activity, threads=4, cores=3)
    assert not may_pause(activity, threads=4, cores=4)
    for change in ({"departing": True}, {"paused": True}, {"servings": ()}, {"contributes": {}}):
        assert not may_pause(replace(activity, **change), threads=4, cores=3)
