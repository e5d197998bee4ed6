"""The training kernels against float64: NumPy for products, and torch's autograd for derivatives."""

import numpy as np
import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st
from torch.nn import functional

from dcnr.compute.kernels import adapters, arithmetic, flash_attention, linear_backward, rowwise_backward
from dcnr.compute.kernels.binding import blocks, kernel
from dcnr.compute.kernels.cross_entropy import cross_entropy
from dcnr.compute.kernels.language import loop
from dcnr.compute.kernels.linear_backward import SPAN
from dcnr.compute.kernels.packing import pack
from tests.compute.kernels.running import NATIVE, RUNNABLE, SEEDED, SEEDS, WIDTHS, noise, poisoned, run

ROWS = st.integers(1, 5)
TOKENS = st.sampled_from([1, 31, 32, 33, 257]) | st.integers(1, 300)
MAGNITUDES = st.sampled_from([0.0, 1e-9, 1.0, 1.0, 1e9])


def differentiated(function, dy, *inputs):
    """Returns the function's value in float64, and its gradients for the output gradient ``dy``."""
    leaves = [torch.tensor(x, dtype=torch.float64, requires_grad=True) for x in inputs]
    y = function(*leaves)
    return y.detach().numpy(), *(each.numpy() for each in torch.autograd.grad(y, leaves, torch.tensor(dy).double()))


def near(found, expected, error, floor=0.0):
    return np.linalg.norm(found - expected) <= error * np.linalg.norm(expected) + floor


# --- matrix multiplications --------------------------------------------------------------------------------


def input_gradient(dy, matrix, target=NATIVE, threads=2):
    shape = blocks(len(dy), 32), blocks(matrix.outputs, SPAN)
    buffers = {"quantized": poisoned(*shape, SPAN * 32, dtype=np.int16), "affine": poisoned(*shape, 2, 32)}
    prepared = run(linear_backward.quantize, target, threads, dy=dy, **buffers)
    arrays = {name: prepared[name] for name in buffers} | matrix.arrays | {"columns": matrix.columns}
    return run(matrix.MATMUL_BACKWARD, target, threads, **arrays, dx=poisoned(len(dy), matrix.width))["dx"]


@pytest.mark.trial
@SEEDED
@given(SEEDS, TOKENS, WIDTHS | st.integers(250, 600), WIDTHS, MAGNITUDES, st.sampled_from([1e-6, 1.0, 1e6]))
def test_the_input_gradient_of_a_linear_layer(seed, rows, outputs, width, size, weight_size):
    dy, matrix = (
        noise(seed, rows, outputs, magnitude=size),
        pack([noise(seed + 1, outputs, width, magnitude=weight_size)], "int8"),
    )
    weight, found = matrix.rows(np.arange(outputs)).astype(float), input_gradient(dy, matrix)
    bound = 1e-3 * np.linalg.norm(dy.astype(float), axis=1, keepdims=True) * np.linalg.norm(weight, axis=0).max()
    assert (np.abs(found - dy @ weight) <= bound).all()
    assert np.array_equal(input_gradient(dy[-1:], matrix), found[-1:])
    assert np.array_equal(input_gradient(dy, matrix, threads=16), found)


@pytest.mark.parametrize("target", RUNNABLE)
def test_the_largest_integer_sums_do_not_overflow(target):
    signs = np.resize(np.float32([1, -1]), (2 * SPAN, 1))
    found = input_gradient(np.stack([signs[:, 0], -signs[:, 0]]), pack([signs.repeat(64, 1)], "int8"), RUNNABLE[target])
    np.testing.assert_allclose(found, np.float32([[1], [-1]]).repeat(64, 1) * 2 * SPAN, rtol=1e-3)


@pytest.mark.parametrize("value", [np.nan, np.inf, 1e30])
def test_a_gradient_that_is_not_finite_or_overflows_is_not_quantized_away(value):
    dy = noise(1, 2, 300)
    dy[0, 299] = value
    assert np.isfinite(input_gradient(dy, pack([noise(2, 300, 5)], "int8"))).tolist() == [[False] * 5, [True] * 5]


@SEEDED
@given(SEEDS, TOKENS, WIDTHS, st.sampled_from([8, 16, 40]))
def test_the_products_of_adapters(seed, rows, width, ranks):
    x, low, matrix = noise(seed, rows, width), noise(seed + 1, rows, ranks), noise(seed + 2, ranks, width)
    exact = low.astype(float)
    shrunk = run(adapters.shrink, x=x, matrix=matrix.T, low=poisoned(rows, ranks))["low"]
    assert near(shrunk, x.astype(float) @ matrix.T, 1e-5)
    assert near(run(adapters.expand, low=low, matrix=matrix, y=x)["y"], x + exact @ matrix, 1e-5)
    summed = run(adapters.accumulate, low=low, x=x, strips=blocks(width, adapters.STRIP), gradient=matrix)["gradient"]
    assert near(summed, matrix + exact.T @ x, 1e-5)


