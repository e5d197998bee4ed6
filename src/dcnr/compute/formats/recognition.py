"""Checks whether a graph is a standard decoder (:mod:`.decoder`), however its nodes are named and grouped, so that it can be exported.

:func:`described` guesses the architecture, and :func:`matched` compares its graph with the given one, from the logits back to the tokens.
"""

from __future__ import annotations

from dataclasses import replace

from dcnr.compute.formats.decoder import DecoderSpec, DeltaSpec, ExpertsSpec, LayerSpec, Rope
from dcnr.errors import InvalidNetwork
from dcnr.ids import VNodeId, sha256_of
from dcnr.model.model import Model, VNodeInfo
from dcnr.model.node_type import Settings, flag, integer, number
from dcnr.model.types import CATALOGUE

_PASS_THROUGH = ("broadcast", "dropout")
"""Node types that pass their input through unchanged at inference."""
_FREE = ("seq_len", "output_init_std")
"""Node config keys that do not affect a model's output, and are ignored when its graph is compared with a standard decoder for export."""
_COMMUTATIVE = ("add", "multiply")
_ACTIVATIONS = ("swiglu", "gelu", "silu", "relu")
_MIXERS = ("attention", "shared_attention", "gated_delta")


def described(model: Model) -> DecoderSpec:
    """Guess a model's architecture from its first nodes of each kind. Raises :class:`InvalidNetwork` if it cannot be a decoder."""
    infos = [model.vnodes[vnode] for vnode in model.order]

    def every(*types: str) -> list[VNodeInfo]:
        return [info for info in infos if info.node.type in types]

    def first(what: str, *types: str) -> VNodeInfo:
        if not (found := every(*types)):
            raise InvalidNetwork([f"model {model.definition.name!r}: found no {what}, expected a decoder"])
        return found[0]

    def source(info: VNodeInfo) -> VNodeInfo:
        """The node that feeds the first input of a node; the node itself if the model's input does."""
        return model.vnodes[digests.sources(info.node.id)[0] or info.node.id]

    def factor(info: VNodeInfo) -> float:
        constant = info.node.type == "scale" and not info.parameters
        return (constant and number(info.settings, "factor")) or 1.0  # No config has the factor 0.

    digests, scales = _NodeDigests(model), every("scale")
    embedder, attention = first("embedder", "embedder"), first("attention", "attention")
    norm, settings = first("norm", "layernorm", "rmsnorm"), attention.settings
    first("feed-forward with an activation", *_ACTIVATIONS, "experts")
    wide, mixers = first("linear layer", "linear"), every(*_MIXERS)
    dense = _dense_activations(model, digests)
    kind = str(every("experts")[0].settings["activation"]) if not dense and every("experts") else _activation(dense)
    head = model.vnodes[logits_of(model)]
    lengths = [info.settings["seq_len"] or info.inputs[0].shape[0] for info in every("attention")]
    learned = embedder.settings["position_encoding"] == "learned"
    layers = []
    for index, mixer in enumerate(mixers):
        hidden = dense[min(index, len(dense) - 1)].outputs[0].shape[-1] if dense else 0
        layer = _layer((attention if mixer.node.type == "gated_delta" else mixer).settings, hidden)
        if mixer.node.type == "gated_delta":
            layer = replace(layer, delta=_delta(mixer.settings, source(mixer).settings))
        elif mixer.node.type == "shared_attention":
            holder = digests.sources(mixer.node.id)[1]
            layer = replace(layer, kv_source=next((n for n in range(index) if mixers[n].node.id == holder), None))
        layers.append(layer)
    return DecoderSpec(
        vocab=integer(embedder.settings, "vocab_size"),
        dim=integer(embedder.settings, "dim"),
        positions=integer(embedder.settings, "seq_len") if learned else min(int(str(length)) for length in lengths),
        layers=tuple(layers),
        heads=integer(settings, "num_heads"),
        activation="silu" if kind == "swiglu" else kind,
        gated=bool(every("swiglu", "multiply", "experts")),
        fused=kind == "swiglu",
        norm=norm.node.type,
        eps=number(norm.settings, "eps"),
        learned_positions=learned,
        qkv_bias=flag(settings, "qkv_bias"),
        out_bias=flag(settings, "out_bias"),
        feed_forward_bias=flag(wide.settings, "bias"),
        qk_norm=settings["qk_norm"] == "rms",
        end_norms=any(source(info) is attention for info in every(norm.node.type)),
        embedding_factor=next((factor(info) for info in scales if source(info) is embedder), 1.0),
        tied=head.tied_to is not None,
        output_gate=flag(settings, "output_gate"),
        value_norm=flag(settings, "value_norm"),
        experts=next((_experts(info.settings, beside_dense=bool(dense)) for info in every("experts")), None),
        residual_factor=next((factor(info) for info in scales if source(info) is attention), 1.0),
        per_layer_dim=next((integer(info.settings, "dim") for info in every("embedder")[1:]), 0),
        layer_scale=any(info.parameters for info in scales),
        logit_factor=factor(source(head)),
        softcap=number(head.settings, "softcap") if head.settings.get("softcap") else 0.0,
    )


