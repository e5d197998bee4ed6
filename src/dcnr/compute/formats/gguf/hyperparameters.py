"""The hyperparameters of an exported GGUF file, and the check that llama.cpp computes the model with them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from dcnr.compute.formats.decoder import DecoderSpec, LayerSpec, usual_scale
from dcnr.compute.formats.family import SLIDING, Family, layer_kinds
from dcnr.compute.formats.gguf.layout import epsilon_key, has_usual_kv_sources, own_keys, score_size
from dcnr.errors import InvalidNetwork

Metadata = dict[str, Any]
"""Key-value pairs of a GGUF header."""

GEMMA3_PERIOD = 6
_SMOLLM3_PERIOD = 4
_WITH_GELU = ("gpt2", "starcoder2", "gemma", "gemma3", "gemma4")
_WITH_OUT_BIAS = ("gpt2", "starcoder2", "llama", "granite")


def refusal(found: str, expected: str) -> InvalidNetwork:
    """Builds the error for a feature that a GGUF file cannot have."""
    return InvalidNetwork([f"llama.cpp cannot represent this model: found {found}, expected {expected}"])


def checked(name: str, spec: DecoderSpec, remarks: list[str]) -> DecoderSpec:
    """Returns what llama.cpp's architecture ``name`` makes of a model, and adds to ``remarks`` where that differs."""
    activation = "gelu_tanh" if name in _WITH_GELU else "silu"
    if (spec.activation, activation) == ("gelu", "gelu_tanh"):
        remarks.append("llama.cpp computes GELU with the tanh approximation, which differs by up to 0.0005")
    elif spec.activation != activation:
        raise refusal(f"the activation {spec.activation}", f"{activation} in the architecture {name}")
    if spec.out_bias and name not in _WITH_OUT_BIAS:
        raise refusal("attention_bias", f"none in the architecture {name}")
    if spec.feed_forward_bias and name == "smollm3":
        raise refusal("mlp_bias", f"none in the architecture {name}")
    if not spec.tied and name == "gemma":
        raise refusal("a head with its own weights", "tie_word_embeddings in the architecture gemma")
    if spec.heads * spec.head_dim != spec.dim and name in ("qwen2", "starcoder2"):
        raise refusal(f"head_dim {spec.head_dim}", f"hidden_size / num_attention_heads in the architecture {name}")
    if name == "smollm3" and _period([layer.rope is None for layer in spec.layers]) != _SMOLLM3_PERIOD:
        raise refusal("other no_rope_layers", f"RoPE in all but every {_SMOLLM3_PERIOD}th block")
    if spec.experts is not None and not spec.experts.normalize:
        raise refusal("experts without norm_topk_prob", "weights that sum to 1")
    if not has_usual_kv_sources(spec):
        raise refusal("other layer_types", "a sliding and a full block before those that share their KV caches")
    if name == "starcoder2":  # llama.cpp needs these biases. Missing ones are written as zeros.
        spec = replace(spec, qkv_bias=True, out_bias=True, feed_forward_bias=True)
    shorter = spec.within(1)
    if name in ("gemma3", "gemma4") or shorter.positions == spec.positions:
        return spec
    remarks.append(
        f"the context length is {shorter.positions:,} instead of {spec.positions:,}, because llama.cpp has no sliding window "
        f"in the architecture {name}"
    )
    return shorter


def score_scale(architecture: str, spec: DecoderSpec, layer: LayerSpec) -> float:
    """Returns the scale of a block's attention scores that llama.cpp takes from the :func:`hyperparameters`."""
    own = {"granite": layer.scale, "gemma4": 1.0}.get(architecture, score_size(architecture, spec) ** -0.5)
    return float(own * usual_scale(1, None if architecture == "mistral3" else layer.rope))


