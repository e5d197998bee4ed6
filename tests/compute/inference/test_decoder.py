"""The decoder against the arithmetic of training, which computes the complete text."""

import functools
from dataclasses import replace

import numpy as np
import pytest
import torch

from dcnr.base.limits import LIMITS
from dcnr.compute.inference import layers
from dcnr.compute.inference.compiler import Backend
from dcnr.compute.inference.decoder import Decoder, served_vnodes
from dcnr.compute.inference.layers import runs_in_torch
from dcnr.compute.kernels.packing import CacheFile
from dcnr.compute.kernels.program import Program
from dcnr.compute.kernels.target import find_target
from dcnr.errors import ComputeError
from dcnr.model.analysis import analyse
from dcnr.model.builder import Graph
from dcnr.model.kv_cache_support import serving_bytes
from dcnr.model.node_type import TensorSpec
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.model.templates import gpt, llama, published
from dcnr.model.types import BUILT_IN, CATALOGUE, normalise_config
from dcnr.model.weight_formats import WEIGHT_FORMATS
from tests.compute.inference.texts import module_of, text_of, weights_of

CONTEXT = 150
"""More than two blocks of the cache."""
SIZES = {"layers": 2, "dim": 64, "heads": 4, "vocab": 90, "context": CONTEXT}


def _attention(**settings):
    """A model with one layer and these settings of its attention."""
    graph = Graph("test", "float32", "")
    x = graph.embedder(graph.input("tokens", [CONTEXT], "int64", column="tokens"), vocab_size=70, dim=32)
    x = x + graph.attention(graph.rmsnorm(x), **{"num_heads": 4, "dim": 32, **settings})
    graph.output("logits", graph.linear(x, out_dim=70))
    return graph


def _single_head(**settings):
    graph = Graph("test", "float32", "")
    x = graph.embedder(graph.input("tokens", [CONTEXT], "int64", column="tokens"), vocab_size=70, dim=32)
    graph.output("logits", graph.linear(graph.attention_head(x, head_dim=16, **settings), out_dim=70))
    return graph


def _without_attention():
    graph = Graph("plain")
    hidden = graph.embedder(graph.input("tokens", [CONTEXT], "int64"), vocab_size=90, dim=16, position_encoding="none")
    graph.output("logits", graph.linear(hidden, out_dim=90))
    return graph


def _odd():
    """Types that decoders rarely have."""
    graph = Graph("test", "float32", "")
    tokens = graph.input("tokens", [CONTEXT], "int64", column="tokens")
    x = graph.embedder(tokens, vocab_size=70, dim=24, position_encoding="none")
    x = graph.attention(graph.scale(x, factor=3.0), num_heads=2, position_encoding="none")
    first, second = graph.slice(x, stop=12), graph.slice(x, start=12)
    gated = graph.multiply(graph.sigmoid(first), graph.tanh(second), graph.silu(first))
    joined = graph.stack(gated, graph.relu(second), graph.softmax(first))
    split = graph.transpose(graph.reshape(joined, target_shape=(CONTEXT, 6, 6)), axes=(0, 2, 1))
    wide = graph.reshape(graph.linear(split, out_dim=5), target_shape=(CONTEXT, 30))
    graph.output("logits", graph.linear(wide, out_dim=70))
    return graph


def _shared():
    """The layers of Gemma 4. The last two attend to the cache of the first, and the second of them takes it from a broadcast."""
    graph = Graph("test", "float32", "")
    x = graph.embedder(graph.input("tokens", [CONTEXT], "int64", column="tokens"), vocab_size=70, dim=32)
    options = {"num_heads": 4, "qk_norm": "rms", "rope_frequencies": 3}
    y, kv = graph.attention_with_kv(x, num_kv_heads=2, head_dim=16, value_norm=True, values_from_keys=True, **options)
    x = graph.scale(x + y, learned=True)
    x += graph.shared_attention(x, kv, window=70, **options)
    x += graph.shared_attention(x, graph.broadcast(kv)[1], output_gate=True, **options)
    graph.output("logits", graph.linear(x, out_dim=70, softcap=2.0))
    return graph


