"""Family-independent description of a decoder-only transformer (:class:`DecoderSpec`), and the graph that :func:`build` makes of it.

The ids of the graph's nodes are fixed, because checkpoint tensors are mapped to them (:mod:`.families`).
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

from dcnr.model.builder import Graph, Symbol
from dcnr.model.node_type import INIT_STD


@dataclass(frozen=True, slots=True, kw_only=True)
class Rope:
    """Rotary position embedding (RoPE). ``kind``: the scaling method ``linear``, ``llama3`` or ``yarn``; '' = no scaling."""

    theta: float
    kind: str = ""
    factor: float = 1.0
    original_len: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class LayerSpec:
    """Attention settings that may differ between transformer blocks: RoPE, sliding window and scale."""

    rope: Rope | None
    """RoPE settings of the block; ``None`` = the model has learned position embeddings."""
    window: int | None = None
    scale: float
    """Scale of this block's attention scores before the softmax, usually 1/sqrt(head_dim)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DecoderSpec:
    """Architecture of a pre-norm, decoder-only transformer."""

    vocab: int
    dim: int
    positions: int
    """Maximum sequence length."""
    layers: tuple[LayerSpec, ...]
    heads: int
    kv_heads: int
    head_dim: int
    hidden: int
    """Intermediate size of the feed-forward network."""
    activation: str
    """Activation of the feed-forward network: ``relu``, ``silu``, ``gelu`` or ``gelu_tanh``."""
    gated: bool
    fused: bool
    """Whether the up and gate projections are one linear layer, followed by the node type ``swiglu``."""
    norm: str
    """Node type of all norms: ``layernorm`` or ``rmsnorm``."""
    eps: float
    learned_positions: bool
    qkv_bias: bool
    out_bias: bool
    feed_forward_bias: bool
    qk_norm: bool
    end_norms: bool
    """Whether there are also norms after attention and feed-forward."""
    embedding_factor: float
    tied: bool

    def within(self, context: int) -> DecoderSpec:
        """Returns the architecture without sliding windows >= ``context``, which only cost time. The smallest caps the maximum length."""
        unused = [layer.window for layer in self.layers if layer.window is not None and layer.window >= context]
        layers = (replace(layer, window=None) if layer.window in unused else layer for layer in self.layers)
        return replace(self, positions=min([self.positions, *unused]), layers=tuple(layers))


def usual_scale(head_dim: int, rope: Rope | None) -> float:
    """Returns the default scale of attention scores: 1/sqrt(head_dim), with YaRN's correction."""
    sharper = 0.1 * math.log(rope.factor) + 1.0 if rope is not None and rope.kind == "yarn" else 1.0
    return sharper**2 / math.sqrt(head_dim)


def build(decoder: DecoderSpec, name: str, context: int) -> Graph:
    """Build a decoder's graph, with the inputs, outputs and kernel groups of :mod:`dcnr.model.templates`."""
    graph = Graph(name)
    residual_std = INIT_STD / math.sqrt(2 * len(decoder.layers))
    alias = "token_embedding" if decoder.tied else None

    def norm(x: Symbol, id: str) -> Symbol:
        made = graph.layernorm if decoder.norm == "layernorm" else graph.rmsnorm
        return made(x, eps=decoder.eps, id=id)

    tokens = graph.input("tokens", [context], "int64", column="tokens")
    learned: dict[str, Any] = {"position_encoding": "learned", "seq_len": decoder.positions}
    with graph.colocate("embedding"):
        x = graph.embedder(
            tokens,
            vocab_size=decoder.vocab,
            dim=decoder.dim,
            alias=alias,
            id="embedder",
            **(learned if decoder.learned_positions else {"position_encoding": "rope"}),
        )
        if decoder.embedding_factor != 1.0:
            x = graph.scale(x, factor=decoder.embedding_factor, id="embedding_scale")
    for number, layer in enumerate(decoder.layers):
        block = f"block_{number}"
        with graph.colocate(f"{block}_attention", block):
            inner, residual = graph.broadcast(x)
            inner = graph.attention(
                norm(inner, f"{block}_attention_norm"),
                id=f"{block}_attention",
                output_init_std=residual_std,
                **_attention(decoder, layer),
            )
            x = residual + (norm(inner, f"{block}_attention_end_norm") if decoder.end_norms else inner)
        with graph.colocate(f"{block}_feed_forward", block):
            inner, residual = graph.broadcast(x)
            inner = _feed_forward(graph, decoder, norm(inner, f"{block}_feed_forward_norm"), block)
            inner = graph.linear(
                inner, out_dim=decoder.dim, bias=decoder.feed_forward_bias, init_std=residual_std, id=f"{block}_down"
            )
            x = residual + (norm(inner, f"{block}_feed_forward_end_norm") if decoder.end_norms else inner)
    head: dict[str, Any] = {"tie": alias} if decoder.tied else {"out_dim": decoder.vocab}
    logits = graph.linear(norm(x, "final_norm"), bias=False, id="head", **head)
    graph.output("logits", logits)
    graph.cost("ce_logits", logits, target="targets", id="loss")
    return graph