def hyperparameters(family: Family, spec: DecoderSpec) -> Metadata:
    """Returns the metadata whose keys begin with the name of the architecture, without it."""
    architecture, config, last = family.gguf, family.write(spec), spec.layers[-1]
    values: Metadata = {
        "vocab_size": spec.vocab,
        "context_length": config[family.names.get("max_position_embeddings", "max_position_embeddings")],
        "embedding_length": spec.dim,
        "block_count": len(spec.layers),
        "feed_forward_length": _by_block([layer.hidden or config["intermediate_size"] for layer in spec.layers]),
        "attention.head_count": spec.heads,
        "attention.head_count_kv": _by_block([layer.kv_heads for layer in spec.layers]),
        **dict.fromkeys(("attention.key_length", "attention.value_length"), last.head_dim),
        epsilon_key(spec.norm): float(spec.eps),
    }
    own = {key: config.get(family.names.get(field, field)) for field, key in own_keys(family).items()}
    values |= {key: value for key, value in own.items() if value is not None}
    rotary = [layer for layer in spec.layers if layer.rope]
    if not rotary:
        return values
    rope = last.rope if architecture == "gemma4" else layer_kinds(rotary)[0].rope
    if rope is None:
        return values
    values |= {"rope.dimension_count": rope.dim or last.head_dim, "rope.freq_base": float(rope.theta)}
    if (rope.kind == "llama3" and architecture != "llama") or (
        rope.kind == "yarn" and architecture in ("gemma3", "gemma4")
    ):
        raise refusal(f"the RoPE scaling {rope.kind}", f"linear or none in the architecture {architecture}")
    if rope.kind in ("linear", "yarn"):
        values |= {"rope.scaling.type": rope.kind, "rope.scaling.factor": float(rope.factor)}
    if rope.kind == "yarn":
        values["rope.scaling.original_context_length"] = rope.original_len
    match architecture:
        case "gemma3":  # For each of these keys that is missing, Ollama assumes Gemma 3 4B's value.
            return {"rope.scaling.type": "none", "rope.scaling.factor": 1.0} | values | _gemma3(spec)
        case "gemma4":
            return values | _gemma4(spec, [kind == SLIDING for kind in config["layer_types"]])
        case "mistral3":  # The names in llama.cpp, then in Ollama. The multipliers cancel YaRN's factor.
            values |= {f"rope.scaling.{key}": 1.0 for key in ("yarn_log_multiplier", "mscale", "mscale_all_dim")}
            beta = config["rope_parameters"]["llama_4_scaling_beta"]
            return values | dict.fromkeys(("attention.temperature_scale", "rope.scaling_beta"), beta)
        case "qwen35" | "qwen35moe":
            return values | _qwen35(spec, values["rope.dimension_count"] // 2)
    return values


def _by_block(values: list[int]) -> int | list[int]:
    return values[0] if len(set(values)) == 1 else values


def _period(marked: Sequence[bool]) -> int:
    """Returns n if exactly every n-th block is marked, otherwise 0."""
    period = marked.index(True) + 1 if True in marked else 0
    return period if period and all(one == (block % period == 0) for block, one in enumerate(marked, 1)) else 0


def _local_attention(spec: DecoderSpec, local: LayerSpec) -> Metadata:
    assert local.rope is not None
    if local.rope.kind or local.rope.frequencies:
        raise refusal("RoPE scaling in blocks with a sliding window", "it only in those with full attention")
    return {"attention.sliding_window": local.window or spec.positions, "rope.freq_base_swa": float(local.rope.theta)}


def _gemma3(spec: DecoderSpec) -> Metadata:
    _, local = layer_kinds(spec.layers)
    period = _period([layer != local for layer in spec.layers])
    if local is None or period < 2:
        raise refusal("other layer_types", "sliding windows, and full attention in every n-th block")
    values = _local_attention(spec, local)
    values["rope.local.freq_base"] = values["rope.freq_base_swa"]  # For Ollama.
    return values | ({} if period == GEMMA3_PERIOD else {"attention.sliding_window_pattern": period})


def _gemma4(spec: DecoderSpec, sliding: list[bool]) -> Metadata:
    if not sliding[0]:
        raise refusal("other layer_types", "a sliding window in the first block")
    sizes = ("attention.key_length_swa", "attention.value_length_swa", "rope.dimension_count_swa")
    values = _local_attention(spec, spec.layers[0]) | dict.fromkeys(sizes, spec.head_dim)
    return values | {"attention.sliding_window_pattern": sliding}


def _qwen35(spec: DecoderSpec, pairs: int) -> Metadata:
    period, delta = _period([layer.delta is None for layer in spec.layers]), spec.layers[0].delta
    if not period or delta is None:
        raise refusal("other layer_types", "linear attention, and full attention in every n-th block")
    if delta.key_dim != delta.value_dim:
        raise refusal(f"linear_value_head_dim {delta.value_dim}", f"linear_key_head_dim {delta.key_dim}")
    return {
        "full_attention_interval": period,
        "ssm.inner_size": delta.value_heads * delta.value_dim,
        # Text has the same position on the three axes of M-RoPE, among which the frequencies alternate.
        "rope.dimension_sections": [(pairs + 2) // 3, (pairs + 1) // 3, pairs // 3, 0],
        "rope.mrope_interleaved": True,  # For Ollama.
    }
