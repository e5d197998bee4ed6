"""Writes GGUF files with random weights in Q4_K_M, quickly at any size: ``python -m tests.random_gguf SHAPE FILE``.

The files are written with the package ``gguf`` alone, as llama.cpp's converter names things, so they do not depend on DCNR's export.
"""

import argparse
import math

import gguf
import numpy as np
from tokenizers.pre_tokenizers import ByteLevel

from dcnr.cli.planning.recommended import RECOMMENDED
from dcnr.model.tensor_types import TENSOR_TYPES
from tests.gguf_types import random_blocks

LLAMA_8B = RECOMMENDED["bartowski/Meta-Llama-3.1-8B-Instruct-GGUF:Q4_K_M"]
QWEN35_2B = {
    "model_type": "qwen3_5_text",
    "num_hidden_layers": 24,
    "hidden_size": 2048,
    "intermediate_size": 6144,
    "num_attention_heads": 8,
    "num_key_value_heads": 2,
    "head_dim": 256,
    "linear_num_key_heads": 16,
    "linear_num_value_heads": 16,
    "linear_key_head_dim": 128,
    "vocab_size": 248_320,
    "max_position_embeddings": 262_144,
    "tie_word_embeddings": True,
}
MOE_8B = {
    "model_type": "qwen3_moe",
    "num_hidden_layers": 24,
    "hidden_size": 2048,
    "intermediate_size": 6144,
    "num_attention_heads": 16,
    "num_key_value_heads": 4,
    "head_dim": 128,
    "num_experts": 64,
    "num_experts_per_tok": 4,
    "moe_intermediate_size": 768,
    "vocab_size": 151_936,
    "max_position_embeddings": 40_960,
    "tie_word_embeddings": False,
}
"""A Qwen3-MoE with 8.1 billion parameters, of which a token reads 1.0 billion."""
_SMALL = {
    "num_hidden_layers": 2,
    "hidden_size": 256,
    "intermediate_size": 512,
    "num_attention_heads": 2,
    "num_key_value_heads": 1,
    "head_dim": 128,
    "vocab_size": 512,
}
SMALL = LLAMA_8B | _SMALL
SMALL_QWEN35 = QWEN35_2B | _SMALL | {"num_hidden_layers": 4, "linear_num_key_heads": 2, "linear_num_value_heads": 2}
SMALL_MOE = MOE_8B | _SMALL | {"num_hidden_layers": 6, "num_experts": 16, "moe_intermediate_size": 256}
SHAPES = {
    "llama-8b": LLAMA_8B,
    "qwen3.5-2b": QWEN35_2B,
    "qwen3.5-9b": QWEN35_2B | RECOMMENDED["unsloth/Qwen3.5-9B-GGUF:Q4_K_M"],
    "moe-8b-a1b": MOE_8B,
    "llama-small": SMALL,
    "qwen3.5-small": SMALL_QWEN35,
    "moe-small": SMALL_MOE,
}
ARCHITECTURES = {"llama": "llama", "qwen3_5_text": "qwen35", "qwen3_moe": "qwen3moe"}

TEMPLATE = "{% for m in messages %}{{ m.role }}:{{ m.content }}<|eot_id|>{% endfor %}{% if add_generation_prompt %}assistant:{% endif %}"
QWEN_TEMPLATE = (
    "{% for m in messages %}{{ '<|im_start|>' + m.role + '\\n' }}"
    "{% if m.role == 'assistant' and loop.last %}"
    "{{ '<think>\\n' + (m.reasoning_content or '') + '\\n</think>\\n\\n' }}{% endif %}"
    "{{ m.content + '<|im_end|>\\n' }}{% endfor %}"
    "{% if add_generation_prompt %}{{ '<|im_start|>assistant\\n<think>\\n' }}"
    "{% if enable_thinking is not defined or not enable_thinking %}{{ '\\n</think>\\n\\n' }}{% endif %}{% endif %}"
)
"""Like Qwen's own, it drops the reasoning block of earlier answers."""
FULL_ATTENTION_INTERVAL, TAPS = 4, 4
POOL_ROWS = 509
"""The blocks of a matrix are drawn from those of this many random rows."""
BRANCH = 0.25
"""Scale of what a layer adds to embeddings of about 1. With more, all tokens of a text become alike and choose the same experts."""


