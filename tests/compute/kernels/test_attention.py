"""The kernels of paged attention against NumPy in float64."""

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from dcnr.compute.kernels import attention
from dcnr.compute.kernels.attention import PAGE
from tests.compute.kernels.running import NATIVE, RUNNABLE, SEEDED, SEEDS, noise, poisoned, run

pytestmark = pytest.mark.portable


def attended(q, k, v, dtype, scale, window, target=NATIVE):
    """Attention of one sequence, whose pages are in reverse order and full of what is worst to find there."""
    (rows, heads, size), kv_heads = q.shape, k.shape[1]
    pages, padded = -(-rows // PAGE), size + -size % 32
    cache = {
        "locations": np.stack([np.ones(rows, np.int64), np.arange(rows)], 1),
        "tables": np.stack([np.zeros(pages, np.int64), np.arange(pages)[::-1]]),
        "cache": poisoned(pages, kv_heads, 2, padded, PAGE, dtype=dtype),
        "cache_scales": poisoned(pages, kv_heads, 2, PAGE),
        "queries": poisoned(rows, heads, padded, dtype=dtype),
        "query_scales": poisoned(rows, heads),
    }
    written = run(attention.write_cache, target, q=q, k=k, v=v, **cache)
    cache = {name: written[name] for name in cache}
    return run(attention.attend, target, **cache, scale=scale, window=window, y=poisoned(*q.shape))["y"]


def expected(q, k, v, scale, window):
    k, v = (np.repeat(part.astype(float), q.shape[1] // part.shape[1], axis=1) for part in (k, v))
    distance = np.arange(len(q))[:, None] - np.arange(len(q))
    scores = np.where((distance >= 0) & (distance < window), np.einsum("qhd,khd->hqk", q, k) * scale, -np.inf)
    weights = np.exp(scores - scores.max(-1, keepdims=True))
    return np.einsum("hqk,khd->qhd", weights / weights.sum(-1, keepdims=True), v)


@pytest.mark.trial
@pytest.mark.parametrize(("dtype", "error"), [(np.int16, 2e-3), (np.float32, 2e-5)])
@SEEDED
@given(
    SEEDS,
    st.sampled_from([1, 63, 64, 65, 129]) | st.integers(1, 200),
    st.integers(1, 3),
    st.integers(1, 9),
    st.sampled_from([1, 7, 32, 64, 80, 128]),
    st.sampled_from([1, 2, 64, 70, 1000]),
    st.sampled_from([1e-6, 1.0, 1e6]),
    st.sampled_from([0.0, 1e-6, 1.0, 1e12]),
)
def test_attention(dtype, error, seed, rows, kv_heads, group, size, window, key_size, value_size):
    draw = np.random.default_rng(seed)
    q, k = (draw.normal(size=(rows, heads, size)).astype(np.float32) for heads in (kv_heads * group, kv_heads))
    q, k, v = q * 3 / key_size, k * key_size, noise(seed, rows, kv_heads, size, magnitude=value_size)
    found = attended(q, k, v, dtype, size**-0.5, window)
    assert np.abs(found - expected(q, k, v, size**-0.5, window)).max() <= error * np.abs(v).max()
    half = (rows + 1) // 2
    assert np.array_equal(attended(q[:half], k[:half], v[:half], dtype, size**-0.5, window), found[:half])


@pytest.mark.parametrize("window", [1, 3, 70, 1000])
@pytest.mark.parametrize("group", [1, 3])
def test_rows_that_read_pages_together_get_the_bits_of_single_rows(group, window):
    """The rows cross the ends of pages and of windows, change their sequence, and go back."""
    locations = [(0, at) for at in range(61, 71)] + [(1, at) for at in (71, 72, 90, 74, 73, *range(126, 137))]
    rows, draw = len(locations), np.random.default_rng(0)
    shared = {
        "tables": np.arange(6).reshape(2, 3),
        "cache": draw.integers(-5000, 5000, (6, 2, 2, 32, PAGE), np.int16),
        "cache_scales": draw.random((6, 2, 2, PAGE), np.float32),
        "scale": 1e-7,
        "window": window,
    }
    own = {
        "locations": np.array(locations),
        "queries": draw.integers(-5000, 5000, (rows, 2 * group, 32), np.int16),
        "query_scales": draw.random((rows, 2 * group), np.float32),
        "y": poisoned(rows, 2 * group, 32),
    }
    for row, together in enumerate(run(attention.attend, **shared, **own)["y"]):
        alone = run(attention.attend, **shared, **{name: array[row : row + 1] for name, array in own.items()})
        assert np.array_equal(together, alone["y"][0])


@pytest.mark.trial
@pytest.mark.parametrize("target", RUNNABLE)
def test_the_largest_integer_sums_do_not_overflow(target):
    """All keys are parallel or opposite to the queries, and all values are equal."""
    q = np.ones((130, 1, 256), np.float32)
    k = q * np.where(np.arange(130) % 3, 1, -1).astype(np.float32)[:, None, None]
    np.testing.assert_allclose(
        attended(q, k, k, np.int16, 1.0, 1000, RUNNABLE[target]), expected(q, k, k, 1.0, 1000), rtol=2e-3
    )


@pytest.mark.parametrize("dtype", [np.int16, np.float32])
@pytest.mark.parametrize("part", range(3))
def test_nan_reaches_the_output(dtype, part):
    qkv = noise(1, 3, 5, 1, 8)
    qkv[part, 2, 0, 3] = np.nan
    found = np.isnan(attended(*qkv, dtype, 1.0, 1000)).any(axis=(1, 2))
    assert found[:3].tolist() == [False, False, True]
