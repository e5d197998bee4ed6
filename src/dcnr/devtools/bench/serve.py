"""``dcnr bench serve``: prefill and decode speed, compared with llama.cpp and ``transformers``.

The engines alternate in one child process with two threads each, so that other load affects them alike.
``serve_quality`` compares their results, and ``serve_load``, ``serve_latency`` and ``serve_cases`` have figures that need a network.
"""

from __future__ import annotations

import importlib.util
import random
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from dcnr.base.installation import pip_command
from dcnr.cli.planning.recommended import FOR_DOCUMENTS
from dcnr.cli.show.output import warn
from dcnr.compute.formats import read_pretrained
from dcnr.compute.inference.compiler import Backend
from dcnr.compute.training.environment import variables
from dcnr.devtools.bench import (
    serve_adapters,
    serve_cases,
    serve_cores,
    serve_gpu,
    serve_latency,
    serve_llama_cpp,
    serve_load,
    serve_quality,
)
from dcnr.devtools.bench.harness import Figure, Testbed, figure, paired_ratio, ratio
from dcnr.devtools.bench.processes import compute
from dcnr.devtools.bench.serve_arm import ARM, measure_arm
from dcnr.devtools.bench.serve_engines import DcnrEngine, Engine, GatewayEngine, TransformersEngine, read_bandwidth
from dcnr.devtools.bench.serve_models import PUBLISHED, BenchModel, model_folder, open_model
from dcnr.errors import Unavailable, UsageError
from dcnr.model.inference_memory import kv_capacity
from dcnr.pnode.process.serving import chosen_backend

THREADS: Final = 2
STEPS: Final[Mapping[int, int]] = {1: 32, 4: 16, 16: 8}
"""Timed decode steps in a round, by the number of concurrent sequences."""
ENOUGH_S: Final = 10.0
"""Seconds after which a speed measurement without a goal is not repeated again, because long runs vary less than short ones."""
SETTLING_S: Final = 0.25
"""Pause before each engine runs: the threads of llama.cpp and torch spin for a while after their work."""
WARM_UP: Final = 16
"""Length of the warm-up prompt, which is not timed because it includes page faults."""
NETWORK, QUALITY, ADAPTERS = "network", "quality", "adapters"
OWN, GATEWAY, FP16, LLAMA_CPP, TRANSFORMERS = "dcnr", "gateway", "fp16", "llama.cpp", "transformers"
MODELS: Final[Mapping[str, tuple[tuple[int, ...], tuple[str, ...]]]] = {
    "gpt2": ((256, 900), (FP16, LLAMA_CPP, TRANSFORMERS)),
    "smollm2-135m": ((256, 2048), (GATEWAY, FP16, LLAMA_CPP)),
    "smollm2-360m": ((256, 2048), (GATEWAY, LLAMA_CPP, TRANSFORMERS)),
    "smollm2-1.7b": ((256,), (LLAMA_CPP,)),
}
"""Each model's prompt lengths, and the engines that alternate with DCNR's int8 decoder. The last one runs only if it is asked for."""
GOALS: Final[Mapping[tuple[str, int, str, str], Mapping[int, float]]] = {
    ("gpt2", 256, OWN, TRANSFORMERS): {1: 1.8, 4: 2.5},
    **{(f"smollm2-{size}", 256, OWN, LLAMA_CPP): {0: 2.0, 1: 2.2, 4: 3.3, 16: 3.0} for size in ("135m", "360m")},
    ("gguf", 256, OWN, LLAMA_CPP): {0: 1.4, 1: 1.2, 4: 2.0, 16: 2.0},
    **{(f"gguf_{kind}", 256, OWN, LLAMA_CPP): {0: 1.5, 1: 1.2, 16: 2.0} for kind in ("experts", "gated_delta")},
    ("gguf", 256, OWN, "int8"): {1: 1.4, 4: 0.9},
    **{("gguf", 256, OWN, f"llama-batched-bench -fa {flash}"): {4: 2.0} for flash in ("on", "off")},
    ("gguf", 256, "adapter", OWN): dict.fromkeys((0, *STEPS), 0.9),
    **{(f"smollm2-{size}", 256, GATEWAY, LLAMA_CPP): {1: 1.8, 16: 2.5} for size in ("135m", "360m")},
}
"""Goals for the speed ratio on a CPU with AVX2 and without AVX-512, by (model, prompt length, engine, baseline) and the number of
concurrent sequences; 0 = prefill. Those of ``gguf`` are for Q4_K_M: of SmolLM2-1.7B, of a mixture of 8 billion parameters with 1 billion
active, and of Qwen3.5-2B."""