def _is_linear(config, layer):
    return "linear_num_key_heads" in config and (layer + 1) % FULL_ATTENTION_INTERVAL > 0


def _tensors(config):
    """Yields the name of each tensor with its float32 array, or with the type, shape and scale of a quantized matrix."""
    dim, layers, draw = config["hidden_size"], config["num_hidden_layers"], np.random.default_rng(0)
    hybrid, tied = "linear_num_key_heads" in config, config["tie_word_embeddings"]
    yield "token_embd.weight", ("Q6_K" if tied else "Q4_K", (config["vocab_size"], dim), dim**0.5)
    if not tied:
        yield "output.weight", ("Q6_K", (config["vocab_size"], dim), dim**0.5)
    # With equal signs, a tied head would predict its own input.
    yield "output_norm.weight", draw.choice([-2.0, 2.0], dim) / dim**0.5
    for layer in range(layers):
        more_bits = not layers // 8 <= layer < 7 * layers // 8 or (layer - layers // 8) % 3 == 2
        wide = "Q6_K" if more_bits else "Q4_K"  # As llama-quantize chooses.
        mixer = _linear_attention(config, wide, draw) if _is_linear(config, layer) else _attention(config, wide, hybrid)
        norms = {f"{name}_norm.weight": np.ones(dim) for name in ("attn", "post_attention" if hybrid else "ffn")}
        for name, tensor in (norms | mixer | _feed_forward(config, wide, draw)).items():
            yield f"blk.{layer}.{name}", tensor


def _attention(config, wide, gated):
    dim, head = config["hidden_size"], config["head_dim"]
    queries, keys = config["num_attention_heads"] * head, config["num_key_value_heads"] * head
    return {
        "attn_q.weight": ("Q4_K", (queries * (1 + gated), dim), 1),
        "attn_k.weight": ("Q4_K", (keys, dim), 1),
        "attn_v.weight": (wide, (keys, dim), 1),
        "attn_output.weight": ("Q4_K", (dim, queries), BRANCH),
        **{f"attn_{name}_norm.weight": np.ones(head) for name in "qk" if config["model_type"] != "llama"},
    }


def _linear_attention(config, wide, draw):
    dim, head, heads = config["hidden_size"], config["linear_key_head_dim"], config["linear_num_value_heads"]
    width = (2 * config["linear_num_key_heads"] + heads) * head
    return {
        "attn_qkv.weight": (wide, (width, dim), 1),
        "attn_gate.weight": ("Q4_K", (heads * head, dim), 1),
        "ssm_alpha.weight": ("Q4_K", (heads, dim), 1),
        "ssm_beta.weight": ("Q4_K", (heads, dim), 1),
        "ssm_out.weight": ("Q4_K", (dim, heads * head), BRANCH),
        "ssm_conv1d.weight": draw.normal(0, 0.5, (width, TAPS)),
        "ssm_a": -draw.uniform(0.5, 4, heads),
        "ssm_dt.bias": draw.uniform(-6, -2, heads),
        "ssm_norm.weight": np.ones(head),
    }


def _feed_forward(config, wide, draw):
    dim, hidden, count, suffix, router = config["hidden_size"], config["intermediate_size"], (), "", {}
    if experts := config.get("num_experts"):
        hidden, count, suffix = config["moe_intermediate_size"], (experts,), "_exps"
        router = {"ffn_gate_inp.weight": draw.normal(0, dim**-0.5, (experts, dim))}
    return router | {
        f"ffn_gate{suffix}.weight": ("Q4_K", (*count, hidden, dim), 1),
        f"ffn_up{suffix}.weight": ("Q4_K", (*count, hidden, dim), 1),
        f"ffn_down{suffix}.weight": (wide, (*count, dim, hidden), BRANCH),
    }