MODELS = {
    "no attention": _without_attention,
    "gpt": lambda: gpt(**SIZES),
    "llama": lambda: llama(**SIZES),
    "llama with a tied head": lambda: llama(**SIZES, tied=True),
    "published": lambda: published(**SIZES),
    "bf16": lambda: gpt(**SIZES, param_precision="bf16"),
    "learned positions": lambda: _attention(position_encoding="none", qkv_bias=True),
    "grouped heads": lambda: _attention(num_kv_heads=1, head_dim=6, scale=0.2),
    "normalised heads": lambda: _attention(qk_norm="rms", num_kv_heads=2),
    "window": lambda: _attention(window=5),
    "window over blocks": lambda: _attention(window=70, num_kv_heads=2),
    "linear rope": lambda: _attention(rope_scaling=4.0, rope_theta=100.0),
    "llama3 rope": lambda: _attention(rope_scaling=8.0, rope_type="llama3", rope_original_len=64),
    "yarn rope": lambda: _attention(rope_scaling=4.0, rope_type="yarn", rope_original_len=64),
    "without projection": lambda: _attention(output_projection=False),
    "gated, with partial rope": lambda: _attention(output_gate=True, rope_dim=6, head_dim=15, qkv_bias=True),
    "values from keys": lambda: _attention(values_from_keys=True, num_kv_heads=2),
    "shared keys and values": _shared,
    "single head": lambda: _single_head(bias=True),
    "single head without rope": lambda: _single_head(position_encoding="none"),
    "other types": _odd,
}


@functools.cache
def _model(name):
    definition = MODELS[name]().definition()
    text = text_of(definition, CONTEXT)
    with torch.no_grad():
        expected = module_of(definition)(torch.tensor([text]))[0].float().numpy()
    return rewritten(analyse(definition), SERVING), weights_of(definition), text, expected


def _rows(text, first, count, slot=0):
    return [(slot, position, text[position]) for position in range(first, first + count)]


def _in_busy_batches(model, text):
    found, first = [], 0
    for turn, count in enumerate((7, 1, 1, 60, 1, 70, 10)):
        batch = _rows(text, turn, 1, slot=2) + _rows(text, first, count, slot=1)
        found.append(model.step(batch)[0][1:])
        first += count
    return np.concatenate(found)


@pytest.mark.trial
@pytest.mark.parametrize("name", MODELS)
def test_logits_are_those_of_training(name):
    network, weights, text, expected = _model(name)
    assert not any(runs_in_torch(info, Backend(target=find_target())) for info in served_vnodes(network, None))
    exact = Decoder(network, weights, precision="float32", slots=3)
    np.testing.assert_allclose(_in_busy_batches(exact, text), expected, rtol=2e-4, atol=2e-4)
    (logits,) = Decoder(network, weights, precision="fp16").step(_rows(text, 0, CONTEXT), logits_rows=[3, CONTEXT - 1])
    np.testing.assert_allclose(logits, expected[[3, -1]], rtol=2e-2, atol=2e-2)
    small = Decoder(network, weights)
    (logits,) = small.step(_rows(text, 0, CONTEXT))
    assert np.linalg.norm(logits - expected) < 0.03 * np.linalg.norm(expected)
    assert np.array_equal(_in_busy_batches(small, text), logits)


@pytest.mark.trial
@pytest.mark.parametrize(
    ("name", "precision"),
    [
        ("gpt", "int8"),
        ("llama", "fp16"),
        ("normalised heads", "float32"),
        ("window over blocks", "int8"),
        ("other types", "int8"),
        ("gated, with partial rope", "float32"),
        ("shared keys and values", "float32"),
    ],
)
def test_the_fallback_computes_the_same_model_and_is_batch_invariant(name, precision):
    network, weights, text, _ = _model(name)
    (expected,) = Decoder(network, weights, precision=precision).step(_rows(text, 0, CONTEXT))
    fallback = Decoder(network, weights, precision=precision, backend=Backend(target=None))
    (whole,) = fallback.step(_rows(text, 0, CONTEXT))
    assert np.linalg.norm(whole - expected) < (2e-3 if precision == "int8" else 1e-5) * np.linalg.norm(expected)
    assert np.array_equal(_in_busy_batches(fallback, text), whole)


