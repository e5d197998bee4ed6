"""The model that ``dcnr init`` proposes for a machine, and what a community can expect of it there."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from dcnr.ids import PeerId
from dcnr.model.network import Network
from dcnr.orchestrator.placement.problem import Candidate
from dcnr.planning.recommended import FOR_COMMUNITIES, unquantized
from dcnr.planning.suggestions import serving_forecast

CORE_GFLOPS: Final = 60.0
"""Speed that is assumed for a core of a machine that cannot be measured: that of a laptop with AVX2."""
DOCUMENTS_PARAMETERS_LEAST: Final = 1_000_000_000
"""Size below which a model is called too small for documents."""
_RESERVED_BYTES: Final = 3 << 30
"""Memory that a machine keeps for its system and its user's programs, unless that is more than half."""
_PROMPT_TOKENS: Final = 500
"""Tokens that are prefilled for a question with its excerpts, including the gate's."""
_FIRST_TOKEN_MOST_S: Final = 30.0
"""Time to the first token above which a smaller model is preferred."""
_BFLOAT16_BYTES: Final = 2


@dataclass(frozen=True, slots=True, kw_only=True)
class Forecast:
    """Predictions for one replica of a model on one machine."""

    memory_bytes: int
    first_token_s: float
    """Time until an answer from documents begins."""
    tokens_per_s: float | None
    """Decode speed; ``None`` = the model does not fit."""


def offered_bytes(total_bytes: int) -> int:
    """Returns the memory that the founder's machine offers as a PNode."""
    return max(total_bytes - _RESERVED_BYTES, total_bytes // 2)


def pnode_of(memory_bytes: int, cores: int, gflops: float) -> Candidate:
    return Candidate(peer=PeerId("founder"), numeric_class="", gflops=gflops, threads=cores, memory_bytes=memory_bytes)


def forecast(model: Network, pnode: Candidate) -> Forecast:
    serving = serving_forecast(model, [pnode])
    prefill_flops = 2 * model.active_parameter_count * _PROMPT_TOKENS
    return Forecast(
        memory_bytes=serving["memory_bytes"],
        first_token_s=prefill_flops / (pnode.gflops * 1e9),
        tokens_per_s=serving["tokens_per_s"],
    )


def propose(pnode: Candidate, download_most_bytes: int) -> str:
    """Returns the name of the best model that fits and answers soon. Slowness alone never leads to one that is too small for documents."""
    *capable, proposed = FOR_COMMUNITIES
    for name in capable:
        model = unquantized(FOR_COMMUNITIES[name])
        expected = forecast(model, pnode)
        if expected.tokens_per_s is not None and model.parameter_count * _BFLOAT16_BYTES <= download_most_bytes:
            proposed = name
            if expected.first_token_s <= _FIRST_TOKEN_MOST_S:
                break
    return proposed
