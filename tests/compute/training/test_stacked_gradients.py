"""Quantizing small gradients together gives the bits of quantizing each alone."""

import numpy as np
import pytest

from dcnr.compute.training import numpy_arithmetic, philox
from dcnr.compute.training.quantization import QuantizedGradients, SmallGradient, add_stacked

SHAPES = [(8, 576)] * 31 + [(8, 3), (8, 3), (3, 5), (8, 8192), (8, 8192), (16, 8192)]


def accumulators():
    random = np.random.default_rng(0)
    return [
        QuantizedGradients(
            scales={"a": np.ldexp(np.float32(1), random.integers(-30, 2, rows))},
            count=4 + index % 2,
            arithmetic=numpy_arithmetic,
            draw=philox.rounding,
        )
        for index, (rows, _) in enumerate(SHAPES)
    ]


@pytest.mark.parametrize("odd", [0.0, np.nan, np.inf, 3e38])
def test_sums_squares_and_finiteness_are_those_of_single_gradients(odd):
    alone, together, random = accumulators(), accumulators(), np.random.default_rng(1)
    for microbatch in range(2):
        values = [random.standard_normal(shape, np.float32) for shape in SHAPES]
        values[3 + microbatch][:] = odd
        for use, (into, each) in enumerate(zip(alone, values, strict=True)):
            into.keep(microbatch, str(use), "a", None, each, ())
        add_stacked(microbatch, [SmallGradient(into, str(use), "a", values[use]) for use, into in enumerate(together)])
    assert sum(not each.finite for each in together) == (0 if np.isfinite(odd) else 2)
    for one, other in zip(alone, together, strict=True):
        assert (one.finite, one.forms) == (other.finite, other.forms)
        np.testing.assert_array_equal(one.numbers["a"], other.numbers["a"], strict=True)
        np.testing.assert_array_equal(one.squares["a"], other.squares["a"], strict=True)
