"""The tensors of a decoder in a file: their names and arrangement (:class:`Layout`), and their mapping to VNodes (:func:`tensors`)."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from dcnr.compute.formats.decoder import DecoderSpec, DeltaSpec, ExpertsSpec, LayerSpec
from dcnr.compute.formats.tensor_map import Swap, TensorMap
from dcnr.ids import VNodeId

HEAD = "lm_head"
_TENSORS = {
    "embedder": "embed_tokens",
    "block": "layers",
    "attention_norm": "input_layernorm",
    **{part: f"self_attn.{part}_proj" for part in "qkvo"},
    **{f"{part}_norm": f"self_attn.{part}_norm" for part in "qk"},
    **{f"delta_{part}": f"linear_attn.in_proj_{part}" for part in ("qkv", "a", "b", "z")},
    "delta_conv": "linear_attn.conv1d",
    "delta_norm": "linear_attn.norm",
    "delta_out": "linear_attn.out_proj",
    "feed_forward_norm": "post_attention_layernorm",
    **{part: f"mlp.{part}_proj" for part in ("gate", "up", "down")},
    "router": "mlp.gate",
    "shared_weight": "mlp.shared_expert_gate",
    "dense_end_norm": "post_feedforward_layernorm_1",
    "experts_norm": "pre_feedforward_layernorm_2",
    "experts_end_norm": "post_feedforward_layernorm_2",
    "per_layer_embedder": "embed_tokens_per_layer",
    "per_layer_input": "per_layer_model_projection",
    "per_layer_input_norm": "per_layer_projection_norm",
    "per_layer_gate": "per_layer_input_gate",
    "per_layer_out": "per_layer_projection",
    "per_layer_end_norm": "post_per_layer_input_norm",
    "final_norm": "norm",
    # These are complete: no `.weight` follows.
    "a_log": "linear_attn.A_log",
    "dt_bias": "linear_attn.dt_bias",
    "router_norm": "router.scale",
    "expert": "mlp.experts.{expert}.{part}_proj.weight",
    "experts": "mlp.experts.{part}_proj",
    "experts_scale": "router.per_expert_scale",
    "scale": "layer_scalar",
}
"""The usual names in ``transformers``, by the end of a VNode's id or by the part of a VNode."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Layout:
    """How a file format names and arranges the tensors of a decoder."""

    tensors: Mapping[str, str] = field(default_factory=dict)
    """The tensor names that differ from the usual ones (:data:`_TENSORS`). Parts with one name are one tensor."""
    transposed: bool = False
    """Whether files store linear weights transposed, as [in, out], as GPT-2's do."""
    gain_from_one: bool = False
    """Whether files store norm weights minus 1, as Gemma's do. This never applies to the norm after the delta rule."""
    experts: str = "fused"
    """The tensors of experts: ``separate`` (three per expert), ``stacked`` (three in all), ``fused`` (``gate_up`` and ``down``)."""
    llama_cpp: bool = False
    """Whether files have llama.cpp's forms: tiled value heads, -exp(a_log), and a convolution with two axes."""


def tensors(layout: Layout, decoder: DecoderSpec) -> Iterator[TensorMap]:
    """Yields the mappings of all tensors of a model, VNode by VNode, in the order of the graph of :func:`~.decoder.build`."""
    model = _Tensors(layout, decoder)
    yield model.whole(f"{model.names['embedder']}.weight", "embedder", decoder.vocab)
    if decoder.learned_positions:
        yield model.whole(f"{model.names['positions']}.weight", "embedder", decoder.positions, "position.weight")
    for number, layer in enumerate(decoder.layers):
        block = _Tensors(layout, decoder, number)
        yield from block.norm("attention_norm")
        yield from block.attention(layer) if layer.delta is None else block.delta(layer.delta)
        if decoder.end_norms:
            yield from block.norm("attention_end_norm")
        yield from block.norm("feed_forward_norm")
        if layer.hidden:
            yield from block.dense(layer.hidden)
        if decoder.experts is not None:
            yield from block.experts(decoder.experts)
        if decoder.end_norms:
            yield from block.norm("feed_forward_end_norm")
        if decoder.per_layer_dim:
            yield from block.per_layer_input(number)
        if decoder.layer_scale:
            yield block.whole(block.names["scale"], "scale", 1)
    yield from model.norm("final_norm")
    if not decoder.tied:
        yield model.whole(f"{HEAD}.weight", "head", decoder.vocab)


