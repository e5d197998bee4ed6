"""Ready-made models, as graphs that can be read, changed and built on.

Each block of a decoder has two kernel groups, attention and feed-forward, which may be on different PNodes. Both start with a
``broadcast``, so that one tensor enters the group instead of two.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from dcnr.errors import UsageError
from dcnr.model.builder import Graph, Symbol
from dcnr.model.node_type import INIT_STD


def _part(block: int, name: str) -> tuple[str, str]:
    """Returns the colocation group's name for the attention or feed-forward half of a decoder block, and the prefix of its node ids."""
    return f"block_{block}_{name}", f"block_{block}"


def gpt(
    layers: int = 6,
    dim: int = 256,
    heads: int = 8,
    vocab: int = 4096,
    context: int = 128,
    dropout: float = 0.0,
    tied: bool = True,
    name: str = "gpt",
    precision: str = "float32",
    param_precision: str = "",
) -> Graph:
    """A GPT-style pre-norm decoder (Radford et al., 2019) with RoPE (Su et al., 2021).

    Takes int64 ``tokens`` [context] and ``targets`` [context], gives ``logits`` [context, vocab]. Projections that end a residual branch
    are initialized with std 0.02 / sqrt(2 * layers). ``tied``: the head shares the embedding's weight.
    """
    if dim % heads:
        raise UsageError(f"dim {dim} is not divisible by {heads} heads")
    graph = Graph(name, precision, param_precision)
    residual_std = INIT_STD / math.sqrt(2 * layers)
    tokens = graph.input("tokens", [context], "int64", column="tokens")
    alias = "token_embedding" if tied else None
    hidden = graph.embedder(tokens, vocab_size=vocab, dim=dim, position_encoding="none", alias=alias, id="embedder")

    def dropped(x: Symbol) -> Symbol:
        return graph.dropout(x, rate=dropout) if dropout > 0 else x

    for block in range(layers):
        with graph.colocate(*_part(block, "attention")):
            inner, residual = graph.broadcast(hidden)
            mixed = graph.attention(graph.layernorm(inner), num_heads=heads, output_init_std=residual_std)
            hidden = residual + dropped(mixed)
        with graph.colocate(*_part(block, "feed_forward")):
            inner, residual = graph.broadcast(hidden)
            wide = graph.gelu(graph.linear(graph.layernorm(inner), out_dim=4 * dim))
            hidden = residual + dropped(graph.linear(wide, out_dim=dim, init_std=residual_std))
    final = graph.layernorm(hidden, id="final_layernorm")
    shared: dict[str, Any] = {"tie": alias} if tied else {"out_dim": vocab}
    logits = graph.linear(final, bias=False, id="head", **shared)
    graph.output("logits", logits)
    graph.cost("ce_logits", logits, target="targets", id="loss")
    return graph


