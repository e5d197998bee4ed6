"""Asks the operating system for the integer dot product instructions of a 64-bit ARM CPU."""

from __future__ import annotations

import ctypes
import sys
from typing import Final

from dcnr.base.platform.windows.api import function

_AT_HWCAP, _AT_HWCAP2 = 16, 26
_LINUX: Final = {"dotprod": (_AT_HWCAP, 20), "i8mm": (_AT_HWCAP2, 13)}
"""The entry of the auxiliary vector with each feature, and its bit. It is set only if all cores have the feature."""
_MACOS: Final = {"dotprod": b"hw.optional.arm.FEAT_DotProd", "i8mm": b"hw.optional.arm.FEAT_I8MM"}
_WINDOWS: Final = {"dotprod": (43,), "i8mm": (66, 57)}
"""``PF_ARM_V82_DP``, ``PF_ARM_V82_I8MM`` and ``PF_ARM_SVE_I8MM``, which implies the one before it and is known to more versions."""


def arm_features(system: str = sys.platform) -> list[str]:
    """Returns which of ``dotprod`` and ``i8mm`` this ARM CPU has. A feature that the system does not know counts as missing."""
    if system == "win32":
        is_present = function("kernel32", "IsProcessorFeaturePresent", ctypes.c_int, ctypes.c_uint32, checked=False)
        return [name for name, numbers in _WINDOWS.items() if any(map(is_present, numbers))]
    if system == "darwin":
        return [name for name, key in _MACOS.items() if _sysctl(key)]
    if system == "linux":
        getauxval = ctypes.CDLL(None).getauxval
        getauxval.restype, getauxval.argtypes = ctypes.c_ulong, [ctypes.c_ulong]
        return [name for name, (entry, bit) in _LINUX.items() if getauxval(entry) >> bit & 1]
    return []


def _sysctl(key: bytes) -> int:
    """Returns an integer of macOS's kernel; 0 = it has no such key."""
    value, size = ctypes.c_int(), ctypes.c_size_t(ctypes.sizeof(ctypes.c_int))
    failed = ctypes.CDLL(None).sysctlbyname(key, ctypes.pointer(value), ctypes.pointer(size), None, ctypes.c_size_t())
    return 0 if failed else value.value
