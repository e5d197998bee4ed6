"""The largest models that the kernels accept need little stack, and large frames are probed where the system demands it."""

import threading
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest

from dcnr.compute.kernels import flash_attention, target
from dcnr.compute.kernels.binding import kernel
from dcnr.compute.kernels.language import F32, loop, scratch
from dcnr.model.builder import Graph
from dcnr.model.int8_base import LARGEST_HEAD, why_no_int8_base
from tests.compute.kernels.running import noise, poisoned, run
from tests.compute.qlora.microbatches import Pipeline, examples, model_of, random_weights

pytestmark = pytest.mark.portable


def on_half_of_windows_stack(function):
    before = threading.stack_size(1 << 20)
    try:
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(function).result()
    finally:
        threading.stack_size(before)


def test_attention_with_the_largest_head():
    q, k, v, dy = (noise(seed, 40, 1, LARGEST_HEAD) / 8 for seed in range(4))
    locations = np.array([(40, position) for position in range(40)])
    given = {"q": q, "k": k, "v": v, "locations": locations, "scale": 1 / 64, "window": 40, "threads": 1}

    def passes():
        done = run(flash_attention.forward, **given, y=poisoned(*q.shape), log_sums=poisoned(40, 1))
        gradients = {"means": np.zeros((40, 1), np.float32), "dk": poisoned(*k.shape), "dv": poisoned(*v.shape)}
        back = run(flash_attention.backward_keys, **given, log_sums=done["log_sums"], dy=dy, **gradients)
        return done["y"][:, 0], back["dv"][:, 0]

    y, dv = on_half_of_windows_stack(passes)
    weights = np.tril(np.exp(q[:, 0].astype(float) @ k[:, 0].T / 64))
    weights /= weights.sum(axis=1, keepdims=True)
    np.testing.assert_allclose(y, weights @ v[:, 0], atol=1e-4)
    np.testing.assert_allclose(dv, weights.T @ dy[:, 0], atol=1e-4)


@pytest.mark.trial
@pytest.mark.parametrize(("dim", "hidden"), [(32, 8192), (8192, 32)])
def test_gradients_of_the_widest_experts(dim, hidden):
    graph = Graph("mixture")
    x = graph.linear(graph.embedder(graph.input("tokens", [9], "int64"), vocab_size=20, dim=32), out_dim=dim)
    x = graph.experts(x, graph.linear(x, out_dim=2), top_k=1, hidden_dim=hidden)
    graph.cost("ce_logits", graph.linear(x, out_dim=20), target="targets")
    network, batch = model_of(graph), examples([9], 9, 20)
    assert not why_no_int8_base(network)
    weights = random_weights(network)
    (_, alone), (_, together) = (
        on_half_of_windows_stack(lambda threads=threads: Pipeline(network, weights, threads=threads).run(*batch))
        for threads in (1, 3)
    )
    assert any(gradient.any() for gradient in alone.values())
    assert all(np.array_equal(gradient, together[key]) for key, gradient in alone.items())


@pytest.mark.windows(reason="only Windows' stacks grow one guard page at a time")
def test_a_frame_of_many_pages_is_probed(monkeypatch, tmp_path):
    """Wine commits a stack at once, so only the machine code shows a missing probe."""

    @kernel(units="rows", cost=lambda sizes: 1, x="out f32[rows, 16384]")
    def reverse(first, end, x):
        copy = scratch(F32, 16384)
        for index in loop(0, 16384):
            copy.store(index, x.load(index))
        for index in loop(0, 16384):
            x.store(index, copy.load(16383 - index))

    monkeypatch.setattr(target, "_cache_folder", tmp_path)
    x = noise(0, 1, 16384)
    assert np.array_equal(run(reverse, x=x)["x"], x[:, ::-1])
    assert any(b"__chkstk" in file.read_bytes() for file in tmp_path.iterdir())