def _add_hyperparameters(writer, config):
    writer.add_block_count(config["num_hidden_layers"])
    writer.add_context_length(config["max_position_embeddings"])
    writer.add_embedding_length(config["hidden_size"])
    writer.add_feed_forward_length(config["intermediate_size"])
    writer.add_head_count(config["num_attention_heads"])
    writer.add_head_count_kv(config["num_key_value_heads"])
    writer.add_key_length(config["head_dim"])
    writer.add_value_length(config["head_dim"])
    writer.add_layer_norm_rms_eps(1e-5 if writer.arch == "llama" else 1e-6)
    writer.add_rope_freq_base({"llama": 5e5, "qwen3moe": 1e6, "qwen35": 1e7}[writer.arch])
    writer.add_file_type(gguf.LlamaFileType.MOSTLY_Q4_K_M)
    if writer.arch == "qwen3moe":
        writer.add_expert_count(config["num_experts"])
        writer.add_expert_used_count(config["num_experts_per_tok"])
        writer.add_expert_feed_forward_length(config["moe_intermediate_size"])
    if writer.arch == "qwen35":
        pairs = config["head_dim"] // 8
        writer.add_rope_dimension_count(2 * pairs)
        writer.add_rope_dimension_sections([(pairs + 2) // 3, (pairs + 1) // 3, pairs // 3, 0])
        writer.add_ssm_conv_kernel(TAPS)
        writer.add_ssm_state_size(config["linear_key_head_dim"])
        writer.add_ssm_group_count(config["linear_num_key_heads"])
        writer.add_ssm_time_step_rank(config["linear_num_value_heads"])
        writer.add_ssm_inner_size(config["linear_num_value_heads"] * config["linear_key_head_dim"])
        writer.add_full_attention_interval(FULL_ATTENTION_INTERVAL)


def _add_tokenizer(writer, vocab):
    """Adds a tokenizer of bytes, which is padded with tokens that no text has."""
    qwen = writer.arch != "llama"
    control = ["<|im_end|>", "<|im_start|>"] if qwen else ["<|eot_id|>"]
    types = dict.fromkeys(control, gguf.TokenType.CONTROL)
    types |= dict.fromkeys(["<think>", "</think>"] * qwen, gguf.TokenType.USER_DEFINED)
    words = [*sorted(ByteLevel.alphabet()), "zq", *types]
    words += [f"t{number}" for number in range(len(words), vocab)]
    writer.add_tokenizer_model("gpt2")
    writer.add_tokenizer_pre({"llama": "gpt-2", "qwen3moe": "qwen2", "qwen35": "qwen35"}[writer.arch])
    writer.add_token_list(words)
    writer.add_token_types([types.get(word, gguf.TokenType.NORMAL) for word in words])
    padding = set(words[words.index(control[0]) + len(types) :])
    # A real vocabulary has about as many merges as tokens, which take most of its memory.
    writer.add_token_merges(["z q", *(f"{word[:-1]} {word[-1]}" for word in words if word[:-1] in padding)])
    writer.add_eos_token_id(words.index(control[0]))
    writer.add_chat_template(QWEN_TEMPLATE if qwen else TEMPLATE)


def _matrix(kind, shape, scale, seed):
    pool = random_blocks(kind, POOL_ROWS, shape[-1], seed, scale).reshape(-1, TENSOR_TYPES[kind].block_bytes)
    chosen = np.random.default_rng(seed).integers(len(pool), size=math.prod(shape) // TENSOR_TYPES[kind].block)
    return pool.take(chosen, axis=0)


def write_random(path, config):
    """Writes a model of one of the :data:`ARCHITECTURES`, one tensor at a time. Its widths are multiples of 256."""
    writer, tensors = gguf.GGUFWriter(path, ARCHITECTURES[config["model_type"]]), dict(_tensors(config))
    _add_hyperparameters(writer, config)
    _add_tokenizer(writer, config["vocab_size"])
    for name, tensor in tensors.items():
        kind, shape = tensor[:2] if isinstance(tensor, tuple) else ("F32", tensor.shape)
        size = TENSOR_TYPES[kind].row_bytes(math.prod(shape))
        writer.add_tensor_info(name, shape, np.dtype(np.float32), size, gguf.GGMLQuantizationType[kind])
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_ti_data_to_file()
    for seed, tensor in enumerate(tensors.values()):
        writer.write_tensor_data(_matrix(*tensor, seed) if isinstance(tensor, tuple) else tensor.astype(np.float32))
    writer.close()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Write a GGUF file with random weights in Q4_K_M.")
    parser.add_argument("shape", choices=SHAPES)
    parser.add_argument("file")
    arguments = parser.parse_args()
    write_random(arguments.file, SHAPES[arguments.shape])