# --- attention ---------------------------------------------------------------------------------------------


def attended(q, k, v, dy, locations, window, target=NATIVE):
    """Returns the output, and the gradients of the queries, keys and values."""
    given = {"q": q, "k": k, "v": v, "locations": locations, "scale": q.shape[2] ** -0.5, "window": window}
    done = run(flash_attention.forward, target, **given, y=poisoned(*q.shape), log_sums=poisoned(*q.shape[:2]))
    given |= {"log_sums": done["log_sums"], "dy": dy}
    first = run(
        flash_attention.backward_queries,
        target,
        **given,
        y=done["y"],
        means=poisoned(*q.shape[:2]),
        dq=poisoned(*q.shape),
    )
    second = run(
        flash_attention.backward_keys,
        target,
        **given,
        means=first["means"],
        dk=poisoned(*k.shape),
        dv=poisoned(*k.shape),
    )
    return done["y"], first["dq"], second["dk"], second["dv"]


def attention_inputs(seed, lengths, group, kv_heads, size):
    draw = np.random.default_rng(seed)
    q, dy = draw.normal(size=(2, sum(lengths), group * kv_heads, size)).astype(np.float32)
    k, v = draw.normal(size=(2, sum(lengths), kv_heads, size)).astype(np.float32)
    return 3 * q, k, v, dy, np.array([(length, position) for length in lengths for position in range(length)])


@pytest.mark.trial
@SEEDED
@given(
    SEEDS,
    st.lists(TOKENS, min_size=1, max_size=2),
    st.integers(1, 3),
    st.integers(1, 2),
    WIDTHS,
    st.sampled_from([1, 2, 33, 100, 9999]),
)
def test_attention(seed, lengths, group, kv_heads, size, window):
    q, k, v, dy, locations = attention_inputs(seed, lengths, group, kv_heads, size)
    distance = np.arange(len(q))[:, None] - np.arange(len(q))
    mask = torch.tensor((distance >= 0) & (distance < window) & (distance <= locations[:, 1:]))

    def attention(*inputs):
        by_head = (each.transpose(0, 1)[None] for each in inputs)
        return functional.scaled_dot_product_attention(*by_head, mask, enable_gqa=True)[0].transpose(0, 1)

    found = attended(q, k, v, dy, locations, window)
    for ours, theirs in zip(found, differentiated(attention, dy, q, k, v), strict=True):
        assert near(ours, theirs, 1e-4, floor=1e-5 * np.linalg.norm(dy))
    last = slice(-lengths[-1], None)
    alone = attended(q[last], k[last], v[last], dy[last], locations[last], window)
    assert all(np.array_equal(whole[last], part) for whole, part in zip(found, alone, strict=True))


@SEEDED
@given(SEEDS, st.sampled_from([3, 100, 2**62]))
def test_attention_stays_within_its_arrays_whatever_the_locations(seed, most):
    *arrays, locations = attention_inputs(seed, [70], 2, 1, 33)
    wrong = np.random.default_rng(seed).integers(-most, most, locations.shape)
    wrong[0] = 1, 0
    assert np.array_equal(attended(*arrays, wrong, 50)[0][0, 0], arrays[2][0, 0])


# --- row by row --------------------------------------------------------------------------------------------

UNARY = {
    "relu": torch.relu,
    "sigmoid": torch.sigmoid,
    "silu": functional.silu,
    "tanh": torch.tanh,
    "gelu": functional.gelu,
    "gelu_tanh": lambda x: functional.gelu(x, approximate="tanh"),
}


@pytest.mark.parametrize("name", rowwise_backward.UNARY)
@SEEDED
@given(SEEDS, ROWS, WIDTHS, MAGNITUDES)
def test_activations(name, seed, rows, width, magnitude):
    x, dy = noise(seed, rows, width, magnitude=magnitude), noise(seed + 1, rows, width)
    found = run(rowwise_backward.UNARY[name], x=x, dy=dy, dx=poisoned(rows, width))["dx"]
    assert (np.abs(found - differentiated(UNARY[name], dy, x)[1]) <= 4e-6 * np.abs(dy)).all()


