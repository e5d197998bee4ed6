"""Which models generate with cached keys and values."""

import pytest

from dcnr.model.analysis import analyse
from dcnr.model.builder import Graph
from dcnr.model.kv_cache_support import serving_bytes, why_no_kv_cache
from dcnr.model.templates import gpt, llama, mlp, published


@pytest.mark.parametrize("template", [gpt, llama, published])
def test_templates_are_computed_by_position(template):
    assert why_no_kv_cache(analyse(template(layers=1, dim=8, heads=2, vocab=9, context=4).definition())) == ""


def _model(mix):
    graph = Graph("test", "float32", "")
    x = graph.embedder(graph.input("tokens", [6], "int64", column="tokens"), vocab_size=9, dim=6)
    graph.output("logits", graph.linear(mix(graph, x), out_dim=9))
    return analyse(graph.definition())


@pytest.mark.parametrize(
    ("mix", "reason"),
    [
        (lambda g, x: g.transpose(x, axes=(1, 0), id="it"), "VNode 'it' of type 'transpose' mixes positions"),
        (lambda g, x: g.matmul(x, x, id="it"), "VNode 'it' of type 'matmul' mixes positions"),
        (lambda g, x: g.mask(x, id="it"), "VNode 'it' of type 'mask' mixes positions"),
        (lambda g, x: g.stack(x, x, axis=0, id="it"), "VNode 'it' of type 'stack' mixes positions"),
        (lambda g, x: g.slice(x, axis=0, start=1, id="it"), "VNode 'it' of type 'slice' mixes positions"),
        (lambda g, x: g.reshape(x, target_shape=(3, 12), id="it"), "VNode 'it' of type 'reshape' mixes positions"),
        (lambda g, x: g.attention(x, num_heads=1, causal=False, id="it"), "VNode 'it' attends to later positions"),
    ],
)
def test_the_reason_names_the_node(mix, reason):
    assert why_no_kv_cache(_model(mix)) == reason


def test_models_without_tokens_are_refused():
    assert why_no_kv_cache(analyse(mlp(4, [8], 2).definition())) == (
        "the model does not have exactly one input, a sequence of tokens"
    )


def test_memory_follows_from_precision_and_heads():
    network = analyse(llama(layers=2, dim=768, heads=12, kv_heads=4, vocab=9000, context=4, tied=True).definition())
    for precision, size, cached in (("int8", 1, 2), ("fp16", 2, 4), ("float32", 4, 4)):
        weights, position = serving_bytes(network, precision)
        assert size + 1 / 16 < weights / network.parameter_count < size + 0.08, "the head shares the table"
        assert position == 2 * 2 * 4 * (64 * cached + 4), (
            "layers, a key and a value, heads of these, their size and scale"
        )