def unused_tensors(layout: Layout, decoder: DecoderSpec) -> set[str]:
    """Returns the names of tensors that a file may have although the model does not read them: keys and values of blocks that share them."""
    unshared = replace(decoder, layers=tuple(replace(layer, kv_source=None) for layer in decoder.layers))
    if unshared == decoder:
        return set()
    return {tensor.name for tensor in tensors(layout, unshared)} - {tensor.name for tensor in tensors(layout, decoder)}


class _Tensors:
    """Makes the tensor mappings of the block ``number``, or of the VNodes outside the blocks. VNode ids are given without the block's."""

    def __init__(self, layout: Layout, decoder: DecoderSpec, number: int | None = None) -> None:
        self._layout, self._decoder = layout, decoder
        self.names = {**_TENSORS, **layout.tensors}
        self._name_prefix = "" if number is None else f"{self.names['block']}.{number}."
        self._id_prefix = "" if number is None else f"block_{number}_"

    def _map(self, name: str, vnode: str, parts: list[tuple[str, int, int]], **form: Any) -> TensorMap:
        return TensorMap(
            name=self._name_prefix + name, vnode=VNodeId(self._id_prefix + vnode), parts=tuple(parts), **form
        )

    def whole(self, name: str, vnode: str, rows: int, parameter: str = "weight", **form: Any) -> TensorMap:
        """Returns the mapping of a tensor that is one parameter. ``form``: further fields of the mapping."""
        return self._map(name, vnode, [(parameter, 0, rows)], **form)

    def _linear(
        self, key: str, vnode: str, parts: list[tuple[str, int, int]], bias: bool, **form: Any
    ) -> Iterator[TensorMap]:
        """Yields the mappings of a linear layer's weight and bias. ``parts`` have the parameters' names up to ``weight``."""
        for kind in ("weight", "bias") if bias else ("weight",):
            named = [(part + kind, first, rows) for part, first, rows in parts]
            transposed = self._layout.transposed and kind == "weight"
            yield self._map(f"{self.names[key]}.{kind}", vnode, named, transposed=transposed, **form)

    def _weight(self, vnode: str, count: int, **form: Any) -> TensorMap:
        """Returns the mapping of a VNode whose only parameter is a ``weight`` of ``count`` rows."""
        return self._map(f"{self.names[vnode]}.weight", vnode, [("weight", 0, count)], **form)

    def norm(self, key: str, vnode: str = "", size: int = 0) -> Iterator[TensorMap]:
        """Yields the mappings of a norm of the residual stream, or of one of ``size`` that is a part of ``vnode``."""
        name, part, size = self.names[key], f"{key}." if vnode else "", size or self._decoder.dim
        yield self.whole(f"{name}.weight", vnode or key, size, f"{part}weight", less=float(self._layout.gain_from_one))
        if self._decoder.norm == "layernorm":
            yield self.whole(f"{name}.bias", vnode or key, size, f"{part}bias")

    def attention(self, layer: LayerSpec) -> Iterator[TensorMap]:
        decoder = self._decoder
        queries, keys = decoder.heads * layer.head_dim, layer.kv_heads * layer.head_dim
        if layer.kv_source is not None:
            present = "q"
        else:
            present = "qk" if layer.values_from_keys else "qkv"
        together: dict[str, list[tuple[str, int, int]]] = {}
        for part in present:
            together.setdefault(self.names[part], []).append((f"{part}.", 0, queries if part == "q" else keys))
        for parts in together.values():
            key, order = parts[0][0][0], None
            if key == "q" and decoder.output_gate:
                # DCNR has all gates, then all queries. Files have the query and the gate of one head after another.
                parts, order = [("q.", queries, queries), *parts], Swap(2, decoder.heads, layer.head_dim)
            yield from self._linear(key, "attention", parts, decoder.qkv_bias, rows=order)
        if decoder.qk_norm:
            for part in present.removesuffix("v"):
                yield from self.norm(f"{part}_norm", "attention", layer.head_dim)
        yield from self._linear("o", "attention", [("o.", 0, decoder.dim)], decoder.out_bias)

    def delta(self, delta: DeltaSpec) -> Iterator[TensorMap]:
        llama_cpp, heads = self._layout.llama_cpp, delta.value_heads
        values = heads * delta.value_dim

        def grouped(size: int, start: int = 0) -> Swap | None:
            """In ``transformers``, the value heads of one key head are adjacent."""
            same = llama_cpp or delta.key_heads in (1, heads)
            return None if same else Swap(heads // delta.key_heads, delta.key_heads, size, start)

        channels = grouped(delta.value_dim, delta.channels - values)
        yield self._weight("delta_qkv", delta.channels, rows=channels)
        yield self._weight(
            "delta_conv", delta.channels, rows=channels, reshaped=() if llama_cpp else (-1, 1, delta.kernel_size)
        )
        yield self._weight("delta_a", heads, rows=grouped(1))
        yield self._weight("delta_b", heads, rows=grouped(1))
        yield self._map(self.names["a_log"], "delta", [("a_log", 0, heads)], rows=grouped(1), negative_exp=llama_cpp)
        yield self._map(self.names["dt_bias"], "delta", [("dt_bias", 0, heads)], rows=grouped(1))
        yield self._weight("delta_norm", delta.value_dim)
        yield self._weight("delta_z", values, rows=grouped(delta.value_dim))
        yield self._weight("delta_out", self._decoder.dim, columns=grouped(delta.value_dim))

    def dense(self, hidden: int) -> Iterator[TensorMap]:
        decoder, bias = self._decoder, self._decoder.feed_forward_bias
        if decoder.fused:
            parts = ["up", "gate"]
        else:
            parts = ["gate", "up"] if decoder.gated else ["up"]
        for position, part in enumerate(parts):
            # A file's single matrix has the gate first, and DCNR's has it second.
            share = (0, int(part == "up"), 2) if self.names["gate"] == self.names["up"] else None
            vnode, first = ("up_gate", position * hidden) if decoder.fused else (part, 0)
            yield from self._linear(part, vnode, [("", first, hidden)], bias, share=share)
        yield from self._linear("down", "down", [("", 0, decoder.dim)], bias)

    def experts(self, experts: ExpertsSpec) -> Iterator[TensorMap]:
        count, dim, parallel = experts.count, self._decoder.dim, experts.dense == "parallel"
        if experts.dense == "shared":
            yield self._weight("shared_weight", 1)
        if parallel:
            yield from self.norm("dense_end_norm")
            yield self.whole(self.names["router_norm"], "router_norm", dim)
            yield from self.norm("experts_norm")
        yield self._weight("router", count)
        shapes = {"gate": (experts.hidden, dim), "up": (experts.hidden, dim), "down": (dim, experts.hidden)}
        if self._layout.experts == "separate":
            for expert in range(count):
                for part, (rows, _) in shapes.items():
                    name = self.names["expert"].format(expert=expert, part=part)
                    yield self._map(name, "experts", [(f"{part}.weight", expert * rows, rows)])
        else:
            for group in (["gate", "up"], ["down"]) if self._layout.experts == "fused" else ([part] for part in shapes):
                rows, columns = shapes[group[0]]
                yield self._map(
                    self.names["experts"].format(part="_".join(group)),
                    "experts",
                    [(f"{part}.weight", 0, count * rows) for part in group],
                    rows=Swap(2, count, rows) if len(group) > 1 else None,
                    reshaped=(count, -1, columns),
                )
        if parallel:
            yield self.whole(self.names["experts_scale"], "experts", count, "scale")
            yield from self.norm("experts_end_norm")

    def per_layer_input(self, number: int) -> Iterator[TensorMap]:
        decoder, width = self._decoder, self._decoder.per_layer_dim
        # Files have one projection, one norm and one table for all blocks.
        common = [
            self._weight("per_layer_input", width, share=(0, number, len(decoder.layers))),
            *([self._weight("per_layer_input_norm", width)] if number == 0 else []),
            self._weight("per_layer_embedder", decoder.vocab, share=(1, number, len(decoder.layers))),
        ]
        yield from (replace(tensor, name=tensor.name.removeprefix(self._name_prefix)) for tensor in common)
        yield self._weight("per_layer_gate", width)
        yield self._weight("per_layer_out", decoder.dim)
        yield from self.norm("per_layer_end_norm")
