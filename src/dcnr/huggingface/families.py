"""The supported model families (:data:`FAMILIES`): the meaning of their ``config.json`` fields, and the names of their tensors.

:meth:`Family.read` and :meth:`Family.write` convert between a config and a ``DecoderSpec``; :func:`tensors` maps tensors to parameters.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from dcnr.huggingface.decoder import DecoderSpec, LayerSpec, Rope
from dcnr.huggingface.fields import REQUIRED, THETA, ConfigFields, one_of, positive, read_rope, refusal, write_rope
from dcnr.ids import VNodeId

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
_SLIDING, _FULL = "sliding_attention", "full_attention"
_PATTERN = 6
"""Default sliding-window pattern of Gemma 3: one block in this many has full attention."""
LOCAL_THETA, GLOBAL_THETA = 10_000.0, 1_000_000.0
"""Default RoPE bases of Gemma 3, for blocks with and without a sliding window."""

Bias = str | bool
"""Whether a layer has a bias: the name of the config field that decides it, or a constant."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Family:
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
    gain_from_one: bool = False
    """Whether this model family's safetensors files store norm weights minus 1, as Gemma's do."""
    prefix: str = "model"
    """Prefix of all tensor names except the head's. Models that were saved without a head omit it."""
    tensors: Mapping[str, str] = field(default_factory=dict)
    """The family's tensor names where they differ from Llama's (:data:`_TENSORS`)."""
    transposed: bool = False
    """Whether this model family's safetensors files store linear weights transposed, as [in, out], as GPT-2's do."""

    # --- from config.json ---

    def fields(self, values: Mapping[str, Any]) -> ConfigFields:
        return ConfigFields(values, self.defaults, self.names)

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
        return DecoderSpec(
            vocab=fields.size("vocab_size"),
            dim=dim,
            positions=fields.size("max_position_embeddings"),
            layers=self._layers(fields, count, head_dim),
            heads=heads,
            kv_heads=kv_heads,
            head_dim=head_dim,
            hidden=fields.optional_size("intermediate_size") or 4 * dim,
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

    def _layers(self, fields: ConfigFields, count: int, head_dim: int) -> tuple[LayerSpec, ...]:
        if self.learned_positions:
            scale = 1.0 / math.sqrt(head_dim) if fields.flag("scale_attn_weights") else 1.0
            by_layer = fields.flag("scale_attn_by_inverse_layer_idx")
            return tuple(LayerSpec(rope=None, scale=scale / (n + 1 if by_layer else 1)) for n in range(count))
        windows = self._windows(fields, count)
        scale = 1.0 / math.sqrt(head_dim)
        if fields.value("query_pre_attn_scalar") is not None:
            scale = 1.0 / math.sqrt(fields.number("query_pre_attn_scalar"))
        everywhere, within = self._ropes(fields)
        return tuple(
            LayerSpec(rope=rope, window=window, scale=scale * factor)
            for window in windows
            for rope, factor in [everywhere if window is None else within]
        )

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
            kinds = [_SLIDING if number >= first else _FULL for number in range(count)]
        elif kinds is None:
            every = fields.size("sliding_window_pattern")
            kinds = [_SLIDING if (number + 1) % every else _FULL for number in range(count)]
        if not isinstance(kinds, list) or len(kinds) != count or not {str(kind) for kind in kinds} <= {_SLIDING, _FULL}:
            raise fields.refuse("layer_types", f"{count} times {_FULL} or {_SLIDING}")
        return tuple(window if kind == _SLIDING else None for kind in kinds)

    def _ropes(self, fields: ConfigFields) -> tuple[tuple[Rope, float], tuple[Rope, float]]:
        """Returns the RoPE settings and the factor of the attention scores, for blocks without and with a sliding window."""
        positions = fields.size("max_position_embeddings")
        # Old files have two fields, new ones have one.
        name = "rope_scaling" if fields.value("rope_scaling") else "rope_parameters"
        given = fields.value(name)
        theta = positive("rope_theta", fields.value("rope_theta"))
        if "rope_local_base_freq" not in self.defaults:
            if isinstance(given, Mapping) and given.keys() & {_SLIDING, _FULL}:
                raise refusal(name, given, "the same for all layers")
            rope = read_rope(name, given, theta, positions, fields.value("original_max_position_embeddings"))
            return rope, rope
        local = positive("rope_local_base_freq", fields.value("rope_local_base_freq"))
        by_kind = fields.value("rope_parameters") or {}
        if not isinstance(by_kind, Mapping) or (by_kind and by_kind.keys().isdisjoint({_SLIDING, _FULL})):
            raise fields.refuse("rope_parameters", f"{_FULL} and {_SLIDING}")
        full = by_kind.get(_FULL)
        if name == "rope_parameters":
            name = f"{name}.{_FULL}"
        else:
            # Here the old field only updates the new one, and only for blocks without a window.
            full = {**full, **given} if isinstance(full, Mapping) and isinstance(given, Mapping) else given
        return (
            read_rope(name, full, theta, positions),
            read_rope(f"rope_parameters.{_SLIDING}", by_kind.get(_SLIDING), local, positions),
        )

    # --- to config.json ---

    def write(self, decoder: DecoderSpec) -> dict[str, Any]:
        """Returns this family's closest config for ``decoder``. It is exact if :meth:`read` turns it into an equal description."""
        values: dict[str, Any] = {
            "vocab_size": decoder.vocab,
            "hidden_size": decoder.dim,
            "num_hidden_layers": len(decoder.layers),
            "num_attention_heads": decoder.heads,
            "intermediate_size": decoder.hidden,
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
        values |= self._written_layers(decoder)
        return {self.names.get(name, name): values[name] for name in values if name in {*REQUIRED, *self.defaults}}

    def _written_layers(self, decoder: DecoderSpec) -> dict[str, Any]:
        first, *_, last = (*decoder.layers, decoder.layers[-1])
        if first.rope is None or last.rope is None:
            usual = math.isclose(first.scale, 1.0 / math.sqrt(decoder.head_dim))
            by_layer = not math.isclose(first.scale, last.scale)
            return {"scale_attn_weights": usual, "scale_attn_by_inverse_layer_idx": by_layer}
        everywhere, within = layer_kinds(decoder.layers)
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
        values["layer_types"] = [_SLIDING if layer == within else _FULL for layer in decoder.layers]
        return values


def layer_kinds(layers: Sequence[LayerSpec]) -> tuple[LayerSpec, LayerSpec | None]:
    """Returns the settings of a full-attention block and of a sliding-window one, if any. Without windows, a smaller RoPE base marks it."""
    different = list(dict.fromkeys(layers))
    different.sort(key=lambda layer: (layer.window is not None, -layer.rope.theta if layer.rope else 0.0))
    if len(different) == 1 and different[0].window is not None:
        return different[0], different[0]
    return different[0], different[-1] if len(different) > 1 else None


# --- tensors -----------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class TensorMap:
    """Maps one tensor of a safetensors file to row ranges of one VNode's parameters, which it concatenates."""

    name: str
    """Tensor name without the family's prefix, which files may omit."""
    vnode: VNodeId
    parts: tuple[tuple[str, int, int], ...]
    """The slices of a VNode's parameters that one Hugging Face tensor concatenates, each as (parameter name, first row, number of rows)."""
    transposed: bool = False
    less: float = 0.0
    """Number to add to a tensor of a Hugging Face file to get the parameter: 1 for Gemma's norm weights, otherwise 0."""


_TENSORS = {
    "embedder": "embed_tokens",
    "block": "layers",
    "attention_norm": "input_layernorm",
    "q": "self_attn.q_proj",
    "k": "self_attn.k_proj",
    "v": "self_attn.v_proj",
    "o": "self_attn.o_proj",
    "q_norm": "self_attn.q_norm",
    "k_norm": "self_attn.k_norm",
    "feed_forward_norm": "post_attention_layernorm",
    "gate": "mlp.gate_proj",
    "up": "mlp.up_proj",
    "down": "mlp.down_proj",
    "final_norm": "norm",
}
HEAD = "lm_head"


def tensors(family: Family, decoder: DecoderSpec) -> Iterator[TensorMap]:
    """Yields the mappings of all tensors of a model, VNode by VNode, in the order of the graph of :func:`~.decoder.build`."""
    names = {**_TENSORS, **family.tensors}

    def layer(name: str, vnode: str, parts: Mapping[str, tuple[int, int]], bias: bool) -> Iterator[TensorMap]:
        """Yields the tensor mappings of a linear layer's weight and bias. ``parts``: (first row, row count) by parameter name prefix."""
        for kind in ("weight", "bias") if bias else ("weight",):
            yield TensorMap(
                name=f"{name}.{kind}",
                vnode=VNodeId(vnode),
                parts=tuple((f"{part}{kind}", first, rows) for part, (first, rows) in parts.items()),
                transposed=family.transposed and kind == "weight",
            )

    def norm(name: str, vnode: str, size: int, parameter: str = "") -> Iterator[TensorMap]:
        less = 1.0 if family.gain_from_one else 0.0
        yield TensorMap(
            name=f"{name}.weight", vnode=VNodeId(vnode), parts=((f"{parameter}weight", 0, size),), less=less
        )
        if family.norm == "layernorm":
            yield TensorMap(name=f"{name}.bias", vnode=VNodeId(vnode), parts=((f"{parameter}bias", 0, size),))

    dim, hidden = decoder.dim, decoder.hidden
    embedder = VNodeId("embedder")
    yield TensorMap(name=f"{names['embedder']}.weight", vnode=embedder, parts=(("weight", 0, decoder.vocab),))
    if decoder.learned_positions:
        positions = (("position.weight", 0, decoder.positions),)
        yield TensorMap(name=f"{names['positions']}.weight", vnode=embedder, parts=positions)
    rows = {"q": decoder.heads * decoder.head_dim, "k": decoder.kv_heads * decoder.head_dim}
    rows["v"] = rows["k"]
    for number in range(len(decoder.layers)):
        block, at = f"block_{number}", f"{names['block']}.{number}."
        yield from norm(at + names["attention_norm"], f"{block}_attention_norm", dim)
        together: dict[str, dict[str, tuple[int, int]]] = {}
        for part in "qkv":
            together.setdefault(names[part], {})[f"{part}."] = (0, rows[part])
        for name, parts in together.items():
            yield from layer(at + name, f"{block}_attention", parts, decoder.qkv_bias)
        if decoder.qk_norm:
            for part in "qk":
                yield from norm(at + names[f"{part}_norm"], f"{block}_attention", decoder.head_dim, f"{part}_norm.")
        yield from layer(at + names["o"], f"{block}_attention", {"o.": (0, dim)}, decoder.out_bias)
        if decoder.end_norms:
            yield from norm(at + names["attention_end_norm"], f"{block}_attention_end_norm", dim)
        yield from norm(at + names["feed_forward_norm"], f"{block}_feed_forward_norm", dim)
        bias = decoder.feed_forward_bias
        if decoder.fused:
            # First the rows of the value, then those of the gate.
            yield from layer(at + names["up"], f"{block}_up_gate", {"": (0, hidden)}, bias)
            yield from layer(at + names["gate"], f"{block}_up_gate", {"": (hidden, hidden)}, bias)
        else:
            if decoder.gated:
                yield from layer(at + names["gate"], f"{block}_gate", {"": (0, hidden)}, bias)
            yield from layer(at + names["up"], f"{block}_up", {"": (0, hidden)}, bias)
        yield from layer(at + names["down"], f"{block}_down", {"": (0, dim)}, bias)
        if decoder.end_norms:
            yield from norm(at + names["feed_forward_end_norm"], f"{block}_feed_forward_end_norm", dim)
    yield from norm(names["final_norm"], "final_norm", dim)
    if not decoder.tied:
        yield TensorMap(name=f"{HEAD}.weight", vnode=VNodeId("head"), parts=(("weight", 0, decoder.vocab),))


# --- the table ---------------------------------------------------------------------------------------------

_ROTARY: Mapping[str, Any] = {
    "rope_theta": THETA,
    "rope_scaling": None,
    "rope_parameters": None,
    "original_max_position_embeddings": None,
}
_COMMON: Mapping[str, Any] = {
    **_ROTARY,
    "num_key_value_heads": None,
    "head_dim": None,
    "hidden_act": "silu",
    "rms_norm_eps": 1e-6,
    "tie_word_embeddings": False,
}
_MISTRAL: Mapping[str, Any] = {
    **_COMMON,
    "num_key_value_heads": 8,
    "max_position_embeddings": 131_072,
    "sliding_window": 4096,
}
_LATE: Mapping[str, Any] = {
    "max_position_embeddings": 32_768,
    "use_sliding_window": False,
    "sliding_window": 4096,
    "max_window_layers": 28,
    "layer_types": None,
}
_GEMMA: Mapping[str, Any] = {
    **_COMMON,
    "head_dim": 256,
    "tie_word_embeddings": True,
    "attention_bias": False,
    "use_bidirectional_attention": None,
}

_ROWS = (
    Family(
        model_type="gpt2",
        architecture="GPT2LMHeadModel",
        gguf="gpt2",
        defaults={
            "intermediate_size": None,
            "max_position_embeddings": 1024,
            "activation_function": "gelu_new",
            "layer_norm_epsilon": 1e-5,
            "tie_word_embeddings": True,
            "scale_attn_weights": True,
            "scale_attn_by_inverse_layer_idx": False,
            "add_cross_attention": False,
        },
        names={
            "hidden_size": "n_embd",
            "num_hidden_layers": "n_layer",
            "num_attention_heads": "n_head",
            "intermediate_size": "n_inner",
            "max_position_embeddings": "n_positions",
        },
        refused=("add_cross_attention",),
        norm="layernorm",
        eps="layer_norm_epsilon",
        gated=False,
        biases=(True, True, True),
        activation="activation_function",
        learned_positions=True,
        prefix="transformer",
        tensors={
            "embedder": "wte",
            "positions": "wpe",
            "block": "h",
            "attention_norm": "ln_1",
            **dict.fromkeys("qkv", "attn.c_attn"),
            "o": "attn.c_proj",
            "feed_forward_norm": "ln_2",
            "up": "mlp.c_fc",
            "down": "mlp.c_proj",
            "final_norm": "ln_f",
        },
        transposed=True,
    ),
    Family(
        model_type="llama",
        architecture="LlamaForCausalLM",
        gguf="llama",
        defaults={**_COMMON, "max_position_embeddings": 2048, "attention_bias": False, "mlp_bias": False},
        biases=("attention_bias", "attention_bias", "mlp_bias"),
    ),
    Family(model_type="mistral", architecture="MistralForCausalLM", gguf="llama", defaults=_MISTRAL, windows="all"),
    Family(
        model_type="ministral",
        architecture="MinistralForCausalLM",
        gguf="llama",
        defaults={**_MISTRAL, "layer_types": None},
        windows="all",
    ),
    Family(
        model_type="qwen2",
        architecture="Qwen2ForCausalLM",
        gguf="qwen2",
        defaults={**_COMMON, **_LATE, "num_key_value_heads": 32},
        biases=(True, False, False),
        windows="late",
    ),
    Family(
        model_type="qwen3",
        architecture="Qwen3ForCausalLM",
        gguf="qwen3",
        defaults={**_COMMON, **_LATE, "num_key_value_heads": 32, "head_dim": 128, "attention_bias": False},
        biases=("attention_bias", "attention_bias", False),
        qk_norm=True,
        windows="late",
    ),
    Family(
        model_type="gemma",
        architecture="GemmaForCausalLM",
        gguf="gemma",
        defaults={
            **_GEMMA,
            "num_key_value_heads": 16,
            "hidden_act": "gelu_pytorch_tanh",
            "max_position_embeddings": 8192,
        },
        refused=("use_bidirectional_attention",),
        biases=("attention_bias", "attention_bias", False),
        gelu_is_tanh=True,
        scaled_embedding=True,
        gain_from_one=True,
    ),
    Family(
        model_type="gemma3_text",
        architecture="Gemma3ForCausalLM",
        gguf="gemma3",
        defaults={
            **_GEMMA,
            "num_key_value_heads": 4,
            "hidden_activation": "gelu_pytorch_tanh",
            "max_position_embeddings": 131_072,
            "rope_theta": GLOBAL_THETA,
            "rope_local_base_freq": LOCAL_THETA,
            "query_pre_attn_scalar": 256,
            "sliding_window": 4096,
            "sliding_window_pattern": _PATTERN,
            "layer_types": None,
            "final_logit_softcapping": None,
            "attn_logit_softcapping": None,
        },
        refused=("use_bidirectional_attention", "final_logit_softcapping", "attn_logit_softcapping"),
        biases=("attention_bias", "attention_bias", False),
        activation="hidden_activation",
        qk_norm=True,
        end_norms=True,
        windows="pattern",
        scaled_embedding=True,
        gain_from_one=True,
        tensors={
            "attention_end_norm": "post_attention_layernorm",
            "feed_forward_norm": "pre_feedforward_layernorm",
            "feed_forward_end_norm": "post_feedforward_layernorm",
        },
    ),
    # Its decoder is that of the template `gpt`, whose models can therefore be written.
    Family(
        model_type="starcoder2",
        architecture="Starcoder2ForCausalLM",
        gguf="starcoder2",
        defaults={
            **_ROTARY,
            "num_key_value_heads": 2,
            "head_dim": None,
            "hidden_act": "gelu_pytorch_tanh",
            "max_position_embeddings": 4096,
            "norm_epsilon": 1e-5,
            "tie_word_embeddings": True,
            "sliding_window": None,
            "use_bias": True,
        },
        norm="layernorm",
        eps="norm_epsilon",
        gated=False,
        biases=("use_bias", "use_bias", "use_bias"),
        windows="all",
        tensors={"up": "mlp.c_fc", "down": "mlp.c_proj"},
    ),
)
FAMILIES: Mapping[str, Family] = {family.model_type: family for family in _ROWS}
"""The supported model families by ``model_type``."""


def family_of(values: Mapping[str, Any]) -> Family:
    """Returns the family of a ``config.json``. Raises :class:`~dcnr.errors.InvalidNetwork` if it is not supported."""
    model_type = values.get("model_type")
    name = model_type.strip().lower() if isinstance(model_type, str) else ""
    if name == "mistral" and "layer_types" in values:  # As in `AutoConfig`.
        name = "ministral"
    if name not in FAMILIES:
        raise refusal("model_type", model_type, one_of(FAMILIES))
    return FAMILIES[name]
