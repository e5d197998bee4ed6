"""Selects and configures the torch device of a GPU process: float32 without TF32, and a memory limit."""

from __future__ import annotations

import time
from dataclasses import dataclass

import torch

from dcnr.errors import ComputeError

_MEMORY_SHARE = 0.8
"""Share of the GPU's free memory that is used unless the volunteer sets a limit. The rest is left to the desktop."""


@dataclass(frozen=True, kw_only=True)
class Device:
    """A GPU that this process has configured."""

    torch_device: torch.device
    name: str
    memory_bytes: int
    """The memory that this process may use."""

    def seconds(self) -> float:
        """Returns the time by which the device's speed is measured, when it has finished its queued work."""
        torch.accelerator.synchronize(self.torch_device)
        return time.perf_counter()

    def begin_batch(self) -> None:
        """Called before each batch of microbatches, so that the emulated device can inject faults."""


def select(name: str, limit_bytes: int) -> Device:
    """Returns the device ``auto``, ``cuda:N`` or ``mps``, limited to ``limit_bytes`` (0 = most of what is free). Raises
    :class:`ComputeError` if torch has no such device."""
    # TF32 is the default for convolutions, and exceeds the tolerance of audits.
    for backend in (torch.backends, torch.backends.cuda.matmul, torch.backends.cudnn.conv):  # type: ignore[attr-defined]
        backend.fp32_precision = "ieee"  # type: ignore[union-attr]
    if name == "mps" or (name == "auto" and torch.backends.mps.is_available()):
        return _mps(limit_bytes)
    return _cuda(int(name.partition(":")[2] or 0), limit_bytes)


def _cuda(index: int, limit_bytes: int) -> Device:
    if index >= torch.cuda.device_count():
        raise ComputeError(f"torch {torch.__version__} finds no such device", reason_code="no_gpu")
    torch.cuda.set_device(index)
    free, total = torch.cuda.mem_get_info(index)
    memory_bytes = min(limit_bytes, free) or int(_MEMORY_SHARE * free)
    torch.cuda.set_per_process_memory_fraction(memory_bytes / total, index)
    return Device(
        torch_device=torch.device("cuda", index), name=torch.cuda.get_device_name(index), memory_bytes=memory_bytes
    )


def _mps(limit_bytes: int) -> Device:
    if not torch.backends.mps.is_available():
        raise ComputeError(f"torch {torch.__version__} finds no such device", reason_code="no_gpu")
    total = torch.mps.recommended_max_memory()
    # This memory is the machine's own.
    memory_bytes = min(limit_bytes, total) or total // 2
    torch.mps.set_per_process_memory_fraction(memory_bytes / total)
    return Device(torch_device=torch.device("mps"), name="Apple GPU (MPS)", memory_bytes=memory_bytes)
