"""``dcnr bench serve --only cores``: decoding one sequence on two threads, of which one is as slow as an efficiency core.

The slow thread follows each task with a busy wait of twice the task's duration, before it reports the task as done. So it is slow within
microseconds, in arithmetic and memory alike. All variants run the calls of one decoder, and alternate every few tokens.
"""

from __future__ import annotations

import ctypes
import runpy
import threading
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import Final
from unittest.mock import patch

import numpy as np

from dcnr.compute.inference.compiler import Backend
from dcnr.compute.kernels import program
from dcnr.compute.kernels.binding import Call
from dcnr.compute.kernels.language import I32, I64, SCRATCH, Array, Value, emit, intrinsic, repeat, trace, when
from dcnr.compute.kernels.target import Target, compile_function
from dcnr.devtools.bench.harness import Figure, Testbed, alternate, figure, paired_ratio
from dcnr.devtools.bench.serve_engines import DcnrEngine
from dcnr.devtools.bench.serve_models import BenchModel, open_model
from dcnr.errors import UsageError
from dcnr.model.inference_memory import kv_capacity

CASE: Final = "cores"
MODELS: Final = ("smollm2-135m", "smollm2-360m", "smollm2-1.7b")
SLOWDOWN: Final = 3
UNEQUAL_GOAL, EQUAL_GOAL = 0.85, 0.98
_CONTEXT, _STEPS, _TURNS_PER_ROUND = 256, 3, 8
_NO_THREAD: Final = 0
Run = Callable[[int], None]


def measure(rounds: int, backend: Backend, baseline: Path | None) -> Iterator[Figure]:
    """Yields the figures of each model. ``baseline``: the sources of another version, whose threads run the same calls too."""
    if baseline and not _program_file(baseline).is_file():
        raise UsageError(f"expected the folder src of another version as --baseline, found {baseline}")
    for name in MODELS:
        yield from run(name, open_model(name), backend, rounds * _TURNS_PER_ROUND, baseline)


def run(
    name: str, model: BenchModel, backend: Backend, turns: int, baseline: Path | None, precision: str = "int8"
) -> Iterator[Figure]:
    own, caller = program.Program, threading.get_ident()
    # The class that runs the calls, its threads, and the only thread that is fast; None = all are.
    variants = {
        "fast": (own, 1, None),
        "slow": (own, 1, _NO_THREAD),
        "unequal": (own, 2, caller),
        "equal": (own, 2, None),
    }
    if baseline:
        other = runpy.run_path(str(_program_file(baseline)))["Program"]
        variants |= {"baseline equal": (other, 2, None), "baseline unequal": (other, 2, caller)}
    current = "equal"

    def switched(calls: Sequence[Call], max_tokens: int, _threads: int, target: Target) -> Run:
        runs = {}
        for variant, (runner, threads, fast_thread) in variants.items():
            chosen = calls if fast_thread is None else [slowed(call, fast_thread, target) for call in calls]
            runs[variant] = runner(chosen, max_tokens, threads, target)
        return lambda tokens: runs[current](tokens)

    def decode(variant: str, _turn: int) -> list[float]:
        nonlocal current
        current = variant
        return [round(_STEPS / engine.decode(text, 1, _STEPS), 3)]

    with Testbed() as bed, patch.object(program, "Program", switched):
        engine = DcnrEngine(model, precision, backend, 1, kv_capacity(_CONTEXT + 64), bed.folder / name)
        text = [position % model.vocab for position in range(_CONTEXT)]
        engine.prefill(text)
        speeds = alternate(turns, variants, decode)
    summed = [fast + slow for fast, slow in zip(speeds["fast"], speeds["slow"], strict=True)]
    against = "the sum of the tokens per second of a fast and a slow thread, each alone"
    share = paired_ratio(speeds["unequal"], summed)
    yield figure(f"{name}_unequal_cores", share, "ratio", against, speeds, at_least=UNEQUAL_GOAL)
    if baseline:
        share = paired_ratio(speeds["baseline unequal"], summed)
        gain = paired_ratio(speeds["equal"], speeds["baseline equal"])
        yield figure(f"{name}_unequal_cores_of_baseline", share, "ratio", against, None)
        yield figure(
            f"{name}_equal_cores", gain, "ratio", "the baseline's tokens per second", None, at_least=EQUAL_GOAL
        )


def _program_file(sources: Path) -> Path:
    return sources / "dcnr" / "compute" / "kernels" / "program.py"


def slowed(call: Call, fast_thread: int, target: Target) -> Call:
    """Returns a call that takes :data:`SLOWDOWN` times as long, except on the thread whose ``threading.get_ident()`` is ``fast_thread``."""
    get_ident = ctypes.cast(ctypes.pythonapi.PyThread_get_thread_ident, ctypes.c_void_p).value
    words = np.array([call.function, call.words.ctypes.data, get_ident, fast_thread], np.uint64)
    return replace(call, function=_slow_function(target), words=words, arrays=(*call.arrays, call.words))


@cache
def _slow_function(target: Target) -> int:
    def now() -> Value:
        return intrinsic("readcyclecounter", I64, 1)

    def slow_task(first: Value, end: Value, rows: Value, pointer: Value) -> None:
        words = Array(pointer, I64, ())
        code, arguments, get_ident = (words.load(index).cast("inttoptr", "ptr") for index in range(3))
        # On Windows, an identifier has only 32 bits.
        fast = emit(f"call i32 {get_ident.name}()", I32).equals(words.load(3).cast("trunc", I32))
        begun = now()
        emit(f"call void {code.name}({first}, {end}, {rows}, {arguments}, {SCRATCH})")
        with when(fast.equals(0)):
            until = begun + (now() - begun) * SLOWDOWN
            with repeat(lambda: now() < until):
                pass

    return compile_function(trace(slow_task, (I64, I64, I64, "ptr"), target), target)
