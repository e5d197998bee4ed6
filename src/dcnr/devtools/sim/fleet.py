"""A realistic mix of machines for scale simulations: 70 % x86 CPUs of four types, 20 % ARM, and 10 % with a GPU."""

from __future__ import annotations

from dataclasses import replace

from dcnr.devtools.sim.run import PORTABLE_CLASS
from dcnr.protocol.messages import Capabilities

PORTABLE_SPEED = 0.64
"""Speed of the portable kernels relative to the native ones: the lowest that ``dcnr bench portable`` has measured."""
GPU_GFLOPS, GPU_BYTES = 4000.0, 8 << 30
"""Assumed float32 speed and memory of a GPU, whose machine has an x86 CPU. No GPU was measured."""
ARM, GPU = "ARM", "GPU"
_KINDS = ("x86", ARM, "x86", "x86", GPU, "x86", "x86", "x86", ARM, "x86")
_X86_TYPES = 4


def kind_of(number: int) -> str:
    """Returns the kind of the PNode with this number. The pattern shifts every ten, so that it is independent of speed and trust."""
    return _KINDS[(number + number // len(_KINDS)) % len(_KINDS)]


def in_fleet(offered: Capabilities, number: int) -> Capabilities:
    """Returns the capabilities of the PNode with this number."""
    kind = kind_of(number)
    own = f"{_X86_TYPES if kind == ARM else number % _X86_TYPES:064x}"
    offered = replace(offered, numeric_class=own, contributing_class=own)
    if kind != ARM:
        offered = replace(offered, portable_class=PORTABLE_CLASS, portable_gflops=PORTABLE_SPEED * offered.gflops)
    if kind == GPU:
        offered = replace(offered, accelerator=GPU, accelerator_gflops=GPU_GFLOPS, accelerator_bytes=GPU_BYTES)
    return offered