def measure(
    rounds: int,
    requests: int | None = None,
    only: str | None = None,
    baseline: Path | None = None,
    folder: Path | None = None,
) -> Iterator[Figure]:
    """Yield each figure, and a line for each engine that is not installed. ``only``: one of :data:`MODELS`, :data:`NETWORK`, :data:`ADAPTERS` or
    :data:`QUALITY`, or some of :data:`.serve_cases.CASES`. ``requests``: instead, send that many requests to a small model, and then
    measure failover. ``baseline``: the sources of another version."""
    cases = (only or "").split(",")
    if only == serve_cores.CASE:
        yield from serve_cores.measure(rounds, native_backend(), baseline)
        return
    if ("up" in cases) != (baseline is not None) or (baseline and not (baseline / "dcnr" / "cli").is_dir()):
        raise UsageError("give --only up together with --baseline, the folder src of another version")
    if requests is not None:
        yield from serve_load.growth(serve_load.tiny(), requests)
        yield from serve_load.pauses(serve_load.tiny(), rounds)
        return
    if set(cases) <= serve_cases.CASES.keys():
        yield from serve_cases.measure(cases, rounds, baseline=baseline)
        return
    if only == ARM:
        yield from measure_arm()
        return
    if only in serve_gpu.CASES:
        yield from serve_gpu.measure(only, rounds, folder)
        return
    if only == ADAPTERS:
        yield from serve_adapters.measure(read_pretrained(model_folder(FOR_DOCUMENTS)), rounds, THREADS)
        return
    parts = (NETWORK, QUALITY, *MODELS)
    if only is not None and only not in parts:
        raise UsageError(
            f"--only must be one of {', '.join((*parts, *serve_gpu.CASES))}, {ADAPTERS}, {serve_cores.CASE}, {ARM}, or some of {', '.join(serve_cases.CASES)}, found {only!r}"
        )
    for part in parts[:-1] if only is None else (only,):
        if part == NETWORK:
            yield from serve_latency.times(serve_load.gpt2(), serve_latency.trained(), rounds)
            yield from serve_latency.hops(serve_latency.divisible(), rounds)
            yield from serve_load.streams(serve_load.tiny())
            yield from serve_load.pauses(serve_load.gpt2(), rounds)
        elif part == QUALITY:
            for name in PUBLISHED:
                model = open_model(name)
                yield from serve_quality.measure(name, model, serve_quality.manual(model), THREADS)
        else:
            warn(f"loading {part} in each engine")
            yield from compute(_run_model, part, rounds, threads=THREADS, kernels=variables(THREADS))


def figures(model: str, context: int, count: int, speeds: Mapping[str, Sequence[float]]) -> Iterator[Figure]:
    """Yield the speed of each of DCNR's engines relative to each baseline. ``speeds``: tokens per second of each engine, by round."""
    for engine in [name for name in (OWN, GATEWAY, FP16) if name in speeds]:
        for baseline in [name for name in (LLAMA_CPP, TRANSFORMERS) if name in speeds] or [OWN]:
            if baseline != engine or len(speeds) == 1:
                yield relative_speed(model, context, count, speeds, engine, baseline)


def relative_speed(
    model: str, context: int, count: int, speeds: Mapping[str, Sequence[float]], engine: str, baseline: str
) -> Figure:
    goal = GOALS.get((model, context, engine, baseline), {}).get(count)
    against = f"tokens per second of {baseline} on the same {THREADS} cores"
    raw = {name: [round(speed, 2) for speed in speeds[name]] for name in (engine, baseline)}
    name = f"{model}_{context}_" + (f"{count}_answers" if count else "prompt")
    if engine != OWN:
        name += f"_{engine}"
    return figure(name, paired_ratio(speeds[engine], speeds[baseline]), "ratio", against, raw, at_least=goal)


