"""The threads and the scratch memory that all microbatches of a process use in turn."""

from __future__ import annotations

import mmap
import threading
import weakref

from dcnr.inference.compiler import Backend
from dcnr.kernels.packing import prefer_huge_pages


def reserve(size_bytes: int) -> mmap.mmap:
    """Reserves address space, whose pages take memory from their first use until it is freed."""
    memory = mmap.mmap(-1, max(size_bytes, 1), access=mmap.ACCESS_COPY)
    prefer_huge_pages(memory)
    return memory


class Workspace:
    """The scratch memory of a process. Whoever holds ``lock`` may use it, and computes on all threads of ``backend``."""

    def __init__(self, backend: Backend) -> None:
        self.backend, self.lock = backend, threading.Lock()
        self._memory: weakref.ref[mmap.mmap] | None = None

    def memory(self, size_bytes: int) -> mmap.mmap:
        """Returns at least ``size_bytes`` of scratch memory, which is freed with its last user."""
        memory = None if self._memory is None else self._memory()
        if memory is None or len(memory) < size_bytes:
            memory = reserve(size_bytes)
            self._memory = weakref.ref(memory)
        return memory
