"""Family-independent description of a decoder-only transformer (:class:`DecoderSpec`), and the graph that :func:`build` makes of it.

The ids of the graph's nodes are fixed, because checkpoint tensors are mapped to them (:mod:`.layout`).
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
    dim: int = 0
    """Partial RoPE: only the first so many features of a head rotate, with the frequencies for that width; 0 = all."""
    frequencies: int = 0
    """Proportional RoPE: only the first so many pairs of a head rotate, with the frequencies for its whole width; 0 = all."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeltaSpec:
    """Sizes of a block's linear attention: a causal convolution, followed by the gated delta rule."""

    key_heads: int
    value_heads: int
    key_dim: int
    value_dim: int
    kernel_size: int

    @property
    def channels(self) -> int:
        """Width of the queries, keys and values together."""
        return 2 * self.key_heads * self.key_dim + self.value_heads * self.value_dim


@dataclass(frozen=True, slots=True, kw_only=True)
class ExpertsSpec:
    """The mixture of experts in each block."""

    count: int
    top_k: int
    hidden: int
    normalize: bool = True
    """Whether the weights of the chosen experts are rescaled to a sum of 1."""
    dense: str = ""
    """The dense feed-forward network beside the experts: '' = none; ``shared`` = an expert for all tokens, with a sigmoid gate;
    ``parallel`` = Gemma 4's, where both branches and the router have their own norms, and each expert has a scale."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LayerSpec:
    """The settings that may differ between transformer blocks."""

    rope: Rope | None
    """RoPE settings of the block; ``None`` = it has no RoPE."""
    window: int | None = None
    scale: float
    """Scale of this block's attention scores before the softmax, usually 1/sqrt(head_dim)."""
    head_dim: int
    kv_heads: int
    hidden: int
    """Intermediate size of the dense feed-forward network; 0 = there are only experts."""
    values_from_keys: bool = False
    """Whether the values are the keys before their norm and RoPE."""
    kv_source: int | None = None
    """Number of the earlier block whose keys and values this one attends to; ``None`` = it has its own."""
    delta: DeltaSpec | None = None
    """The linear attention that this block has in place of softmax attention. The other fields are then those of the other blocks."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DecoderSpec:
    """Architecture of a pre-norm, decoder-only transformer."""

    vocab: int
    dim: int
    positions: int
    """Maximum sequence length."""
    layers: tuple[LayerSpec, ...]
    heads: int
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
    output_gate: bool = False
    """Whether a sigmoid gate multiplies the output of the attention heads."""
    value_norm: bool = False
    experts: ExpertsSpec | None = None
    residual_factor: float = 1.0
    """Factor of the output of attention and feed-forward, before it is added to the residual stream."""
    per_layer_dim: int = 0
    """Width of the token embedding that each block has of its own; 0 = none."""
    layer_scale: bool = False
    """Whether a learned number multiplies the residual stream after each block."""
    logit_factor: float = 1.0
    softcap: float = 0.0
    """The logits are ``softcap * tanh(logits / softcap)``; 0 = they are not capped."""

    @property
    def head_dim(self) -> int:
        """Head size of the first block. Most families have no other; the same holds for ``kv_heads`` and ``hidden``."""
        return self.layers[0].head_dim

    @property
    def kv_heads(self) -> int:
        return self.layers[0].kv_heads

    @property
    def hidden(self) -> int:
        return self.layers[0].hidden

    def within(self, context: int) -> DecoderSpec:
        """Returns the architecture without sliding windows >= ``context``, which only cost time. The smallest caps the maximum length."""
        unused = [layer.window for layer in self.layers if layer.window is not None and layer.window >= context]
        layers = (replace(layer, window=None) if layer.window in unused else layer for layer in self.layers)
        return replace(self, positions=min([self.positions, *unused]), layers=tuple(layers))


def yarn_mscale(factor: float, mscale: float = 1.0) -> float:
    """Returns the number by which YaRN (Peng et al., 2023) multiplies queries and keys, for a context that is ``factor`` times as long."""
    return 0.1 * mscale * math.log(factor) + 1.0


def usual_scale(head_dim: int, rope: Rope | None) -> float:
    """Returns the default scale of attention scores: 1/sqrt(head_dim), with YaRN's correction."""
    sharper = yarn_mscale(rope.factor) if rope is not None and rope.kind == "yarn" else 1.0
    return sharper**2 / math.sqrt(head_dim)


