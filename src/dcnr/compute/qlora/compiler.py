"""The compiler for training, which places the buffers of a microbatch in a few arenas."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import numpy as np

from dcnr.compute.inference.compiler import Compiler
from dcnr.compute.kernels.binding import NDArray, aligned
from dcnr.compute.kernels.language import CACHE_LINE_BYTES


class Arena:
    """A bump allocator, whose buffers are not initialized. Without ``memory`` it only measures how much it would need, and they overlap."""

    def __init__(self, memory: memoryview | None = None, parent: Arena | None = None) -> None:
        self._memory, self._parent = memory, parent
        self._overlapped = aligned((0,), np.uint8)
        self.used_bytes = self.peak_bytes = 0

    def allocate(self, shape: tuple[int, ...], dtype: Any = np.float32) -> NDArray:
        first, size_bytes = self.used_bytes, math.prod(shape) * np.dtype(dtype).itemsize
        self.used_bytes += size_bytes + -size_bytes % CACHE_LINE_BYTES
        root = self._parent or self
        root.peak_bytes = max(root.peak_bytes, self.used_bytes)
        if self._memory is not None:
            return np.ndarray(shape, dtype, self._memory, first)
        if len(root._overlapped) < size_bytes:
            root._overlapped = aligned((size_bytes,), np.uint8)
        return np.ndarray(shape, dtype, root._overlapped)

    def overlay(self) -> Arena:
        """Returns another allocator for the same memory, which counts towards this one's ``peak_bytes``."""
        return Arena(self._memory, self)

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
    chunk: Arena = field(default_factory=Arena)
    """All buffers of the chunk of a kernel group or of the loss that is being computed."""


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

    def for_chunk(self, tokens: int) -> TrainingCompiler:
        """Returns a compiler for ``tokens`` tokens, whose buffers share ``arenas.chunk`` with those of all others of its kind."""
        arena = self.arenas.chunk.overlay()
        arenas = Arenas(own=arena, activations=arena, gradients=arena, temporaries=arena)
        return replace(self, arenas=arenas, locations=np.zeros((tokens, 2), np.int64), operations=[], _temporaries={})

    def _allocate_temporary(self, shape: tuple[int, ...], dtype: Any) -> NDArray:
        return self.arenas.temporaries.allocate(shape, dtype)

    def saved(self, name: str, *shape: int) -> NDArray:
        return (self.arenas.own if self.keeps else self.arenas.activations).allocate(shape)

    def gradient(self, like: NDArray) -> NDArray:
        return self.arenas.gradients.allocate(like.shape)
