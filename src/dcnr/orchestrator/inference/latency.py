"""Predicts the latency of one request on an idle replica, whole or in pipeline stages, from speeds and links."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from dcnr.model.pipelined_prefill import FIXED_SHARE, chunk_tokens

HOP_S: Final = 0.001
"""Time that a message between two stages spends in their processes and PNodes, without the network."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StageSpeed:
    """A pipeline stage, and its link to the next one. The last stage's link leads back to the first."""

    prefill_per_s: float
    """Prompt tokens per second that the stage's PNode computes with the whole model."""
    tokens_per_s: float
    """Decode steps per second of the stage's PNode with the whole model."""
    share: float = 1.0
    """The stage's share of the model's layers, without the LM head."""
    round_trip_s: float = 0.0
    bytes_per_s: float = math.inf


@dataclass(frozen=True, slots=True, kw_only=True)
class Latency:
    """The predicted time to a request's first token, and for each further one."""

    first_token_s: float
    token_s: float

    def response_s(self, completion_tokens: int) -> float:
        return self.first_token_s + max(completion_tokens - 1, 0) * self.token_s


def predict(stages: Sequence[StageSpeed], prompt_tokens: int, row_bytes: int = 0, head_share: float = 0.0) -> Latency:
    """Predicts a request's latency. ``row_bytes``: the activations of a token between two stages. ``head_share``: the LM head's share
    of a decode step. The last stage computes it for each generated token, but not for the prompt."""
    if len(stages) == 1:
        return Latency(first_token_s=prompt_tokens / stages[0].prefill_per_s, token_s=1 / stages[0].tokens_per_s)
    rows_s = [stage.share / stage.prefill_per_s for stage in stages]
    steps_s = [stage.share * (1 - head_share) / stage.tokens_per_s for stage in stages]
    sends_s = [row_bytes / stage.bytes_per_s for stage in stages[:-1]]
    once_s = head_share / stages[-1].tokens_per_s + sum(HOP_S + stage.round_trip_s / 2 for stage in stages)
    fixed_s = [HOP_S + FIXED_SHARE * step_s for step_s in steps_s]
    size = min(prompt_tokens, chunk_tokens(prompt_tokens, len(stages), max(fixed_s), max(rows_s + sends_s)))
    chunk_s = [batch_s + size * row_s for batch_s, row_s in zip(fixed_s, rows_s, strict=True)]
    chunk_s += [size * send_s for send_s in sends_s]
    # The first chunk passes all stages and links, and the others follow at the pace of the slowest.
    prefill_s = sum(chunk_s) + (prompt_tokens / size - 1) * max(chunk_s)
    return Latency(first_token_s=prefill_s + once_s, token_s=sum(steps_s) + sum(sends_s) + once_s)
