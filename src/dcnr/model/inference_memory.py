"""Estimates the memory of an inference replica, weights and KV cache, and the context length that a PNode's memory allows."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from dcnr.config import Limits
from dcnr.ids import VNodeId
from dcnr.model.kv_cache_support import serving_bytes
from dcnr.model.network import Network
from dcnr.model.positions import declared_length
from dcnr.model.positions import positions as positions_of

KV_PAGE = 64
"""Positions per page of the KV cache."""


@dataclass(frozen=True, slots=True, kw_only=True)
class InferenceMemory:
    """Memory that a replica needs to serve a model, in bytes. Only the declared input length is required; more is used if it is free."""

    fixed: int
    """Bytes that a replica needs besides its KV cache: for the weights, the interpreter and its libraries."""
    position: int
    """Bytes of KV cache per token."""
    least: int
    """Minimum bytes of KV cache: with less, a PNode does not serve the model."""
    most: int
    """Bytes of KV cache beyond which more is of little use."""
    declared: int
    """The model's declared input length, in tokens."""
    longest: int
    """Context length in tokens if memory is plentiful."""

    def cache_bytes(self, free_bytes: int) -> int:
        """The KV cache limit on a PNode with this much free memory. Half of what exceeds the minimum stays free for training."""
        return min(self.most, self.least + max(0, free_bytes - self.fixed - self.least) // 2)

    def context(self, free_bytes: int) -> int:
        """The context length of a whole replica on a PNode with this much free memory.

        Beyond the declared length, a sequence gets at most half of the KV cache, so that it does not block all others.
        """
        pages = self.cache_bytes(free_bytes) // self.position // KV_PAGE
        return min(self.longest, max(pages // 2 * KV_PAGE, min(self.declared, pages * KV_PAGE)))


def memory(
    network: Network,
    precision: str,
    limits: Limits,
    vnodes: Collection[VNodeId] | None = None,
    positions: int = 0,
    context: int = 0,
) -> InferenceMemory:
    """Estimates the memory to serve ``vnodes`` (``None`` = all) of a rewritten model. ``positions``: the fixed KV cache size of a pipeline
    stage, in tokens. ``context``: the longest sequence; 0 = as the model allows."""
    weights, position = serving_bytes(network, precision, vnodes)
    position, declared, longest = max(position, 1), declared_length(network.definition), context or max_context(network)
    if positions:
        least = most = positions
    else:
        least = 2 * kv_capacity(min(declared, limits.serving_positions_least))
        most = max(least + limits.max_num_seqs * kv_capacity(declared), 2 * kv_capacity(longest))
    return InferenceMemory(
        fixed=limits.serving_overhead_bytes + weights,
        position=position,
        least=position * least,
        most=position * most,
        declared=declared,
        longest=longest,
    )


def max_context(network: Network) -> int:
    """The longest sequence that a model is served with: its positions, or its declared input length if no node states any."""
    return positions_of(network) or declared_length(network.definition)


def kv_capacity(length: int) -> int:
    """Returns the KV cache capacity, in tokens, for a sequence of ``length``: whole pages."""
    return length + -length % KV_PAGE
