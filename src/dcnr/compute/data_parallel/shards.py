"""Sums, updates and complete weights as slices: objects that can be sent, checked and added each by itself.

Each of the three consists of a few *series*: the elements of some tensors, one after another. Slice i of n has the i-th of n equal parts of
every series, wherever tensors and rows begin. Its object is a line of JSON that says what it is (:class:`ShardLabel`), followed by the codes of
these parts (:mod:`dcnr.compute.data_parallel.entropy_coding`). Shapes and sizes are not in it: the reader knows them from the model.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby
from typing import Generic, Literal, TypeVar

import numpy as np
from torch import Tensor

from dcnr.compute.backend import view
from dcnr.compute.data_parallel import entropy_coding
from dcnr.compute.data_parallel.entropy_coding import Array
from dcnr.errors import ComputeError
from dcnr.ids import Sha256
from dcnr.model.graph import json_bytes
from dcnr.session.shards import SHARDS_MOST

ShardKind = Literal["sum", "update", "weights"]
BufferSpec = tuple[int, str]
"""Of a series: the number of its elements, and a dtype of numpy that holds each."""
_Holder = TypeVar("_Holder")


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardLabel:
    """What a slice is. ``microbatches``: of a sum."""

    kind: ShardKind
    step: int
    slice: int
    slices: int
    microbatches: tuple[int, ...] = ()

    def __post_init__(self) -> None:
        if not 0 <= self.slice < self.slices <= SHARDS_MOST:
            raise ComputeError(f"there is no slice {self.slice} of {self.slices}")

    def __str__(self) -> str:
        whose = " of these microbatches" if self.microbatches else ""
        return f"slice {self.slice} of {self.slices} of the {self.kind}{whose} of step {self.step}"

    def line(self) -> bytes:
        return json_bytes([self.kind, self.step, self.slice, self.slices, self.microbatches]) + b"\n"

    def bounds(self, count: int) -> tuple[int, int]:
        """Where the slice begins and ends in a series of ``count`` elements."""
        return count * self.slice // self.slices, count * (self.slice + 1) // self.slices


def labels(kind: ShardKind, step: int, slices: int, microbatches: tuple[int, ...] = ()) -> list[ShardLabel]:
    """Of all slices. Raises :class:`ComputeError` if there cannot be that many, or none."""
    return [
        ShardLabel(kind=kind, step=step, slice=index, slices=slices, microbatches=microbatches)
        for index in range(max(slices, 1))
    ]


class FlatBuffer:
    """The elements of arrays with one axis, one after another. It shares their memory."""

    def __init__(self, arrays: Sequence[Array]) -> None:
        self._arrays = arrays

    @staticmethod
    def of(tensors: Sequence[Tensor]) -> FlatBuffer:
        """Of contiguous tensors. Floating-point numbers count as the unsigned integers that have their bits."""
        return FlatBuffer(
            [
                np.frombuffer(view(each), f"{'u' if each.is_floating_point() else 'i'}{each.itemsize}")
                for each in tensors
            ]
        )

    def between(self, first: int, end: int) -> Array:
        """A copy of these elements."""
        return np.concatenate([piece for piece, _ in self._pieces(first, end)] or [np.empty(0, np.uint8)])

    def put(self, first: int, values: Array) -> None:
        """Replace the elements from ``first`` on."""
        for piece, at in self._pieces(first, first + len(values)):
            piece[:] = values[at : at + len(piece)]

    def add(self, first: int, values: Array) -> None:
        """Add to the elements from ``first`` on."""
        for piece, at in self._pieces(first, first + len(values)):
            piece += values[at : at + len(piece)]

    def split(self, counts: Sequence[int]) -> Iterator[Array]:
        """Copies of all elements, in arrays of these lengths."""
        first = 0
        for count in counts:
            yield self.between(first, first + count)
            first += count

    def _pieces(self, first: int, end: int) -> Iterator[tuple[Array, int]]:
        """Views of these elements, each with its distance from the first."""
        at = 0
        for array in self._arrays:
            if at < end and first < at + len(array):
                yield array[max(first - at, 0) : end - at], max(at - first, 0)
            at += len(array)


class PartitionedBuffer(Generic[_Holder]):
    """A series whose tensors have several holders. Each has a series of its own ones, in the same order."""

    def __init__(self, tensors: Iterable[tuple[_Holder, int]]) -> None:
        """The holder of each tensor, and the number of its elements."""
        self._runs = [(holder, sum(count for _, count in run)) for holder, run in groupby(tensors, lambda t: t[0])]
        self.count = sum(count for _, count in self._runs)

    def ranges(self, label: ShardLabel) -> Iterator[tuple[_Holder, int, int]]:
        """Who has the elements of a slice, one after another, and where they begin and end in its series."""
        (first, end), at, before = label.bounds(self.count), 0, Counter[_Holder]()
        for holder, count in self._runs:
            low, high = max(first - at, 0), min(end - at, count)
            if low < high:
                yield holder, before[holder] + low, before[holder] + high
            at += count
            before[holder] += count

    def pieces(self, label: ShardLabel, values: Array) -> Iterator[tuple[_Holder, int, Array]]:
        """The same, with views of the ``values`` of the slice in place of the ends."""
        at = 0
        for holder, first, end in self.ranges(label):
            yield holder, first, values[at : at + end - first]
            at += end - first


def joined(arrays: Sequence[Array]) -> Array:
    """Their elements, one after another."""
    return arrays[0] if len(arrays) == 1 else np.concatenate(arrays or [np.empty(0, np.uint8)])


def to_bytes(label: ShardLabel, parts: Sequence[Array]) -> bytes:
    """The object of a slice, with its part of each series."""
    return b"".join((label.line(), *(piece for part in parts for piece in entropy_coding.encode(part))))


def digest(label: ShardLabel, parts: Sequence[Array]) -> Sha256:
    """The hash of a slice with these parts, however it is coded."""
    found = hashlib.sha256(label.line())
    for part in parts:
        found.update(np.ascontiguousarray(part).data)
    return Sha256(found.hexdigest())


def from_bytes(label: ShardLabel, data: bytes, forms: Sequence[BufferSpec]) -> list[Array]:
    """The parts in an object. Raises ``ValueError`` unless it is this slice of series with these forms."""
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
