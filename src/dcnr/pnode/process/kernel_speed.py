"""Times the native kernels for a PNode and for ``dcnr init``: ``python -m dcnr.pnode.process.kernel_speed TARGET THREADS``.

It is a child process, so that LLVM does not stay in the parent's memory, and a crash of a kernel ends nothing else.
"""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from dcnr.compute.kernels.target import cache_in, find_target
from dcnr.compute.training.environment import variables
from dcnr.compute.training.speed import kernel_gflops, numpy_gflops
from dcnr.errors import DCNRError
from dcnr.pnode.process.int8_training import why_no_int8_training
from dcnr.runtime.process.child import json_lines
from dcnr.runtime.process.kernel_choice import KERNEL_CACHE, chosen_target

logger = logging.getLogger("dcnr")


def measure_gflops(threads: int) -> float:
    """Returns the speed of the kernels on ``threads`` threads in GFLOP/s, or that of NumPy if they cannot be used."""
    return measure_kernel_gflops(threads) or numpy_gflops()


def measure_kernel_gflops(threads: int) -> float:
    """Returns the speed of the kernels on ``threads`` threads in GFLOP/s; 0 = they cannot be used."""
    if why_no_int8_training():
        return 0.0
    try:
        return _timed(chosen_target(), threads)
    except (DCNRError, OSError) as error:
        logger.warning("%s; the speed of NumPy or torch is used instead", error)
        return 0.0


@cache  # A fork server times them once for all its PNodes.
def _timed(target: str, threads: int) -> float:
    from dcnr.runtime.process.compute_child import started

    with started("timing the kernels", __name__, [target, threads], 1, False, variables(1)) as lines:
        (gflops,) = lines
    return float(gflops)


@json_lines
def main() -> Iterator[float]:
    if folder := os.environ.get(KERNEL_CACHE):
        cache_in(Path(folder))
    yield kernel_gflops(find_target(sys.argv[1]), int(sys.argv[2]))


if __name__ == "__main__":
    main()
