"""Writes GGUF files of Llama models with random weights in Q4_K_M, quickly at any size."""

import gguf
import numpy as np
from tokenizers.pre_tokenizers import ByteLevel

from dcnr.planning.recommended import RECOMMENDED, in_q4_k_m
from tests.gguf_types import random_blocks

LLAMA_8B = RECOMMENDED["bartowski/Meta-Llama-3.1-8B-Instruct-GGUF:Q4_K_M"]
SMALL = LLAMA_8B | {
    "num_hidden_layers": 2,
    "hidden_size": 256,
    "intermediate_size": 512,
    "num_attention_heads": 2,
    "num_key_value_heads": 1,
    "vocab_size": 512,
}
TEMPLATE = "{% for m in messages %}{{ m.role }}:{{ m.content }}<|eot_id|>{% endfor %}{% if add_generation_prompt %}assistant:{% endif %}"
DISTINCT_ROWS = 509
"""Number of random rows of a matrix, which are repeated."""


def matrices(config):
    """Yields the name in the file, the rows and the parameter of each matrix."""
    vnodes = in_q4_k_m(config).vnodes
    for name, vnode in (("token_embd", "embedder"), ("output", "head")):
        yield name, config["vocab_size"], vnodes[vnode].parameters[0]
    for number in range(config["num_hidden_layers"]):
        for spec in vnodes[f"block_{number}_attention"].parameters:
            yield f"blk.{number}.attn_{spec.name[0].replace('o', 'output')}", spec.shape[0], spec
        for name in ("gate", "up"):
            yield f"blk.{number}.ffn_{name}", config["intermediate_size"], *vnodes[f"block_{number}_up_gate"].parameters
        yield f"blk.{number}.ffn_down", config["hidden_size"], *vnodes[f"block_{number}_down"].parameters


def write_random(path, config):
    """Writes a Llama with a tokenizer of bytes, one tensor at a time."""
    writer, layers = gguf.GGUFWriter(path, "llama"), config["num_hidden_layers"]
    writer.add_block_count(layers)
    writer.add_context_length(config["max_position_embeddings"])
    writer.add_embedding_length(config["hidden_size"])
    writer.add_feed_forward_length(config["intermediate_size"])
    writer.add_head_count(config["num_attention_heads"])
    writer.add_head_count_kv(config["num_key_value_heads"])
    writer.add_layer_norm_rms_eps(1e-5)
    writer.add_rope_freq_base(500_000.0)
    writer.add_file_type(gguf.LlamaFileType.MOSTLY_Q4_K_M)
    words = [*sorted(ByteLevel.alphabet()), "zq", "<|eot_id|>"]
    words += [f"t{number}" for number in range(len(words), config["vocab_size"])]
    writer.add_tokenizer_model("gpt2")
    writer.add_tokenizer_pre("gpt-2")
    writer.add_token_list(words)
    writer.add_token_types([gguf.TokenType.CONTROL if "eot" in word else gguf.TokenType.NORMAL for word in words])
    writer.add_token_merges(["z q"])
    writer.add_eos_token_id(words.index("<|eot_id|>"))
    writer.add_chat_template(TEMPLATE)

    norms = ["output_norm", *(f"blk.{number}.{part}_norm" for number in range(layers) for part in ("attn", "ffn"))]
    gain = np.ones(config["hidden_size"], np.float32)
    for name in norms:
        writer.add_tensor_info(f"{name}.weight", gain.shape, gain.dtype, gain.nbytes)
    patterns = []
    for seed, (name, rows, spec) in enumerate(matrices(config)):
        blocks = random_blocks(spec.tensor_type, DISTINCT_ROWS, spec.shape[1], seed)
        shape, kind = (rows, blocks.shape[1]), gguf.GGMLQuantizationType[spec.tensor_type]
        writer.add_tensor_info(f"{name}.weight", shape, blocks.dtype, rows * blocks.shape[1], kind)
        patterns.append((blocks, shape))
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_ti_data_to_file()
    for _ in norms:
        writer.write_tensor_data(gain)
    for blocks, shape in patterns:
        writer.write_tensor_data(np.resize(blocks, shape))
    writer.close()
