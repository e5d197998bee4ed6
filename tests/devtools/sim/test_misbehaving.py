"""Simulated PNodes that misbehave on purpose: their lies pass through the machines, and nothing else breaks."""

from __future__ import annotations

from dataclasses import replace

import pytest

from dcnr.devtools.sim import run_seed
from dcnr.pnode.audit.misbehaving import KINDS
from dcnr.pnode.audit.misbehavior_names import BOASTING, INFERENCE_KINDS, MISLABELLED, NOISE, TIMED, WITHHELD

pytestmark = pytest.mark.trial


SEEDS = range(4, 10)
RARE = {NOISE, TIMED}
"""These sessions may be too short for them."""


@pytest.mark.parametrize("kind", KINDS)
def test_a_session_goes_on_with_the_values_of_a_liar(kind: str) -> None:
    """One seed after the other, until the liar has taken part."""
    wrong, lies = 0, kind not in (BOASTING, MISLABELLED, *INFERENCE_KINDS, WITHHELD)
    for seed in SEEDS:
        # The others have room for everything: a liar that an audit has found gets no more work.
        outcome = run_seed(seed, change=lambda plan: replace(plan, liars=((0, kind),), memory_share=0.0))
        assert outcome.violation == ""
        wrong += outcome.stats["wrong"]
        if wrong or not lies or kind in RARE:
            break
    assert lies or not wrong, "these are no lies about the results of training"
    assert wrong or not lies or kind in RARE
