"""Runs kernels on arrays that end at a guard page, so that an access beyond them crashes."""

import ctypes
import mmap
import sys

import numpy as np
from hypothesis import settings
from hypothesis import strategies as st

from dcnr.base.platform import memory
from dcnr.compute.kernels.program import Program
from dcnr.compute.kernels.target import TARGETS, find_target
from dcnr.errors import UsageError


def _runs_here(name):
    try:
        return find_target(name)
    except UsageError:
        return None


RUNNABLE = {name: target for name in TARGETS if (target := _runs_here(name))}
NATIVE = RUNNABLE["native"]
SEEDED = settings(derandomize=True, max_examples=25, database=None)
SEEDS = st.integers(0, 2**32)
WIDTHS = st.sampled_from([1, 2, 31, 32, 33, 63, 64, 65]) | st.integers(1, 200)
MAGNITUDES = st.sampled_from([0.0, 1e-38, 1e-9, 1.0, 1.0, 30.0, 1e9])


def guarded(array):
    pages = -(-array.nbytes // mmap.PAGESIZE) * mmap.PAGESIZE
    usable = np.frombuffer(memory.commit(memory.reserve(pages + mmap.PAGESIZE)[:pages]), np.uint8)
    if sys.platform != "win32":  # There, a page that is only reserved cannot be accessed.
        assert ctypes.CDLL(None).mprotect(ctypes.c_void_p(usable.ctypes.data + pages), mmap.PAGESIZE, 0) == 0
    copy = usable[pages - array.nbytes :].view(array.dtype).reshape(array.shape)
    copy[...] = array
    return copy


def noise(seed, *shape, magnitude=1.0):
    """Normal numbers with a few outliers."""
    draw = np.random.default_rng(seed)
    return (draw.normal(size=shape) * np.where(draw.random(shape) < 0.02, 50, 1) * magnitude).astype(np.float32)


def poisoned(*shape, dtype=np.float32):
    """An output array, in which an element that is not written shows."""
    return np.full(shape, np.nan if np.dtype(dtype) == np.float32 else 30_000, dtype)


def run(kernel, target=NATIVE, threads=2, **arguments):
    """Runs a kernel for all rows, and returns its arguments afterwards."""
    arguments = {name: guarded(one) if isinstance(one, np.ndarray) else one for name, one in arguments.items()}
    call = kernel.bind(target, **arguments)
    Program([call], call.rows, threads, target)(call.rows)
    return arguments