def test_a_node_type_without_a_kernel_runs_in_torch_between_the_kernels(monkeypatch):
    for name in ("swiglu", "broadcast", "linear"):
        monkeypatch.setitem(CATALOGUE, name, replace(CATALOGUE[name], kernel_families=lambda *_: ()))
    network, weights, text, expected = _model("llama with a tied head")
    mixed = Decoder(network, weights, precision="float32")
    assert {isinstance(program, Program) for program in mixed._programs_with(()).whole[1:]} == {True, False}
    (whole,) = mixed.step(_rows(text, 0, CONTEXT))
    np.testing.assert_allclose(whole, expected, rtol=2e-4, atol=2e-4)
    assert np.array_equal(_in_busy_batches(mixed, text), whole)


def test_the_table_of_types_with_a_kernel_is_complete():
    floats = (TensorSpec(shape=(3, 4), dtype="float32"),)
    assert {*layers.kernel_family("base").layers, *layers.VIEWS} == {
        kind.name
        for kind in BUILT_IN
        if kind.kernel_families(normalise_config(kind, kind.examples[0].config, "float32").settings, floats)[:1]
        == ("base",)
    }


@pytest.mark.parametrize("precision", WEIGHT_FORMATS)
@pytest.mark.parametrize(
    "name", ["llama with a tied head", "gpt", "published", "grouped heads", "shared keys and values"]
)
def test_admission_counts_the_bytes_that_the_decoder_has(name, precision, tmp_path):
    network, weights, _, _ = _model(name)
    model = Decoder(network, weights, precision=precision, packed=CacheFile(tmp_path / "packed"))
    others = sum(4 * array.size for key, array in weights.items() if array.ndim == 1 or key.endswith("position.weight"))
    weight_bytes, position_bytes = serving_bytes(network, precision)
    assert (tmp_path / "packed").stat().st_size - 64 - 4 + others == weight_bytes
    assert model.kv_cache._claimed_bytes == 64 * position_bytes


def test_processes_that_pack_at_the_same_time_map_one_file(tmp_path):
    network, weights, _, _ = _model("llama")
    cache, inodes = CacheFile(tmp_path / "packed"), []

    def overtake(share):
        if not inodes:
            Decoder(network, weights, packed=cache)
            inodes.append(cache.path.stat().st_ino)

    Decoder(network, weights, packed=cache, on_progress=overtake)
    assert [file.stat().st_ino for file in tmp_path.iterdir()] == inodes


