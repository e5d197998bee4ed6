"""The threads and the scratch memory that all microbatches of a process use in turn."""

from __future__ import annotations

import threading
import weakref

from dcnr.base.platform import memory
from dcnr.compute.inference.compiler import Backend


class Workspace:
    """The scratch memory of a process. Whoever holds ``lock`` may use it, and computes on all threads of ``backend``."""

    def __init__(self, backend: Backend) -> None:
        self.backend, self.lock = backend, threading.Lock()
        self._memory: weakref.ref[memoryview] | None = None

    def memory(self, size_bytes: int) -> memoryview:
        """Returns a reservation of at least ``size_bytes``, which is freed with its last user."""
        reserved = None if self._memory is None else self._memory()
        if reserved is None or len(reserved) < size_bytes:
            reserved = memory.reserve(size_bytes)
            self._memory = weakref.ref(reserved)
        return reserved
