"""Times the steps of a model that has just been loaded."""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable
from typing import NamedTuple

from dcnr.compute.inference.model_runner import ModelRunner

_DECODE_STEPS = 4
_CHUNK_TOKENS = 16


class StepTimes(NamedTuple):
    """The seconds of a decode step, and of a prefill chunk of ``tokens``."""

    decode_s: float
    chunk_s: float
    tokens: int


def time_steps(
    runner: ModelRunner,
    tokens: int = _CHUNK_TOKENS,
    clock: Callable[[], float] = time.perf_counter,
    *,
    slot: int = 0,
    replica: int = 0,
) -> StepTimes:
    """Times decode steps and a prefill chunk, whose different tokens reach different experts. They use the adapter of ``replica``,
    and a ``slot`` of the KV cache that no sequence has."""
    decoder, count = runner.decoder, min(tokens, runner.decoder.context)
    rows = [(slot, position, position % runner.prompt_vocabulary) for position in range(count)]
    seconds = []
    for batch in [rows[:1]] * _DECODE_STEPS + [rows]:
        decoder.kv_cache.free(slot)
        started_at = clock()
        decoder.step(batch, logits_rows=[len(batch) - 1], adapters={slot: replica})
        seconds.append(clock() - started_at)
    decoder.kv_cache.free(slot)
    # The first step allocates memory.
    return StepTimes(statistics.median(seconds[1:-1]), seconds[-1], count)
