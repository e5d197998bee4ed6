"""Compares a GPU's logits with the exact ones, for which the CPU streams its weights from disk."""

from __future__ import annotations

import statistics
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

import numpy as np

from dcnr.compute.inference.decoder import StepDecoder
from dcnr.compute.inference.kv_cache import Row
from dcnr.compute.inference.streamed_model import StreamedModel
from dcnr.compute.kernels.binding import NDArray

TOLERANCE: Final = 0.125
"""Largest :func:`relative_error` of a working GPU, as the median of several tokens. A single one may have chosen other experts."""
PROBE_SLOTS, PROBE_TOKENS = 2, 128
"""The part of a GPU's KV cache that is set aside for :func:`probe`."""
_PROMPT_TOKENS: Final = (36, 12)
_STEPS: Final = 4
_FIRST_TOKEN, _TOKEN_STRIDE, _TOKEN_RANGE = 300, 37, 700
"""The probe's prompts have early token ids, which in most tokenizers are frequent pieces of words."""


class Observed(NamedTuple):
    """The logits that a GPU has computed after the token at ``position``. ``kind``: of the step, in words for the volunteer."""

    position: int
    kind: str
    logits: NDArray


@dataclass(slots=True)
class Trace:
    """The tokens of one sequence, and some of a GPU's logits for it, in ascending positions."""

    tokens: list[int]
    observed: list[Observed] = field(default_factory=list)


def probe(decoder: StepDecoder, first_slot: int, adapter: int, vocabulary: int) -> list[Trace]:
    """Runs a prefill, decode steps and batches of two sequences, for which GPUs have different kernels."""
    slots = range(first_slot, first_slot + PROBE_SLOTS)
    traces = {slot: Trace([]) for slot in slots}

    def step(kind: str, new_tokens: dict[int, list[int]]) -> None:
        rows: list[Row] = []
        wanted: list[int] = []
        for slot, tokens in new_tokens.items():
            rows += ((slot, position, token) for position, token in enumerate(tokens, len(traces[slot].tokens)))
            wanted += range(len(rows) - min(len(tokens), _STEPS), len(rows))
            traces[slot].tokens += tokens
        (logits,) = decoder.step(rows, wanted, adapters=dict.fromkeys(slots, adapter))
        for index, row_logits in zip(wanted, logits, strict=True):
            slot, position, _ = rows[index]
            traces[slot].observed.append(Observed(position, kind, row_logits))

    def likeliest(slot: int) -> list[int]:
        return [int(traces[slot].observed[-1].logits[:vocabulary].argmax())]

    ids = ((_FIRST_TOKEN + _TOKEN_STRIDE * number % _TOKEN_RANGE) % vocabulary for number in range(PROBE_TOKENS))
    most = decoder.context - 2 * _STEPS
    lengths = zip(slots, _PROMPT_TOKENS, strict=True)
    step("prefill", {slot: [next(ids) for _ in range(max(min(length, most), 1))] for slot, length in lengths})
    for _ in range(_STEPS):
        step("decoding", {first_slot: likeliest(first_slot)})
    for _ in range(_STEPS):
        step("a batch", {slot: likeliest(slot) for slot in slots})
    for slot in slots:
        decoder.kv_cache.free(slot)
    return list(traces.values())


def median_errors(
    traces: Sequence[Trace], model: StreamedModel, between_steps: Callable[[], None] = lambda: None
) -> dict[str, float]:
    """Recomputes the traces exactly. Returns the median :func:`relative_error` of each kind of step."""
    rows: list[Row] = []
    observed: dict[int, Observed] = {}
    for slot, trace in enumerate(traces):
        observed |= {len(rows) + step.position: step for step in trace.observed}
        tokens = trace.tokens[: trace.observed[-1].position + 1]
        rows += ((slot, position, token) for position, token in enumerate(tokens))
    model.pack()
    errors = defaultdict[str, list[float]](list)
    for step, exact in zip(observed.values(), model.logits(rows, observed, between_steps), strict=True):
        errors[step.kind].append(relative_error(step.logits[: model.vocabulary], exact[: model.vocabulary]))
    return {kind: statistics.median(values) for kind, values in errors.items()}


def relative_error(logits: NDArray, exact: NDArray) -> float:
    """The standard deviation of the differences, relative to that of the exact logits. A constant shift changes no probability."""
    error = float(np.std(logits - exact, dtype=np.float64) / (np.std(exact, dtype=np.float64) or 1.0))
    return error if np.isfinite(error) else np.inf