def test_packed_weights_are_read_from_their_file_unless_it_is_damaged(tmp_path, caplog, monkeypatch):
    network, weights, text, _ = _model("llama")
    path, rows, packs = tmp_path / "packed", _rows(text, 0, 9), []
    (expected,) = Decoder(network, weights).step(rows)

    def packs_again(path=path):
        packs.clear()
        assert np.array_equal(
            Decoder(network, weights, packed=CacheFile(path, ["a", "b"]), on_progress=packs.append).step(rows)[0],
            expected,
        )
        return bool(packs)

    assert [packs_again(), packs_again()] == [True, False]
    whole = path.read_bytes()
    for damaged in (b"", whole[:-100], whole + bytes(64), whole[:999] + bytes([whole[999] ^ 1]) + whole[1000:]):
        path.unlink()
        path.write_bytes(damaged)
        assert (packs_again(), path.read_bytes()) == (True, whole)
    assert packs_again(tmp_path / "no such folder" / "packed")
    assert "stay in memory" in caplog.text
    Decoder(network, weights, packed=CacheFile(tmp_path / "limited", most_bytes=len(whole) // 2))
    assert "the disk limit has no room" in caplog.text
    monkeypatch.setattr("dcnr.compute.kernels.packing.LIMITS", replace(LIMITS, cache_spare_bytes=1 << 60))
    assert packs_again(tmp_path / "other")
    assert "the disk is too full" in caplog.text
    assert list(tmp_path.iterdir()) == [path]


@pytest.mark.trial
@pytest.mark.parametrize("value", [np.nan, np.inf])
def test_every_weight_that_is_not_finite_is_an_error(value):
    network, weights, _, _ = _model("gpt")
    for key, array in weights.items():
        broken = array.copy()
        broken.flat[-1] = value
        with pytest.raises(ComputeError, match=f"weights of .*{key}.* are not finite"):
            Decoder(network, weights | {key: broken})


def test_weights_beyond_the_range_of_fp16_are_served_in_it():
    network, weights, text, _ = _model("gpt")
    key = next(key for key in weights if key.endswith("weight") and weights[key].shape == (256, 64))
    weights = weights | {key: weights[key] * 1e6}
    (exact,) = Decoder(network, weights, precision="float32").step(_rows(text, 0, 9))
    (logits,) = Decoder(network, weights, precision="fp16").step(_rows(text, 0, 9))
    np.testing.assert_allclose(logits, exact, rtol=2e-2, atol=2e-2)


@pytest.mark.parametrize(
    "step",
    [
        lambda model: model.step([(2, 0, 1)]),
        lambda model: model.step([(-1, 0, 1)]),
        lambda model: model.step([(0, -1, 1)]),
        lambda model: model.step([(0, 11, 1)]),
        lambda model: model.step([(0, 10, 1), (0, 12, 1)]),
        lambda model: model.step([(0, 10, 1), (0, 10, 1)]),
        lambda model: model.step([(0, 10, 90)]),
        lambda model: model.step([(0, 10, -1)]),
        lambda model: model.step([(0, position, 1) for position in range(CONTEXT + 1)]),
        lambda model: model.step([(1, position, 1) for position in range(CONTEXT)]),
        lambda model: model.step([(0, 10, 1)], logits_rows=[1]),
        lambda model: model.step([(0, 10, 1)], logits_rows=[-1]),
        lambda model: model.step([(0, 10, 1)], entering=[np.zeros((1, 64), np.float32)]),
        lambda model: model.kv_cache.copy(0, 1, 11),
        lambda model: model.kv_cache.copy(0, 0, 5),
        lambda model: model.kv_cache.copy(0, -1, 5),
        lambda model: model.kv_cache.free(2),
    ],
)
def test_indexes_that_are_out_of_range_are_refused(step):
    network, weights, text, _ = _model("gpt")
    model = Decoder(network, weights, slots=2, kv_tokens=3 * 64)
    model.step(_rows(text, 0, 10))
    with pytest.raises(ComputeError):
        step(model)


def used_pages(cache):
    return len(cache._pool) - len(cache._free)


def test_a_slot_continues_with_the_beginning_of_another_and_pages_follow_its_length():
    network, weights, text, _ = _model("llama")
    slots = Decoder(network, weights, slots=2)
    cache = slots.kv_cache
    (whole,) = slots.step(_rows(text, 0, 140))
    cache.copy(0, 1, 100)
    assert (cache.lengths[1], used_pages(cache)) == (100, 5)
    assert np.array_equal(slots.step(_rows(text, 100, 40, slot=1))[0], whole[100:])
    assert used_pages(cache) == 6
    # The rest of a slot is forgotten where another text begins.
    slots.step(_rows(list(reversed(text)), 100, 10, slot=1))
    assert (cache.lengths[1], used_pages(cache)) == (110, 5)
    assert np.array_equal(slots.step(_rows(text, 100, 40, slot=1))[0], whole[100:])
    cache.free(1)
    assert (cache.lengths[1], used_pages(cache)) == (0, 3)


@pytest.mark.parametrize("name", ["llama with a tied head", "other types", "shared keys and values"])
def test_parts_of_a_model_compute_what_the_whole_does(name):
    network, weights, text, _ = _model(name)
    (expected,) = Decoder(network, weights).step(_rows(text, 0, 20), logits_rows=[19])
    order = [info.node.id for info in served_vnodes(network, None)]
    for cut in range(1, len(order)):
        first, last = (Decoder(network, weights, vnodes=part) for part in (order[:cut], order[cut:]))
        middle = dict(zip(first.leaving, first.step(_rows(text, 0, 20)), strict=True))
        assert middle.keys() == set(last.entering)
        (found,) = last.step(_rows(text, 0, 20), logits_rows=[19], entering=[middle[value] for value in last.entering])
        assert np.array_equal(found, expected)
