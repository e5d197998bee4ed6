"""Small models that together use every training kernel."""

from dcnr.compute.inference.layers import delta, variants
from dcnr.compute.inference.layers.base import FAMILY
from dcnr.model import templates
from dcnr.model.builder import Graph

CONTEXT, VOCABULARY = 140, 300


def with_layers(layers, **loss):
    graph = Graph("layers")
    tokens = graph.input("tokens", [CONTEXT], "int64")
    x = graph.embedder(tokens, vocab_size=VOCABULARY, dim=70, position_encoding="learned")
    graph.cost("ce_logits", layers(graph, x), target="targets", **loss)
    return graph


def every_kernel(graph, x):
    return graph.linear(FAMILY.test_layers(graph, x), out_dim=VOCABULARY)


def every_variant(graph, x):
    x = variants.FAMILY.test_layers(graph, graph.linear(x, out_dim=70))
    _, kv = graph.attention_with_kv(x, num_heads=2, head_dim=8, output_projection=False, dim=16)
    x += graph.shared_attention(x, kv, num_heads=4) + graph.shared_attention(x, kv, num_heads=2, output_gate=True)
    return graph.linear(x, out_dim=VOCABULARY, softcap=1.5)


def recurrent(graph, x):
    return graph.linear(delta.FAMILY.test_layers(graph, x), out_dim=VOCABULARY)


def copies(graph, x):
    cube = graph.reshape(graph.linear(x, out_dim=60), target_shape=[CONTEXT, 3, 4, 5])
    mixed = graph.linear(graph.transpose(cube, axes=[0, 2, 3, 1]), out_dim=2)
    flat = graph.reshape(graph.rmsnorm(mixed), target_shape=[CONTEXT, 40])
    joined = graph.stack(graph.slice(flat, axis=-1, start=3, stop=30), graph.multiply(flat, flat, flat), x)
    return graph.scale(graph.linear(joined, out_dim=VOCABULARY), factor=0.5)


SIZES = {"layers": 2, "dim": 48, "heads": 4, "vocab": VOCABULARY, "context": CONTEXT}
MODELS = {
    "every kernel": lambda: with_layers(every_kernel, label_smoothing=0.1, z_loss=0.01, ignore_index=2),
    "every variant": lambda: with_layers(every_variant, label_smoothing=0.1, z_loss=0.01),
    "recurrent": lambda: with_layers(recurrent),
    "copies, and no head": lambda: with_layers(copies),
    "llama": lambda: templates.llama(**SIZES),
    "published, with dropout": lambda: templates.published(**SIZES),
}
