"""The models that ``dcnr model suggest`` recommends, with the shapes and tensor types of their GGUF files, so that it downloads nothing."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from dcnr.compute.formats.decoder import build
from dcnr.compute.formats.families import family_of
from dcnr.compute.formats.importing import CONTEXT
from dcnr.ids import VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.kv_cache_support import matrices_of
from dcnr.model.model import Model
from dcnr.model.tensor_types import TENSOR_TYPES, with_tensor_types

VARIANT: Final = "Q4_K_M"
_FIELDS: Final = (
    "model_type",
    "num_hidden_layers",
    "hidden_size",
    "intermediate_size",
    "num_attention_heads",
    "num_key_value_heads",
    "head_dim",
    "vocab_size",
    "max_position_embeddings",
    "tie_word_embeddings",
)
_ROWS: Final = {
    "bartowski/SmolLM2-360M-Instruct-GGUF": ("llama", 32, 960, 2560, 15, 5, 64, 49_152, 8192, True),
    "bartowski/SmolLM2-1.7B-Instruct-GGUF": ("llama", 24, 2048, 8192, 32, 32, 64, 49_152, 8192, True),
    "unsloth/Qwen3.5-2B-GGUF": ("qwen3_5_text", 24, 2048, 6144, 8, 2, 256, 248_320, 262_144, True),
    "bartowski/Llama-3.2-3B-Instruct-GGUF": ("llama", 28, 3072, 8192, 24, 8, 128, 128_256, 131_072, True),
    "unsloth/Qwen3-4B-Instruct-2507-GGUF": ("qwen3", 36, 2560, 9728, 32, 8, 128, 151_936, 262_144, True),
    "lmstudio-community/gemma-4-E2B-it-GGUF": ("gemma4_text", 35, 1536, 6144, 8, 1, 256, 262_144, 131_072, True),
    "bartowski/Meta-Llama-3.1-8B-Instruct-GGUF": ("llama", 32, 4096, 14_336, 32, 8, 128, 128_256, 131_072, False),
    "unsloth/Qwen3.5-9B-GGUF": ("qwen3_5_text", 32, 4096, 12_288, 16, 4, 256, 248_320, 262_144, False),
    "Qwen/Qwen3-14B-GGUF": ("qwen3", 40, 5120, 17_408, 40, 8, 128, 151_936, 40_960, False),
    "unsloth/Qwen3-30B-A3B-Instruct-2507-GGUF": ("qwen3_moe", 48, 2048, 6144, 32, 4, 128, 151_936, 262_144, False),
}
_FURTHER_FIELDS: Final[Mapping[str, Mapping[str, Any]]] = {
    "unsloth/Qwen3.5-2B-GGUF": {"linear_num_key_heads": 16, "linear_num_value_heads": 16},
    "unsloth/Qwen3.5-9B-GGUF": {"linear_num_key_heads": 16, "linear_num_value_heads": 32},
    "lmstudio-community/gemma-4-E2B-it-GGUF": {
        "layer_types": (["sliding_attention"] * 4 + ["full_attention"]) * 7,
        "hidden_size_per_layer_input": 256,
        "num_kv_shared_layers": 20,
        "use_double_wide_mlp": True,
    },
    "unsloth/Qwen3-30B-A3B-Instruct-2507-GGUF": {
        "num_experts": 128,
        "num_experts_per_tok": 8,
        "moe_intermediate_size": 768,
    },
}
RECOMMENDED: Final[Mapping[str, Mapping[str, Any]]] = {
    f"{repository}:{VARIANT}": {**dict(zip(_FIELDS, row, strict=True)), **_FURTHER_FIELDS.get(repository, {})}
    for repository, row in _ROWS.items()
}
"""Each model's name on the Hub, and the fields of its ``config.json`` that decide its memory and speed."""
FOR_DOCUMENTS: Final = "HuggingFaceTB/SmolLM3-3B"
"""The model that is recommended for answers from documents. It was measured with int8 weights, and not as a GGUF file."""
FOR_DOCUMENTS_CONFIG: Final = dict(
    zip(_FIELDS, ("smollm3", 36, 2048, 11_008, 16, 4, 128, 128_256, 65_536, True), strict=True)
)
FOR_COMMUNITIES: Final[Mapping[str, Mapping[str, Any]]] = {
    FOR_DOCUMENTS: FOR_DOCUMENTS_CONFIG,
    "HuggingFaceTB/SmolLM2-1.7B-Instruct": RECOMMENDED[f"bartowski/SmolLM2-1.7B-Instruct-GGUF:{VARIANT}"],
    "HuggingFaceTB/SmolLM2-360M-Instruct": RECOMMENDED[f"bartowski/SmolLM2-360M-Instruct-GGUF:{VARIANT}"],
}
"""The models that ``dcnr init`` proposes: those whose answers from documents were measured, the best first, and a last resort."""
_WIDER: Final = {"attention": "v.weight", "delta_qkv": "weight", "down": "weight", "experts": "down.weight"}
"""The matrices that have six bits in some blocks, by the end of their VNode's id."""
_FALLBACKS: Final = {"Q4_K": "Q5_0", "Q6_K": "Q8_0"}
"""The types that replace K-quants in a matrix whose rows are not whole blocks."""


def _has_wider_matrices(block: int, blocks: int) -> bool:
    """Whether Q4_K_M gives six bits to a block's ``_WIDER`` matrices: in the first and last eighth, and in every third block between."""
    middle = range(blocks // 8, 7 * blocks // 8)
    return block not in middle or (block - middle.start) % 3 == 2


def unquantized(config: Mapping[str, Any], context_most: int = CONTEXT) -> Model:
    """Returns the model of a ``config.json`` as it is imported from the Hub."""
    family = family_of(config)
    spec = family.read(family.fields(config))
    return analyse(build(spec, family.model_type, min(spec.positions, context_most)).definition())


def in_q4_k_m(config: Mapping[str, Any]) -> Model:
    """Returns the model of a ``config.json`` with the tensor types that ``llama-quantize`` gives it for Q4_K_M."""
    family, plain = family_of(config), unquantized(config)
    spec = family.read(family.fields(config))
    wider = {("embedder" if spec.tied else "head", "weight")}  # The output layer always has six bits.
    for number in range(len(spec.layers)):
        if _has_wider_matrices(number, len(spec.layers)):
            wider |= {(f"block_{number}_{part}", name) for part, name in _WIDER.items()}
    types: dict[VNodeId, dict[str, str]] = {}
    for vnode, info in plain.vnodes.items():
        for parameter in info.parameters:
            if any(parameter.name in names for names in matrices_of(info)) and not vnode.endswith("_router"):
                kind = "Q6_K" if (vnode, parameter.name) in wider or vnode.endswith("_per_layer_embedder") else "Q4_K"
                whole_blocks = parameter.shape[1] % TENSOR_TYPES[kind].block == 0
                types.setdefault(vnode, {})[parameter.name] = kind if whole_blocks else _FALLBACKS[kind]
    return analyse(with_tensor_types(plain.definition, types))
