"""The decoder whose logits come from llama.cpp on a GPU."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

import numpy as np

from dcnr.base.limits import LIMITS
from dcnr.compute.inference.compiler import Backend
from dcnr.compute.inference.decoder import Value
from dcnr.compute.inference.kv_cache import Row
from dcnr.compute.kernels.binding import NDArray
from dcnr.compute.llama_cpp.process import GpuProcess
from dcnr.model.gpu_memory import GPU_STEP_TOKENS

_PATIENCE_FACTOR: Final = 10
"""Multiple of the longest step so far after which a step counts as hanging, if that is longer than ``gpu_patience_s``."""
_PATIENCE_MOST_S: Final = 0.8 * LIMITS.engine_step_s
"""Longest deadline of a step while requests are served. Later, their clients would get no more keepalives."""


class GpuKVCache:
    """The operations of :class:`~dcnr.compute.inference.kv_cache.KVCache`, on llama.cpp's."""

    def __init__(self, process: GpuProcess) -> None:
        self._process = process

    def free(self, slot: int) -> None:
        self._process.call("free", slot)

    def copy(self, source: int, target: int, length: int, state: int | None = None) -> None:
        self._process.call("copy", source, target, length, state)


class GpuDecoder:
    """A :class:`~dcnr.compute.inference.decoder.StepDecoder` for a whole model that ``process`` has loaded. It is not batch-invariant.

    Threads may share it if they use different slots. After a :class:`~dcnr.errors.ComputeError`, its process has ended."""

    max_tokens = GPU_STEP_TOKENS
    entering: tuple[Value, ...] = ()
    leaving: tuple[Value, ...] = ()

    def __init__(self, process: GpuProcess, backend: Backend, context: int) -> None:
        """``backend``: the kernels of the sampler."""
        self._process, self.backend, self.context = process, backend, context
        self.kv_cache = GpuKVCache(process)
        self.is_warm = False
        """Whether the usual shaders are compiled, which can take a minute at first."""
        self.last_step_s = self._longest_step_s = 0.0
        """The duration of a step in the GPU's process, which the volunteer's CPU limit does not suspend."""

    def add_adapter(self, number: int, adapter: Path) -> None:
        self._process.call("add_adapter", number, str(adapter.absolute()))

    def remove_adapter(self, number: int) -> None:
        self._process.call("remove_adapter", number)

    def step(
        self,
        rows: Sequence[Row],
        logits_rows: Sequence[int] | None = None,
        entering: Sequence[NDArray] = (),
        adapters: Mapping[int, int] | None = None,
    ) -> tuple[NDArray, ...]:
        wanted = list(range(len(rows)) if logits_rows is None else logits_rows)
        owners = [adapters.get(slot, 0) if adapters else 0 for slot, _, _ in rows]
        patience_s = min(max(LIMITS.gpu_patience_s, _PATIENCE_FACTOR * self._longest_step_s), _PATIENCE_MOST_S)
        deadline_s = patience_s if self.is_warm else LIMITS.gpu_load_s
        self.last_step_s, data = self._process.exchange("step", rows, wanted, owners, deadline_s=deadline_s)
        self._longest_step_s = max(self._longest_step_s, self.last_step_s)
        if not wanted:
            return (np.empty((0, 0), np.float32),)
        logits = np.frombuffer(data, np.float32).reshape(len(wanted), -1)
        if not np.isfinite(logits.max(axis=1)).all():
            self._process.fail("it has computed NaN or infinite logits")
        return (logits,)
