"""Whether and with which kernels this machine trains LoRA adapters on int8 weights. Importing this module loads neither LLVM nor torch."""

from __future__ import annotations

import importlib.util
import os
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

from dcnr.base.installation import extra_command
from dcnr.compute.kernels.target import cache_in
from dcnr.errors import ComputeError, UsageError
from dcnr.model.int8_base import NO_KERNELS
from dcnr.runtime.process.kernel_choice import KERNEL_CACHE, KERNELS, chosen_target

if TYPE_CHECKING:
    from dcnr.compute.training.engine import Engine, Engines


def why_no_int8_training() -> str:
    """Returns why the kernels cannot work here, as far as that is known without loading them; '' = they may."""
    try:
        if not chosen_target():
            return f"{KERNELS} is torch"
    except UsageError as error:
        return str(error)
    return "" if importlib.util.find_spec("llvmlite") else f"llvmlite is not installed: {extra_command('light')}"


def chosen_engines(threads: int) -> Engines:
    """Returns the ``engines`` of an executor that computes in this process, for the target and the kernel cache that the environment
    names. Their failure has the code ``no_kernels``."""

    def engines() -> Engine:
        from dcnr.compute.qlora.engines import int8_engines

        if folder := os.environ.get(KERNEL_CACHE):
            cache_in(Path(folder))
        if reason := why_no_int8_training():
            raise ComputeError(f"{NO_KERNELS}: {reason}", reason_code="no_kernels")
        try:
            return int8_engines(threads, chosen_target())()
        except ComputeError as error:
            raise ComputeError(f"{NO_KERNELS}: {error}", reason_code="no_kernels") from error

    return cache(engines)
