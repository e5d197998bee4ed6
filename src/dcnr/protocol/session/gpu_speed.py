"""The gain that a PNode's GPU is expected to bring to a model, before it has served it."""

from __future__ import annotations

from dcnr.protocol.messages.registration import ServingGpu

_DISCRETE_MOST, _UNIFIED_MOST = 8.0, 3.0
"""Largest speedups. Decoding is bound by the memory's bandwidth, which is about so many times what a CPU's cores reach."""


def expected_speedup(gpu: ServingGpu | None, cpu_gflops: float, size_bytes: int) -> float:
    """How many times as fast as its CPU a trusted PNode answers with a model whose replica needs ``size_bytes``."""
    if gpu is None or size_bytes > gpu.memory_bytes:
        return 1.0
    return min(max(gpu.gflops / cpu_gflops, 1.0), _UNIFIED_MOST if gpu.unified else _DISCRETE_MOST)
