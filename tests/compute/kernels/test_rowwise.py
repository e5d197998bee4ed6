"""The row-wise kernels against NumPy in float64."""

import math

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from dcnr.compute.kernels import rowwise
from tests.compute.kernels.running import MAGNITUDES, SEEDED, SEEDS, WIDTHS, noise, poisoned, run

pytestmark = pytest.mark.portable


ROWS = st.integers(1, 5)


def sigmoid(x):
    return (1 + np.tanh(x / 2)) / 2


UNARY = {
    "relu": lambda x: np.maximum(x, 0),
    "sigmoid": sigmoid,
    "silu": lambda x: x * sigmoid(x),
    "tanh": np.tanh,
    "gelu": lambda x: x * np.vectorize(math.erfc)(-x / math.sqrt(2)) / 2,
    "gelu_tanh": lambda x: x * (1 + np.tanh(math.sqrt(2 / math.pi) * (x + 0.044715 * x**3))) / 2,
}
BINARY = {"add": np.add, "multiply": np.multiply, "swiglu": lambda a, b: a * b * sigmoid(b)}


@pytest.mark.parametrize("name", rowwise.UNARY)
@SEEDED
@given(SEEDS, ROWS, WIDTHS, MAGNITUDES | st.just(1e30))
def test_activations(name, seed, rows, width, magnitude):
    x = noise(seed, rows, width, magnitude=magnitude)
    found = run(rowwise.UNARY[name], x=x, y=poisoned(rows, width))["y"]
    np.testing.assert_allclose(found, UNARY[name](x.astype(float)), rtol=2e-6, atol=1e-6)


@pytest.mark.parametrize("name", rowwise.UNARY)
def test_activations_keep_nan(name):
    assert np.isnan(run(rowwise.UNARY[name], x=poisoned(1, 3), y=np.zeros((1, 3), np.float32))["y"]).all()


@pytest.mark.parametrize("name", rowwise.BINARY)
@SEEDED
@given(SEEDS, ROWS, WIDTHS, MAGNITUDES)
def test_functions_of_two_arrays(name, seed, rows, width, magnitude):
    a, b = noise(seed, rows, width), noise(seed + 1, rows, width, magnitude=magnitude)
    found = run(rowwise.BINARY[name], a=a, b=b, y=poisoned(rows, width))["y"]
    np.testing.assert_allclose(found, BINARY[name](a.astype(float), b.astype(float)), rtol=2e-6, atol=1e-12)


@SEEDED
@given(SEEDS, ROWS, WIDTHS, MAGNITUDES)
def test_scale(seed, rows, width, magnitude):
    x = noise(seed, rows, width, magnitude=magnitude)
    assert np.array_equal(run(rowwise.scale, x=x, factor=-0.3, y=poisoned(rows, width))["y"], x * np.float32(-0.3))


@SEEDED
@given(SEEDS, ROWS, st.integers(1, 3), WIDTHS, MAGNITUDES, st.booleans())
def test_norm(seed, rows, heads, width, magnitude, centered):
    x, (gain, bias) = noise(seed, rows, heads, width, magnitude=magnitude), noise(seed + 1, 2, heads, width)
    found = run(rowwise.norm, x=x, gain=gain, bias=bias, eps=1e-5, centered=centered, y=poisoned(*x.shape))["y"]
    exact = x - centered * x.mean(-1, keepdims=True, dtype=float)
    expected = exact / np.sqrt((exact**2).mean(-1, keepdims=True) + 1e-5) * gain + bias
    np.testing.assert_allclose(found, expected, rtol=1e-4, atol=1e-4)


def test_a_norm_that_overflows_gives_nan():
    ones = np.ones((1, 4), np.float32)
    found = run(rowwise.norm, x=ones[None] * 1e30, gain=ones, bias=ones, eps=1e-5, centered=False, y=ones[None])
    assert np.isnan(found["y"]).all()


@SEEDED
@given(SEEDS, ROWS, WIDTHS, MAGNITUDES, st.sampled_from([0.01, 1.0, 1e5]))
def test_softmax(seed, rows, width, magnitude, factor):
    x = noise(seed, rows, width, magnitude=magnitude) - 100
    x[:, 1:2] = -np.inf
    found = run(rowwise.softmax, x=x, factors=np.full((rows, 1), factor, np.float32), y=poisoned(rows, width))["y"]
    expected = np.exp((x - x.max(1, keepdims=True).astype(float)) * factor)
    np.testing.assert_allclose(found, expected / expected.sum(1, keepdims=True), rtol=2e-5, atol=1e-25)
    assert not found[:, 1:2].any()


@SEEDED
@given(SEEDS, ROWS, st.integers(1, 3), WIDTHS, st.sampled_from([(0, 0), (0, 7), (40, 40)]), MAGNITUDES)
def test_rotate(seed, rows, heads, width, gaps, magnitude):
    distance = width + gaps[0]
    x = noise(seed, rows, heads, distance + width + gaps[1], magnitude=magnitude)
    cos_sin, expected = noise(seed + 1, rows, 2, width), x.copy()
    (a, b), (cos, sin) = (x[..., at : at + width] for at in (0, distance)), np.moveaxis(cos_sin[:, None], 2, 0)
    expected[..., :width], expected[..., distance : distance + width] = a * cos - b * sin, b * cos + a * sin
    assert np.array_equal(run(rowwise.rotate, x=x, distance=distance, cos_sin=cos_sin, direction=1.0)["x"], expected)


@SEEDED
@given(SEEDS, ROWS, WIDTHS, MAGNITUDES)
def test_softcap(seed, rows, width, magnitude):
    x = noise(seed, rows, width, magnitude=magnitude)
    expected = 30 * np.tanh(x.astype(float) / 30)
    np.testing.assert_allclose(run(rowwise.softcap, x=x, cap=30.0)["x"], expected, rtol=0, atol=1e-5)