def llama(
    layers: int = 6,
    dim: int = 256,
    heads: int = 8,
    kv_heads: int | None = None,
    vocab: int = 4096,
    context: int = 128,
    hidden: int | None = None,
    tied: bool = False,
    name: str = "llama",
    precision: str = "float32",
    param_precision: str = "",
) -> Graph:
    """A Llama-style decoder (Touvron et al., 2023): RMSNorm, RoPE, grouped-query attention (Ainslie et al., 2023), SwiGLU, no biases.

    Inputs and outputs are those of :func:`gpt`. ``kv_heads`` defaults to half of ``heads`` if that is even. ``hidden``, the feed-forward
    width, defaults to 8/3 of ``dim``, rounded up to a multiple of 32. The first linear layer holds the value, then the gate.
    """
    if dim % heads:
        raise UsageError(f"dim {dim} is not divisible by {heads} heads")
    graph = Graph(name, precision, param_precision)
    residual_std = INIT_STD / math.sqrt(2 * layers)
    kv_heads = kv_heads or (heads // 2 if heads % 2 == 0 else heads)
    hidden = hidden or 32 * math.ceil(8 * dim / 3 / 32)
    tokens = graph.input("tokens", [context], "int64", column="tokens")
    alias = "token_embedding" if tied else None
    x = graph.embedder(tokens, vocab_size=vocab, dim=dim, position_encoding="rope", alias=alias, id="embedder")
    for block in range(layers):
        with graph.colocate(*_part(block, "attention")):
            inner, residual = graph.broadcast(x)
            x = residual + graph.attention(
                graph.rmsnorm(inner),
                num_heads=heads,
                num_kv_heads=kv_heads,
                out_bias=False,
                output_init_std=residual_std,
            )
        with graph.colocate(*_part(block, "feed_forward")):
            inner, residual = graph.broadcast(x)
            wide = graph.swiglu(graph.linear(graph.rmsnorm(inner), out_dim=2 * hidden, bias=False))
            x = residual + graph.linear(wide, out_dim=dim, bias=False, init_std=residual_std)
    final = graph.rmsnorm(x, id="final_rmsnorm")
    shared: dict[str, Any] = {"tie": alias} if tied else {"out_dim": vocab}
    logits = graph.linear(final, bias=False, id="head", **shared)
    graph.output("logits", logits)
    graph.cost("ce_logits", logits, target="targets", id="loss")
    return graph


def published(
    layers: int = 6,
    dim: int = 512,
    heads: int = 8,
    vocab: int = 10_000,
    context: int = 128,
    dropout: float = 0.1,
    name: str = "published",
    precision: str = "float32",
    param_precision: str = "",
) -> Graph:
    """A decoder with a node per attention head, an explicit ``broadcast`` at every fan-out, and a gated layer before its tied head.

    Takes ``tokens`` and ``targets`` [context]. It has no output, so training never holds all logits; generation reads them at the loss.
    """
    if dim % heads:
        raise UsageError(f"dim {dim} is not divisible by {heads} heads")
    graph = Graph(name, precision, param_precision)
    residual_std = INIT_STD / math.sqrt(2 * layers)
    tokens = graph.input("tokens", [context], "int64", column="tokens")
    x = graph.embedder(
        tokens, vocab_size=vocab, dim=dim, position_encoding="rope", alias="token_embedding", id="embedder"
    )
    for block in range(layers):
        with graph.colocate(*_part(block, "attention")):
            inner, residual = graph.broadcast(x)
            readings = graph.broadcast(graph.layernorm(inner), heads)
            mixed = graph.stack(*(graph.attention_head(reading, head_dim=dim // heads) for reading in readings))
            projected = graph.linear(mixed, out_dim=dim, init_std=residual_std)
            x = residual + graph.dropout(projected, rate=dropout)
        with graph.colocate(*_part(block, "feed_forward")):
            inner, residual = graph.broadcast(x)
            wide = graph.gelu(graph.linear(graph.layernorm(inner), out_dim=4 * dim))
            narrow = graph.linear(wide, out_dim=dim, init_std=residual_std)
            x = residual + graph.dropout(narrow, rate=dropout)
    wide = graph.linear(graph.layernorm(x, id="final_layernorm"), out_dim=8 * dim, id="head_up")
    narrow = graph.linear(graph.swiglu(wide, id="head_gate"), out_dim=dim, id="head_down")
    logits = graph.linear(narrow, tie="token_embedding", bias=False, id="logits")
    graph.cost("ce_logits", logits, target="targets", id="loss")
    return graph


def mlp(
    inputs: int,
    hidden: Sequence[int],
    outputs: int,
    cost: str = "mse",
    name: str = "mlp",
    precision: str = "float32",
    param_precision: str = "",
) -> Graph:
    """A multilayer perceptron with ReLU, from column ``x`` [inputs] to column ``y`` ([outputs] for mse, a class for ce_logits)."""
    graph = Graph(name, precision, param_precision)
    current = graph.input("x", [inputs], "float64" if precision == "float64" else "float32", column="x")
    for index, width in enumerate(hidden):
        current = graph.linear(current, out_dim=width, id=f"linear_{index}")
        current = graph.relu(current, id=f"relu_{index}")
    result = graph.linear(current, out_dim=outputs, id="output")
    graph.output("prediction", result)
    graph.cost(cost, result, target="y", id="loss")
    return graph


PRESETS: Mapping[str, tuple[str, Callable[..., Graph], Mapping[str, Any]]] = {
    # 2.0 M parameters: what one CPU core trains to text that looks like Python in two minutes.
    "demo": ("gpt", gpt, {"layers": 4, "dim": 192, "heads": 6, "vocab": 1024, "context": 128}),
    # 27 M and 45 M parameters.
    "published-small": ("gpt", published, {"layers": 6, "vocab": 10_000, "context": 128}),
    "published-large": ("gpt", published, {"layers": 8, "vocab": 32_768, "context": 512}),
}
"""Preset models by name: (template name, builder function, size arguments)."""


def preset(name: str, **changed: Any) -> Graph:
    """Build a model of :data:`PRESETS`, with some of its sizes ``changed``."""
    _, build, sizes = PRESETS[name]
    return build(**{**sizes, **changed})
