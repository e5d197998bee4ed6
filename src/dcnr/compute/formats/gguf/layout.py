"""Where llama.cpp's layout of a model family differs from that of ``transformers``. The GGUF import and export both use it."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import numpy as np

from dcnr.compute.formats.decoder import DecoderSpec, Rope
from dcnr.compute.formats.family import Family
from dcnr.compute.formats.layout import HEAD, Layout, tensors, unused_tensors
from dcnr.compute.formats.tensor_map import Swap, TensorMap
from dcnr.compute.formats.weight_files import Array
from dcnr.compute.inference import rope as rotary
from dcnr.model.model import VNodeInfo
from dcnr.model.types import CATALOGUE

_NAMES = {
    "embedder": "token_embd",
    "positions": "position_embd",
    "block": "blk",
    "attention_norm": "attn_norm",
    **{part: f"attn_{part}" for part in ("q", "k", "v", "q_norm", "k_norm")},
    "o": "attn_output",
    "delta_qkv": "attn_qkv",
    "delta_z": "attn_gate",
    "delta_conv": "ssm_conv1d",
    "delta_a": "ssm_alpha",
    "delta_b": "ssm_beta",
    "delta_norm": "ssm_norm",
    "delta_out": "ssm_out",
    "attention_end_norm": "post_attention_norm",
    "feed_forward_norm": "ffn_norm",
    **{part: f"ffn_{part}" for part in ("gate", "up", "down")},
    "router": "ffn_gate_inp",
    "shared_weight": "ffn_gate_inp_shexp",
    "dense_end_norm": "post_ffw_norm_1",
    "experts_norm": "pre_ffw_norm_2",
    "experts_end_norm": "post_ffw_norm_2",
    "feed_forward_end_norm": "post_ffw_norm",
    "per_layer_embedder": "per_layer_token_embd",
    "per_layer_input": "per_layer_model_proj",
    "per_layer_input_norm": "per_layer_proj_norm",
    "per_layer_gate": "inp_gate",
    "per_layer_out": "proj",
    "per_layer_end_norm": "post_norm",
    "final_norm": "output_norm",
    "a_log": "ssm_a",
    "dt_bias": "ssm_dt.bias",
    "router_norm": "ffn_gate_inp.scale",
    "experts": "ffn_{part}_exps.weight",
    "experts_scale": "ffn_down_exps.scale",
    "scale": "layer_output_scale.weight",
}
_QWEN35 = {"feed_forward_norm": "post_attention_norm"}
_OWN_NAMES = {
    "gpt2": dict.fromkeys("qkv", "attn_qkv"),
    "qwen35": _QWEN35,
    "qwen35moe": _QWEN35 | {part: f"ffn_{part}_shexp" for part in ("gate", "up", "down")},
}
_NEIGHBORS_ROTATE = ("llama", "granite", "smollm3", "mistral3")
"""The architectures whose RoPE rotates neighboring features, and not the halves of a head."""
KEYS = {
    "hidden_size": "embedding_length",
    "num_hidden_layers": "block_count",
    "intermediate_size": "feed_forward_length",
    "max_position_embeddings": "context_length",
    "num_attention_heads": "attention.head_count",
    "num_key_value_heads": "attention.head_count_kv",
    "head_dim": "attention.key_length",
}
"""The key of each config field that all families have, after the name of the architecture."""
_OWN_KEYS = {
    "num_experts": "expert_count",
    "num_experts_per_tok": "expert_used_count",
    "moe_intermediate_size": "expert_feed_forward_length",
    "shared_expert_intermediate_size": "expert_shared_feed_forward_length",
    "linear_num_key_heads": "ssm.group_count",
    "linear_num_value_heads": "ssm.time_step_rank",
    **dict.fromkeys(("linear_key_head_dim", "linear_value_head_dim"), "ssm.state_size"),
    "linear_conv_kernel_dim": "ssm.conv_kernel",
    "attention_multiplier": "attention.scale",
    "embedding_multiplier": "embedding_scale",
    "residual_multiplier": "residual_scale",
    "logits_scaling": "logit_scale",
    "final_logit_softcapping": "final_logit_softcapping",
    "num_kv_shared_layers": "attention.shared_kv_layers",
    "hidden_size_per_layer_input": "embedding_length_per_layer_input",
}
ROPE_FACTORS = "rope_freqs.weight"
_NO_ROTATION = 1e30
"""The divisor with which a file stops a frequency."""
_GEMMA3_27B_BLOCKS = 62
"""llama.cpp recognizes Gemma 3 27B by its number of blocks, and scales its attention scores differently."""


def own_keys(family: Family) -> dict[str, str]:
    """Returns the keys of the config fields that this family has beyond :data:`KEYS`."""
    return {field: key for field, key in _OWN_KEYS.items() if field in family.defaults}


def epsilon_key(norm: str) -> str:
    """Returns the key of the epsilon of a model whose norms have the node type ``norm``."""
    return "attention.layer_norm_rms_epsilon" if norm == "rmsnorm" else "attention.layer_norm_epsilon"


def _layout(family: Family) -> Layout:
    return Layout(tensors=_NAMES | _OWN_NAMES.get(family.gguf, {}), experts="stacked", llama_cpp=True)


def gguf_tensors(family: Family, spec: DecoderSpec) -> Iterator[TensorMap]:
    """Yields the mappings of all tensors of a model's GGUF file, as :func:`~.layout.tensors` does."""
    for tensor in tensors(_layout(family), spec):
        rotated = family.gguf in _NEIGHBORS_ROTATE and (".attn_q." in tensor.name or ".attn_k." in tensor.name)
        rows = Swap(2, spec.head_dim // 2) if rotated else tensor.rows
        yield replace(tensor, name=tensor.name.replace(HEAD, "output"), rows=rows)


def unread_tensors(family: Family, spec: DecoderSpec) -> set[str]:
    """Returns the names of the tensors that a file may have although they are no weights of the model."""
    return {ROPE_FACTORS, *unused_tensors(_layout(family), spec)}


def is_matrix(info: VNodeInfo, tensor: TensorMap) -> bool:
    """Whether a tensor of the VNode ``info`` may be quantized. llama.cpp and DCNR's kernels read all others in float32."""
    return any(tensor.parts[0][0] in names for names in CATALOGUE[info.node.type].matrices)


def score_size(architecture: str, spec: DecoderSpec) -> int:
    """Returns the number by whose square root llama.cpp divides attention scores in most architectures. A file cannot choose it."""
    large = architecture == "gemma3" and len(spec.layers) == _GEMMA3_27B_BLOCKS
    return spec.dim // spec.heads if large else spec.head_dim


def frequencies(rope: Rope, head_dim: int) -> Array:
    """Returns the rotations per position of each pair of a head, if all of them rotate."""
    kind = rope.kind or "linear"
    return rotary.Rope(head_dim, rope.theta, rope.factor, kind, rope.original_len, head_dim // 2).frequencies()


def rope_factors(rope: Rope, head_dim: int) -> Array:
    """Returns the tensor :data:`ROPE_FACTORS`: the divisors by which llama.cpp applies the scaling ``llama3`` and proportional RoPE."""
    factors: Array = np.ones(head_dim // 2, np.float32)
    if rope.kind == "llama3":
        factors[:] = frequencies(Rope(theta=rope.theta), head_dim) / frequencies(rope, head_dim)
    factors[rope.frequencies or head_dim :] = _NO_ROTATION
    return factors


def has_usual_kv_sources(spec: DecoderSpec) -> bool:
    """Whether the blocks that share a KV cache read the one that llama.cpp gives them: that of one of the last two blocks with their own."""
    own = sum(layer.kv_source is None for layer in spec.layers)
    last = spec.layers[-1]
    return all(layer.kv_source == own - (1 if layer.kv_source == last.kv_source else 2) for layer in spec.layers[own:])
