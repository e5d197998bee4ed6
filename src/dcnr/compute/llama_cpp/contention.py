"""Notices that another program, such as a game, needs the GPU: its free memory runs out, or its steps become much slower."""

from __future__ import annotations

from typing import Final

from dcnr.compute.llama_cpp.admission import FREE_SHARE, GpuModel
from dcnr.errors import ComputeError

_POLL_S: Final = 2.0
_SLOWDOWN: Final = 3.0
_SLOW_STEPS: Final = 30
"""Number of consecutive decode steps of one token that must be slow."""


class ContentionWatch:
    """Watches the GPU of a loaded model."""

    def __init__(self, model: GpuModel) -> None:
        self._model = model
        self._slow_steps, self._polled_at = 0, 0.0

    def record_step(self, rows: int, seconds: float) -> None:
        if rows == 1 and self._model.races:
            self._slow_steps = self._slow_steps + 1 if seconds > _SLOWDOWN * self._model.usual_step_s else 0

    def check(self, now: float) -> None:
        """Raises :class:`ComputeError` if the GPU should be given up, or if its process has ended."""
        if self._slow_steps >= _SLOW_STEPS:
            raise ComputeError("it has become three times as slow, so another program needs it")
        if now - self._polled_at >= _POLL_S:
            self._polled_at, device = now, self._model.device
            free_bytes = self._model.process.call("free_bytes")
            # Unified memory has its limit in --memory. Half of the share allows for buffers that are allocated later.
            if not device.unified and free_bytes < FREE_SHARE / 2 * device.total_bytes:
                raise ComputeError("another program needs its memory")
