"""A volunteer's limits, and the decisions that follow from them, with a fake clock and power supply."""

import math
from dataclasses import replace

import pytest

from dcnr.errors import UsageError
from dcnr.pnode.limits import BUSY_S, CALM_S, SHARE_LEAST, THROTTLED_S, Conditions, RestPolicy, VolunteerLimits
from dcnr.pnode.process.settings import parse_limits

NOON = Conditions(unix_s=1e6, week_minute=12 * 60)


def minute(day, hour, minute=0):
    return (["mon", "tue", "wed", "thu", "fri", "sat", "sun"].index(day) * 24 + hour) * 60 + minute


def reason(limits, **conditions):
    policy = RestPolicy(yields=False)
    policy.update(parse_limits(limits), replace(NOON, **conditions), 1.0)
    return policy.reason


@pytest.mark.parametrize(
    ("typed", "understood", "hours"),
    [
        ("22-7", "22:00-07:00", 63),
        ("mon-fri 18:30-8; sat-sun", "Mon-Fri 18:30-08:00; Sat-Sun", 107.5),
        (" Monday – FRIDAY 9 - 12, 13-17:00, Sa ", "Mon-Fri 09:00-12:00,13:00-17:00; Sat", 59),
        ("sat,sun 9-17;", "Sat,Sun 09:00-17:00", 16),
        ("fri-mon 0-24", "Fri-Mon 00:00-24:00", 96),
        ("sun 23-1", "Sun 23:00-01:00", 2),
    ],
)
def test_hours_are_read_as_people_write_them(typed, understood, hours):
    parsed = parse_limits({"hours": typed}).hours
    assert (parsed.text, len(parsed.minutes)) == (understood, 60 * hours)
    assert parse_limits({"hours": understood}).hours == parsed


@pytest.mark.parametrize(
    "limits",
    [
        *(
            {"hours": text}
            for text in ("9", "9-9", "25-3", "9:60-10", "9am-5pm", "s", "mon-", "mon-tue-wed", ";", "１-2")
        ),
        *({"cpu": text} for text in ("0.5", "9%", "101", "nan", "half", 50)),
        {"up": "10"},
        {"disk": "1M"},
        {"memory": "0"},
        {"traffic": "-1"},
        {"hours": "mon " * 1000},
        {"idle_only": "yes"},
    ],
    ids=lambda limits: str(limits)[:30],
)
def test_a_wrong_limit_is_refused_by_its_name(limits):
    with pytest.raises(UsageError, match=f"^--{next(iter(limits)).replace('_', '-')}"):
        parse_limits(limits)


def test_a_pnode_rests_outside_of_its_hours_and_says_until_when():
    limits = {"hours": "mon-fri 18-8"}
    assert reason(limits, week_minute=minute("mon", 17, 59)).startswith("resting until Monday 18:00")
    assert reason(limits, week_minute=minute("mon", 18)) == reason(limits, week_minute=minute("sat", 7, 59)) == ""
    assert (
        reason(limits, week_minute=minute("sat", 8)) == "resting until Monday 18:00: its hours are Mon-Fri 18:00-08:00"
    )


def test_each_limit_has_its_own_reason_and_none_applies_unless_it_is_set():
    assert reason({}, on_battery=True, month_bytes=1 << 50, load=1.0) == ""
    assert "battery" in reason({"mains_only": True}, on_battery=True)
    assert reason({"mains_only": True, "traffic": "1G"}, month_bytes=(1 << 30) - 1) == ""
    assert "next month" in reason({"traffic": "1G"}, month_bytes=1 << 30)
    assert "memory" in reason({}, exceeded="memory")
    assert "--undo" in reason({"mains_only": True}, on_battery=True, paused=True)


@pytest.mark.parametrize(("yields", "idle_only", "calm", "busy"), [(True, False, 0.7, 0.9), (False, True, 0.2, 0.3)])
def test_only_lasting_load_makes_a_pnode_rest_or_resume(yields, idle_only, calm, busy):
    policy, limits = RestPolicy(yields=yields), VolunteerLimits(idle_only=idle_only)

    def rests_after(load, seconds):
        for _ in range(int(seconds)):
            policy.update(limits, replace(NOON, load=load), 1.0)
        return "other programs" in policy.reason

    assert not any(rests_after(load, seconds) for load, seconds in [(busy, BUSY_S - 1), (calm, 60)] * 2)
    assert rests_after(busy, BUSY_S)
    assert rests_after(calm, CALM_S - 1)
    assert not rests_after(calm, 1)


def test_a_yielding_pnode_leaves_ever_more_to_programs_that_want_all_cores():
    policy, budget, budgets = RestPolicy(yields=True), 4.0, []
    assert policy.cpu_budget(VolunteerLimits(), 0.3, threads=4, cores=8) == math.inf
    assert policy.cpu_budget(VolunteerLimits(cpu=0.5), 0.3, threads=4, cores=8) == 2
    for _ in range(3):
        budgets.append(budget := policy.cpu_budget(VolunteerLimits(), 1 - budget / 8, threads=4, cores=8))
    assert budgets == [3, 1.75, pytest.approx(0.1875)]
    assert policy.cpu_budget(VolunteerLimits(), 1.0, threads=4, cores=8) == 4 * SHARE_LEAST
    assert RestPolicy(yields=False).cpu_budget(VolunteerLimits(), 1.0, threads=4, cores=8) == math.inf


def test_a_pnode_is_often_away_by_its_limits_or_after_two_rests_in_a_day():
    policy, none = RestPolicy(yields=False), VolunteerLimits()
    for limits, away in (({"hours": "22-7"}, True), ({"hours": "0-24"}, False), ({"idle_only": True}, True)):
        assert policy.often_away(parse_limits(limits), 0.0) == away
    found = []
    for hour, paused in enumerate((True, False, True, True, False, True)):
        policy.update(none, replace(NOON, unix_s=3600.0 * hour, paused=paused), 3600.0)
        found.append(policy.often_away(none, 3600.0 * hour))
    assert found == [False] * 5 + [True], "a start in a pause is no new rest"
    restarted = RestPolicy(yields=False, rests=policy.rests)
    assert restarted.often_away(none, 3600.0 * 25)
    assert not restarted.often_away(none, 3600.0 * 26)


def test_a_pause_also_names_the_limit_that_would_keep_the_pnode_resting():
    assert reason({}, paused=True) == "paused until `dcnr pause --undo`"
    assert ", and also resting until Monday 18:00" in reason({"hours": "18-8"}, paused=True)


def test_throttling_is_named_with_its_cause_and_does_not_flap():
    policy, limits = RestPolicy(yields=True), VolunteerLimits(cpu=0.7)

    def told(load, seconds, limits=limits):
        share = policy.cpu_budget(limits, load, threads=3, cores=4) / 3
        return [policy.throttling(limits, share, 1.0) for _ in range(int(seconds))]

    assert set(told(0.0, 60, VolunteerLimits())) == {""}
    assert {*told(0.0, 60), *told(0.6, 1), *told(0.0, 60)} == {"throttled to 70 % by `dcnr limits --cpu`"}
    assert "other programs" in told(0.6, THROTTLED_S)[-1]
    assert ["other programs" in text for text in told(0.0, CALM_S)[-2:]] == [True, False]