def build(decoder: DecoderSpec, name: str, context: int) -> Graph:
    """Build a decoder's graph, with the inputs, outputs and kernel groups of :mod:`dcnr.model.templates`."""
    graph = Graph(name)
    alias = "token_embedding" if decoder.tied else None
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
        embedded = x = _scaled(x, decoder.embedding_factor, "embedding_scale")
    keys_and_values: dict[int, Symbol] = {}
    for number in range(len(decoder.layers)):
        block = _Block(graph, decoder, number)
        x = block.feed_forward(block.mixer(x, keys_and_values))
        x = block.per_layer_input(x, tokens, embedded) if decoder.per_layer_dim else x
    head: dict[str, Any] = {"tie": alias} if decoder.tied else {"out_dim": decoder.vocab}
    if decoder.softcap:
        head["softcap"] = decoder.softcap
    # The factor of the logits comes before the head, which can then be fused with the loss.
    x = _scaled(_norm(decoder, x, "final_norm"), decoder.logit_factor, "logit_scale")
    logits = graph.linear(x, bias=False, id="head", **head)
    graph.output("logits", logits)
    graph.cost("ce_logits", logits, target="targets", id="loss")
    return graph


class _Block:
    """Adds the nodes of one transformer block to a graph."""

    def __init__(self, graph: Graph, decoder: DecoderSpec, number: int) -> None:
        self._graph, self._decoder, self._number = graph, decoder, number
        self._layer, self._id = decoder.layers[number], f"block_{number}"
        self._residual_std = INIT_STD / math.sqrt(2 * len(decoder.layers))

    def mixer(self, x: Symbol, keys_and_values: dict[int, Symbol]) -> Symbol:
        """Add the attention or the delta rule. ``keys_and_values``: of the blocks so far that share theirs, to which it adds."""
        graph, layer = self._graph, self._layer
        with graph.colocate(f"{self._id}_attention", self._id):
            inner, residual = graph.broadcast(x)
            inner = self._norm(inner, "attention_norm")
            config: dict[str, Any] = {"id": f"{self._id}_attention", "output_init_std": self._residual_std}
            config |= _attention(self._decoder, layer)
            if layer.delta is not None:
                inner = self._delta(inner, layer.delta)
            elif layer.kv_source is not None:
                shared = keys_and_values[layer.kv_source]
                if any(later.kv_source == layer.kv_source for later in self._decoder.layers[self._number + 1 :]):
                    # Pipeline-parallel training sends each edge, so one edge leads from block to block.
                    shared, keys_and_values[layer.kv_source] = graph.broadcast(shared)
                inner = graph.shared_attention(inner, shared, **config)
            elif any(other.kv_source == self._number for other in self._decoder.layers):
                inner, keys_and_values[self._number] = graph.attention_with_kv(inner, **config)
            else:
                inner = graph.attention(inner, **config)
            return self._added(residual, inner, "attention")

    def feed_forward(self, x: Symbol) -> Symbol:
        graph, experts = self._graph, self._decoder.experts
        with graph.colocate(f"{self._id}_feed_forward", self._id):
            inner, residual = graph.broadcast(x)
            normed = self._norm(inner, "feed_forward_norm")
            if experts is None:
                inner = self._dense(normed)
            elif experts.dense == "parallel":
                dense = self._norm(self._dense(normed), "dense_end_norm")
                routed = _scaled(self._norm(inner, "router_norm"), self._decoder.dim**-0.5, f"{self._id}_router_scale")
                sparse = self._experts(self._norm(inner, "experts_norm"), routed, experts)
                inner = dense + self._norm(sparse, "experts_end_norm")
            elif experts.dense == "shared":
                dense = self._dense(normed)
                dense = graph.multiply(dense, graph.sigmoid(self._linear(normed, "shared_weight", 1)), broadcast=True)
                inner = dense + self._experts(normed, normed, experts)
            else:
                inner = self._experts(normed, normed, experts)
            x = self._added(residual, inner, "feed_forward")
            return x if self._decoder.per_layer_dim else self._finished(x)

    def per_layer_input(self, x: Symbol, tokens: Symbol, embedded: Symbol) -> Symbol:
        """Add Gemma 4's third branch, whose input mixes the block's own embedding of the tokens with a projection of the model's.

        Files have one table and one projection for all blocks. With a slice per block, a pipeline stage needs only its own.
        """
        graph, decoder, width, name = self._graph, self._decoder, self._decoder.per_layer_dim, f"{self._id}_per_layer"
        # In training, one PNode hosts all users of a tied weight. In the block's own group, the norm would take the block there.
        with graph.colocate("embedding", self._id):
            projected = _scaled(
                self._linear(embedded, "per_layer_input", width), decoder.dim**-0.5, f"{name}_input_scale"
            )
            tie: dict[str, Any] = {"tie" if self._number else "alias": "per_layer_input_norm"}
            projected = graph.rmsnorm(projected, eps=decoder.eps, id=f"{name}_input_norm", **tie)
        with graph.colocate(name, self._id):
            own = graph.embedder(
                tokens, vocab_size=decoder.vocab, dim=width, position_encoding="rope", id=f"{name}_embedder"
            )
            own = _scaled(own, math.sqrt(width), f"{name}_embedding_scale")
            mixed = _scaled(projected + own, math.sqrt(0.5), f"{name}_scale")
            inner, residual = graph.broadcast(x)
            gate = _activated(graph, decoder.activation, self._linear(inner, "per_layer_gate", width))
            inner = self._linear(graph.multiply(mixed, gate), "per_layer_out", decoder.dim, init_std=self._residual_std)
            return self._finished(residual + self._norm(inner, "per_layer_end_norm"))

    def _norm(self, x: Symbol, name: str) -> Symbol:
        return _norm(self._decoder, x, f"{self._id}_{name}")

    def _linear(self, x: Symbol, name: str, out_dim: int, bias: bool = False, **config: Any) -> Symbol:
        return self._graph.linear(x, id=f"{self._id}_{name}", out_dim=out_dim, bias=bias, **config)

    def _added(self, residual: Symbol, branch: Symbol, name: str) -> Symbol:
        """Add the output of the attention or feed-forward branch to the residual stream."""
        if self._decoder.end_norms:
            branch = self._norm(branch, f"{name}_end_norm")
        return residual + _scaled(branch, self._decoder.residual_factor, f"{self._id}_{name}_scale")

    def _finished(self, x: Symbol) -> Symbol:
        return self._graph.scale(x, learned=True, id=f"{self._id}_scale") if self._decoder.layer_scale else x

    def _delta(self, x: Symbol, delta: DeltaSpec) -> Symbol:
        graph, width = self._graph, delta.value_heads * delta.value_dim
        qkv = graph.causal_conv(
            self._linear(x, "delta_qkv", delta.channels),
            kernel_size=delta.kernel_size,
            activation=self._decoder.activation,
            id=f"{self._id}_delta_conv",
        )
        heads = graph.gated_delta(
            qkv,
            self._linear(x, "delta_a", delta.value_heads),
            self._linear(x, "delta_b", delta.value_heads),
            num_key_heads=delta.key_heads,
            num_value_heads=delta.value_heads,
            key_dim=delta.key_dim,
            value_dim=delta.value_dim,
            id=f"{self._id}_delta",
        )
        joined = graph.reshape(self._norm(heads, "delta_norm"), target_shape=(-1, width))
        gated = graph.multiply(joined, graph.silu(self._linear(x, "delta_z", width)))
        return self._linear(gated, "delta_out", self._decoder.dim, init_std=self._residual_std)

    def _dense(self, x: Symbol) -> Symbol:
        graph, decoder, hidden, bias = self._graph, self._decoder, self._layer.hidden, self._decoder.feed_forward_bias
        if not decoder.gated:
            x = _activated(graph, decoder.activation, self._linear(x, "up", hidden, bias))
        elif decoder.fused:
            x = graph.swiglu(self._linear(x, "up_gate", 2 * hidden, bias))
        else:
            value, gate = graph.broadcast(x)
            gate = _activated(graph, decoder.activation, self._linear(gate, "gate", hidden, bias))
            x = graph.multiply(self._linear(value, "up", hidden, bias), gate)
        return self._linear(x, "down", decoder.dim, bias, init_std=self._residual_std)

    def _experts(self, x: Symbol, routed: Symbol, experts: ExpertsSpec) -> Symbol:
        return self._graph.experts(
            x,
            self._linear(routed, "router", experts.count),
            top_k=experts.top_k,
            hidden_dim=experts.hidden,
            activation=self._decoder.activation,
            normalize=experts.normalize,
            expert_scales=experts.dense == "parallel",
            output_init_std=self._residual_std,
            id=f"{self._id}_experts",
        )