@SEEDED
@given(SEEDS, ROWS, WIDTHS, MAGNITUDES)
def test_swiglu(seed, rows, width, magnitude):
    x, dy = noise(seed, rows, 2, width, magnitude=magnitude), noise(seed + 1, rows, width)
    expected = differentiated(lambda x: x[:, 0] * functional.silu(x[:, 1]), dy, x)[1]
    assert near(run(rowwise_backward.swiglu, x=x, dy=dy, dx=poisoned(*x.shape))["dx"], expected, 1e-5, floor=1e-12)


@SEEDED
@given(SEEDS, ROWS, WIDTHS)
def test_softmax(seed, rows, width):
    dy = noise(seed + 1, rows, width)
    y, expected = differentiated(lambda x: x.softmax(-1), dy, noise(seed, rows, width))
    found = run(rowwise_backward.softmax, y=y.astype(np.float32), dy=dy, dx=poisoned(rows, width))["dx"]
    assert near(found, expected, 1e-5, floor=1e-6 * np.abs(dy).max())


@SEEDED
@given(SEEDS, ROWS, st.integers(1, 3), WIDTHS, MAGNITUDES, st.booleans())
def test_norm(seed, rows, heads, width, magnitude, centered):
    x, dy = noise(seed, rows, heads, width, magnitude=magnitude), noise(seed + 1, rows, heads, width)
    gain, norm = noise(seed + 2, heads, width), functional.layer_norm if centered else functional.rms_norm
    expected = differentiated(lambda x: norm(x, (width,), eps=1e-5) * torch.tensor(gain), dy, x)[1]
    found = run(rowwise_backward.norm, x=x, gain=gain, eps=1e-5, centered=centered, dy=dy, dx=poisoned(*x.shape))["dx"]
    spread = np.sqrt(np.square(x - centered * x.mean(-1, keepdims=True, dtype=float)).mean(-1, keepdims=True) + 1e-5)
    assert (np.abs(found - expected) <= 1e-4 * np.abs(dy * gain).max(-1, keepdims=True) / spread).all()


@SEEDED
@given(
    SEEDS, ROWS, WIDTHS, st.sampled_from([0.0, 1.0, 30.0]), st.sampled_from([0.0, 0.1]), st.sampled_from([0.0, 1e-3])
)
def test_cross_entropy(seed, rows, width, magnitude, smoothing, z):
    x, targets = noise(seed, rows, width, magnitude=magnitude), np.random.default_rng(seed).integers(0, width, rows)

    def losses(x):
        plain = functional.cross_entropy(x, torch.tensor(targets), reduction="none", label_smoothing=smoothing)
        return plain + z * x.logsumexp(-1) ** 2

    expected, gradient = differentiated(losses, np.full(rows, 0.25), x)
    found = run(
        cross_entropy,
        x=x,
        targets=targets,
        smoothing=smoothing,
        z=z,
        cap=np.inf,
        factor=np.float32([0.25]),
        losses=poisoned(rows),
    )
    np.testing.assert_allclose(found["losses"], expected, rtol=1e-5, atol=1e-6 * max(np.abs(x).max(), 1))
    np.testing.assert_allclose(found["x"], gradient, rtol=1e-5, atol=1e-6)


@SEEDED
@given(SEEDS, ROWS, WIDTHS, st.sampled_from([1.0, 30.0]), st.sampled_from([0.0, 0.1]))
def test_capped_cross_entropy(seed, rows, width, magnitude, smoothing):
    x, targets = noise(seed, rows, width, magnitude=magnitude), np.random.default_rng(seed).integers(0, width, rows)

    def losses(x):
        logits = 5 * torch.tanh(x / 5)
        return functional.cross_entropy(logits, torch.tensor(targets), reduction="none", label_smoothing=smoothing)

    expected, gradient = differentiated(losses, np.full(rows, 0.25), x)
    given = {"targets": targets, "smoothing": smoothing, "z": 0.0, "factor": np.float32([0.25]), "cap": 5.0}
    found = run(cross_entropy, x=5 * np.tanh(x / 5), **given, losses=poisoned(rows))
    np.testing.assert_allclose(found["losses"], expected, rtol=1e-5, atol=5e-6)
    np.testing.assert_allclose(found["x"], gradient, rtol=1e-5, atol=1e-6)


@kernel(units="rows", cost=lambda sizes: 1, x="out f32[rows, 32]")
def logarithm(first, end, x):
    for row in loop(first, end):
        x[row].store(0, arithmetic.log(x[row].load(0, 32)))


def test_the_logarithm():
    x = (
        np.concatenate([np.geomspace(1e-37, 1e38, 3200), np.linspace(0.5, 2, 3199), [np.nan]])
        .astype(np.float32)
        .reshape(-1, 32)
    )
    np.testing.assert_allclose(run(logarithm, x=x)["x"], np.log(x.astype(float)), rtol=5e-7)
