"""Loads a model on a GPU, which may serve it if it fits, agrees with the CPU's logits, and is faster."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from dcnr.base.limits import LIMITS, Limits
from dcnr.base.sizes import mb
from dcnr.compute.inference.calibration import StepTimes, time_steps
from dcnr.compute.inference.model_runner import ModelRunner
from dcnr.compute.inference.streamed_model import StreamedModel
from dcnr.compute.llama_cpp.comparison import PROBE_SLOTS, PROBE_TOKENS, TOLERANCE, Trace, median_errors, probe
from dcnr.compute.llama_cpp.decoder import GpuDecoder
from dcnr.compute.llama_cpp.gguf_cache import adapter_file
from dcnr.compute.llama_cpp.process import GpuProcess
from dcnr.errors import ComputeError
from dcnr.ids import sha256_of
from dcnr.model.gpu_memory import GPU_STEP_TOKENS, gpu_memory
from dcnr.model.inference_memory import state_slots
from dcnr.model.model import Model
from dcnr.model.rewrite import SERVING, rewritten

RACE_VARIABLE: Final = "DCNR_GPU_RACE"
"""Environment variable whose value 0 lets a device serve however slow it is, for tests and benchmarks on software devices."""
DISAGREES, FAULTY = "gpu_disagrees", "gpu_faulty"
"""Reason codes of the errors for logits that differ too much: at a model's admission, and later in a response."""
FREE_SHARE: Final = 0.1
"""Share of a discrete GPU's memory that is left to the desktop and other programs."""
LEAST_SPEEDUP: Final = 1.25
"""Speedup that is worth inexact responses. The CPU's prefill is timed with a short chunk, which understates it."""
_PROMPT_TOKENS, _COMPLETION_TOKENS = 500, 100
"""A typical question with documents, by which the devices race."""
_TIMED_CHUNKS: Final = (16, 128, GPU_STEP_TOKENS)
_TIMED_LEAST_S: Final = 0.25
"""Duration of a prefill chunk from which no longer one is timed."""
LEAST_CHUNK_TOKENS: Final = 64
"""Smallest prefill chunk. llama.cpp has slower kernels for small batches, whose measured speed would keep the chunks small."""
_MIXED_STEPS: Final = 8
"""Number of decode steps for whose duration a GPU prefills between two tokens of other requests."""
_CACHE_SHRINKAGE: Final = 0.75
"""Share of a KV cache that is tried next, if the library's buffers do not fit beside it."""
_CLASS_DIGITS: Final = 9


