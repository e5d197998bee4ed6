"""NumPy arrays from the bytes of tensors, also in bfloat16, which NumPy lacks."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np


def widened(array: np.ndarray[Any, Any]) -> np.ndarray[Any, Any]:
    """Convert an array to float32 without loss. An array of dtype ``uint16`` holds the bits of bfloat16, which numpy lacks."""
    if array.dtype == np.uint16:
        # bfloat16 is the upper half of the float32 with the same value.
        return (array.astype(np.uint32) << 16).view(np.float32)
    return array.astype(np.float32, copy=False)


def as_array(data: bytes | bytearray | memoryview, dtype: str, shape: Sequence[int]) -> np.ndarray[Any, Any]:
    """View a tensor's bytes as an array; ``bfloat16`` is converted to float32. Raises ``ValueError`` if they do not match ``shape``."""
    if dtype == "bfloat16":
        return widened(np.frombuffer(data, "<u2")).reshape(shape)
    return np.frombuffer(data, np.dtype(dtype).newbyteorder("<")).reshape(shape)
