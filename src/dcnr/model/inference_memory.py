"""Estimates the memory of an inference replica, weights and KV cache, and the context length that a PNode's memory allows."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Collection
from dataclasses import dataclass

from dcnr.base.limits import LIMITS, Limits
from dcnr.ids import VNodeId
from dcnr.model.kv_cache_support import serving_bytes, state_bytes
from dcnr.model.memory_budget import KV_CACHE_SHARE
from dcnr.model.model import Model
from dcnr.model.positions import declared_length
from dcnr.model.positions import positions as positions_of

KV_PAGE = 64
"""Positions per page of the KV cache."""
KV_SLOTS = 2 * LIMITS.max_num_seqs
"""Slots of the KV cache, unless the model has state per sequence. Half of them keep finished sequences, for prefix caching."""
TOKENS_PER_SLOT = 1024
"""Tokens of KV cache for which a model with state per sequence gets a slot. In Qwen3.5, they take a little less memory than its state."""
ALL_SLOTS_TOKENS = 5 * LIMITS.max_num_seqs // 2 * TOKENS_PER_SLOT
"""Tokens of KV cache with which a model with state per sequence has the slots for a full batch and its snapshots."""
_LEAST_SLOTS = 5
"""Slots for two sequences and three snapshots."""


def state_slots(tokens: int) -> int:
    """The slots of a model with state per sequence and a KV cache of ``tokens``. So pipeline stages agree without being told."""
    return max(_LEAST_SLOTS, min(tokens, ALL_SLOTS_TOKENS) // TOKENS_PER_SLOT)


@dataclass(frozen=True, slots=True)
class CacheCost:
    """The bytes of KV cache for each token, and of state per sequence for each slot."""

    position: int
    sequence: int

    def bytes(self, tokens: int) -> int:
        """The size of a KV cache for ``tokens``, with the state of its slots."""
        return max(self.position, 1) * tokens + self.sequence * state_slots(tokens)

    def tokens(self, size_bytes: int) -> int:
        """The capacity of the largest KV cache that fits into ``size_bytes``."""
        return bisect_right(range(1, size_bytes + 1), size_bytes, key=self.bytes)


def cache_cost(model: Model, precision: str, vnodes: Collection[VNodeId] | None = None) -> CacheCost:
    return CacheCost(*(state_bytes(model, precision, per, vnodes) for per in ("token", "sequence")))


@dataclass(frozen=True, slots=True, kw_only=True)
class InferenceMemory:
    """Memory that a replica needs to serve a model, in bytes. Only the declared input length is required; more is used if it is free."""

    fixed: int
    """Bytes that a replica needs besides its KV cache: for the weights, the interpreter and its libraries."""
    cache: CacheCost
    least: int
    """Minimum bytes of KV cache, which includes any state per sequence: with less, a PNode does not serve the model."""
    most: int
    """Bytes of KV cache beyond which more is of little use."""
    declared: int
    """The model's declared input length, in tokens."""
    longest: int
    """Context length in tokens if memory is plentiful."""

    def cache_bytes(self, free_bytes: int) -> int:
        """The KV cache limit on a PNode with this much free memory."""
        return min(self.most, self.least + int(KV_CACHE_SHARE * max(0, free_bytes - self.fixed - self.least)))

    def context(self, free_bytes: int) -> int:
        """The context length of a whole replica on a PNode with this much free memory."""
        return self.context_with(self.cache_bytes(free_bytes))

    def context_with(self, cache_bytes: int) -> int:
        """The context length of a whole replica with a KV cache of this size.

        Beyond the declared length, a sequence gets at most half of the KV cache, so that it does not block all others.
        """
        pages = self.cache.tokens(cache_bytes) // KV_PAGE
        return min(self.longest, max(pages // 2 * KV_PAGE, min(self.declared, pages * KV_PAGE)))


def memory(
    model: Model,
    precision: str,
    limits: Limits,
    vnodes: Collection[VNodeId] | None = None,
    positions: int = 0,
    context: int = 0,
) -> InferenceMemory:
    """Estimates the memory to serve ``vnodes`` (``None`` = all) of a rewritten model. ``positions``: the fixed KV cache size of a pipeline
    stage, in tokens. ``context``: the longest sequence; 0 = as the model allows."""
    weights, cache = serving_bytes(model, precision, vnodes)[0], cache_cost(model, precision, vnodes)
    declared, longest = declared_length(model.definition), context or max_context(model)
    if positions:
        least = most = positions
    else:
        least = 2 * kv_capacity(min(declared, limits.serving_positions_least))
        most = max(least + limits.max_num_seqs * kv_capacity(declared), 2 * kv_capacity(longest))
        if cache.sequence:
            most = max(most, ALL_SLOTS_TOKENS)
    return InferenceMemory(
        fixed=limits.serving_overhead_bytes + weights,
        cache=cache,
        least=cache.bytes(least),
        most=cache.bytes(most),
        declared=declared,
        longest=longest,
    )


def max_context(model: Model) -> int:
    """The longest sequence that a model is served with: its positions, or its declared input length if no node states any."""
    return positions_of(model) or declared_length(model.definition)


def kv_capacity(length: int) -> int:
    """Returns the KV cache capacity, in tokens, for a sequence of ``length``: whole pages."""
    return length + -length % KV_PAGE
