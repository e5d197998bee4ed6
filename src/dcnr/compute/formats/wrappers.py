"""Finds the language model inside a multimodal one: its config, and its tensors. Refuses the kinds of model that are not supported."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from dcnr.compute.formats.fields import refusal

WRAPPERS: Mapping[str, Mapping[str, Any]] = {
    # Gemma 3's published configs leave out all values that are the defaults of transformers.
    "gemma3": {"model_type": "gemma3_text", "vocab_size": 262_208, "num_attention_heads": 8},
    "mistral3": {"model_type": "mistral", "tie_word_embeddings": True},
    **{name: {"model_type": f"{name}_text"} for name in ("qwen3_5", "qwen3_5_moe", "gemma4", "gemma4_unified")},
}
"""The multimodal models whose language model can be imported, by ``model_type``, with the defaults of their ``text_config``."""
_OUTER_FIELDS = ("tie_word_embeddings", "quantization_config", "bos_token_id", "eos_token_id", "pad_token_id")
"""Fields of a multimodal config that override those of its ``text_config``."""
_LANGUAGE_MODEL = re.compile(r"^(model\.language_model\.|language_model\.(model\.)?)")
_OTHER_PARTS = re.compile(
    r"(model\.)?(visual|vision_tower|vision_embedder|multi_modal_projector|embed_vision|audio_tower|embed_audio|mtp)\."
)
"""Matches the tensors of the vision and audio models, and of multi-token prediction."""
_UNSUPPORTED = {
    "Mamba layers": r"mamba|jamba|bamba|zamba|nemotron_h|falcon_h1",
    "gpt-oss's attention sinks and MXFP4 weights": r"gpt_oss",
    "audio models": r"audio|speech|whisper|wav2vec|hubert|voxtral|parakeet|moonshine|musicgen",
    "vision models": r"vision|clip|siglip|(^|_)(vit|vl)($|_)|llava|paligemma|pixtral|dinov|resnet|convnext|swin",
}
"""Patterns for the ``model_type`` of well-known kinds of model that cannot be imported."""


def model_type_of(values: Mapping[str, Any]) -> str:
    model_type = values.get("model_type")
    return model_type.strip().lower() if isinstance(model_type, str) else ""


def text_config(values: Mapping[str, Any]) -> Mapping[str, Any]:
    """Returns the config of the language model in a ``config.json``. Raises :class:`~dcnr.errors.InvalidNetwork` if it lacks one."""
    if (defaults := WRAPPERS.get(model_type_of(values))) is None:
        return values
    text = values.get("text_config")
    if not isinstance(text, Mapping):
        raise refusal("text_config", text, "the config of the language model")
    return {**defaults, **text, **{name: values[name] for name in _OUTER_FIELDS if values.get(name) is not None}}


def unsupported_part(model_type: str) -> str:
    """Returns what keeps models of this ``model_type`` from being imported, in the plural; '' = not known."""
    return next((part for part, pattern in _UNSUPPORTED.items() if re.search(pattern, model_type)), "")


def is_text_tensor(name: str) -> bool:
    """Whether a tensor belongs to the language model. All others are neither downloaded nor read."""
    return _OTHER_PARTS.match(name) is None


def bare_name(name: str, prefix: str) -> str:
    """Returns a tensor's name as :func:`~.layout.tensors` has it: without a multimodal model's prefix, or the family's ``prefix``."""
    return _LANGUAGE_MODEL.sub("", name).removeprefix(f"{prefix}.")