class GpuModel:
    """A model on a GPU. Any error is a :class:`ComputeError`, after which the caller closes :attr:`process`."""

    runner: ModelRunner
    decoder: GpuDecoder
    times: StepTimes
    """The speed of the replica that was admitted last, with its adapter. Before that, the speed without an adapter."""

    def __init__(self, written: Model, exact: ModelRunner, process: GpuProcess, device: str) -> None:
        """``written``: the model as in its file. ``exact``: the same model on the CPU, whose weights are not used."""
        self._written, self._exact, self.process = written, exact, process
        self.device = process.open(device)
        self.races = os.environ.get(RACE_VARIABLE) != "0"
        self.error = 0.0
        """The relative error of the logits at the newest admission."""

    def load(self, file: Path, precision: str, most_bytes: float) -> None:
        """Loads the GGUF ``file`` with as large a KV cache as is useful and fits, and times it."""
        exact, process = self._exact, self.process
        needs = gpu_memory(rewritten(self._written, SERVING), precision, LIMITS)
        if not self.device.unified:
            most_bytes = min(most_bytes, process.call("free_bytes") - FREE_SHARE * self.device.total_bytes)
        most_bytes = int(min(most_bytes, self.device.total_bytes))
        if needs.fixed + needs.least > most_bytes:
            free = mb(max(most_bytes, 0))
            raise ComputeError(f"the model needs {mb(needs.fixed + needs.least)} on the GPU, and {free} are free")
        cache_bytes = min(needs.most, most_bytes - needs.fixed)
        kv_tokens = needs.cache.tokens(cache_bytes)
        slots = state_slots(kv_tokens) if exact.stateful else exact.slots
        sizes = slots + PROBE_SLOTS, kv_tokens + PROBE_TOKENS, GPU_STEP_TOKENS, exact.decoder.backend.threads
        self.layers: int = process.call("load", str(file.absolute()), *sizes, deadline_s=LIMITS.gpu_load_s)
        least_tokens = needs.cache.tokens(needs.least)
        while (allocated_bytes := process.call("allocated_bytes")) > most_bytes:  # Compute buffers differ by backend.
            if kv_tokens <= least_tokens:
                raise ComputeError(f"the model takes {mb(allocated_bytes)} on the GPU, and may have {mb(most_bytes)}")
            kv_tokens = max(int(kv_tokens * _CACHE_SHRINKAGE), least_tokens)
            process.call("resize", kv_tokens + PROBE_TOKENS, deadline_s=LIMITS.gpu_load_s)
        self.allocated_bytes: int = allocated_bytes
        # Idle threads of the sampler's kernels would spin on the cores that the driver needs.
        self.decoder = GpuDecoder(process, replace(exact.decoder.backend, threads=1), exact.decoder.context)
        digest = sha256_of(f"{self.device.name} {precision}".encode())
        self.runner = replace(
            exact,
            decoder=self.decoder,
            serving_class=f"gpu{digest[:_CLASS_DIGITS]}",
            kv_tokens=kv_tokens,
            slots=slots,
            failures={},
        )
        self._cache_share = needs.cache.bytes(kv_tokens) / needs.fixed
        self._longest_decode_s = 0.0
        self.times = self._base_times = self._time(0, 0, kv_tokens)

    def _time(self, slot: int, replica: int, most_tokens: int) -> StepTimes:
        """Times a replica in a free slot of the KV cache, which has room for ``most_tokens``."""
        for tokens in _TIMED_CHUNKS:
            timed = partial(time_steps, self.runner, min(tokens, most_tokens), slot=slot, replica=replica)
            timed()  # This compiles the shaders.
            with self.process.lock:  # The steps of other replicas would add to the time, and change the adapter.
                times = timed()
            if times.chunk_s >= _TIMED_LEAST_S or tokens >= most_tokens:
                break
        self._longest_decode_s = max(self._longest_decode_s, times.decode_s)
        return times

    @property
    def usual_step_s(self) -> float:
        """The duration of the slowest replica's decode step that also reads a full KV cache."""
        return self._longest_decode_s * (1 + self._cache_share)

    def race(self, cpu: StepTimes) -> float:
        """Returns how many times as fast as the CPU the GPU answers a typical question. Raises an error if that is too little."""
        speedup = question_s(cpu) / question_s(self.times)
        if self.races and speedup < LEAST_SPEEDUP:
            raise ComputeError(f"it has {speedup:.2g} times the CPU's speed, and would need {LEAST_SPEEDUP}")
        return speedup

    def admit(self, number: int, settings: dict[str, Any]) -> None:
        """Loads the adapter of the replica with these ``settings``, if it has one, times it, and compares their logits with the CPU's."""
        with adapter_file(self._written, settings) as file:
            if file is not None:
                self.decoder.add_adapter(number, file)
        traces = probe(self.decoder, self.runner.slots, number, self.runner.prompt_vocabulary)
        # An adapter adds several small kernels to each product, whose launches can take longer than the product.
        self.times = self._base_times if file is None else self._time(self.runner.slots, number, PROBE_TOKENS)
        self.decoder.is_warm = True
        self.error = self._compare(traces, settings, self._exact.decoder.backend.threads, DISAGREES)

    def check_response(self, trace: Trace, settings: dict[str, Any]) -> None:
        """Compares the logits of a response with the CPU's, in one thread."""
        self._compare([trace], settings, 1, FAULTY)

    @property
    def summary(self) -> str:
        layers = f" with all {self.layers} layers in {mb(self.allocated_bytes)}" if self.layers else ""
        return f"{self.device.name}{layers}, whose logits differ from the CPU's by {self.error:.1%} ({TOLERANCE:.1%} are allowed)"

    def _compare(self, traces: Sequence[Trace], settings: dict[str, Any], threads: int, reason_code: str) -> float:
        """Returns the relative error of the logits in ``traces`` for the replica with these ``settings``, unless it is too large."""
        backend = replace(self._exact.decoder.backend, threads=threads)
        try:
            errors = median_errors(traces, StreamedModel(self._written, settings, backend), self._check_open)
        except (OSError, ValueError) as cause:
            raise ComputeError("the CPU could not read its weights for a comparison") from cause
        error, kind = max((error, kind) for kind, error in errors.items())
        if error > TOLERANCE:
            failure = ComputeError(
                f"its logits in {kind} differ from the CPU's by {error:.1%}, and {TOLERANCE:.1%} are allowed"
            )
            failure.reason_code = reason_code
            raise failure
        return error

    def _check_open(self) -> None:
        if self.process.failure:
            raise ComputeError(self.process.failure)

    def limits(self) -> Limits:
        """The limits of an engine on this GPU, whose prefill chunks are larger than a CPU's."""
        decode_s, chunk_s, tokens = self.times

        def tokens_in(seconds: float) -> int:
            return min(max(int(seconds * tokens / chunk_s), LIMITS.mixed_prefill_token_budget), GPU_STEP_TOKENS)

        alone = max(tokens_in(LIMITS.prefill_step_s), LEAST_CHUNK_TOKENS)
        mixed = tokens_in(_MIXED_STEPS * decode_s)
        return replace(LIMITS, prefill_token_budget=alone, mixed_prefill_token_budget=min(mixed, alone))


def check_comparable(exact: ModelRunner) -> None:
    """Raises :class:`ComputeError` if the CPU cannot stream a model's weights to check a GPU."""
    if exact.decoder.backend.target is None:
        raise ComputeError("the CPU needs its native kernels to check the GPU's logits, and computes with torch")


def question_s(times: StepTimes) -> float:
    """The time in which a device answers a typical question."""
    return _PROMPT_TOKENS * times.chunk_s / times.tokens + _COMPLETION_TOKENS * times.decode_s
