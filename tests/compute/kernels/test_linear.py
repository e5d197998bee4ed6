"""Packing, and the kernels of a linear layer, against NumPy in float64."""

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from dcnr.compute.kernels import arithmetic, linear
from dcnr.compute.kernels.binding import kernel
from dcnr.compute.kernels.language import loop
from dcnr.compute.kernels.packing import pack
from dcnr.model.weight_formats import GROUP, WEIGHT_FORMATS, precisions
from tests.compute.kernels.running import NATIVE, RUNNABLE, SEEDED, SEEDS, WIDTHS, noise, poisoned, run

pytestmark = pytest.mark.portable


MAGNITUDES = st.sampled_from([0.0, 1e-9, 1.0, 1.0, 1e9])


def product(x, matrix, precision, bias=0.0, target=NATIVE):
    prepared = poisoned(len(x), matrix.groups, GROUP, dtype=WEIGHT_FORMATS[precision].activation_dtype)
    first = run(linear.quantize, target, x=x, columns=matrix.columns, y=prepared, affine=poisoned(len(x), 2))
    arrays = matrix.arrays | {"bias": np.full((matrix.panels, 32), bias, np.float32)}
    return run(
        matrix.MATMUL, target, x=first["y"], affine=first["affine"], **arrays, y=poisoned(len(x), matrix.outputs)
    )["y"]


@pytest.mark.parametrize(("precision", "error"), [("int8", 0.05), ("fp16", 2.0**-11), ("float32", 0.0)])
@SEEDED
@given(SEEDS, WIDTHS, WIDTHS, MAGNITUDES, st.integers(1, 40))
def test_packed_weights_are_near_the_original(precision, error, seed, outputs, width, magnitude, cut):
    weight = noise(seed, outputs, width, magnitude=magnitude)
    found = pack([weight[:cut], weight[cut:]], precision).rows(np.arange(outputs))
    assert np.linalg.norm(found.astype(float) - weight) <= error * np.linalg.norm(weight.astype(float))


def test_fp16_holds_bfloat16_weights_exactly_also_beyond_its_range():
    for magnitude in (1e-7, 1.0, 1e7):
        weight = (noise(1, 40, 70, magnitude=magnitude).view(np.int32) & -65536).view(np.float32)
        assert np.array_equal(pack([weight], "fp16").rows(np.arange(40)), weight)


def test_a_nearly_constant_column_that_meets_outliers_gets_small_steps():
    """As in the output head of GPT-2."""
    draw = np.random.default_rng(0)
    weight, x = draw.normal(0, 0.13, (500, 128)).astype(np.float32), draw.normal(0, 0.5, (4, 128)).astype(np.float32)
    weight[:, 7], x[:, 7] = draw.normal(-0.2, 0.001, 500), 180.0
    assert np.std(product(x, pack([weight], "int8"), "int8") - x @ weight.T) < 0.02, (
        "with plain group scales it is 0.14"
    )


@pytest.mark.parametrize("precision", precisions())
@SEEDED
@given(SEEDS, st.integers(1, 21), WIDTHS, WIDTHS, MAGNITUDES, MAGNITUDES)
def test_products(precision, seed, rows, outputs, width, size, weight_size):
    x, matrix = (
        noise(seed, rows, width, magnitude=size),
        pack([noise(seed + 1, outputs, width, magnitude=weight_size)], precision),
    )
    weight, bias = matrix.rows(np.arange(outputs)).astype(float), size * weight_size
    found = product(x, matrix, precision, bias)
    bound = 1e-6 * (np.abs(x) @ (np.abs(weight) + np.abs(matrix.columns[1])).T + bias)
    if precision == "int8":  # Half a step of each int16 activation.
        steps = np.abs(x * matrix.columns[0]).max(1, keepdims=True) / arithmetic.INT16_RANGE
        bound += 0.51 * steps * np.abs((weight - matrix.columns[1]) / matrix.columns[0]).sum(1)
    assert (np.abs(found - (x @ weight.T + bias)) <= bound).all()
    assert np.array_equal(product(x[-1:], matrix, precision, bias), found[-1:])


@pytest.mark.parametrize("target", RUNNABLE)
def test_the_largest_integer_sums_do_not_overflow(target):
    signs = np.array([[1.0], [-1.0]], np.float32)
    found = product(signs.repeat(4096, 1), pack([signs.repeat(4096, 1)], "int8"), "int8", target=RUNNABLE[target])
    np.testing.assert_allclose(found, 4096 * signs * signs.T, rtol=1e-5)


@pytest.mark.parametrize("precision", precisions())
@pytest.mark.parametrize("value", [np.nan, np.inf, -np.inf])
def test_an_activation_that_is_not_finite_is_not_quantized_away(precision, value):
    x = noise(1, 2, 70)
    x[0, 69] = value
    assert np.isfinite(product(x, pack([noise(2, 5, 70)], precision), precision)).tolist() == [[False] * 5, [True] * 5]


@kernel(units="rows", cost=lambda sizes: 1, a="f16|f32[rows, 32]", b="f32[rows, 32]", c="out f32[rows, 32]")
def fused(first, end, a, b, c):
    for row in loop(first, end):
        c[row].store(0, arithmetic.fma(arithmetic.widen(a[row].load(0, 32)), b[row].load(0, 32), c[row].load(0, 32)))


@pytest.mark.parametrize("target", RUNNABLE)
def test_fused_multiply_add_rounds_once(target):
    """The exact result is 2**-54 away from the middle of two floats, so a float64 sum would land on the middle."""
    a, b = np.float32(1 + 2.0**-15), np.float32((1 - 2.0**-15) * 2.0**-24)
    odd, signs = np.float32(1 + 2.0**-23), np.resize(np.float32([[1, 1, -1, -1], [1, -1, 1, -1]]).T, (32, 2)).T[:, None]
    found = run(fused, RUNNABLE[target], a=a * signs[0], b=np.full((1, 32), b), c=odd * signs[1])["c"]
    assert np.array_equal(found, odd * signs[1])


@pytest.mark.parametrize("target", RUNNABLE)
def test_every_finite_fp16_is_widened_exactly(target):
    halves = np.arange(65536, dtype=np.uint16).view(np.float16)
    a = halves[np.isfinite(halves)].reshape(-1, 32)
    found = run(fused, RUNNABLE[target], a=a, b=np.ones(a.shape, np.float32), c=np.zeros(a.shape, np.float32))["c"]
    assert np.array_equal(found, a.astype(np.float32))
