"""The reference-counted table of tensors, and the numpy implementation of :class:`~dcnr.runtime.driver.ports.TensorBackend`."""

from __future__ import annotations

import itertools
import math
import threading
from dataclasses import replace
from typing import Any

import numpy as np

from dcnr.model.node_type import DTYPE_BYTES
from dcnr.protocol.machine import Handle, TensorRef
from dcnr.runtime.driver.ports import TensorBackend

_STORAGE_DTYPES = {"bfloat16": "uint16"}
"""numpy dtypes that hold the bits of dtypes which numpy lacks. An orchestrator never computes with them."""


class NumpyBackend:
    """Tensors of a process without torch. ``bfloat16`` is stored as raw 16 bits."""

    def empty(self, shape: tuple[int, ...], dtype: str) -> np.ndarray[Any, Any]:
        return np.empty(shape, dtype=np.dtype(_STORAGE_DTYPES.get(dtype, dtype)).newbyteorder("<"))

    def view(self, tensor: Any) -> memoryview:
        # Use ``reshape(-1)`` first, because memoryview.cast refuses arrays of rank 0 and of size 0.
        return memoryview(tensor.reshape(-1).view(np.uint8))


class CountedTable:
    """A reference-counted table of values by handle, with a lock for threads. Implements :class:`~dcnr.runtime.driver.ports.TensorTable`."""

    def __init__(self, backend: TensorBackend) -> None:
        self.backend = backend
        self._lock = threading.Lock()
        self._numbers = itertools.count(1)
        self._values: dict[Handle, Any] = {}
        self._counts: dict[Handle, int] = {}

    def put(self, value: Any, count: int = 1) -> Handle:
        with self._lock:
            handle = Handle(next(self._numbers))
            self._values[handle] = value
            self._counts[handle] = count
            return handle

    def get(self, handle: Handle) -> Any:
        with self._lock:
            return self._values[handle]

    def hold(self, handle: Handle) -> None:
        with self._lock:
            self._counts[handle] += 1

    def release(self, handle: Handle) -> None:
        with self._lock:
            self._counts[handle] -= 1
            if self._counts[handle] > 0:
                return
            del self._counts[handle]
            value = self._values.pop(handle)
        # The value is freed here, outside the lock, because freeing gigabytes must not block other threads.
        del value

    def live(self) -> int:
        """Number of handles that have not been released; 0 at the end of a process without leaks."""
        with self._lock:
            return len(self._values)


def trimmed_to(ref: TensorRef, size_bytes: int) -> TensorRef:
    """Returns a reference to a tensor [rows, sequence, ...] whose sequence is shortened, as far as needed, to fit ``size_bytes``."""
    if len(ref.shape) < 2:
        return ref
    rows, most, *rest = ref.shape
    length = size_bytes // (rows * math.prod(rest) * DTYPE_BYTES[ref.dtype])
    return replace(ref, shape=(rows, min(length, most), *rest))
