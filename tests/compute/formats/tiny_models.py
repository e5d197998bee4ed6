"""Tiny models of the newer families: their published ``config.json`` scaled down, and folders in their published layouts.

Widths are multiples of 32, as Q8_0 and the kernels of the experts need. The configs can be used without ``transformers``.
"""

import copy
import json

from dcnr.compute.formats.families import family_of

VOCAB = 320
_SIZES = {
    "vocab_size": VOCAB,
    "hidden_size": 64,
    "intermediate_size": 96,
    "num_hidden_layers": 4,
    "num_attention_heads": 4,
    "num_key_value_heads": 2,
    "max_position_embeddings": 512,
    "rms_norm_eps": 1e-6,
    "bos_token_id": 1,
    "eos_token_id": 2,
    "pad_token_id": 0,
}
_VISION = {"hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 1, "num_attention_heads": 1}
_SLIDING, _FULL, _LINEAR = "sliding_attention", "full_attention", "linear_attention"
_GRANITE = {
    **_SIZES,
    "rms_norm_eps": 1e-5,
    "attention_multiplier": 0.0625,
    "embedding_multiplier": 12.0,
    "residual_multiplier": 0.22,
    "logits_scaling": 10.0,
    "rope_theta": 1e7,
    "tie_word_embeddings": True,
}
_QWEN3_5 = {
    **_SIZES,
    "model_type": "qwen3_5_text",
    "head_dim": 32,
    "attn_output_gate": True,
    "full_attention_interval": 4,
    "layer_types": [_LINEAR, _LINEAR, _LINEAR, _FULL],
    "linear_conv_kernel_dim": 4,
    "linear_key_head_dim": 32,
    "linear_value_head_dim": 32,
    # With 2 and 4, the permutation of the value heads would be its own inverse.
    "linear_num_key_heads": 2,
    "linear_num_value_heads": 6,
    "mamba_ssm_dtype": "float32",
    "mlp_only_layers": [],
    "mtp_num_hidden_layers": 1,
    "mtp_use_dedicated_embeddings": False,
    "rope_parameters": {
        "mrope_interleaved": True,
        "mrope_section": [2, 1, 1],
        "rope_type": "default",
        "rope_theta": 1e7,
        "partial_rotary_factor": 0.25,
    },
}
_QWEN_VISION = {
    "depth": 1,
    "hidden_size": 8,
    "intermediate_size": 8,
    "num_heads": 1,
    "out_hidden_size": 64,
    "patch_size": 2,
    "num_position_embeddings": 4,
}
_EXPERTS = {"num_experts": 8, "moe_intermediate_size": 32}
_GEMMA4 = {
    **_SIZES,
    "model_type": "gemma4_text",
    "head_dim": 32,
    "global_head_dim": 64,
    "layer_types": [_SLIDING, _FULL, _SLIDING, _FULL],
    "sliding_window": 24,
    "final_logit_softcapping": 30.0,
    "hidden_activation": "gelu_pytorch_tanh",
    "hidden_size_per_layer_input": 0,
    "vocab_size_per_layer_input": VOCAB,
    "tie_word_embeddings": True,
    "rope_parameters": {
        _FULL: {"partial_rotary_factor": 0.25, "rope_theta": 1e6, "rope_type": "proportional"},
        _SLIDING: {"rope_theta": 1e4, "rope_type": "default"},
    },
}
_GEMMA4_LARGE = {
    **_GEMMA4,
    "attention_k_eq_v": True,
    "num_global_key_value_heads": 1,
    "use_bidirectional_attention": "vision",
}
_GEMMA4_VISION = {**_VISION, "num_key_value_heads": 1, "head_dim": 8, "patch_size": 2, "position_embedding_size": 4}
_GEMMA4_AUDIO = {
    "hidden_size": 8,
    "num_hidden_layers": 1,
    "num_attention_heads": 1,
    "output_proj_dims": 8,
    "subsampling_conv_channels": [4, 4],
}

TINY = {
    "gemma3": {
        "model_type": "gemma3",
        "text_config": {
            **_SIZES,
            "model_type": "gemma3_text",
            "num_hidden_layers": 6,
            "head_dim": 32,
            "query_pre_attn_scalar": 32,
            "rope_scaling": {"factor": 8.0, "rope_type": "linear"},
            "sliding_window": 24,
        },
        "vision_config": {**_VISION, "model_type": "siglip_vision_model", "image_size": 4, "patch_size": 2},
        "mm_tokens_per_image": 4,
    },
    "granite": {**_GRANITE, "model_type": "granite"},
    "granite4.0": {
        **_GRANITE,
        "model_type": "granitemoehybrid",
        "layer_types": ["attention"] * 4,
        "num_local_experts": 0,
        "num_experts_per_tok": 0,
        "position_embedding_type": "rope",
        "shared_intermediate_size": 128,
        "mamba_n_heads": 4,
    },
    "smollm3": {
        **_SIZES,
        "model_type": "smollm3",
        "layer_types": [_FULL] * 4,
        "no_rope_layer_interval": 4,
        "no_rope_layers": [1, 1, 1, 0],
        "rope_theta": 5e6,
        "use_sliding_window": False,
        "sliding_window": None,
    },
    "ministral3": {
        "model_type": "mistral3",
        "text_config": {
            **_SIZES,
            "model_type": "ministral3",
            "head_dim": 32,
            "rms_norm_eps": 1e-5,
            "max_position_embeddings": 16 * 512,
            "sliding_window": None,
            "tie_word_embeddings": True,
            "rope_parameters": {
                "beta_fast": 32.0,
                "beta_slow": 1.0,
                "factor": 16.0,
                "llama_4_scaling_beta": 0.1,
                "mscale": 1.0,
                "mscale_all_dim": 1.0,
                "original_max_position_embeddings": 512,
                "rope_theta": 1e6,
                "rope_type": "yarn",
                "type": "yarn",
            },
        },
        "vision_config": {**_VISION, "model_type": "pixtral", "head_dim": 8, "image_size": 4, "patch_size": 2},
    },
    "qwen3.5": {
        "model_type": "qwen3_5",
        "text_config": {**_QWEN3_5, "tie_word_embeddings": True},
        "vision_config": _QWEN_VISION,
        "tie_word_embeddings": True,
    },
    "qwen3-moe": {
        **_SIZES,
        **_EXPERTS,
        "model_type": "qwen3_moe",
        "num_hidden_layers": 2,
        "head_dim": 32,
        "num_experts_per_tok": 3,
        "norm_topk_prob": True,
        "decoder_sparse_step": 1,
        "mlp_only_layers": [],
        "rope_theta": 1e6,
        "use_sliding_window": False,
        "sliding_window": None,
        "tie_word_embeddings": False,
    },
    "qwen3.5-moe": {
        "model_type": "qwen3_5_moe",
        "text_config": {
            **{name: value for name, value in _QWEN3_5.items() if name != "intermediate_size"},
            **_EXPERTS,
            "model_type": "qwen3_5_moe_text",
            "num_experts_per_tok": 3,
            "shared_expert_intermediate_size": 96,
        },
        "vision_config": _QWEN_VISION,
        "tie_word_embeddings": False,
    },
    "gemma4-e2b": {
        "model_type": "gemma4",
        "text_config": {
            **_GEMMA4,
            "num_hidden_layers": 6,
            "layer_types": [_SLIDING, _SLIDING, _FULL] * 2,
            "num_key_value_heads": 1,
            "num_global_key_value_heads": None,
            "hidden_size_per_layer_input": 32,
            "num_kv_shared_layers": 3,
            "use_double_wide_mlp": True,
        },
        "vision_config": _GEMMA4_VISION,
        "audio_config": _GEMMA4_AUDIO,
    },
    "gemma4-12b": {
        "model_type": "gemma4_unified",
        "text_config": {**_GEMMA4_LARGE, "model_type": "gemma4_unified_text"},
        "vision_config": {"mm_embed_dim": 8, "output_proj_dims": 8, "mm_posemb_size": 4, "patch_size": 2},
    },
    "gemma4-26b": {
        "model_type": "gemma4",
        "text_config": {**_GEMMA4_LARGE, **_EXPERTS, "enable_moe_block": True, "top_k_experts": 3},
        "vision_config": _GEMMA4_VISION,
    },
}
"""The ``config.json`` of each tiny model, by the name of the published model whose architecture it has."""


def config_of(name, **changes):
    """Returns a copy of a tiny model's ``config.json``, with ``changes`` to the fields of its language model."""
    config = copy.deepcopy(TINY[name])
    config.get("text_config", config).update(changes)
    return config


def spec_of(name, **changes):
    """Returns a tiny model's ``DecoderSpec``."""
    config = config_of(name, **changes)
    family = family_of(config)
    return family.read(family.fields(config))


def saved(transformers, name, folder, **changes):
    """Saves a tiny model into ``folder``, and returns it. All weights are random: also norms, gates and stored buffers."""
    import torch
    from safetensors.numpy import load_file, save_file

    config = config_of(name, **changes)
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "config.json").write_text(json.dumps(config))
    auto = transformers.AutoModelForImageTextToText if "text_config" in config else transformers.AutoModelForCausalLM
    model = auto.from_config(transformers.AutoConfig.from_pretrained(folder)).eval()
    torch.manual_seed(0)
    for key, tensor in model.state_dict().items():
        if tensor.dim() > 1:  # Activations keep their magnitude, so that rounding errors do too.
            tensor.normal_(std=tensor.shape[-1] ** -0.5)
        elif key.endswith(("A_log", "dt_bias")):  # Some heads forget at once, and some remember for 100 tokens.
            tensor.normal_(mean=-1.0, std=1.0)
        elif tensor.is_floating_point():
            # Gemma 4 does not divide attention scores by sqrt(head_dim). Its trained norms of queries and keys do that.
            gain = 0.5 if name.startswith("gemma4") and key.endswith(("q_norm.weight", "k_norm.weight")) else 1.0
            tensor.add_(torch.randn_like(tensor) * 0.2).mul_(gain)
    # The "original format" of transformers has one tensor per expert, which Qwen3.5's published files do not.
    model.save_pretrained(folder, save_original_format=name != "qwen3.5-moe")
    # transformers rewrites the config in its own form, and drops tensors that the published files have but that it does not use.
    (folder / "config.json").write_text(json.dumps(config))
    text = config.get("text_config", {})
    extra = ["mtp.fc.weight", "mtp.layers.0.input_layernorm.weight"] * ("mtp_num_hidden_layers" in text)
    for number in range(1, 1 + text.get("num_kv_shared_layers", 0)):
        at = f"model.language_model.layers.{text['num_hidden_layers'] - number}.self_attn"
        extra += [f"{at}.{part}.weight" for part in ("k_proj", "v_proj", "k_norm")]
    tensors = {key: tensor.copy() for key, tensor in load_file(folder / "model.safetensors").items()}
    save_file(
        tensors | {key: torch.randn(32, 32).numpy() for key in extra}, folder / "model.safetensors", {"format": "pt"}
    )
    return model
