"""The choice of the gate's threshold."""

import pytest

from dcnr.gateway.gate_questions import choose_threshold


@pytest.mark.parametrize(
    ("scores", "threshold"),
    [
        ([2, 8, -7, -3], -1),
        ([0, 12, -4, -2], 0),
        ([3, 3, 1, 1], 2),
        ([0, 3, 1, 2], None),
        ([1, 1, 1, 1], None),
        ([0, 0, 1, 1], None),
    ],
)
def test_the_threshold_is_nearer_to_the_tighter_group_and_missing_if_the_groups_overlap(scores, threshold):
    assert choose_threshold(scores, [True, True, False, False]) == threshold
