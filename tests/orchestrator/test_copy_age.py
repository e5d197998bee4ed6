"""The age of a standby's copy, across restarts, sleep and changes of the clock."""

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dcnr.orchestrator.standby.copy_age import CopyAge

HOUR = 3600.0


class Computer:
    """A machine with both clocks, whose standby has made a complete copy at its start."""

    def __init__(self):
        self.now, self.unix_s, self.out = 0.0, 1e9, []
        self.age = CopyAge(None, "", self.out)
        self.age.copied(self.now, self.unix_s, "store", 0.0)

    def run(self, seconds):
        for _ in range(10):
            self.now, self.unix_s = self.now + seconds / 10, self.unix_s + seconds / 10
            self.age.advance(self.now, self.unix_s)

    def set_clock(self, by_s):
        """Also what a sleep looks like."""
        self.unix_s += by_s
        self.age.advance(self.now, self.unix_s)

    def restart(self, after_s, store="store"):
        self.now, self.unix_s = 5.0, self.unix_s + after_s
        self.age = CopyAge(self.out[-1].data, store, self.out)
        self.age.advance(self.now, self.unix_s)


@pytest.mark.trial
@given(
    st.lists(st.tuples(st.sampled_from(["run", "sleep", "set back", "restart"]), st.floats(1, 50 * HOUR)), max_size=12)
)
def test_the_age_is_the_time_that_has_passed(steps):
    computer, passed_s = Computer(), 0.0
    for kind, seconds in steps:
        if kind == "set back":
            computer.set_clock(-seconds)
        else:
            {"run": computer.run, "sleep": computer.set_clock, "restart": computer.restart}[kind](seconds)
            passed_s += seconds
        assert math.isclose(computer.age.seconds, passed_s, abs_tol=2.0 * len(steps))


def test_a_clock_that_was_set_back_during_a_restart_stops_the_standby_until_it_is_right():
    computer = Computer()
    computer.run(HOUR)
    computer.restart(-1000 * HOUR)
    computer.run(HOUR)
    computer.restart(HOUR)
    assert computer.age.unknown
    computer.set_clock(1000 * HOUR)
    assert not computer.age.unknown
    assert 3 * HOUR <= computer.age.seconds <= 4 * HOUR


def test_each_complete_copy_resets_the_age_and_few_are_written():
    computer = Computer()
    for _ in range(100):
        computer.run(5)
        computer.age.copied(computer.now, computer.unix_s, "store", 1.0)
        assert math.isclose(computer.age.seconds, 1.0)
    assert len(computer.out) < 20
    computer.restart(HOUR)
    assert HOUR < computer.age.seconds < HOUR + 60


def test_the_age_of_another_stores_copy_does_not_count():
    computer = Computer()
    computer.restart(1, store="successor")
    assert computer.age.seconds == math.inf
