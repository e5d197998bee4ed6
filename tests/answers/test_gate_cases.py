"""The choice of the gate's threshold."""

from collections import defaultdict

import pytest

from dcnr.answers.gate.cases import calibration_cases, choose_threshold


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


def test_every_shipped_question_is_asked_with_its_evidence_and_without():
    prompts = defaultdict(dict)
    for messages, is_answerable in calibration_cases():
        excerpts, _, question = messages[-1]["content"].rpartition("Question: ")
        prompts[question][is_answerable] = set(excerpts.splitlines())
    assert len(prompts) == 18
    assert all(len(lines[True] - lines[False]) == 3 for lines in prompts.values())