def _attention(decoder: DecoderSpec, layer: LayerSpec) -> Mapping[str, Any]:
    """Returns the config of a block's ``attention`` node, without default values."""
    config: dict[str, Any] = {
        "num_heads": decoder.heads,
        "num_kv_heads": decoder.kv_heads,
        "head_dim": decoder.head_dim,
        "seq_len": decoder.positions,
        "qkv_bias": decoder.qkv_bias,
        "out_bias": decoder.out_bias,
        "qk_norm": "rms" if decoder.qk_norm else "none",
        "window": layer.window,
    }
    if layer.rope is None:
        config["position_encoding"] = "none"
    else:
        config["rope_theta"] = layer.rope.theta
        if layer.rope.kind:
            config |= {"rope_type": layer.rope.kind, "rope_scaling": layer.rope.factor}
        if layer.rope.original_len:
            config["rope_original_len"] = layer.rope.original_len
    if not math.isclose(layer.scale, usual_scale(decoder.head_dim, layer.rope)):
        config["scale"] = layer.scale
    return {key: value for key, value in config.items() if value is not None}


def _feed_forward(graph: Graph, decoder: DecoderSpec, x: Symbol, block: str) -> Symbol:
    """Add the up projection, gate and activation of a feed-forward network: [T, dim] -> [T, hidden]."""
    wide: dict[str, Any] = {"out_dim": decoder.hidden, "bias": decoder.feed_forward_bias}
    if not decoder.gated:
        return _activated(graph, decoder.activation, graph.linear(x, id=f"{block}_up", **wide))
    if decoder.fused:
        wide["out_dim"] *= 2
        return graph.swiglu(graph.linear(x, id=f"{block}_up_gate", **wide))
    value, gate = graph.broadcast(x)
    gate = _activated(graph, decoder.activation, graph.linear(gate, id=f"{block}_gate", **wide))
    return graph.multiply(graph.linear(value, id=f"{block}_up", **wide), gate)


def _activated(graph: Graph, activation: str, x: Symbol) -> Symbol:
    match activation:
        case "gelu_tanh":
            return graph.gelu(x, approximate="tanh")
        case "gelu":
            return graph.gelu(x)
        case "silu":
            return graph.silu(x)
        case _:
            return graph.relu(x)


def shown_size(parameters: int) -> str:
    """Formats a parameter count as in model names: ``124m``, ``1.2b``."""
    for unit, letter in ((10**9, "b"), (10**6, "m"), (10**3, "k")):
        if parameters >= unit:
            # Whole numbers from 10 on, and one decimal below.
            amount = parameters / unit
            return f"{amount:.0f}{letter}" if amount >= 9.95 else f"{amount:.1f}".removesuffix(".0") + letter
    return str(parameters)
