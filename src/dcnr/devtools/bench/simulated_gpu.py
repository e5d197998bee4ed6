"""A simulated GPU for ``DCNR_GPU_DECODER``, which waits instead of computing.

It only passes the comparison with the CPU for a model whose logits are the same after every token, such as
:class:`~dcnr.devtools.bench.serve_simulated_gpu.ConstantModel`: llama.cpp's CPU backend computes them once, and every step repeats them.
"""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from typing import Final

from dcnr.compute.llama_cpp.batches import Row
from dcnr.compute.llama_cpp.decoder_process import serve
from dcnr.compute.llama_cpp.devices import EMULATED, Device
from dcnr.compute.llama_cpp.llama_model import LlamaModel, Step

SPEEDS_VARIABLE: Final = "SIMULATED_GPU_SPEEDS"
"""Environment variable with the tokens per second of prefill and decoding, as in ``2403,73``. ``inf`` takes no time."""
_MEMORY_BYTES: Final = 8 << 30
_GFLOPS: Final = 38_000.0
"""What an RTX 3070 computes in the prefill of a model with 8 billion parameters."""
_KV_TOKENS: Final = 256


class SimulatedGpu(LlamaModel):
    """A discrete GPU. A step takes as long as decoding one token, plus the prefill of its other rows."""

    def __init__(self, prefill_per_s: float, decode_per_s: float) -> None:
        super().__init__()
        self._row_s, self._step_s = 1 / prefill_per_s, 1 / decode_per_s

    def open(self, device: str) -> Device:
        return super().open(EMULATED)._replace(name="a simulated GPU", unified=False, total_bytes=_MEMORY_BYTES)

    def free_bytes(self) -> int:
        return _MEMORY_BYTES

    def gflops(self) -> float:
        return _GFLOPS

    def load(self, file: str, slots: int, kv_tokens: int, microbatch_tokens: int, threads: int) -> int:
        layers = super().load(file, 1, _KV_TOKENS, _KV_TOKENS, threads)
        (self._logits,) = super().step([(0, 0, 0)], [0], [0]).logits
        return layers

    def free(self, slot: int) -> None:
        """There is no KV cache."""

    def copy(self, source: int, target: int, length: int, state: int | None) -> None:
        """There is no KV cache."""

    def step(self, rows: Sequence[Row], wanted: Sequence[int], adapters: Sequence[int]) -> Step:
        started_at = time.perf_counter()
        if seconds := self._step_s + (len(rows) - 1) * self._row_s:
            time.sleep(seconds)  # noqa: TID251 - waiting is what is simulated
        return Step([self._logits] * len(wanted), time.perf_counter() - started_at)


if __name__ == "__main__":
    serve(SimulatedGpu(*map(float, os.environ[SPEEDS_VARIABLE].split(","))))
