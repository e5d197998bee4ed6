"""Reads a model's architecture from a GGUF header as llama.cpp does, by translating it to the config of its family (:mod:`.families`)."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import numpy as np

from dcnr.huggingface.decoder import DecoderSpec, Rope
from dcnr.huggingface.families import FAMILIES, GLOBAL_THETA, Family
from dcnr.huggingface.fields import THETA, ConfigFields, one_of, positive, refusal
from dcnr.huggingface.gguf_layout import ROPE_FACTORS, rope_factors, score_size
from dcnr.huggingface.gguf_reader import GgufTensor, Header
from dcnr.inference import rope as rotary
from dcnr.model.node_type import LLAMA3_ROTATIONS

_KEYS = {
    "hidden_size": "embedding_length",
    "num_hidden_layers": "block_count",
    "intermediate_size": "feed_forward_length",
    "max_position_embeddings": "context_length",
    "num_attention_heads": "attention.head_count",
    "num_key_value_heads": "attention.head_count_kv",
    "head_dim": "attention.key_length",
}
"""The key of each config field that all families have, after the name of the architecture."""
_FIXED: Mapping[str, Any] = {
    **dict.fromkeys(("expert_count", "pooling_type", "final_logit_softcapping", "attn_logit_softcapping"), 0),
    **{f"rope.scaling.{key}": 1 for key in ("attn_factor", "yarn_attn_factor", "yarn_ext_factor")},
    **{f"rope.scaling.{prefix}beta_fast": 32 for prefix in ("", "yarn_")},
    **{f"rope.scaling.{prefix}beta_slow": 1 for prefix in ("", "yarn_")},
    "attention.causal": True,
    "attention.scale": 0,
}
"""Keys of features that are not supported, with the value that turns each one off."""
_OTHER_FILES = {
    "adapter": "that of a complete model, and not of a LoRA adapter: import its peft folder with `dcnr model import-hf`",
    "clip": "that of a language model, and not of a vision projector: take the file without mmproj in its name",
}
_OLLAMA_KEYS = {"gemma3.rope.global.freq_base", "gemma3.rope.local.freq_base", "gemma3.mm.tokens_per_image"}
_GEMMA3_1B_BLOCKS, _GEMMA3_LONG_CONTEXT = 26, 131_072
_GEMMA3_TEMPLATE = (
    "{{ bos_token }}{% for message in messages %}<start_of_turn>{{ 'model' if message.role == 'assistant' else 'user' }}\n"
    "{{ message.content }}<end_of_turn>\n{% endfor %}{% if add_generation_prompt %}{{ '<start_of_turn>model\\n' }}{% endif %}"
)
_ROPE_FACTORS_MOST = 1024
"""Limit for the rotations of a head, each of which takes a while to compute. Published models have up to 128."""


def without_ollama_dialect(header: Header) -> Header:
    """Returns the header of one of Ollama's own Gemma 3 files as llama.cpp's converter would write it, and others as they are.

    Those files include the vision model, and lack values that Ollama has built in.
    """
    given = header.metadata
    tensors = {name: tensor for name, tensor in header.tensors.items() if not name.startswith(("v.", "mm."))}
    epsilon = "gemma3.attention.layer_norm_rms_epsilon"
    usual = _OLLAMA_KEYS.isdisjoint(given) and epsilon in given and len(tensors) == len(header.tensors)
    if given.get("general.architecture") != "gemma3" or usual:
        return header
    metadata = {
        epsilon: 1e-6,
        "gemma3.rope.freq_base": given.get("gemma3.rope.global.freq_base", GLOBAL_THETA),
        "gemma3.rope.freq_base_swa": given.get("gemma3.rope.local.freq_base", THETA),
        "gemma3.rope.scaling.factor": 8.0 if given.get("gemma3.context_length") == _GEMMA3_LONG_CONTEXT else 1.0,
        "tokenizer.chat_template": _GEMMA3_TEMPLATE,
        **given,
    }
    if given.get("gemma3.block_count") == _GEMMA3_1B_BLOCKS:  # Its file has a cap that neither it nor Ollama uses.
        metadata.pop("gemma3.final_logit_softcapping", None)
    for key in ("tokenizer.ggml.tokens", "tokenizer.ggml.scores", "tokenizer.ggml.token_type"):
        if isinstance(metadata.get(key), list):  # The token for images has no embedding.
            metadata[key] = metadata[key][: _vocab(header)]
    return Header(metadata=metadata, tensors=tensors)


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
    raise refusal("general.architecture", architecture, f"{known}: no variant of this model can be imported")


def config_fields(family: Family, header: Header) -> ConfigFields:
    """Returns the config that a file's metadata amounts to. Its errors have the names of the file's keys."""
    keys = _KEYS | {family.eps: f"attention.layer_norm{'_rms' * (family.norm == 'rmsnorm')}_epsilon"}
    own = _own(family, header)
    values = {field: own.get(key) for field, key in keys.items()}
    values |= {"vocab_size": _vocab(header), "tie_word_embeddings": "output.weight" not in header.tensors}
    values["rope_theta"] = own.get("rope.freq_base", family.defaults.get("rope_theta"))
    factor = own.get("rope.scaling.factor", own.get("rope.scale_linear"))
    if (kind := own.get("rope.scaling.type", "linear")) not in ("none", "linear", "yarn"):
        raise refusal(f"{family.gguf}.rope.scaling.type", kind, "none, linear or yarn")
    if kind != "none" and factor not in (None, 0, 1):
        original = own.get("rope.scaling.original_context_length")
        values["rope_scaling"] = {"rope_type": kind, "factor": factor, "original_max_position_embeddings": original}
    if family.windows == "pattern":  # llama.cpp has no sliding window in the other architectures.
        keys |= {field: f"attention.{field}" for field in ("sliding_window", "sliding_window_pattern")}
        values |= {"sliding_window": own.get("attention.sliding_window") or None, "query_pre_attn_scalar": None}
        values["rope_local_base_freq"] = own.get("rope.freq_base_swa", THETA)
        if isinstance(pattern := own.get("attention.sliding_window_pattern"), list):
            values["layer_types"] = ["sliding_attention" if local else "full_attention" for local in pattern]
        elif pattern is not None:
            values["sliding_window_pattern"] = pattern
    names = {field: f"{family.gguf}.{key}" for field, key in keys.items()}
    return ConfigFields(
        values, {**dict.fromkeys(_KEYS), **family.defaults}, names | {"vocab_size": "token_embd.weight"}
    )


def read_decoder(family: Family, fields: ConfigFields, header: Header) -> DecoderSpec:
    """Returns the architecture of a file. Raises :class:`~dcnr.errors.InvalidNetwork` for features that are not supported."""
    spec, own, tensors = family.read(fields), _own(family, header), header.tensors
    for key, value in {
        **_FIXED,
        "rope.dimension_count": spec.head_dim,
        "attention.value_length": spec.head_dim,
    }.items():
        if own.get(key, value) != value:
            raise refusal(f"{family.gguf}.{key}", own[key], f"{value}: no variant of this model can be imported")
    factor = (spec.head_dim / score_size(family.gguf, spec)) ** 0.5
    layers = [replace(layer, scale=layer.scale * factor) for layer in spec.layers]
    if ROPE_FACTORS in tensors:
        rope = _llama3_rope(tensors[ROPE_FACTORS], layers[0].rope if family.gguf == "llama" else None, spec.head_dim)
        layers = [replace(layer, rope=rope) for layer in layers]
    types = {name: tensor.type for name, tensor in tensors.items()}
    blocks = (f"blk.{number}" for number in range(len(layers)))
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


def _vocab(header: Header) -> int | None:
    embedding = header.tensors.get("token_embd.weight")
    return None if embedding is None else embedding.shape[0]


def _llama3_rope(tensor: GgufTensor, plain: Rope | None, head_dim: int) -> Rope:
    """Recovers the settings of the RoPE scaling ``llama3``, of which a file has only the divisor of each frequency."""
    if plain is None or plain.kind or head_dim > 2 * _ROPE_FACTORS_MOST:
        raise refusal(ROPE_FACTORS, "this tensor", "it only in the architecture llama, without other RoPE scaling")
    if (tensor.type, tensor.shape) != ("F32", (head_dim // 2,)):
        raise refusal(ROPE_FACTORS, [tensor.type, *tensor.shape], f"{head_dim // 2} numbers in F32")
    divisors = tensor.rows(0, head_dim // 2).view("<f4").ravel().astype(np.float64)
    factor, first = positive(ROPE_FACTORS, float(divisors[-1]), least=1), int(np.argmax(divisors > 1))
    rope = plain
    if factor > 1:
        # The first frequency that is scaled says how often it rotates within the original context.
        least, most = LLAMA3_ROTATIONS
        rotations = least + (most - least) * (factor / divisors[first] - 1) / (factor - 1)
        original = round(rotations / rotary.Rope(head_dim, plain.theta).frequencies()[first])
        rope = replace(plain, kind="llama3", factor=factor, original_len=max(1, original))
    if not np.allclose(rope_factors(rope, head_dim) if rope.kind else 1, divisors, rtol=1e-3, atol=0):
        raise refusal(ROPE_FACTORS, divisors.round(3).tolist(), "the divisors of Llama 3.1's RoPE scaling")
    return rope
