"""Reads a model's architecture from a GGUF header as llama.cpp does, by translating it to the config of its family (:mod:`.families`)."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import numpy as np

from dcnr.compute.formats.decoder import DecoderSpec, LayerSpec, Rope
from dcnr.compute.formats.families import FAMILIES
from dcnr.compute.formats.family import FULL, SLIDING, Family
from dcnr.compute.formats.fields import THETA, ConfigFields, one_of, positive, refusal
from dcnr.compute.formats.gguf.layout import (
    KEYS,
    ROPE_FACTORS,
    epsilon_key,
    frequencies,
    has_usual_kv_sources,
    own_keys,
    rope_factors,
    score_size,
)
from dcnr.compute.formats.gguf.reader import GgufTensor, Header
from dcnr.compute.formats.wrappers import unsupported_part
from dcnr.model.node_type import LLAMA3_ROTATIONS

_FIXED: Mapping[str, Any] = {
    **dict.fromkeys(("expert_count", "pooling_type", "final_logit_softcapping", "attn_logit_softcapping"), 0),
    **{f"rope.scaling.{key}": 1 for key in ("attn_factor", "yarn_attn_factor", "yarn_ext_factor", "yarn_truncate")},
    **{f"rope.scaling.{prefix}beta_fast": 32 for prefix in ("", "yarn_")},
    **{f"rope.scaling.{prefix}beta_slow": 1 for prefix in ("", "yarn_")},
    **dict.fromkeys(("attention.causal", "norm_top_k_prob", "ssm.v_head_reordered"), True),
    "attention.scale": 0,
}
"""Keys of features that are not supported unless the family has a field for them, with the value that turns each one off."""
_OTHER_FILES = {
    "adapter": "that of a complete model, and not of a LoRA adapter: import its peft folder with `dcnr model import-hf`",
    "clip": "that of a language model, and not of a vision projector: take the file without mmproj in its name",
    **dict.fromkeys(
        ("gemma4-assistant", "eagle3", "dflash"),
        "that of a complete model, and not of a draft model for speculative decoding: take the file of the model itself",
    ),
}
_MODEL_TYPES = {"gpt-oss": "gpt_oss", "gptoss": "gpt_oss", "granitehybrid": "mamba", "falcon-h1": "falcon_h1"}
"""Unsupported architectures whose ``model_type`` is spelled differently."""
_ROPE_FACTORS_MOST = 1024
"""Limit for the rotations of a head, each of which takes a while to compute. Published models have up to 256."""


def family_in(metadata: Mapping[str, Any]) -> Family:
    """Returns the family of a file's architecture. Raises :class:`~dcnr.errors.InvalidNetwork` if there is none."""
    for key in ("general.type", "general.architecture"):
        if expected := _OTHER_FILES.get(str(metadata.get(key))):
            raise refusal(key, metadata[key], expected)
    architecture = metadata.get("general.architecture")
    for family in FAMILIES.values():
        if family.gguf == architecture:
            return family
    known = one_of(dict.fromkeys(family.gguf for family in FAMILIES.values()))
    part = unsupported_part(_MODEL_TYPES.get(str(architecture), str(architecture)))
    reason = f"{part} are not supported, so " if part else ""
    raise refusal("general.architecture", architecture, f"{known}: {reason}no variant of this model can be imported")


