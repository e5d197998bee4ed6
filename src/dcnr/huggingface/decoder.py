"""What all supported families have in common: a :class:`DecoderSpec` describes a model in full, and :func:`build` makes its graph.

The ids of the graph's nodes are fixed, because the names of tensors are assigned to them (:mod:`.families`).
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
    """Rotary positions. ``kind``: ``linear``, ``llama3`` or ``yarn``, as in the node type ``attention``; '' = not stretched."""

    theta: float
    kind: str = ""
    factor: float = 1.0
    original_len: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class LayerSpec:
    """What may differ from block to block."""

    rope: Rope | None
    """``None`` = the positions are learned."""
    window: int | None = None
    scale: float
    """Factor of the attention scores."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DecoderSpec:
    """A decoder with norms before its attention and its feed-forward."""

    vocab: int
    dim: int
    positions: int
    """The longest sequence."""
    layers: tuple[LayerSpec, ...]
    heads: int
    kv_heads: int
    head_dim: int
    hidden: int
    """Width of the feed-forward."""
    activation: str
    """``relu``, ``silu``, ``gelu`` or ``gelu_tanh``."""
    gated: bool
    fused: bool
    """Whether value and gate are one linear layer, with the node type ``swiglu`` behind it."""
    norm: str
    """``layernorm`` or ``rmsnorm``."""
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
        """The same without windows that this context never leaves, because attention is faster without them.

        It is then only the same for sequences up to the length of these windows, which becomes the longest one.
        """
        unused = [layer.window for layer in self.layers if layer.window is not None and layer.window >= context]
        layers = (replace(layer, window=None) if layer.window in unused else layer for layer in self.layers)
        return replace(self, positions=min([self.positions, *unused]), layers=tuple(layers))


def usual_scale(head_dim: int, rope: Rope | None) -> float:
    """What the node type ``attention`` takes without ``scale``."""
    sharper = 0.1 * math.log(rope.factor) + 1.0 if rope is not None and rope.kind == "yarn" else 1.0
    return sharper**2 / math.sqrt(head_dim)


def build(decoder: DecoderSpec, name: str, context: int) -> Graph:
    """The graph, with ends and kernel groups as in :mod:`dcnr.model.templates`."""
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
    """Config of a block's ``attention``, without what has the usual value."""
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
    """The wide part: [T, dim] -> [T, hidden]."""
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
    """As in the names of models: ``124m``, ``1.2b``."""
    for unit, letter in ((10**9, "b"), (10**6, "m"), (10**3, "k")):
        if parameters >= unit:
            # Whole numbers from 10 on, and one decimal below.
            amount = parameters / unit
            return f"{amount:.0f}{letter}" if amount >= 9.95 else f"{amount:.1f}".removesuffix(".0") + letter
    return str(parameters)