def _norm(decoder: DecoderSpec, x: Symbol, id: str) -> Symbol:
    made = x.graph.layernorm if decoder.norm == "layernorm" else x.graph.rmsnorm
    return made(x, eps=decoder.eps, id=id)


def _scaled(x: Symbol, factor: float, id: str) -> Symbol:
    return x if factor == 1.0 else x.graph.scale(x, factor=factor, id=id)


def _attention(decoder: DecoderSpec, layer: LayerSpec) -> Mapping[str, Any]:
    """Returns the config of a block's ``attention`` node, without default values."""
    config: dict[str, Any] = {
        "num_heads": decoder.heads,
        "num_kv_heads": layer.kv_heads,
        "head_dim": layer.head_dim,
        "seq_len": decoder.positions,
        "qkv_bias": decoder.qkv_bias,
        "out_bias": decoder.out_bias,
        "qk_norm": "rms" if decoder.qk_norm else "none",
        "window": layer.window,
        "output_gate": decoder.output_gate or None,
        "value_norm": (decoder.value_norm and layer.kv_source is None) or None,
        "values_from_keys": layer.values_from_keys or None,
    }
    if layer.rope is None:
        config["position_encoding"] = "none"
    else:
        config["rope_theta"] = layer.rope.theta
        if layer.rope.kind:
            config |= {"rope_type": layer.rope.kind, "rope_scaling": layer.rope.factor}
        config["rope_original_len"] = layer.rope.original_len or None
        config |= {"rope_dim": layer.rope.dim or None, "rope_frequencies": layer.rope.frequencies or None}
    if not math.isclose(layer.scale, usual_scale(layer.head_dim, layer.rope)):
        config["scale"] = layer.scale
    return {key: value for key, value in config.items() if value is not None}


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