def config_fields(family: Family, header: Header) -> ConfigFields:
    """Returns the config that a file's metadata amounts to. Its errors have the names of the file's keys."""
    keys = KEYS | own_keys(family) | {family.eps: epsilon_key(family.norm)}
    own, embedding = _own(family, header), header.tensors.get("token_embd.weight")
    values = {field: _uniform(own.get(key)) for field, key in keys.items()}
    values |= {
        "vocab_size": embedding and embedding.shape[0],
        "tie_word_embeddings": "output.weight" not in header.tensors,
    }
    values["rope_theta"] = own.get("rope.freq_base", family.defaults.get("rope_theta"))
    values["rope_scaling"] = rope = _rope_scaling(family, own)
    if family.gguf in ("gemma3", "gemma4"):  # llama.cpp has no sliding window in the other architectures.
        keys |= {field: f"attention.{field}" for field in ("sliding_window", "sliding_window_pattern")}
        values |= {"sliding_window": own.get("attention.sliding_window") or None, "query_pre_attn_scalar": None}
        values["rope_local_base_freq"] = own.get("rope.freq_base_swa", THETA)
        pattern = own.get("attention.sliding_window_pattern")
        if isinstance(pattern, list):
            values["layer_types"] = [SLIDING if local else FULL for local in pattern]
        elif pattern is not None:
            values["sliding_window_pattern"] = pattern
    names = {field: f"{family.gguf}.{key}" for field, key in keys.items()} | {"vocab_size": "token_embd.weight"}
    if family.gguf.endswith("moe"):  # Only the experts have a width.
        values["intermediate_size"] = None
    match family.gguf:
        case "granite":  # llama.cpp leaves out a factor that is missing or 0.
            values |= {field: values[field] or 1.0 for field in ("embedding_multiplier", "residual_multiplier")}
        case "mistral3":
            rope |= {"mscale": 1.0, "mscale_all_dim": own.get("rope.scaling.yarn_log_multiplier")}
            rope["llama_4_scaling_beta"] = own.get("attention.temperature_scale")
        case "qwen3moe":
            values["norm_topk_prob"] = True
        case "qwen35" | "qwen35moe":
            rotated, size = own.get("rope.dimension_count"), values["head_dim"]
            values["partial_rotary_factor"] = rotated / size if type(rotated) is type(size) is int and size else 1
            values["full_attention_interval"] = own.get("full_attention_interval", 4)
            recurrent = own.get("attention.recurrent_layers")
            if isinstance(recurrent, list):
                values["layer_types"] = ["linear_attention" if linear else FULL for linear in recurrent]
        case "gemma4":
            values |= _gemma4(values, own, header)
            names |= {"global_head_dim": names["head_dim"], "head_dim": f"{names['head_dim']}_swa"}
    return ConfigFields(values, {**dict.fromkeys(KEYS), **family.defaults}, names)


def _uniform(value: Any) -> Any:
    """Returns the one value of an array that has it for each block, and anything else as it is."""
    return value[0] if isinstance(value, list) and value and value.count(value[0]) == len(value) else value


def _rope_scaling(family: Family, own: Mapping[str, Any]) -> dict[str, Any]:
    factor = own.get("rope.scaling.factor", own.get("rope.scale_linear"))
    if (kind := own.get("rope.scaling.type", "linear")) not in ("none", "linear", "yarn"):
        raise refusal(f"{family.gguf}.rope.scaling.type", kind, "none, linear or yarn")
    return {
        "rope_type": "default" if kind == "none" or factor in (None, 0, 1) else kind,
        "factor": factor,
        "original_max_position_embeddings": own.get("rope.scaling.original_context_length", own.get("context_length")),
    }


def _gemma4(values: Mapping[str, Any], own: Mapping[str, Any], header: Header) -> dict[str, Any]:
    """Returns the config fields for which a file has arrays by block, or no keys. The shapes of the tensors confirm them later."""
    hidden, heads = (
        value if isinstance(value, list) and value else [value]
        for value in (values["intermediate_size"], values["num_key_value_heads"])
    )
    kinds = values.get("layer_types", [])
    if kinds[-1:] != [FULL]:
        key = "attention.sliding_window_pattern"
        raise refusal(f"gemma4.{key}", own.get(key), "an array by block that ends with full attention")
    if ROPE_FACTORS not in header.tensors:
        raise refusal(ROPE_FACTORS, None, "this tensor, which says how much of a head rotates")
    first_full = f"blk.{kinds.index(FULL)}"
    return {
        "intermediate_size": hidden[0],
        "use_double_wide_mlp": hidden[-1] != hidden[0],
        "num_key_value_heads": heads[0],
        "num_global_key_value_heads": heads[-1],
        "head_dim": own.get("attention.key_length_swa"),
        "global_head_dim": values["head_dim"],
        "attention_k_eq_v": header.tensors.keys().isdisjoint(
            {f"{first_full}.attn_{part}.weight" for part in ("v", "qkv")}
        ),
        "enable_moe_block": bool(values["num_experts"]),
        "vocab_size_per_layer_input": values["vocab_size"],
        "rope_parameters": {
            SLIDING: {"rope_theta": values["rope_local_base_freq"]},
            FULL: {"rope_theta": values["rope_theta"], **values["rope_scaling"]},
        },
    }


