"""The thread counts with which torch serves models."""

from __future__ import annotations

from dcnr.base.platform.cores import physical_cores

SERVING_THREADS = 1, 2, 4, 8
"""Allowed thread counts of inference in torch. The count changes its bits, so a few usual ones let more machines continue each other's
responses. 8 cores saturate the usual memory bandwidth: one reads 13 GB/s (measured)."""


def serving_threads(most: int) -> int:
    """Returns the largest of :data:`SERVING_THREADS` up to ``most``; 0 = up to the physical cores."""
    most = most or physical_cores()
    return max(threads for threads in SERVING_THREADS if threads <= max(most, 1))
