"""``dcnr bench serve --gguf``: the speed, memory and quality of a GGUF file, compared with llama.cpp on the same file.

The engines alternate as in :mod:`.serve`, also with DCNR's int8 on the dequantized weights, and with an unmerged LoRA adapter.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from dcnr.client.ports import Pretrained
from dcnr.compute.training.environment import variables
from dcnr.devtools.bench import serve, serve_audit, serve_cases, serve_llama_cpp, serve_load, serve_quality
from dcnr.devtools.bench.harness import Figure, Testbed, figure, require
from dcnr.devtools.bench.processes import compute, peak_bytes
from dcnr.devtools.bench.serve import LLAMA_CPP, OWN, QUALITY, THREADS
from dcnr.devtools.bench.serve_engines import DcnrEngine, Engine
from dcnr.devtools.bench.serve_models import open_gguf
from dcnr.errors import UsageError
from dcnr.model.analysis import analyse
from dcnr.model.inference_memory import kv_capacity
from dcnr.model.kv_cache_support import state_bytes
from dcnr.model.lora import INT8, LoRA
from dcnr.model.weight_formats import GGUF_FORMAT

ADAPTER, MEMORY, AUDIT, GGUF = "adapter", "memory", "audit", GGUF_FORMAT.name
ENGINES: Final = (LLAMA_CPP, INT8, ADAPTER)
PARTS: Final = (*ENGINES, MEMORY, QUALITY)
CONTEXT: Final = 256
MEMORY_GOAL: Final = 1.15
INT8_MOST_BYTES: Final = 3 << 30
"""Size of a file above which its int8 copy, which is twice as large, is only measured on request."""


def measure(rounds: int, gguf: Path, only: str = "", llama_bench: Path | None = None) -> Iterator[Figure]:
    """Yields the figures of the comma-separated :data:`PARTS` in ``only``; by default of all but the quality, which has one text per round,
    and int8 for a large file. ``llama_bench``: a build of ``llama-batched-bench`` that alternates too, with and without flash attention."""
    parts = only.split(",") if only else PARTS[:-1]
    known = (*PARTS, AUDIT, *serve_cases.GGUF_CASES)
    if not set(known).issuperset(parts):
        raise UsageError(f"with --gguf, --only must be some of {', '.join(known)}, found {only!r}")
    if LLAMA_CPP in parts:
        require("xllamacpp")
    model = open_gguf(gguf)
    if not only and model.pretrained.size_bytes > INT8_MOST_BYTES:
        parts = [part for part in parts if part != INT8]
    engines = [part for part in parts if part in ENGINES]
    if engines or llama_bench:
        program = llama_bench and llama_bench.resolve()
        yield from compute(speeds, gguf, engines, program, rounds, threads=THREADS, kernels=variables(THREADS))
    if cases := [part for part in parts if part in serve_cases.GGUF_CASES]:
        yield from serve_cases.measure(cases, rounds, gguf)
    if MEMORY in parts:
        yield from _memory(model.pretrained)
    if AUDIT in parts:
        yield from serve_audit.measure(model.pretrained, rounds)
    if QUALITY in parts:
        yield from serve_quality.measure(GGUF, model, serve_quality.manual(model)[:rounds], THREADS)


def speeds(file: str, others: Sequence[str], llama_bench: str | None, rounds: int) -> Iterator[Figure]:
    """Yields DCNR's speed relative to that of the ``others`` among :data:`ENGINES`, and its share of the memory bandwidth."""
    model, backend = open_gguf(Path(file)), serve.native_backend()
    slots, longest = max(serve.STEPS), kv_capacity(CONTEXT + 64)
    types = {node.type for node in model.pretrained.definition.nodes}
    name = next((f"{GGUF}_{kind}" for kind in ("experts", "gated_delta") if kind in types), GGUF)
    with Testbed() as bed:
        own = DcnrEngine(model, GGUF, backend, slots, longest, bed.folder / GGUF)
        engines: dict[str, Engine] = {OWN: own}
        if LLAMA_CPP in others:
            engines[LLAMA_CPP] = serve_llama_cpp.LlamaCppEngine(model, longest, slots, THREADS)
        if INT8 in others:
            engines[INT8] = DcnrEngine(model, INT8, backend, slots, longest, bed.folder / INT8)
        if ADAPTER in others:
            engines[ADAPTER] = adapted = DcnrEngine(model, GGUF, backend, slots, longest, bed.folder / GGUF)
            adapted.add_adapter(analyse(model.pretrained.definition), LoRA(rank=8))
        recurrent = state_bytes(analyse(model.pretrained.definition), GGUF, "sequence") > 0
        if llama_bench:
            for flash in ("on", "off"):
                built = serve_llama_cpp.BatchedBenchEngine(Path(llama_bench), Path(file), THREADS, flash, recurrent)
                engines[f"llama-batched-bench -fa {flash}"] = built
        for _, count, measured in serve.speeds_of(name, engines, [CONTEXT], rounds, model.vocab):
            for other in list(engines)[1:]:
                pair = (other, OWN) if other == ADAPTER else (OWN, other)
                yield serve.relative_speed(name, CONTEXT, count, measured, *pair)
            if count == 1:
                yield serve.bandwidth(f"{name}_{CONTEXT}", own.token_bytes(CONTEXT), measured[OWN], backend)


def _memory(model: Pretrained) -> Iterator[Figure]:
    """Yields the memory of a serving process relative to the file's size: all of it, and without what it needs for any model."""
    peak, least = _serving_peak_bytes(model), _serving_peak_bytes(serve_load.model(serve_load.tiny()))
    raw = {"process": peak, "process with a tiny model": least, "file": model.size_bytes}
    for name, used in (("process", peak), ("model", peak - least)):
        against = "the size of the file's weights; the peak includes the KV cache of one short sequence"
        yield figure(f"{GGUF}_memory_of_{name}", used / model.size_bytes, "ratio", against, raw, at_most=MEMORY_GOAL)


def _serving_peak_bytes(model: Pretrained) -> int:
    with serve_load.serving(model, 1, THREADS, gateway=True) as local, serve_load.connected(local) as connection:
        serve_load.complete(connection, prompt=serve_load.PROMPT, max_tokens=16)
        (process,) = serve_load.serving_processes()
        return peak_bytes(process.pid)
