"""Estimates the memory of an inference replica: weights and KV cache."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from dcnr.config import Limits
from dcnr.ids import VNodeId
from dcnr.model.kv_cache_support import serving_bytes
from dcnr.model.network import Network


@dataclass(frozen=True, slots=True, kw_only=True)
class InferenceMemory:
    """Memory that a replica needs to serve a model, in bytes."""

    fixed: int
    """Bytes that a replica needs besides its KV cache: for the weights, the interpreter and torch."""
    text: int
    """Bytes of KV cache for one sequence of the maximum length."""
    least: int
    """Minimum bytes of KV cache: with less, a PNode does not serve the model."""


def memory(
    network: Network, precision: str, limits: Limits, vnodes: Collection[VNodeId] | None = None, positions: int = 0
) -> InferenceMemory:
    """Estimate the memory to serve ``vnodes`` (``None`` = all) of a rewritten model. ``positions``: a fixed KV cache size in tokens."""
    weights, position = serving_bytes(network, precision, vnodes)
    longest = kv_capacity(network.definition.inputs[0].shape[0])
    least = positions + longest if positions else 2 * min(longest, kv_capacity(limits.serving_positions_least))
    return InferenceMemory(
        fixed=limits.serving_overhead_bytes + weights, text=position * longest, least=position * least
    )


def kv_capacity(length: int) -> int:
    """Returns the KV cache capacity, in tokens, for a sequence of ``length``: an eighth more, because growing a cache copies it."""
    return length * 9 // 8 + 128
