"""The chunk size of pipelined prefill, which the engine uses and the orchestrator's prediction assumes."""

from __future__ import annotations

import math

CHUNK_MULTIPLE = 16
"""Prefill chunks are multiples of this many tokens, so that they fill the kernels' tiles."""
FIXED_SHARE = 0.5
"""A chunk's fixed cost as a share of a decode step. Both read all weights, but a chunk computes meanwhile."""


def chunk_tokens(tokens: int, stages: int, step_s: float, token_s: float) -> int:
    """The chunk size with which a prompt of ``tokens`` passes a pipeline soonest, if a chunk takes ``step_s + size * token_s`` per stage.

    The prompt takes as long as ``tokens / size + stages - 1`` chunks: small ones repeat the fixed cost, and large ones leave stages idle
    while the pipeline fills and drains.
    """
    if stages == 1 or token_s <= 0:
        return tokens
    best = math.sqrt(tokens * step_s / ((stages - 1) * token_s))
    return CHUNK_MULTIPLE * max(1, round(best / CHUNK_MULTIPLE))
