"""Checks the ``config.json`` fields that the shared code of ``transformers`` reads (masks, KV cache, RoPE, loading) for any family."""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from typing import Any

from dcnr.compute.formats.fields import refusal
from dcnr.compute.formats.small_files import GENERATION_FIELDS
from dcnr.compute.formats.weight_files import INDEX, WEIGHTS

_UNSET: tuple[Any, ...] = (None, False, {}, [])
_RESTRICTED: Mapping[str, tuple[tuple[Any, ...], str]] = {
    "quantization_config": (_UNSET, "weights that are not quantized"),
    "is_causal": ((True,), "true, because bidirectional attention is not supported"),
    "is_encoder_decoder": (_UNSET, "false, because only decoders are supported"),
    "partial_rotary_factor": ((None, 1), "1, because rotary embeddings cover the whole head"),
    "per_layer_config": (_UNSET, "null, because fields that differ between layers are not supported"),
    "kv_sharing_modes": (_UNSET, "null, because layers cannot share a KV cache"),
    "configuration_files": (_UNSET, "no such field, because other configuration files are not read"),
    "transformers_weights": ((None, WEIGHTS, INDEX), f"{WEIGHTS} or {INDEX}"),
}
"""``config.json`` fields of which only some values can be imported: these values, and their description for the error message."""
_CACHE_WINDOWS = ("sliding_window", "attention_chunk_size")
"""Fields to whose value ``transformers`` truncates the KV cache, even in a family without sliding-window attention."""
DROPOUT = frozenset(
    ["attention_dropout", "attn_pdrop", "embd_pdrop", "embedding_dropout", "resid_pdrop", "residual_dropout"]
)
"""Names of the dropout fields of all supported families."""
_HARMLESS = frozenset(
    [
        "_attn_implementation_autoset",
        "_name_or_path",
        "_sliding_window_pattern",
        "architectures",
        "attn_output_gate",
        "cache_implementation",
        "dtype",
        "hidden_size_per_layer_input",
        "id2label",
        "init_method",
        "initializer_range",
        "is_llama_config",
        "label2id",
        "mlp_only_layers",
        "model_type",
        "n_ctx",
        "normalization_function",
        "num_experts_per_tok",
        "output_router_logits",
        "pretraining_tp",
        "reorder_and_upcast_attn",
        "rope_interleaved",
        "router_aux_loss_coef",
        "summary_activation",
        "summary_first_dropout",
        "summary_proj_to_labels",
        "summary_type",
        "summary_use_proj",
        "task_specific_params",
        "torch_dtype",
        "transformers.js_config",
        "transformers_version",
        "use_cache",
        "vocab_size_per_layer_input",
    ]
)
"""``config.json`` fields that an import ignores silently, as they do not change the logits in ``transformers``, except for rounding."""
_UNUSED_PARTS = ("mamba_", "mtp_")
"""Prefixes of the fields about Mamba layers, of which an imported model has none, and about multi-token prediction, which is skipped."""


def check_common(values: Mapping[str, Any], known: Collection[str], context: int) -> int | None:
    """Raises ``InvalidNetwork`` for unsupported values of ``config.json`` fields that any family may have. ``known``: its own fields.

    Returns the length beyond which ``transformers`` would truncate the KV cache, and so compute other logits; ``None`` = there is none.
    """
    quantization = values.get("quantization_config")
    if isinstance(quantization, Mapping) and (method := quantization.get("quant_method")):
        instead = "import the model's BF16 repository, or a GGUF file"
        expected = f"weights that are not quantized, because {str(method).upper():.20} checkpoints are not supported: {instead}"
        raise refusal("quantization_config.quant_method", method, expected)
    for name, (supported, expected) in _RESTRICTED.items():
        if name in values and name not in known and values[name] not in supported:
            raise refusal(name, values[name], expected)
    given = {name: values.get(name) for name in _CACHE_WINDOWS if name not in known}
    windows = {name: size for name, size in given.items() if isinstance(size, int | float) and 0 < size < math.inf}
    for name, window in windows.items():
        if window < context:
            raise refusal(
                name,
                window,
                f"null or at least the context of {context}, because this family's attention has no such window",
            )
    return min(map(int, windows.values()), default=None)


def unknown_fields(values: Mapping[str, Any], known: Collection[str]) -> tuple[str, ...]:
    """Returns the non-null fields of a ``config.json`` whose effect is unknown. ``known``: the fields of the model's family."""
    understood = {*known, *_RESTRICTED, *_CACHE_WINDOWS, *DROPOUT, *_HARMLESS, *GENERATION_FIELDS}
    given = (name for name, value in values.items() if value is not None and not name.startswith(_UNUSED_PARTS))
    return tuple(name for name in given if name not in understood)
