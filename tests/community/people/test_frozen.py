"""Which withdrawals close a frozen dataset."""

import pytest

from dcnr.community.people.frozen import has_withdrawn_text
from dcnr.community.people.submissions import Submissions
from dcnr.model.graph import json_bytes

FIRST, SECOND = (f"document-{digit * 64}" for digit in "12")


def submitted(id):
    return {"do": "submit", "person": "ana", "unix_s": 1.0, "texts": [[id, True]]}


def edition(id, *replaces):
    return {"do": "document", "id": id, "person": "", "unix_s": 1.0, "document": {"name": "a"}, "replaces": replaces}


def withdrawn(id):
    return {"do": "withdraw", "ids": [id]}


def frozen(*later):
    state = Submissions()
    freeze = {"do": "freeze", "dataset": "d", "position": 2, "held_out": [], "questions": [], "documents": [FIRST]}
    for entry in (submitted("in"), edition(FIRST), freeze, *later):
        assert state.take(json_bytes(entry))
    return state


@pytest.mark.parametrize(
    ("later", "closed"),
    [
        ([], False),
        ([withdrawn("in")], True),
        ([{"do": "delete", "id": "in"}], True),
        ([{"do": "remove", "id": "in"}], False),
        ([submitted("later"), withdrawn("later")], False),
        ([withdrawn(FIRST)], True),
        ([edition(SECOND, FIRST)], False),
        ([edition(SECOND, FIRST), withdrawn(SECOND)], True),
    ],
)
def test_only_a_text_that_is_taken_back_closes_the_dataset(later, closed):
    assert has_withdrawn_text(frozen(*later), "d") == closed


def test_a_withdrawal_that_waits_at_a_standby_counts():
    assert has_withdrawn_text(frozen(), "d", queued=["in"])