def read_decoder(family: Family, fields: ConfigFields, header: Header) -> DecoderSpec:
    """Returns the architecture of a file. Raises :class:`~dcnr.errors.InvalidNetwork` for features that are not supported."""
    spec, own, tensors = family.read(fields), _own(family, header), header.tensors
    fixed = {key: value for key, value in _FIXED.items() if key not in own_keys(family).values()}
    last = spec.layers[-1]
    rotated = (last.rope.dim if last.rope else 0) or last.head_dim
    fixed |= {"rope.dimension_count": rotated, "rope.dimension_count_swa": spec.head_dim}
    fixed["attention.value_length"] = last.head_dim
    if family.gguf == "granite":  # In Granite, this key is the switch for RoPE.
        fixed["rope.scaling.finetuned"] = True
    for key, value in fixed.items():
        if own.get(key, value) != value:
            raise refusal(f"{family.gguf}.{key}", own[key], f"{value}: no variant of this model can be imported")
    if not has_usual_kv_sources(spec):
        raise fields.refuse("num_kv_shared_layers", "a number of blocks that follow a sliding and a full one")
    factor = (spec.head_dim / score_size(family.gguf, spec)) ** 0.5
    layers = [replace(layer, scale=layer.scale * factor) for layer in spec.layers]
    if ROPE_FACTORS in tensors:
        rope = _rope_of_factors(tensors[ROPE_FACTORS], family.gguf, last)
        layers = [layer if layer.window else replace(layer, rope=rope) for layer in layers]
    types = {name.replace("_shexp", ""): tensor.type for name, tensor in tensors.items()}
    blocks = (f"blk.{number}" for number in range(len(spec.layers)))
    return replace(
        spec,
        layers=tuple(layers),
        qkv_bias="blk.0.attn_q.bias" in tensors or "blk.0.attn_qkv.bias" in tensors,
        out_bias="blk.0.attn_output.bias" in tensors,
        feed_forward_bias="blk.0.ffn_up.bias" in tensors,
        # One parameter has one type.
        fused=spec.fused
        and all(types.get(f"{at}.ffn_up.weight") == types.get(f"{at}.ffn_gate.weight") for at in blocks),
    ).within(spec.positions)


def _own(family: Family, header: Header) -> dict[str, Any]:
    """Returns the metadata whose keys begin with the name of the architecture, without it."""
    prefix = f"{family.gguf}."
    return {key.removeprefix(prefix): value for key, value in header.metadata.items() if key.startswith(prefix)}


def _rope_of_factors(tensor: GgufTensor, architecture: str, layer: LayerSpec) -> Rope:
    """Recovers the RoPE scaling ``llama3`` or Gemma 4's proportional RoPE, of which a file has only the divisor of each frequency."""
    rope, head_dim = layer.rope, layer.head_dim
    if architecture not in ("llama", "gemma4") or rope is None or rope.kind or head_dim > 2 * _ROPE_FACTORS_MOST:
        raise refusal(ROPE_FACTORS, "this tensor", "it only in llama and gemma4, without other RoPE scaling")
    if (tensor.type, tensor.shape) != ("F32", (head_dim // 2,)):
        raise refusal(ROPE_FACTORS, [tensor.type, *tensor.shape], f"{head_dim // 2} numbers in F32")
    divisors = tensor.rows(0, head_dim // 2).view("<f4").ravel().astype(np.float64)
    factor, first = positive(ROPE_FACTORS, float(divisors[-1]), least=1), int(np.argmax(divisors > 1))
    if architecture == "gemma4":
        rope = replace(rope, frequencies=first)
    elif factor > 1:
        # The first frequency that is scaled says how often it rotates within the original context.
        least, most = LLAMA3_ROTATIONS
        rotations = least + (most - least) * (factor / divisors[first] - 1) / (factor - 1)
        original = round(rotations / frequencies(rope, head_dim)[first])
        rope = replace(rope, kind="llama3", factor=factor, original_len=max(1, original))
    if not np.allclose(rope_factors(rope, head_dim), divisors, rtol=1e-3, atol=0):
        expected = "the divisors of Llama 3.1's RoPE scaling or of proportional RoPE"
        raise refusal(ROPE_FACTORS, divisors.round(3).tolist(), expected)
    return rope
