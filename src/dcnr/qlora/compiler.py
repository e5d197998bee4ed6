"""The compiler for training, which places the buffers of a microbatch in a few arenas."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from dcnr.inference.compiler import Compiler
from dcnr.kernels.binding import NDArray, aligned
from dcnr.kernels.language import CACHE_LINE_BYTES


class Arena:
    """A bump allocator. Without ``memory`` it returns new arrays, and measures how much it would need. Buffers are not initialized."""

    def __init__(self, memory: memoryview | None = None) -> None:
        self._memory = memory
        self.used_bytes = self.peak_bytes = 0

    def allocate(self, shape: tuple[int, ...], dtype: Any = np.float32) -> NDArray:
        first, size_bytes = self.used_bytes, math.prod(shape) * np.dtype(dtype).itemsize
        self.used_bytes += size_bytes + -size_bytes % CACHE_LINE_BYTES
        self.peak_bytes = max(self.peak_bytes, self.used_bytes)
        return aligned(shape, dtype) if self._memory is None else np.ndarray(shape, dtype, self._memory, first)

    def reset(self) -> None:
        """Lets later buffers reuse the memory of all earlier ones."""
        self.used_bytes = 0


class Pool:
    """Buffers of an arena that are reused after their last reader has been compiled."""

    def __init__(self, arena: Arena) -> None:
        self._arena = arena
        self._free: defaultdict[tuple[int, ...], list[NDArray]] = defaultdict(list)
        self._readers: dict[int, int] = {}

    def take(self, shape: tuple[int, ...], readers: int = 1) -> NDArray:
        buffer = self._free[shape].pop() if self._free[shape] else self._arena.allocate(shape)
        self._readers[id(buffer)] = readers
        return buffer

    def release(self, buffer: NDArray) -> None:
        """Counts one reader of ``buffer``, if it is from this pool."""
        if id(buffer) in self._readers:
            self._readers[id(buffer)] -= 1
            if not self._readers[id(buffer)]:
                del self._readers[id(buffer)]
                self._free[buffer.shape].append(buffer)


@dataclass(frozen=True, slots=True, kw_only=True)
class Arenas:
    """The memory of a microbatch. Only ``own`` lasts from the forward to the backward pass; the others are the process's scratch memory."""

    own: Arena = field(default_factory=Arena)
    """The tensors between kernel groups, and the activations of the groups that are not recomputed."""
    activations: Arena = field(default_factory=Arena)
    """The activations of the kernel group that is being computed."""
    gradients: Arena = field(default_factory=Arena)
    """The gradients within the kernel group that is being computed."""
    temporaries: Arena = field(default_factory=Arena)


@dataclass(slots=True, kw_only=True)
class Microbatch:
    """The microbatch that the buffers hold, as the operations in Python read it. Its examples follow each other without padding."""

    lengths: Sequence[int] = ()
    seed: int = 0
    step: int = 0
    first_row: int = 0
    squares: dict[str, float] = field(default_factory=dict)
    """The sum of squares of each activation that a metric names."""


@dataclass(slots=True, kw_only=True)
class TrainingCompiler(Compiler):
    """A compiler whose buffers lie in ``arenas``."""

    arenas: Arenas
    microbatch: Microbatch = field(default_factory=Microbatch)
    keeps: bool = False
    """Whether the current kernel group keeps its activations for the backward pass, instead of recomputing them."""

    def _allocate_temporary(self, shape: tuple[int, ...], dtype: Any) -> NDArray:
        return self.arenas.temporaries.allocate(shape, dtype)

    def saved(self, name: str, *shape: int) -> NDArray:
        return (self.arenas.own if self.keeps else self.arenas.activations).allocate(shape)

    def gradient(self, like: NDArray) -> NDArray:
        return self.arenas.gradients.allocate(like.shape)
