"""Estimates the memory of a model on a GPU, where llama.cpp allocates weights, KV cache and compute buffers at once."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from dcnr.base.limits import Limits
from dcnr.model.inference_memory import InferenceMemory, kv_capacity, memory
from dcnr.model.model import Model

GPU_STEP_TOKENS: Final = 512
"""Number of tokens that a GPU computes together."""
_KV_TOKENS_MOST: Final = 16384
"""Largest KV cache on a GPU. llama.cpp's attention spans the cached tokens of all sequences, so a larger one would slow down each step."""
_LOGIT_BYTES: Final = 4


def gpu_memory(model: Model, precision: str, limits: Limits) -> InferenceMemory:
    """The memory with which a GPU serves a model in its serving form. The overhead of a serving process stands for that of the driver."""
    on_cpu, result = memory(model, precision, limits), model.results[0]
    vocabulary = model.vnodes[result.node_id].outputs[result.slot_id].shape[-1]
    least = on_cpu.cache.bytes(kv_capacity(min(on_cpu.declared, limits.serving_positions_least)))
    return replace(
        on_cpu,
        fixed=on_cpu.fixed + GPU_STEP_TOKENS * vocabulary * _LOGIT_BYTES,
        least=least,
        most=max(least, min(on_cpu.most, on_cpu.cache.bytes(_KV_TOKENS_MOST))),
    )
