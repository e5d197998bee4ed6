"""Measures the speed that a PNode announces. Importing this module loads neither numpy, torch nor LLVM."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from dcnr.compute.kernels.target import Target

GFLOPS_SIZE: Final = 512
"""Size of the square matrices whose product measures a machine's speed."""
_GFLOPS_ROUNDS = 32


def kernel_gflops(target: Target, threads: int) -> float:
    """Returns the speed of the native int8 product in GFLOP/s, where an integer operation counts as a float32 one.

    That is the scale of :func:`numpy_gflops` and of torch: with AVX2 and AVX-512, ``pmaddwd`` and its addition do the work of two FMAs.
    """
    import numpy as np

    from dcnr.compute.kernels import linear
    from dcnr.compute.kernels.binding import aligned
    from dcnr.compute.kernels.program import Program
    from dcnr.model.weight_formats import GROUP, PANEL, PLANES

    outputs = threads * GFLOPS_SIZE  # One square matrix for each thread.
    panels, groups = outputs // PANEL, GFLOPS_SIZE // GROUP
    arrays = {
        "x": aligned((GFLOPS_SIZE, groups, GROUP), np.int16),
        "affine": aligned((GFLOPS_SIZE, 2), np.float32),
        "weights": aligned((PLANES, panels, groups, linear.BLOCK), np.int8),
        "scales": aligned((panels, groups, PANEL), np.float32),
        "bias": aligned((panels, PANEL), np.float32),
        "y": aligned((GFLOPS_SIZE, outputs), np.float32),
    }
    for array in arrays.values():
        array.fill(1)  # Pages that were never written would all be the same one in the CPU's cache.
    program = Program([linear.matmul.bind(target, **arrays)], GFLOPS_SIZE, threads, target)
    return threads * gflops(lambda: program(GFLOPS_SIZE))


def numpy_gflops() -> float:
    """Returns the speed of NumPy in GFLOP/s, with as many threads as the environment allowed when numpy was imported."""
    import numpy as np

    matrix = np.ones((GFLOPS_SIZE, GFLOPS_SIZE), np.float32)
    return gflops(lambda: matrix @ matrix)


def gflops(multiply: Callable[[], object]) -> float:
    """Returns the speed of the fastest of many matmuls of :data:`GFLOPS_SIZE`. It uses thread CPU time, so that other load does not count."""
    # The CPU clocks of Windows advance in ticks of 15.6 ms, which is longer than a matmul.
    clock = time.perf_counter if sys.platform == "win32" else time.thread_time

    def seconds() -> float:
        begun = clock()
        multiply()
        return clock() - begun

    return 2 * GFLOPS_SIZE**3 / min(seconds() for _ in range(_GFLOPS_ROUNDS)) / 1e9