def _dense_activations(model: Model, digests: _NodeDigests) -> list[VNodeInfo]:
    """Returns the activation of each dense feed-forward network, but not those that gate the delta rule or a per-layer input."""
    products = (digests.sources(vnode) for vnode in model.order if model.vnodes[vnode].node.type == "multiply")
    other_gates = {
        source
        for sources in products
        if any(one is not None and model.vnodes[one].node.type in ("reshape", "scale") for one in sources)
        for source in sources
    }
    infos = (model.vnodes[vnode] for vnode in model.order if vnode not in other_gates)
    return [info for info in infos if info.node.type in _ACTIVATIONS]


def _activation(dense: list[VNodeInfo]) -> str:
    kind = dense[0].node.type if dense else "silu"
    return "gelu_tanh" if kind == "gelu" and dense[0].settings["approximate"] == "tanh" else kind


def _layer(settings: Settings, hidden: int) -> LayerSpec:
    def optional(key: str) -> int:
        return int(str(settings.get(key) or 0))

    rope, head_dim = None, integer(settings, "head_dim")
    if settings["position_encoding"] == "rope":
        rope = Rope(
            theta=number(settings, "rope_theta"), dim=optional("rope_dim"), frequencies=optional("rope_frequencies")
        )
        if settings["rope_scaling"] not in (None, 1.0):
            kind, factor = str(settings["rope_type"]), number(settings, "rope_scaling")
            rope = replace(rope, kind=kind, factor=factor, original_len=optional("rope_original_len"))
    return LayerSpec(
        rope=rope,
        window=optional("window") or None,
        scale=number(settings, "scale"),
        head_dim=head_dim,
        kv_heads=integer(settings, "num_kv_heads"),
        hidden=hidden,
        values_from_keys=bool(settings.get("values_from_keys")),
    )


def _delta(settings: Settings, convolution: Settings) -> DeltaSpec:
    kernel_size = convolution.get("kernel_size")
    return DeltaSpec(
        key_heads=integer(settings, "num_key_heads"),
        value_heads=integer(settings, "num_value_heads"),
        key_dim=integer(settings, "key_dim"),
        value_dim=integer(settings, "value_dim"),
        kernel_size=kernel_size if isinstance(kernel_size, int) else 4,
    )


def _experts(settings: Settings, *, beside_dense: bool) -> ExpertsSpec:
    dense = ""
    if beside_dense:
        dense = "parallel" if flag(settings, "expert_scales") else "shared"
    return ExpertsSpec(
        count=integer(settings, "num_experts"),
        top_k=integer(settings, "top_k"),
        hidden=integer(settings, "hidden_dim"),
        normalize=flag(settings, "normalize"),
        dense=dense,
    )


def logits_of(model: Model) -> VNodeId:
    """The node that gives the logits: the output ``logits``, or the only output, or what the only cost compares."""
    results = model.results
    if len(results) > 1:
        results = tuple(result for result in results if result.name == "logits")
    if len(results) != 1:
        raise InvalidNetwork(
            [f"model {model.definition.name!r}: found no output 'logits', which a language model must have"]
        )
    return results[0].node_id


