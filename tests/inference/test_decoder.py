"""The decoder against the arithmetic of training, which computes the complete text."""

import pytest
import torch

from dcnr.ids import VNodeId
from dcnr.inference import decoder, kernels
from dcnr.inference.decoder import Decoder
from dcnr.inference.serving_class import Kernels, find_kernels
from dcnr.model.analysis import analyse
from dcnr.model.builder import Graph
from dcnr.model.kv_cache_support import serving_bytes
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.model.templates import gpt, llama, published
from tests.inference.texts import module_of, text_of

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
    "single head": lambda: _single_head(bias=True),
    "single head without rope": lambda: _single_head(position_encoding="none"),
    "other types": _odd,
}


def _model(name):
    definition = MODELS[name]().definition()
    module, text = module_of(definition), text_of(definition, CONTEXT)
    with torch.no_grad():
        expected = module(torch.tensor([text]))[0]
    weights = {key: tensor.detach() for key, tensor in module.state_dict().items()}
    return rewritten(analyse(definition), SERVING), weights, text, expected


def _rows(text, first, count, slot=0):
    return [(slot, position, text[position]) for position in range(first, first + count)]


@pytest.mark.parametrize("name", MODELS)
def test_logits_are_those_of_training(name):
    network, weights, text, expected = _model(name)
    exact = Decoder(network, weights, precision="float32", slots=3)
    found, first = [], 0
    for turn, count in enumerate((7, 1, 1, 60, 1, 70, 10)):
        batch = _rows(text, turn, 1, slot=2) + _rows(text, first, count, slot=1)
        found.append(exact.step(batch)[0][1:])
        first += count
    torch.testing.assert_close(torch.cat(found), expected, rtol=2e-4, atol=2e-4)
    half = Decoder(network, weights, precision="fp16")
    assert half.position_bytes == serving_bytes(network, "fp16")[1]
    (logits,) = half.step(_rows(text, 0, CONTEXT), logits_rows=[CONTEXT - 1, 3])
    torch.testing.assert_close(logits, expected[[-1, 3]], rtol=2e-2, atol=2e-2)


def test_machines_without_fitting_kernels_compute_rows_one_by_one(monkeypatch):
    found = Kernels(precision="float32", alone=True, padded=False, serving_class="")
    monkeypatch.setattr(decoder, "find_kernels", lambda _precision: found)
    network, weights, text, expected = _model("llama")
    slow = Decoder(network, weights, slots=2)
    (whole,) = slow.step(_rows(text, 0, 70) + _rows(text, 0, 3, slot=1))
    torch.testing.assert_close(whole[:70], expected[:70], rtol=2e-4, atol=2e-4)
    slow.free(0)
    assert torch.equal(torch.cat([slow.step(_rows(text, place, 1))[0] for place in range(70)]), whole[:70])


@pytest.mark.filterwarnings("ignore:.*qnnpack")
def test_without_fbgemm_weights_stay_in_the_precision_that_memory_was_planned_for(monkeypatch):
    with monkeypatch.context() as arm:
        arm.setattr(torch.backends.quantized, "engine", "qnnpack")
        found = find_kernels.__wrapped__("fp16")
    assert (found.precision, found.tiled) == ("fp16", True)
    monkeypatch.setattr(decoder, "find_kernels", lambda _precision: found)
    monkeypatch.setattr(kernels, "_TILE", 2048)
    held, tiled = [], kernels._tiled
    monkeypatch.setattr(kernels, "_tiled", lambda *given: held.extend(given[1]) or tiled(*given))
    network, weights, text, expected = _model("gpt")
    model = Decoder(network, weights, slots=2)
    assert {tile.dtype for tile in held} == {torch.float16}
    (whole,) = model.step(_rows(text, 0, 70) + _rows(text, 0, 3, slot=1))
    torch.testing.assert_close(whole[:70], expected[:70], rtol=2e-2, atol=2e-2)
    model.free(0)
    assert torch.equal(torch.cat([model.step(_rows(text, place, 1))[0] for place in range(70)]), whole[:70])


def test_the_serving_class_follows_from_what_kernels_compute():
    half, full = find_kernels("fp16"), find_kernels("float32")
    assert (half.precision, full.precision) == ("fp16", "float32")
    assert half.serving_class != full.serving_class
    assert half == find_kernels.__wrapped__("fp16")


def test_weights_that_fp16_cannot_hold_stay_in_float32():
    network, weights, text, _ = _model("gpt")
    key = next(key for key in weights if key.endswith("weight") and weights[key].shape == (256, 64))
    weights[key] = weights[key] * 1e6
    (exact,) = Decoder(network, weights, precision="float32").step(_rows(text, 0, 9))
    (logits,) = Decoder(network, weights, precision="fp16").step(_rows(text, 0, 9))
    torch.testing.assert_close(logits, exact, rtol=2e-2, atol=2e-2)


def test_a_slot_continues_with_the_beginning_of_another():
    network, weights, text, _ = _model("llama")
    slots = Decoder(network, weights, slots=2)
    (whole,) = slots.step(_rows(text, 0, 140))
    slots.copy(0, 1, 100)
    assert slots.length(1) == 100
    (more,) = slots.step(_rows(text, 100, 40, slot=1))
    assert torch.equal(more, whole[100:])
    # The rest of a slot is forgotten where another text begins.
    other = list(reversed(text))
    slots.step(_rows(other, 100, 10, slot=1))
    assert slots.length(1) == 110
    assert torch.equal(slots.step(_rows(text, 100, 40, slot=1))[0], whole[100:])
    slots.free(1)
    assert slots.length(1) == 0


def test_parts_of_a_model_compute_what_the_whole_does():
    network, weights, text, _ = _model("llama")
    whole = Decoder(network, weights)
    expected = whole.step(_rows(text, 0, 20), logits_rows=[19])[0]
    order = [vnode for vnode in network.order if network.vnodes[vnode].node.type != "cost"]
    cut = order.index(VNodeId("broadcast_2")) if "broadcast_2" in order else len(order) // 2
    first, last = (Decoder(network, weights, vnodes=part) for part in (order[:cut], order[cut:]))
    assert first.leaving == last.entering
    middle = first.step(_rows(text, 0, 20))
    assert torch.equal(last.step(_rows(text, 0, 20), logits_rows=[19], entering=middle)[0], expected)
