"""A model family of ``transformers``: :meth:`Family.read` and :meth:`Family.write` convert between its config and a ``DecoderSpec``."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from dcnr.compute.formats.decoder import DecoderSpec, LayerSpec, Rope
from dcnr.compute.formats.fields import REQUIRED, ConfigFields, one_of, positive, read_rope, refusal, write_rope
from dcnr.compute.formats.layout import HEAD, Layout
from dcnr.compute.formats.wrappers import text_config

ACTIVATIONS = {
    "gelu": "gelu",
    "gelu_python": "gelu",
    "gelu_new": "gelu_tanh",
    "gelu_pytorch_tanh": "gelu_tanh",
    "gelu_fast": "gelu_tanh",
    "silu": "silu",
    "swish": "silu",
    "relu": "relu",
}
_WRITTEN_ACTIVATIONS = {"gelu": "gelu", "gelu_tanh": "gelu_pytorch_tanh", "silu": "silu", "relu": "relu"}
LAYERS_MOST = 1000
"""Limit for the layer count, several times that of the deepest published models. A wrong count would exhaust memory."""
QK_EPS = 1e-6
"""The epsilon of the node type ``attention`` for the norm of queries and keys."""
SLIDING, FULL = "sliding_attention", "full_attention"

Bias = str | bool
"""Whether a layer has a bias: the name of the config field that decides it, or a constant."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Family(Layout):
    """A model family of ``transformers``, such as Llama: how its config and tensors map to a ``DecoderSpec``."""

    model_type: str
    architecture: str
    """Name of the family's causal LM class in ``transformers``."""
    gguf: str
    """llama.cpp's architecture for the family. A GGUF file is read as the first family of its architecture."""
    defaults: Mapping[str, Any]
    """Default values of the family's config fields, other than those that every config must give (``fields.REQUIRED``)."""
    names: Mapping[str, str] = field(default_factory=dict)
    """The family's own names for config fields, by the name that most families use."""
    refused: tuple[str, ...] = ()
    """Config fields that enable unsupported features. They must be false or null."""
    norm: str = "rmsnorm"
    eps: str = "rms_norm_eps"
    """Name of the config field with the epsilon of the norms."""
    gated: bool = True
    biases: tuple[Bias, Bias, Bias] = (False, False, False)
    """Whether the QKV, attention output and feed-forward layers have biases: each a constant, or the config field that decides it."""
    activation: str = "hidden_act"
    """Name of the config field with the activation function."""
    gelu_is_tanh: bool = False
    """Whether the activation ``gelu`` means the tanh approximation."""
    learned_positions: bool = False
    qk_norm: bool = False
    end_norms: bool = False
    windows: str = ""
    """Blocks with a sliding window, unless ``layer_types`` lists them: '' = none, ``all``, ``late`` (last), ``pattern`` (5 of 6)."""
    scaled_embedding: bool = False
    """Whether embeddings are multiplied by the square root of the hidden size."""
    prefix: str = "model"
    """Prefix of all tensor names except the head's. Models that were saved without a head omit it."""
    exported: bool = True
    """Whether models are exported as this family. If not, another one describes the same models."""

    def full_name(self, name: str) -> str:
        """Returns the name that a tensor of :func:`~.layout.tensors` has in the family's files."""
        return name if name.startswith(HEAD) else f"{self.prefix}.{name}"

    # --- from config.json ---

    def fields(self, values: Mapping[str, Any]) -> ConfigFields:
        return ConfigFields(text_config(values), self.defaults, self.names)

    def read(self, fields: ConfigFields) -> DecoderSpec:
        """Returns the architecture that a config describes. Raises :class:`~dcnr.errors.InvalidNetwork` for unsupported values."""
        dim, heads = fields.size("hidden_size"), fields.size("num_attention_heads")
        count = fields.size("num_hidden_layers", LAYERS_MOST)
        head_dim = fields.optional_size("head_dim")
        if head_dim is None:
            if dim % heads:
                raise fields.refuse("hidden_size", f"a multiple of {fields.name('num_attention_heads')} {heads}")
            head_dim = dim // heads
        kv_heads = fields.optional_size("num_key_value_heads") or heads
        if heads % kv_heads:
            raise fields.refuse("num_key_value_heads", f"a divisor of {fields.name('num_attention_heads')} {heads}")
        if head_dim % 2 and not self.learned_positions:
            raise refusal("head_dim", head_dim, "an even number, because positions are rotary")
        eps = fields.number(self.eps)
        if self.qk_norm and not math.isclose(eps, QK_EPS):
            raise fields.refuse(self.eps, f"{QK_EPS:g}, because queries and keys are normalised")
        for name in self.refused:
            if fields.value(name):
                raise fields.refuse(name, "false or null")
        activation = fields.choice(self.activation, ACTIVATIONS)
        qkv_bias, out_bias, feed_forward_bias = (
            bias if isinstance(bias, bool) else fields.flag(bias) for bias in self.biases
        )
        hidden = fields.optional_size("intermediate_size") or 4 * dim
        plain = LayerSpec(
            rope=None, scale=1.0 / math.sqrt(head_dim), head_dim=head_dim, kv_heads=kv_heads, hidden=hidden
        )
        return DecoderSpec(
            vocab=fields.size("vocab_size"),
            dim=dim,
            positions=fields.size("max_position_embeddings"),
            layers=tuple(self._layers(fields, count, plain)),
            heads=heads,
            activation="gelu_tanh" if self.gelu_is_tanh and activation == "gelu" else activation,
            gated=self.gated,
            # One matrix multiplication instead of two is faster.
            fused=self.gated and activation == "silu",
            norm=self.norm,
            eps=eps,
            learned_positions=self.learned_positions,
            qkv_bias=qkv_bias,
            out_bias=out_bias,
            feed_forward_bias=feed_forward_bias,
            qk_norm=self.qk_norm,
            end_norms=self.end_norms,
            embedding_factor=math.sqrt(dim) if self.scaled_embedding else 1.0,
            tied=fields.flag("tie_word_embeddings"),
        )

    def _layers(self, fields: ConfigFields, count: int, plain: LayerSpec) -> list[LayerSpec]:
        """Returns the settings of all blocks. ``plain``: a block of the model's sizes, with the usual scale and without RoPE."""
        if self.learned_positions:
            scale = plain.scale if fields.flag("scale_attn_weights") else 1.0
            by_layer = fields.flag("scale_attn_by_inverse_layer_idx")
            return [replace(plain, scale=scale / (n + 1 if by_layer else 1)) for n in range(count)]
        windows, scale = self._windows(fields, count), plain.scale
        if fields.value("query_pre_attn_scalar") is not None:
            scale = 1.0 / math.sqrt(fields.number("query_pre_attn_scalar"))
        everywhere, within = self._ropes(fields, plain.head_dim)
        layers = []
        for window in windows:
            rope, factor = everywhere if window is None else within
            layers.append(replace(plain, rope=rope, window=window, scale=scale * factor))
        return layers

    def _windows(self, fields: ConfigFields, count: int) -> tuple[int | None, ...]:
        """Returns the sliding window size of each block; ``None`` = full attention."""
        if not self.windows or (self.windows == "late" and not fields.flag("use_sliding_window")):
            return (None,) * count
        window = fields.optional_size("sliding_window")
        kinds = fields.value("layer_types")
        if window is None or (kinds is None and self.windows == "all"):
            return (window,) * count
        if kinds is None and self.windows == "late":
            first = fields.value("max_window_layers")
            if isinstance(first, bool) or not isinstance(first, int):
                raise fields.refuse("max_window_layers", "an integer")
            kinds = [SLIDING if number >= first else FULL for number in range(count)]
        else:
            every = fields.size("sliding_window_pattern") if kinds is None else 1
            kinds = listed_kinds(fields, count, (FULL, SLIDING), every)
        return tuple(window if kind == SLIDING else None for kind in kinds)

    def _rope_field(self, fields: ConfigFields) -> tuple[str, Any]:
        """Returns the name and the value of the field that describes RoPE. Old files have two fields, new ones have one."""
        name = "rope_scaling" if fields.value("rope_scaling") else "rope_parameters"
        return name, fields.value(name) or self.defaults[name] or fields.value(name)

    def _rope(self, fields: ConfigFields, name: str, given: Any, head_dim: int) -> tuple[Rope, float]:
        """Reads the RoPE that all blocks have, from the value ``given`` of the field ``name``."""
        if isinstance(given, Mapping) and given.keys() & {SLIDING, FULL}:
            raise refusal(name, given, "the same for all layers")
        theta, positions = positive("rope_theta", fields.value("rope_theta")), fields.size("max_position_embeddings")
        return read_rope(name, given, theta, positions, fields.value("original_max_position_embeddings"))

    def _ropes(self, fields: ConfigFields, head_dim: int) -> tuple[tuple[Rope, float], tuple[Rope, float]]:
        """Returns the RoPE settings and the factor of the attention scores, for blocks without and with a sliding window."""
        name, given = self._rope_field(fields)
        if "rope_local_base_freq" not in self.defaults:
            rope = self._rope(fields, name, given, head_dim)
            return rope, rope
        theta, positions = positive("rope_theta", fields.value("rope_theta")), fields.size("max_position_embeddings")
        local = positive("rope_local_base_freq", fields.value("rope_local_base_freq"))
        by_kind = fields.value("rope_parameters") or {}
        if not isinstance(by_kind, Mapping) or (by_kind and by_kind.keys().isdisjoint({SLIDING, FULL})):
            raise fields.refuse("rope_parameters", f"{FULL} and {SLIDING}")
        full = by_kind.get(FULL)
        if name == "rope_parameters":
            name = f"{name}.{FULL}"
        else:
            # Here the old field only updates the new one, and only for blocks without a window.
            full = {**full, **given} if isinstance(full, Mapping) and isinstance(given, Mapping) else given
        return (
            read_rope(name, full, theta, positions),
            read_rope(f"rope_parameters.{SLIDING}", by_kind.get(SLIDING), local, positions),
        )

    # --- to config.json ---

    def write(self, decoder: DecoderSpec) -> dict[str, Any]:
        """Returns this family's closest config for ``decoder``. It is exact if :meth:`read` turns it into an equal description."""
        values = self._written(decoder)
        if "rope_parameters" in values:  # It replaces the two older fields.
            values = {name: value for name, value in values.items() if name not in ("rope_theta", "rope_scaling")}
        return {self.names.get(name, name): values[name] for name in values if name in {*REQUIRED, *self.defaults}}

    def is_typical(self, decoder: DecoderSpec) -> bool:
        """Whether ``decoder`` is exported as this family even if an earlier one of the table describes it too."""
        return False

    def _written(self, decoder: DecoderSpec) -> dict[str, Any]:
        """Returns values for config fields by their usual names, also for fields that the family does not have."""
        values: dict[str, Any] = {
            "vocab_size": decoder.vocab,
            "hidden_size": decoder.dim,
            "num_hidden_layers": len(decoder.layers),
            "num_attention_heads": decoder.heads,
            "intermediate_size": decoder.hidden or 4 * decoder.dim,
            "num_key_value_heads": decoder.kv_heads,
            "head_dim": decoder.head_dim,
            "max_position_embeddings": decoder.positions,
            "tie_word_embeddings": decoder.tied,
            self.eps: decoder.eps,
            self.activation: _WRITTEN_ACTIVATIONS[decoder.activation],
        }
        biases = (decoder.qkv_bias, decoder.out_bias, decoder.feed_forward_bias)
        for bias, present in zip(self.biases, biases, strict=True):
            if isinstance(bias, str):
                # A bias that the model lacks can be written as zeros, but one that it has cannot be left out.
                values[bias] = values.get(bias, False) or present
        return values | self._written_layers(decoder)

    def _written_layers(self, decoder: DecoderSpec) -> dict[str, Any]:
        first, last = decoder.layers[0], decoder.layers[-1]
        if not (rotary := [layer for layer in decoder.layers if layer.rope]):
            usual = math.isclose(first.scale, 1.0 / math.sqrt(decoder.head_dim))
            by_layer = not math.isclose(first.scale, last.scale)
            return {"scale_attn_weights": usual, "scale_attn_by_inverse_layer_idx": by_layer}
        everywhere, within = layer_kinds(rotary)
        assert everywhere.rope is not None
        scaling = write_rope(everywhere.rope, everywhere.scale, decoder.head_dim)
        values: dict[str, Any] = {"rope_theta": everywhere.rope.theta, "rope_scaling": scaling}
        # An integer in all published models.
        values["query_pre_attn_scalar"] = round(everywhere.scale**-2)
        # Gemma 3 needs a number, even without a block that uses it.
        values["sliding_window"] = decoder.positions if self.windows == "pattern" else None
        if within is not None:
            assert within.rope is not None
            # A window that no sequence leaves is as good as none.
            values["sliding_window"] = within.window or decoder.positions
            values["use_sliding_window"] = True
            values["rope_local_base_freq"] = within.rope.theta
        values["layer_types"] = [SLIDING if layer == within else FULL for layer in decoder.layers]
        return values


def layer_kinds(layers: Sequence[LayerSpec]) -> tuple[LayerSpec, LayerSpec | None]:
    """Returns the settings of a full-attention block and of a sliding-window one, if any. Without windows, a smaller RoPE base marks it."""
    different = list(dict.fromkeys(layer for layer in layers if layer.delta is None))
    different.sort(key=lambda layer: (layer.window is not None, -layer.rope.theta if layer.rope else 0.0))
    if len(different) == 1 and different[0].window is not None:
        return different[0], different[0]
    return different[0], different[-1] if len(different) > 1 else None


def listed_kinds(fields: ConfigFields, count: int, kinds: Sequence[str], every: int) -> list[str]:
    """Returns the field ``layer_types``, which may have ``kinds``. By default, one block in ``every`` has the first, the others the last."""
    listed = fields.value("layer_types")
    if listed is None:
        return [kinds[-1] if (number + 1) % every else kinds[0] for number in range(count)]
    if not isinstance(listed, list) or len(listed) != count or any(kind not in kinds for kind in listed):
        raise fields.refuse("layer_types", f"{count} times {one_of(kinds)}")
    return listed
