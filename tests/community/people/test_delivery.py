"""A standby's queue reaches the log of submissions exactly once, in whatever order and however often it is delivered."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dcnr.community.people.examples import RatedExample
from dcnr.community.people.submissions import Submissions
from dcnr.model.graph import json_bytes

EXAMPLE = RatedExample.from_json({"prompt": [{"role": "user", "content": "q"}], "chosen": "a"})
QUEUED = Submissions().text_of(EXAMPLE, "ana")[0]


def logged(state, entry):
    if entry is not None:
        state.take(json_bytes(entry))


def deliver(state):
    logged(state, state.deliver("ana", {QUEUED: (state.text_of(EXAMPLE, "ana")[0], True)}, 0.0))


STEPS = {
    "deliver": deliver,
    "retract": lambda state: logged(state, state.retract("ana", QUEUED)),
    "retract as another person": lambda state: logged(state, state.retract("ben", QUEUED) if state.by_id else None),
    "sweep": lambda state: logged(state, state.withdraw([QUEUED] * (QUEUED not in state.by_id))),
}


@pytest.mark.trial
@given(st.lists(st.sampled_from(sorted(STEPS)), max_size=8))
def test_a_queued_submission_is_logged_once_unless_its_author_withdraws_it(steps):
    state = Submissions()
    for step in (*steps, "deliver"):
        STEPS[step](state)
    assert len(state.all) <= 1
    assert len(state.by_author.get("ana", ())) == ("retract" not in steps)


def test_a_withdrawal_at_the_store_is_not_undone_by_a_repeated_delivery():
    state = Submissions()
    deliver(state)
    logged(state, state.withdraw([QUEUED]))
    deliver(state)
    assert (len(state.all), state.by_author["ana"]) == (1, {})


def test_an_example_can_be_submitted_again_after_its_withdrawal_from_a_queue():
    state = Submissions()
    again = state.text_of(EXAMPLE, "ana", avoided={QUEUED})[0]
    STEPS["retract"](state)
    assert state.text_of(EXAMPLE, "ana")[0] == again != QUEUED
    assert state.awaits(again)
