"""How far two tensors are from each other, and what a sketch says about a third one."""

import math

import pytest
import torch
from torch import Tensor

from dcnr.pnode.workers.deviation import deviation


def drawn(seed: int, *shape: int, dtype: torch.dtype = torch.float32) -> Tensor:
    return torch.randn(shape, generator=torch.Generator().manual_seed(seed)).to(dtype)


@pytest.mark.parametrize("dtype", [torch.float32, torch.float64, torch.bfloat16])
def test_the_error_is_relative_to_the_own_result(dtype: torch.dtype) -> None:
    # Longer than the part that is converted at once.
    ours = drawn(1, 1100, 1000, dtype=dtype)
    assert deviation(ours, ours).error == 0
    assert deviation(ours, 2 * ours).error == pytest.approx(1)
    assert deviation(100 * ours, 150 * ours).error == pytest.approx(0.5, rel=0.01)


def test_a_sketch_keeps_the_norm_of_differences() -> None:
    ours = drawn(1, 1001, 999)
    theirs = ours + 0.1 * drawn(2, 1001, 999)
    claimed = ours + 0.5 * drawn(3, 1001, 999)
    one, other = deviation(ours, claimed), deviation(theirs, claimed)
    assert one.error == pytest.approx(0.5, rel=0.01)
    assert math.hypot(*one.sketch) == pytest.approx(0.5, rel=0.4)
    # Two auditors are compared with each other by what they say about the audited PNode.
    assert math.dist(one.sketch, other.sketch) == pytest.approx(0.1, rel=0.4)
    assert one.sketch == deviation(ours, claimed).sketch


def test_values_that_cannot_be_close_have_an_infinite_error() -> None:
    ours = drawn(1, 64)
    for wrong in (math.nan, math.inf):
        claimed = ours.clone()
        claimed[3] = wrong
        found = deviation(ours, claimed)
        assert found.error == math.inf
        assert all(map(math.isfinite, found.sketch)), "so that two auditors can agree about it"
        assert deviation(claimed, ours).error == math.inf
    tokens = torch.arange(5)
    assert deviation(tokens, tokens.clone()).error == 0
    assert deviation(tokens, tokens + 1).error == math.inf
    assert deviation(torch.zeros(3), torch.zeros(3)).error == 0
    assert deviation(torch.zeros(3), torch.ones(3)).error == math.inf
