"""Checks whether a graph is a standard decoder (:mod:`.decoder`), however its nodes are named and grouped, so that it can be exported.

:func:`described` guesses the architecture, and :func:`matched` compares its graph with the given one, from the logits back to the tokens.
"""

from __future__ import annotations

import hashlib
from collections import Counter

from dcnr.errors import InvalidNetwork
from dcnr.huggingface.decoder import DecoderSpec, LayerSpec, Rope
from dcnr.ids import VNodeId
from dcnr.model.network import Network, VNodeInfo
from dcnr.model.node_type import Settings, flag, integer, number
from dcnr.model.types import CATALOGUE

_PASS_THROUGH = ("broadcast", "dropout")
"""Node types that pass their input through unchanged at inference."""
_FREE = ("seq_len", "output_init_std")
"""Node config keys that do not affect a model's output, and are ignored when its graph is compared with a standard decoder for export."""
_COMMUTATIVE = ("add", "multiply")


def described(network: Network) -> DecoderSpec:
    """Guess a model's architecture from its first nodes of each kind. Raises :class:`InvalidNetwork` if it cannot be a decoder."""
    infos = [network.vnodes[vnode] for vnode in network.order]

    def first(what: str, *types: str) -> VNodeInfo:
        match = next((info for info in infos if info.node.type in types), None)
        if match is None:
            raise InvalidNetwork([f"model {network.definition.name!r}: found no {what}, expected a decoder"])
        return match

    embedder, attention = first("embedder", "embedder"), first("attention", "attention")
    norm = first("norm", "layernorm", "rmsnorm")
    activation = first("feed-forward with an activation", "swiglu", "gelu", "silu", "relu")
    wide, settings = first("linear layer", "linear"), attention.settings
    layers = tuple(_layer(info.settings) for info in infos if info.node.type == "attention")
    kinds = Counter(info.node.type for info in infos)
    kind = activation.node.type
    if kind == "gelu" and activation.settings["approximate"] == "tanh":
        kind = "gelu_tanh"
    lengths = [info.settings["seq_len"] or info.inputs[0].shape[0] for info in infos if info.node.type == "attention"]
    learned = embedder.settings["position_encoding"] == "learned"
    head = network.vnodes[logits_of(network)]
    return DecoderSpec(
        vocab=integer(embedder.settings, "vocab_size"),
        dim=integer(embedder.settings, "dim"),
        positions=integer(embedder.settings, "seq_len") if learned else min(int(str(length)) for length in lengths),
        layers=layers,
        heads=integer(settings, "num_heads"),
        kv_heads=integer(settings, "num_kv_heads"),
        head_dim=integer(settings, "head_dim"),
        hidden=activation.outputs[0].shape[-1],
        activation="silu" if kind == "swiglu" else kind,
        gated=kind == "swiglu" or kinds["multiply"] > 0,
        fused=kind == "swiglu",
        norm=norm.node.type,
        eps=number(norm.settings, "eps"),
        learned_positions=learned,
        qkv_bias=flag(settings, "qkv_bias"),
        out_bias=flag(settings, "out_bias"),
        feed_forward_bias=flag(wide.settings, "bias"),
        qk_norm=settings["qk_norm"] == "rms",
        end_norms=kinds[norm.node.type] > 2 * len(layers) + 1,
        embedding_factor=next((number(i.settings, "factor") for i in infos if i.node.type == "scale"), 1.0),
        tied=head.tied_to is not None,
    )


def _layer(settings: Settings) -> LayerSpec:
    rope = None
    if settings["position_encoding"] == "rope":
        rope = Rope(theta=number(settings, "rope_theta"))
        if settings["rope_scaling"] not in (None, 1.0):
            rope = Rope(
                theta=rope.theta,
                kind=str(settings["rope_type"]),
                factor=number(settings, "rope_scaling"),
                original_len=int(str(settings["rope_original_len"] or 0)),
            )
    window = None if settings["window"] is None else integer(settings, "window")
    return LayerSpec(rope=rope, window=window, scale=number(settings, "scale"))


def logits_of(network: Network) -> VNodeId:
    """The node that gives the logits: the output ``logits``, or the only output, or what the only cost compares."""
    results = network.results
    if len(results) > 1:
        results = tuple(result for result in results if result.name == "logits")
    if len(results) != 1:
        raise InvalidNetwork(
            [f"model {network.definition.name!r}: found no output 'logits', which a language model must have"]
        )
    return results[0].node_id


