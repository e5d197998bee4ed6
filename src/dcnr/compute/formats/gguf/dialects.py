"""Reduces the variants of GGUF files to one form: that of llama.cpp's converter, with only the text model and no merged tensors."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from dcnr.compute.formats.families import GLOBAL_THETA
from dcnr.compute.formats.fields import THETA
from dcnr.compute.formats.gguf.reader import GgufTensor, Header
from dcnr.compute.formats.gguf.tokenizer_table import GEMMA4

_OTHER_MODELS = ("v.", "mm.", "a.", "mtp.", "model.vision_tower.")
"""Prefixes of the tensors for vision, audio and multi-token prediction in Ollama's own files."""
_OLLAMA_TENSORS = {"ssm_dt": "ssm_dt.bias", "ffn_gate_inp.per_expert_scale": "ffn_down_exps.scale"}
_OLLAMA_MISTRAL3 = {
    "mistral3.rope.scaling.mscale_all_dim": "mistral3.rope.scaling.yarn_log_multiplier",
    "mistral3.rope.scaling_beta": "mistral3.attention.temperature_scale",
}
_OLLAMA_GEMMA3 = {"gemma3.rope.global.freq_base", "gemma3.rope.local.freq_base", "gemma3.mm.tokens_per_image"}
_GEMMA3_EPSILON = "gemma3.attention.layer_norm_rms_epsilon"
_GEMMA3_1B_BLOCKS = 26
_GEMMA3_LONG_CONTEXT = 131_072
_MIGRATED_TEMPLATE = "raise_exception('System role not supported')"
"""Part of the template that Ollama writes into a Gemma 3 file when it migrates it. It is Gemma 2's, and refuses system messages."""
_PRE_TOKENIZERS = {
    **dict.fromkeys(("qwen2", "qwen3", "qwen3moe"), "qwen2"),
    **dict.fromkeys(("qwen35", "qwen35moe"), "qwen35"),
    "mistral3": "tekken",
}
"""The pre-tokenizers that Ollama has built in, by architecture. Its files need not name them."""
_MERGED = {
    "attn_qkv": ("attn_q", "attn_k", "attn_v"),
    "attn_qkv_gate": ("attn_qkv", "attn_gate"),
    "ssm_beta_alpha": ("ssm_beta", "ssm_alpha"),
    "ffn_gate_up_exps": ("ffn_gate_exps", "ffn_up_exps"),
}
"""The tensors whose rows a converter may concatenate, by the name of the result."""
_IN_BLOCK = re.compile(r"(blk\.(\d{1,9})\.)(.+)")


def text_model(header: Header) -> Header:
    """Returns a header without the parts for vision, audio and multi-token prediction, and with llama.cpp's names in place of Ollama's."""
    metadata, architecture = dict(header.metadata), header.metadata.get("general.architecture")
    blocks, predicting = (metadata.get(f"{architecture}.{key}") for key in ("block_count", "nextn_predict_layers"))
    dropped = range(0)
    if type(blocks) is int and type(predicting) is int:  # These blocks come last.
        dropped = range(blocks - predicting, blocks)
        for key, value in header.metadata.items():
            if key.startswith(f"{architecture}.") and isinstance(value, list) and len(value) == blocks:
                metadata[key] = value[: dropped.start]
        metadata[f"{architecture}.block_count"] = dropped.start
    tensors = {}
    for name, tensor in header.tensors.items():
        if (block := _IN_BLOCK.fullmatch(name)) is None and not name.startswith(_OTHER_MODELS):
            tensors[name] = tensor
        elif block is not None and int(block[2]) not in dropped:
            tensors[block[1] + _OLLAMA_TENSORS.get(block[3], block[3])] = tensor
    match architecture:
        case "gemma3":
            if _OLLAMA_GEMMA3 & metadata.keys() or _GEMMA3_EPSILON not in metadata or tensors != header.tensors:
                metadata = _ollama_gemma3(metadata, tensors)
            # A file that Ollama has migrated has none of these signs.
            if blocks == _GEMMA3_1B_BLOCKS:  # This file has a soft cap that neither the model nor Ollama uses.
                metadata.pop("gemma3.final_logit_softcapping", None)
            if _MIGRATED_TEMPLATE in str(metadata.get("tokenizer.chat_template")):
                del metadata["tokenizer.chat_template"]
        case "qwen35" | "qwen35moe":
            key = f"{architecture}.attention.head_count_kv"
            heads = metadata.get(key)
            if isinstance(heads, list):  # A block without KV heads is recurrent.
                metadata[f"{architecture}.attention.recurrent_layers"] = [not count for count in heads]
                metadata[key] = [count for count in heads if count]
        case "mistral3":  # Ollama writes zeros and empty strings for what a model lacks.
            given = ((key, value) for key, value in metadata.items() if value or ".rope.scaling." not in key)
            metadata = {_OLLAMA_MISTRAL3.get(key, key): value for key, value in given}
    return Header(metadata=metadata | _tokenizer_defaults(str(architecture), metadata), tensors=tensors)


