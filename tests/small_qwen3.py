"""A small Qwen 3 with random weights and a chat template of the same form, in the format of Hugging Face."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import numpy as np
from safetensors.numpy import save_file

from tests import small_gpt2

DIM, LAYERS, HEADS, KV_HEADS, HEAD_DIM, HIDDEN, POSITIONS = 32, 2, 4, 2, 8, 64, 512
BEGIN, END = "<|im_start|>", "<|im_end|>"
TEMPLATE = """\
{%- set ns = namespace(last=-1) %}
{%- for message in messages[::-1] %}
    {%- if ns.last < 0 and message.role == 'user' %}
        {%- set ns.last = messages|length - 1 - loop.index0 %}
    {%- endif %}
{%- endfor %}
{%- for message in messages %}
    {%- set content = message.content %}
    {%- if message.role == 'assistant' and '</think>' in content and loop.index0 < ns.last %}
        {%- set content = content.split('</think>')[-1].lstrip('\\n') %}
    {%- endif %}
    {{- '<|im_start|>' + message.role + '\\n' + content + '<|im_end|>\\n' }}
{%- endfor %}
{%- if add_generation_prompt %}
    {{- '<|im_start|>assistant\\n' }}
    {%- if enable_thinking is defined and enable_thinking is false %}
        {{- '<think>\\n\\n</think>\\n\\n' }}
    {%- endif %}
{%- endif %}
"""


def write(folder: Path, template: str = TEMPLATE, seed: int = 0) -> Path:
    """Create the folder. Returns it. ``template``: '' = it has none."""
    draw = np.random.default_rng(seed)
    words = small_gpt2.tokenizer()
    words.add_special_tokens([BEGIN, END])
    vocab = words.get_vocab_size()

    def weight(*shape: int) -> np.ndarray[Any, Any]:
        return (0.3 * draw.standard_normal(shape)).astype(np.float32)

    def gain(size: int) -> np.ndarray[Any, Any]:
        return np.ones(size, np.float32)

    tensors = {"model.embed_tokens.weight": weight(vocab, DIM), "model.norm.weight": gain(DIM)}
    for layer in (f"model.layers.{n}" for n in range(LAYERS)):
        tensors |= {
            f"{layer}.input_layernorm.weight": gain(DIM),
            f"{layer}.post_attention_layernorm.weight": gain(DIM),
            f"{layer}.self_attn.q_proj.weight": weight(HEADS * HEAD_DIM, DIM),
            f"{layer}.self_attn.k_proj.weight": weight(KV_HEADS * HEAD_DIM, DIM),
            f"{layer}.self_attn.v_proj.weight": weight(KV_HEADS * HEAD_DIM, DIM),
            f"{layer}.self_attn.o_proj.weight": weight(DIM, HEADS * HEAD_DIM),
            f"{layer}.self_attn.q_norm.weight": gain(HEAD_DIM),
            f"{layer}.self_attn.k_norm.weight": gain(HEAD_DIM),
            f"{layer}.mlp.gate_proj.weight": weight(HIDDEN, DIM),
            f"{layer}.mlp.up_proj.weight": weight(HIDDEN, DIM),
            f"{layer}.mlp.down_proj.weight": weight(DIM, HIDDEN),
        }
    folder.mkdir()
    save_file(tensors, folder / "model.safetensors", {"format": "pt"})
    config = {
        "architectures": ["Qwen3ForCausalLM"],
        "model_type": "qwen3",
        "hidden_act": "silu",
        "vocab_size": vocab,
        "max_position_embeddings": POSITIONS,
        "hidden_size": DIM,
        "num_hidden_layers": LAYERS,
        "num_attention_heads": HEADS,
        "num_key_value_heads": KV_HEADS,
        "head_dim": HEAD_DIM,
        "intermediate_size": HIDDEN,
        "rms_norm_eps": 1e-6,
        "rope_theta": 1_000_000,
        "sliding_window": None,
        "use_sliding_window": False,
        "max_window_layers": LAYERS,
        "tie_word_embeddings": True,
    }
    ends = [words.token_to_id(END), words.token_to_id(small_gpt2.END)]
    (folder / "config.json").write_text(json.dumps(config))
    generation = {"eos_token_id": ends, "do_sample": True, "temperature": 0.6, "top_k": 20, "top_p": 0.95}
    (folder / "generation_config.json").write_text(json.dumps(generation))
    (folder / "tokenizer_config.json").write_text(json.dumps({"chat_template": template} if template else {}))
    (folder / "README.md").write_text("---\nlicense: apache-2.0\n---\nRandom weights.\n")
    words.save(str(folder / "tokenizer.json"))
    return folder
