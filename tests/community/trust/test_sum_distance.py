"""The tolerance of gradient sums in mixed sessions."""

import numpy as np
import pytest

from dcnr.community.trust.sums import SumReceipt
from dcnr.pnode.workers.data_parallel.sum_distance import SumDistance

OURS = np.random.default_rng(0).integers(-300, 300, 5000)


def distance(theirs, losses=(2.0,)):
    parts = {"peer": "", "session": "", "step": 1, "version": "", "numeric_class": "", "microbatches": (0, 1)}
    receipt = SumReceipt(**parts, valid_targets=(), rows=(), losses=(losses,), squares=((),), digests=())
    measured = SumDistance()
    measured.add_values(OURS, theirs, np.ones(len(OURS)))
    return measured.in_tolerances(receipt.mean_loss(1))


def test_a_few_flipped_units_are_forgiven_but_not_one_large_value():
    assert distance(OURS + (np.arange(len(OURS)) < 8)) == 0
    assert distance(OURS + 1000 * (np.arange(len(OURS)) < 1)) > 1


@pytest.mark.parametrize("losses", [(2.0,), (2.0, 0.0), (-1.0,)])
def test_two_percent_are_two_tolerances_unless_every_loss_is_near_zero(losses):
    assert distance(np.rint(1.02 * OURS), losses) == pytest.approx(2, rel=0.05)
