"""The format of shards (*slices*): pieces of gradient sums, updates and weights that can be sent, checked and reduced independently.

Each of the three consists of a few flat buffers (*series*). Shard i of n has the i-th of n equal parts of every buffer, regardless of
tensor and row boundaries. Its object is a line of JSON (:class:`ShardLabel`), followed by these parts, entropy-coded. It has no shapes or
sizes: the reader knows them from the model.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Literal

import numpy as np

from dcnr.compute.training.tensors import Tensor, view
from dcnr.errors import ComputeError
from dcnr.ids import Sha256
from dcnr.model.graph import json_bytes
from dcnr.pnode.workers.data_parallel import entropy_coding
from dcnr.pnode.workers.data_parallel.entropy_coding import Array
from dcnr.protocol.session.shards import SHARDS_MOST

ShardKind = Literal["sum", "update", "weights"]
BufferSpec = tuple[int, str]
"""The length of a flat buffer, and a numpy dtype that holds each of its elements."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardLabel:
    """The header that identifies a shard: its kind, step and index, and for a gradient sum the microbatches in it."""

    kind: ShardKind
    step: int
    index: int
    shards: int
    microbatches: tuple[int, ...] = ()

    def __post_init__(self) -> None:
        if not 0 <= self.index < self.shards <= SHARDS_MOST:
            raise ComputeError(f"there is no shard {self.index} of {self.shards}")

    def __str__(self) -> str:
        whose = " of these microbatches" if self.microbatches else ""
        return f"shard {self.index} of {self.shards} of the {self.kind}{whose} of step {self.step}"

    def line(self) -> bytes:
        return json_bytes([self.kind, self.step, self.index, self.shards, self.microbatches]) + b"\n"

    def bounds(self, count: int) -> tuple[int, int]:
        """Returns where the shard begins and ends in a flat buffer of ``count`` elements."""
        return count * self.index // self.shards, count * (self.index + 1) // self.shards


def labels(kind: ShardKind, step: int, shards: int, microbatches: tuple[int, ...] = ()) -> list[ShardLabel]:
    """Returns the labels of all shards of one sum, update or set of weights. Raises :class:`ComputeError` for an invalid number."""
    return [
        ShardLabel(kind=kind, step=step, index=index, shards=shards, microbatches=microbatches)
        for index in range(max(shards, 1))
    ]


class FlatBuffer:
    """A view of several one-dimensional arrays as one concatenated buffer. It shares their memory."""

    def __init__(self, arrays: Sequence[Array]) -> None:
        self._arrays = arrays

    @staticmethod
    def of(tensors: Sequence[Tensor]) -> FlatBuffer:
        """Returns a flat view of contiguous tensors, with floating-point elements reinterpreted as unsigned integers."""
        return FlatBuffer(
            [
                each.ravel()
                if isinstance(each, np.ndarray) and each.dtype.kind == "i"
                else np.frombuffer(view(each), f"u{each.itemsize}")
                for each in tensors
            ]
        )

    def between(self, first: int, end: int) -> Array:
        """Returns a copy of the elements from ``first`` up to ``end``."""
        return np.concatenate([piece for piece, _ in self._pieces(first, end)] or [np.empty(0, np.uint8)])

    def put(self, first: int, values: Array) -> None:
        """Overwrites the flat buffer's elements from ``first`` on with ``values``, in the underlying arrays."""
        for piece, at in self._pieces(first, first + len(values)):
            piece[:] = values[at : at + len(piece)]

    def add(self, first: int, values: Array) -> None:
        """Adds ``values`` in place to the flat buffer's elements from ``first`` on."""
        for piece, at in self._pieces(first, first + len(values)):
            piece += values[at : at + len(piece)]

    def split(self, counts: Sequence[int]) -> Iterator[Array]:
        """Yields copies of the buffer's elements, as consecutive arrays of these lengths."""
        first = 0
        for count in counts:
            yield self.between(first, first + count)
            first += count

    def _pieces(self, first: int, end: int) -> Iterator[tuple[Array, int]]:
        """Yields views of the elements from ``first`` up to ``end``, each with its offset from ``first``."""
        at = 0
        for array in self._arrays:
            if at < end and first < at + len(array):
                yield array[max(first - at, 0) : end - at], max(at - first, 0)
            at += len(array)


class PartitionedBuffer[Holder]:
    """The layout of a flat buffer whose tensors are spread over several partitions, each with a local buffer in the same order."""

    def __init__(self, tensors: Iterable[tuple[Holder, int]]) -> None:
        """``tensors`` gives, for each tensor, the partition that holds it and its number of elements."""
        self._runs = [(holder, sum(count for _, count in run)) for holder, run in groupby(tensors, lambda t: t[0])]
        self.count = sum(count for _, count in self._runs)

    def ranges(self, label: ShardLabel) -> Iterator[tuple[Holder, int, int]]:
        """Yields (partition, begin, end) for each consecutive piece of a shard, with positions in that partition's local buffer."""
        (first, end), at, before = label.bounds(self.count), 0, Counter[Holder]()
        for holder, count in self._runs:
            low, high = max(first - at, 0), min(end - at, count)
            if low < high:
                yield holder, before[holder] + low, before[holder] + high
            at += count
            before[holder] += count

    def pieces(self, label: ShardLabel, values: Array) -> Iterator[tuple[Holder, int, Array]]:
        """Splits a shard's ``values`` among the model's partitions: yields (partition, position in its local buffer, view of the values)."""
        at = 0
        for holder, first, end in self.ranges(label):
            yield holder, first, values[at : at + end - first]
            at += end - first


def joined(arrays: Sequence[Array]) -> Array:
    """Concatenates arrays, without a copy if there is only one."""
    return arrays[0] if len(arrays) == 1 else np.concatenate(arrays or [np.empty(0, np.uint8)])


def to_bytes(label: ShardLabel, parts: Sequence[Array], *, pack: bool = False) -> bytes:
    """Serializes a shard: its label, then its entropy-coded part of each flat buffer. ``pack``: as in :func:`entropy_coding.encode`."""
    return b"".join((label.line(), *(piece for part in parts for piece in entropy_coding.encode(part, pack=pack))))


def digest(label: ShardLabel, parts: Sequence[Array]) -> Sha256:
    """Returns the hash of a shard's label and raw values, which does not depend on their compression."""
    hasher = hashlib.sha256(label.line())
    for part in parts:
        hasher.update(np.ascontiguousarray(part).data)
    return Sha256(hasher.hexdigest())


def from_bytes(label: ShardLabel, data: bytes, forms: Sequence[BufferSpec]) -> list[Array]:
    """Decodes a shard into its part of each flat buffer. Raises ``ValueError`` unless it matches ``label`` and ``forms``."""
    line = label.line()
    if not data.startswith(line):
        raise ValueError(f"it is not {label}")
    decoder = entropy_coding.EntropyDecoder(memoryview(data)[len(line) :])
    parts = []
    for count, dtype in forms:
        first, end = label.bounds(count)
        parts.append(decoder.numbers(end - first, dtype))
    decoder.end()
    return parts
