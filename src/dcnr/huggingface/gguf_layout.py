"""Where llama.cpp's layout of a model family differs from that of ``transformers``. The GGUF import and export both use it."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import numpy as np

from dcnr.huggingface.decoder import DecoderSpec, Rope
from dcnr.huggingface.families import HEAD, Family, TensorMap, tensors
from dcnr.huggingface.weight_files import Array
from dcnr.inference import rope as rotary

NAMES = {
    "embedder": "token_embd",
    "positions": "position_embd",
    "block": "blk",
    "attention_norm": "attn_norm",
    **{part: f"attn_{part}" for part in ("q", "k", "v", "q_norm", "k_norm")},
    "o": "attn_output",
    "attention_end_norm": "post_attention_norm",
    "feed_forward_norm": "ffn_norm",
    **{part: f"ffn_{part}" for part in ("gate", "up", "down")},
    "feed_forward_end_norm": "post_ffw_norm",
    "final_norm": "output_norm",
}
ROPE_FACTORS = "rope_freqs.weight"
_GEMMA3_27B_BLOCKS = 62
"""llama.cpp recognizes Gemma 3 27B by its number of blocks, and scales its attention scores differently."""


def gguf_tensors(family: Family, spec: DecoderSpec) -> Iterator[TensorMap]:
    """Yields the mappings of all tensors of a model's GGUF file, as :func:`~.families.tensors` does."""
    names = NAMES | dict.fromkeys("qkv" if family.gguf == "gpt2" else "", "attn_qkv")
    for tensor in tensors(replace(family, tensors=names, transposed=False, gain_from_one=False), spec):
        yield replace(tensor, name=tensor.name.replace(HEAD, "output"))


def reordered(architecture: str, name: str, rows: Array, head_dim: int, *, to_file: bool) -> Array:
    """Converts rows of the tensor ``name`` from DCNR's order to the file's, or back. They must be those of whole heads."""
    if architecture != "llama" or not (".attn_q." in name or ".attn_k." in name):
        return rows
    # This architecture rotates neighboring features, not the halves of a head.
    head = (2, head_dim // 2) if to_file else (head_dim // 2, 2)
    return rows.reshape(-1, *head, *rows.shape[1:]).swapaxes(1, 2).reshape(rows.shape)


def score_size(architecture: str, spec: DecoderSpec) -> int:
    """Returns the number by whose square root llama.cpp divides attention scores. A file cannot choose it."""
    large = architecture == "gemma3" and len(spec.layers) == _GEMMA3_27B_BLOCKS
    return spec.dim // spec.heads if large else spec.head_dim


def rope_factors(rope: Rope, head_dim: int) -> Array:
    """Returns the tensor :data:`ROPE_FACTORS`: the divisors by which llama.cpp applies the RoPE scaling ``llama3``."""
    scaled = rotary.Rope(head_dim, rope.theta, rope.factor, rope.kind, rope.original_len).frequencies()
    factors: Array = (rotary.Rope(head_dim, rope.theta).frequencies() / scaled).astype(np.float32)
    return factors
