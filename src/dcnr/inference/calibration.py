"""Times the steps of a model that has just been loaded."""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable
from typing import NamedTuple

from dcnr.inference.model_runner import ModelRunner

_DECODE_STEPS = 4
_CHUNK_TOKENS = 16


class StepTimes(NamedTuple):
    """The seconds of a decode step, and of a prefill chunk of ``tokens``."""

    decode_s: float
    chunk_s: float
    tokens: int


def time_steps(
    runner: ModelRunner, tokens: int = _CHUNK_TOKENS, clock: Callable[[], float] = time.perf_counter
) -> StepTimes:
    """Times decode steps and a prefill chunk, whose different tokens reach different experts. The KV cache must be empty."""
    decoder, count = runner.decoder, min(tokens, runner.decoder.context)
    rows = [(0, position, position % runner.prompt_vocabulary) for position in range(count)]
    seconds = []
    for batch in [rows[:1]] * _DECODE_STEPS + [rows]:
        decoder.kv_cache.free(0)
        started_at = clock()
        decoder.step(batch, logits_rows=[len(batch) - 1])
        seconds.append(clock() - started_at)
    decoder.kv_cache.free(0)
    # The first step allocates memory.
    return StepTimes(statistics.median(seconds[1:-1]), seconds[-1], count)