def _tokenizer_defaults(architecture: str, metadata: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the keys that Ollama's files lack or have wrong, because its own tokenizer goes by the architecture."""
    defaults: dict[str, Any] = {}
    if architecture.startswith("gemma") and "tokenizer.ggml.add_space_prefix" not in metadata:
        defaults["tokenizer.ggml.add_space_prefix"] = False
    model, pre = metadata.get("tokenizer.ggml.model"), metadata.get("tokenizer.ggml.pre")
    if architecture in _PRE_TOKENIZERS and pre in (None, "", "default"):
        defaults["tokenizer.ggml.pre"] = _PRE_TOKENIZERS[architecture]
    if architecture == "gemma4" and (pre == GEMMA4 or (model == "llama" and "tokenizer.ggml.merges" in metadata)):
        defaults["tokenizer.ggml.model"] = GEMMA4
    return defaults


def _ollama_gemma3(given: Mapping[str, Any], tensors: Mapping[str, GgufTensor]) -> dict[str, Any]:
    """Completes the metadata of one of Ollama's own Gemma 3 files with the values that Ollama has built in."""
    metadata = {
        _GEMMA3_EPSILON: 1e-6,
        "gemma3.rope.freq_base": given.get("gemma3.rope.global.freq_base", GLOBAL_THETA),
        "gemma3.rope.freq_base_swa": given.get("gemma3.rope.local.freq_base", THETA),
        "gemma3.rope.scaling.factor": 8.0 if given.get("gemma3.context_length") == _GEMMA3_LONG_CONTEXT else 1.0,
        **given,
    }
    embedding = tensors.get("token_embd.weight")
    for key in ("tokenizer.ggml.tokens", "tokenizer.ggml.scores", "tokenizer.ggml.token_type"):
        if embedding and isinstance(metadata.get(key), list):  # The token for images has no embedding.
            metadata[key] = metadata[key][: embedding.shape[0]]
    return metadata


def unmerged(tensors: Mapping[str, GgufTensor], shapes: Mapping[str, tuple[int, ...]]) -> dict[str, GgufTensor]:
    """Returns a file's tensors with the merged ones split, as far as that gives the expected ``shapes``."""
    result = {}
    for name, tensor in tensors.items():
        kind = "".join(name.split(".")[2:3])
        parts = [name.replace(kind, part) for part in _MERGED.get(kind, ())]
        axis = 1 if len(tensor.shape) == 3 else 0  # The first of three axes is that of the experts.
        sizes = [shapes[part][axis] for part in parts if len(shapes.get(part, ())) == len(tensor.shape)]
        if len(sizes) == len(parts) and sum(sizes) == tensor.shape[axis] and tensors.keys().isdisjoint(parts):
            for number, part in enumerate(parts):
                result[part] = tensor.piece(axis, sum(sizes[:number]), sizes[number])
        else:  # llama-quantize drops a first axis of size 1.
            result[name] = replace(tensor, shape=shapes[name]) if shapes.get(name) == (1, *tensor.shape) else tensor
    return result
