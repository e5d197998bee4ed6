"""The environment variables by which a process chooses its native kernels, and the folder for their machine code."""

from __future__ import annotations

import os

from dcnr.errors import UsageError

KERNELS, KERNEL_CACHE = "DCNR_KERNELS", "DCNR_KERNEL_CACHE"


def chosen_target() -> str:
    """The name of the kernel target that :data:`KERNELS` chooses; '' = torch. Raises :class:`UsageError` if it names none."""
    from dcnr.compute.kernels.target import NATIVE, TARGETS

    target = os.environ.get(KERNELS, "").lower() or NATIVE
    if target not in (*TARGETS, "torch"):
        raise UsageError(f"{KERNELS}: found {target!r}, expected one of {', '.join(TARGETS)}, torch")
    return "" if target == "torch" else target
