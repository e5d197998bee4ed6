"""The table of the supported model families (:data:`FAMILIES`): the defaults of their ``config.json``, and the names of their tensors."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from dcnr.compute.formats.family import FULL, SLIDING, Family
from dcnr.compute.formats.family_variants import Gemma4, Granite, GraniteHybrid, Ministral3, Qwen3Moe, Qwen35, SmolLM3
from dcnr.compute.formats.fields import THETA, one_of, refusal
from dcnr.compute.formats.wrappers import WRAPPERS, model_type_of, text_config, unsupported_part

_PATTERN = 6
"""Default sliding-window pattern of Gemma 3: one block in this many has full attention."""
LOCAL_THETA, GLOBAL_THETA = 10_000.0, 1_000_000.0
"""Default RoPE bases of Gemma 3, for blocks with and without a sliding window."""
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
_END_NORMS = {
    "attention_end_norm": "post_attention_layernorm",
    "feed_forward_norm": "pre_feedforward_layernorm",
    "feed_forward_end_norm": "post_feedforward_layernorm",
}
_LLAMA: Mapping[str, Any] = {**_COMMON, "max_position_embeddings": 2048, "attention_bias": False, "mlp_bias": False}
_EXPERTS: Mapping[str, Any] = {"num_experts": 128, "num_experts_per_tok": 8, "moe_intermediate_size": 768}
_GRANITE: Mapping[str, Any] = {
    **_LLAMA,
    **dict.fromkeys(("embedding_multiplier", "attention_multiplier", "residual_multiplier", "logits_scaling"), 1.0),
}
_QWEN3_5 = Qwen35(
    model_type="qwen3_5_text",
    architecture="Qwen3_5ForCausalLM",
    gguf="qwen35",
    defaults={
        **_COMMON,
        "num_key_value_heads": 4,
        "head_dim": 256,
        "max_position_embeddings": 32_768,
        "attention_bias": False,
        "partial_rotary_factor": 0.25,
        "layer_types": None,
        "full_attention_interval": 4,
        "linear_num_key_heads": 16,
        "linear_num_value_heads": 32,
        "linear_key_head_dim": 128,
        "linear_value_head_dim": 128,
        "linear_conv_kernel_dim": 4,
    },
    biases=("attention_bias", "attention_bias", False),
    qk_norm=True,
    gain_from_one=True,
)
_GEMMA4_DENSE: Mapping[str, Any] = {
    "num_key_value_heads": 4,
    "head_dim": 256,
    "global_head_dim": 512,
    "hidden_activation": "gelu_pytorch_tanh",
    "rms_norm_eps": 1e-6,
    "tie_word_embeddings": True,
    "rope_parameters": {
        SLIDING: {"rope_type": "default", "rope_theta": LOCAL_THETA},
        FULL: {"rope_type": "proportional", "rope_theta": GLOBAL_THETA, "partial_rotary_factor": 0.25},
    },
    "num_kv_shared_layers": 0,
    **dict.fromkeys(("attention_bias", "attention_k_eq_v", "use_double_wide_mlp"), False),
    **dict.fromkeys(("layer_types", "per_layer_config", "num_global_key_value_heads")),
    **dict.fromkeys(("final_logit_softcapping", "use_bidirectional_attention")),
}
_GEMMA4 = Gemma4(
    model_type="gemma4_text",
    architecture="Gemma4ForCausalLM",
    gguf="gemma4",
    defaults={
        **_GEMMA4_DENSE,
        **dict.fromkeys(_EXPERTS),
        "enable_moe_block": False,
        "max_position_embeddings": 131_072,
        "sliding_window": 512,
        "hidden_size_per_layer_input": 256,
        "vocab_size_per_layer_input": 262_144,
    },
    names={"num_experts_per_tok": "top_k_experts"},
    biases=("attention_bias", "attention_bias", False),
    activation="hidden_activation",
    qk_norm=True,
    end_norms=True,
    scaled_embedding=True,
    tensors={
        **_END_NORMS,
        "router": "router.proj",
        "experts": "experts.{part}_proj",
        "expert": "experts.{expert}.{part}_proj.weight",
    },
)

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
        defaults=_LLAMA,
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
        tensors=_END_NORMS,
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
    Granite(
        model_type="granite",
        architecture="GraniteForCausalLM",
        gguf="granite",
        defaults=_GRANITE,
        biases=("attention_bias", "attention_bias", "mlp_bias"),
    ),
    GraniteHybrid(
        model_type="granitemoehybrid",
        architecture="GraniteMoeHybridForCausalLM",
        gguf="granite",
        defaults={
            **_GRANITE,
            "layer_types": None,
            "num_local_experts": 8,
            "position_embedding_type": None,
            "shared_intermediate_size": 1024,
        },
        biases=("attention_bias", "attention_bias", False),
        tensors={**dict.fromkeys(("gate", "up"), "shared_mlp.input_linear"), "down": "shared_mlp.output_linear"},
        exported=False,
    ),
    SmolLM3(
        model_type="smollm3",
        architecture="SmolLM3ForCausalLM",
        gguf="smollm3",
        defaults={
            **_LLAMA,
            "num_key_value_heads": 4,
            "max_position_embeddings": 32_768,
            "rope_theta": 2_000_000.0,
            "tie_word_embeddings": True,
            "no_rope_layer_interval": 4,
            **dict.fromkeys(("no_rope_layers", "layer_types", "use_sliding_window", "max_window_layers")),
        },
        refused=("use_sliding_window",),
        biases=("attention_bias", "attention_bias", "mlp_bias"),
    ),
    Ministral3(
        model_type="ministral3",
        architecture="Ministral3ForCausalLM",
        gguf="mistral3",
        defaults={
            **_MISTRAL,
            "head_dim": 128,
            "max_position_embeddings": 262_144,
            "rms_norm_eps": 1e-5,
            "sliding_window": None,
            "rope_parameters": {
                "rope_type": "yarn",
                "rope_theta": 1_000_000.0,
                "factor": 16.0,
                "original_max_position_embeddings": 16_384,
                "attention_factor": 1.0,
                "llama_4_scaling_beta": 0.1,
            },
        },
        windows="all",
    ),
    Qwen3Moe(
        model_type="qwen3_moe",
        architecture="Qwen3MoeForCausalLM",
        gguf="qwen3moe",
        defaults={
            **_COMMON,
            **_EXPERTS,
            "num_key_value_heads": 4,
            "max_position_embeddings": 32_768,
            "decoder_sparse_step": 1,
            **dict.fromkeys(("attention_bias", "norm_topk_prob", "use_sliding_window"), False),
            **dict.fromkeys(("mlp_only_layers", "sliding_window", "max_window_layers")),
        },
        refused=("use_sliding_window", "mlp_only_layers"),
        biases=("attention_bias", "attention_bias", False),
        qk_norm=True,
        experts="separate",
    ),
    _QWEN3_5,
    replace(
        _QWEN3_5,
        model_type="qwen3_5_moe_text",
        architecture="Qwen3_5MoeForCausalLM",
        gguf="qwen35moe",
        defaults={
            **_QWEN3_5.defaults,
            **_EXPERTS,
            "num_key_value_heads": 2,
            "num_experts": 256,
            "intermediate_size": None,
            **dict.fromkeys(("moe_intermediate_size", "shared_expert_intermediate_size"), 512),
        },
        tensors={part: f"mlp.shared_expert.{part}_proj" for part in ("gate", "up", "down")},
    ),
    _GEMMA4,
    replace(
        _GEMMA4,
        model_type="gemma4_unified_text",
        architecture="Gemma4UnifiedForCausalLM",
        defaults={**_GEMMA4_DENSE, "max_position_embeddings": 262_144, "sliding_window": 1024},
        exported=False,
    ),
)
FAMILIES: Mapping[str, Family] = {family.model_type: family for family in _ROWS}
"""The supported model families by ``model_type``."""


def family_of(values: Mapping[str, Any]) -> Family:
    """Returns the family of a ``config.json``. Raises :class:`~dcnr.errors.InvalidNetwork` if it is not supported."""
    values = text_config(values)
    name = model_type_of(values)
    if name == "mistral" and "layer_types" in values:  # As in `AutoConfig`.
        name = "ministral"
    if name not in FAMILIES:
        part = unsupported_part(name)
        expected = f"another family: {part} are not supported" if part else one_of([*FAMILIES, *WRAPPERS])
        raise refusal("model_type", values.get("model_type"), expected)
    return FAMILIES[name]
