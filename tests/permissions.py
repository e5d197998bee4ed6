"""Makes file permissions apply to root, so that their tests also run in containers."""

import ctypes
import os
import sys
from contextlib import contextmanager

import pytest

CAPABILITY_VERSION_3 = 0x20080522
THIS_THREAD = 0
CAP_DAC_OVERRIDE, CAP_DAC_READ_SEARCH = 1 << 1, 1 << 2


@contextmanager
def enforced_permissions():
    """Within the block, this thread lacks the capabilities with which root bypasses permissions."""
    if os.geteuid() != 0:
        yield
        return
    if sys.platform != "linux":
        pytest.skip("root may read and write anything")
    libc = ctypes.CDLL(None)
    header = (ctypes.c_uint32 * 2)(CAPABILITY_VERSION_3, THIS_THREAD)
    sets = (ctypes.c_uint32 * 6)()  # Effective, permitted and inheritable: first the low words, then the high ones.
    assert libc.capget(header, sets) == 0
    effective = sets[0]
    sets[0] = effective & ~(CAP_DAC_OVERRIDE | CAP_DAC_READ_SEARCH)
    assert libc.capset(header, sets) == 0
    try:
        yield
    finally:
        sets[0] = effective
        assert libc.capset(header, sets) == 0