def matched(network: Network, expected: Network) -> dict[VNodeId, VNodeId]:
    """Maps each node of ``expected`` with parameters to its equivalent in ``network``. Raises :class:`InvalidNetwork` at a difference."""
    ours, theirs = _NodeDigests(network), _NodeDigests(expected)
    pairs = [(ours.source(logits_of(network)), theirs.source(logits_of(expected)))]
    equivalent: dict[VNodeId, VNodeId] = {}
    while pairs:
        one, other = pairs.pop()
        if one is None or other is None or other in equivalent:
            continue
        before = list(zip(ours.sources(one), theirs.sources(other), strict=False))
        if ours.digests[one] != theirs.digests[other]:
            different = [pair for pair in before if ours.digest(pair[0]) != theirs.digest(pair[1])]
            if (
                not different
                or None in different[0]
                or network.vnodes[one].node.type != expected.vnodes[other].node.type
            ):
                raise InvalidNetwork([_difference(ours, one, theirs, other)])
            # Of two sources, the first one leads to the beginning of the model.
            pairs = different[:1]
            continue
        equivalent[other] = one
        pairs += before
    return {other: one for other, one in equivalent.items() if expected.vnodes[other].parameters}


class _NodeDigests:
    """Structural hashes of a graph's nodes: each covers the node's type, its settings and the hashes of its sources."""

    def __init__(self, network: Network) -> None:
        self._network = network
        self.digests: dict[VNodeId, str] = {}
        for vnode in network.order:
            info = network.vnodes[vnode]
            if info.node.type not in _PASS_THROUGH:
                known = (self.signature(vnode), [self.digest(source) for source in self.sources(vnode)])
                self.digests[vnode] = hashlib.sha256(repr(known).encode()).hexdigest()

    def digest(self, vnode: VNodeId | None) -> str:
        return "" if vnode is None else self.digests[vnode]

    def signature(self, vnode: VNodeId) -> tuple[str, ...]:
        return _signature(self._network, self._network.vnodes[vnode])

    def source(self, vnode: VNodeId) -> VNodeId | None:
        """Skips pass-through nodes backward from ``vnode``, and returns the first other node; ``None`` = the model's input."""
        current: VNodeId | None = vnode
        while current is not None and self._network.vnodes[current].node.type in _PASS_THROUGH:
            (edge,) = self._network.vnodes[current].in_edges
            current = None if edge is None else self._network.definition.edges[edge].source
        return current

    def sources(self, vnode: VNodeId) -> list[VNodeId | None]:
        """Returns the nodes that feed a node, in slot order. For commutative nodes they are sorted by type: a residual stream first."""
        info, edges = self._network.vnodes[vnode], self._network.definition.edges
        sources = [None if edge is None else self.source(edges[edge].source) for edge in info.in_edges]
        if info.node.type not in _COMMUTATIVE:
            return sources
        return sorted(sources, key=self._order)

    def _order(self, vnode: VNodeId | None) -> tuple[str, str]:
        return ("", "") if vnode is None else (self._network.vnodes[vnode].node.type, self.digests[vnode])


def _signature(network: Network, info: VNodeInfo) -> tuple[str, ...]:
    """Type and settings of a node, as far as they influence its result."""
    free = {*_FREE, "position_encoding", "rope_theta"} if info.node.type == "embedder" else set(_FREE)
    if info.node.type == "attention" and info.settings["position_encoding"] == "none":
        free.add("rope_theta")
    parts = [info.node.type]
    for key in CATALOGUE[info.node.type].keys:
        value = info.settings[key.name]
        if key.name not in free and value is not None:
            # The last digits depend on how a number was computed.
            parts.append(f"{key.name} {value:.9g}" if isinstance(value, float) else f"{key.name} {value}")
    parts += [f"{spec.name} {list(spec.shape)}" for spec in info.parameters]
    if info.tied_to is not None:
        parts.append(f"weight of the {network.vnodes[info.tied_to].node.type}")
    return tuple(parts)


def _difference(ours: _NodeDigests, one: VNodeId, theirs: _NodeDigests, other: VNodeId) -> str:
    found, expected = ours.signature(one), theirs.signature(other)
    for mine, expected_part in zip(found, expected, strict=False):
        if mine != expected_part:
            return f"VNode {one!r}: found {mine}, expected {expected_part}"
    return f"VNode {one!r}: found {len(ours.sources(one))} inputs, expected {len(theirs.sources(other))}"