def speeds_of(
    model: str, engines: Mapping[str, Engine], contexts: Sequence[int], rounds: int, vocabulary: int
) -> Iterator[tuple[int, int, dict[str, list[float]]]]:
    """Yield prompt length, concurrent sequences (0 = prefill) and the tokens per second of all engines, which alternate. Decoding
    continues the prompt of the last prefill round."""
    draw = random.Random(0)
    text = draw.choices(range(vocabulary), k=min(WARM_UP, *contexts))
    for engine in engines.values():
        engine.prefill(text)
        engine.decode(text, max(STEPS), 1)
    for context in contexts:
        has_goals = any(goal[:2] == (model, context) for goal in GOALS)
        for count in (0, *STEPS):
            speeds: dict[str, list[float]] = {name: [] for name in engines}
            begun = time.perf_counter()
            for _ in range(rounds):
                if not count:
                    text = draw.choices(range(vocabulary), k=context)
                for name, engine in engines.items():
                    time.sleep(SETTLING_S)  # noqa: TID251 - no event tells when other threads stop spinning
                    speeds[name].append(_speed(engine, text, count))
                if not has_goals and time.perf_counter() - begun > ENOUGH_S:
                    break
            yield context, count, speeds


def _speed(engine: Engine, text: list[int], count: int) -> float:
    """Return the decode tokens per second of ``count`` concurrent sequences together; with 0, those of the prefill."""
    if count:
        return count * STEPS[count] / engine.decode(text, count, STEPS[count])
    started = time.perf_counter()
    return len(text) / (engine.prefill(text) or time.perf_counter() - started)


def run(name: str, model: BenchModel, contexts: Sequence[int], others: Sequence[str], rounds: int) -> Iterator[Figure]:
    """Yield the figures of one model, and a line for each of the ``others`` engines that is not installed."""
    backend, slots, longest = native_backend(), max(STEPS), kv_capacity(max(contexts) + 64)
    with Testbed() as bed:
        network = serve_load.serving(model.pretrained, 1, THREADS, gateway=True)
        makers: dict[str, tuple[Callable[[], Engine], tuple[str, ...]]] = {
            GATEWAY: (lambda: GatewayEngine(bed.enter_context(network)), ("starlette",)),
            FP16: (lambda: DcnrEngine(model, FP16, backend, slots, longest, bed.folder / FP16), ()),
            LLAMA_CPP: (
                lambda: serve_llama_cpp.LlamaCppEngine(model, longest, slots, THREADS),
                serve_llama_cpp.PACKAGES,
            ),
            TRANSFORMERS: (lambda: TransformersEngine(model.config, THREADS), ("transformers",)),
        }
        own = DcnrEngine(model, "int8", backend, slots, longest, bed.folder / OWN)
        engines: dict[str, Engine] = {OWN: own}
        for other in others:
            make, packages = makers[other]
            if all(map(importlib.util.find_spec, packages)):
                engines[other] = make()
            else:
                yield {"model": name, "left_out": f"{other}: {pip_command(*packages)}"}
        for context, count, speeds in speeds_of(name, engines, contexts, rounds, model.vocab):
            yield from figures(name, context, count, speeds)
            if count == 1:
                yield bandwidth(f"{name}_{context}", own.token_bytes(context), speeds[OWN], backend)


def native_backend() -> Backend:
    """Return the backend of DCNR's engines. Raises :class:`Unavailable` without native kernels."""
    backend = chosen_backend("int8", THREADS)
    if backend.target is None:
        raise Unavailable(f"the native kernels are not used: {backend.fallback}")
    return backend


def bandwidth(name: str, token_bytes: int, speeds: Sequence[float], backend: Backend) -> Figure:
    """Return the share of the machine's read speed that one sequence reaches with these tokens per second."""
    used = [round(speed * token_bytes) for speed in speeds]
    most = [round(read_bandwidth(token_bytes, backend)) for _ in used]
    assert backend.target is not None
    against = f"bytes per second of a loop that only reads, with kernels for {backend.target.cpu}"
    return ratio(f"{name}_bandwidth", {OWN: used, "reading": most}, against)


def _run_model(name: str, rounds: int) -> Iterator[Figure]:
    return run(name, open_model(name), *MODELS[name], rounds)