def matched(model: Model, expected: Model) -> dict[VNodeId, VNodeId]:
    """Maps each node of ``expected`` with parameters to its equivalent in ``model``. Raises :class:`InvalidNetwork` at a difference."""
    ours, theirs = _NodeDigests(model), _NodeDigests(expected)
    pairs = [(ours.source(logits_of(model)), theirs.source(logits_of(expected)))]
    equivalent: dict[VNodeId, VNodeId] = {}
    while pairs:
        one, other = pairs.pop()
        if one is None or other is None or other in equivalent:
            continue
        before = list(zip(ours.sources(one), theirs.sources(other), strict=False))
        if ours.digests[one] != theirs.digests[other]:
            different = [pair for pair in before if ours.digest(pair[0]) != theirs.digest(pair[1])]
            if not different or None in different[0] or model.vnodes[one].node.type != expected.vnodes[other].node.type:
                raise InvalidNetwork([_difference(ours, one, theirs, other)])
            # Of two sources, the first one leads to the beginning of the model.
            pairs = different[:1]
            continue
        equivalent[other] = one
        pairs += before
    return {other: one for other, one in equivalent.items() if expected.vnodes[other].parameters}


class _NodeDigests:
    """Structural hashes of a graph's nodes: each covers the node's type, its settings and the hashes of its sources."""

    def __init__(self, model: Model) -> None:
        self._model = model
        self.digests: dict[VNodeId, str] = {}
        for vnode in model.order:
            info = model.vnodes[vnode]
            if info.node.type not in _PASS_THROUGH:
                known = (self.signature(vnode), [self.digest(source) for source in self.sources(vnode)])
                self.digests[vnode] = sha256_of(repr(known).encode())

    def digest(self, vnode: VNodeId | None) -> str:
        return "" if vnode is None else self.digests[vnode]

    def signature(self, vnode: VNodeId) -> tuple[str, ...]:
        return _signature(self._model, self._model.vnodes[vnode])

    def source(self, vnode: VNodeId) -> VNodeId | None:
        """Skips pass-through nodes backward from ``vnode``, and returns the first other node; ``None`` = the model's input."""
        current: VNodeId | None = vnode
        while current is not None and self._model.vnodes[current].node.type in _PASS_THROUGH:
            (edge,) = self._model.vnodes[current].in_edges
            current = None if edge is None else self._model.definition.edges[edge].source
        return current

    def sources(self, vnode: VNodeId) -> list[VNodeId | None]:
        """Returns the nodes that feed a node, in slot order. For commutative nodes they are sorted by type: a residual stream first."""
        info, edges = self._model.vnodes[vnode], self._model.definition.edges
        sources = [None if edge is None else self.source(edges[edge].source) for edge in info.in_edges]
        if info.node.type not in _COMMUTATIVE:
            return sources
        return sorted(sources, key=self._order)

    def _order(self, vnode: VNodeId | None) -> tuple[str, str]:
        return ("", "") if vnode is None else (self._model.vnodes[vnode].node.type, self.digests[vnode])


def _signature(model: Model, info: VNodeInfo) -> tuple[str, ...]:
    """Type and settings of a node, as far as they influence its result."""
    free = {*_FREE, "position_encoding", "rope_theta"} if info.node.type == "embedder" else set(_FREE)
    if info.node.type in ("attention", "shared_attention") and info.settings["position_encoding"] == "none":
        free.add("rope_theta")
    parts = [info.node.type]
    for key in CATALOGUE[info.node.type].keys:
        value = info.settings[key.name]
        if key.name not in free and value is not None:
            # The last digits depend on how a number was computed.
            parts.append(f"{key.name} {value:.9g}" if isinstance(value, float) else f"{key.name} {value}")
    parts += [f"{spec.name} {list(spec.shape)}" for spec in info.parameters]
    if info.tied_to is not None:
        parts.append(f"weight of the {model.vnodes[info.tied_to].node.type}")
    return tuple(parts)


def _difference(ours: _NodeDigests, one: VNodeId, theirs: _NodeDigests, other: VNodeId) -> str:
    found, expected = ours.signature(one), theirs.signature(other)
    for mine, expected_part in zip(found, expected, strict=False):
        if mine != expected_part:
            return f"VNode {one!r}: found {mine}, expected {expected_part}"
    return f"VNode {one!r}: found {len(ours.sources(one))} inputs, expected {len(theirs.sources(other))}"
