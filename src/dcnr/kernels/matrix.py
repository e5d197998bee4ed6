"""The interface of a packed weight matrix, which each weight format implements, and of the parameters from which it is packed."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import Any, ClassVar, Protocol

import numpy as np

from dcnr.errors import ComputeError
from dcnr.kernels.binding import Kernel, NDArray, blocks
from dcnr.model.weight_formats import GROUP, PANEL, WeightFormat

Allocate = Callable[[tuple[int, ...], Any], NDArray]
"""Returns an array of a shape and dtype: new memory, or the next part of a mapped file."""


class Parameter(Protocol):
    """A tensor of a model, whose rows can be read without the others. A NumPy array is one."""

    @property
    def shape(self) -> tuple[int, ...]: ...

    def __getitem__(self, rows: slice, /) -> NDArray: ...


def read_rows(parts: Sequence[Parameter], name: str, first: int = 0, end: int | None = None) -> NDArray:
    """Returns rows of the concatenated ``parts`` as float32. Raises :class:`ComputeError`, with ``name``, unless they are finite."""
    found, start = [], 0
    for part in parts:
        low, high = max(first - start, 0), part.shape[0] if end is None else min(end - start, part.shape[0])
        found += [part[low:high]] if low < high else []
        start += part.shape[0]
    with np.errstate(over="ignore"):
        rows = np.concatenate(found, dtype=np.float32)
    if not np.isfinite(rows).all():
        raise ComputeError(f"the weights of {name} are not finite: the model cannot be used")
    return rows


class Matrix(ABC):
    """A packed matrix [outputs, width]. A weight is its dequantized value times its column's scale, plus its column's offset."""

    LAYOUT: ClassVar[tuple[int, ...]]
    """Identifies the order of the bytes in a cache file. Raise its first number with any other change of that order."""
    MATMUL: ClassVar[Kernel]
    """The kernel that takes :attr:`arrays`, and ``x``, ``affine``, ``bias`` and ``y`` as :func:`dcnr.kernels.linear.matmul` does."""
    MATMUL_BACKWARD: ClassVar[Kernel]
    """For a format that LoRA trains on, the kernel that takes :attr:`arrays` as :func:`dcnr.kernels.linear_backward.matmul` does."""

    def __init__(self, format: WeightFormat, parts: Sequence[Parameter], allocate: Allocate) -> None:
        """Allocates the arrays for the concatenated rows of ``parts``, which are not read."""
        self.format, self.outputs, self.width = format, sum(part.shape[0] for part in parts), parts[0].shape[1]
        self.panels, self.groups = blocks(self.outputs, PANEL), blocks(self.width, GROUP)
        self.arrays = self.allocate_arrays(allocate)
        self.columns = allocate((2, self.width), np.float32)
        """The scale and the offset of each column, which :func:`dcnr.kernels.linear.quantize` applies to the activations."""

    @abstractmethod
    def allocate_arrays(self, allocate: Allocate) -> dict[str, NDArray]:
        """Returns the arrays of the packed weights by their names in :attr:`MATMUL`, in the order of their allocation."""

    @abstractmethod
    def fill(self, parts: Sequence[Parameter], name: str) -> None:
        """Packs ``parts`` into :attr:`arrays` and :attr:`columns`, a few rows at a time (:func:`read_rows`), alike on every CPU."""

    @abstractmethod
    def dequantize(self, indexes: NDArray) -> NDArray:
        """Returns rows as float32 [len(indexes), groups * GROUP], without the columns' scales and offsets. Padding is 0."""

    def dequantize_panels(self, first: int, end: int) -> NDArray:
        """Returns the rows of some panels as :meth:`dequantize` does, but transposed: [panels, groups * GROUP, PANEL]."""
        return self.dequantize(np.arange(first * PANEL, end * PANEL)).reshape(end - first, PANEL, -1).swapaxes(1, 2)

    def rows(self, indexes: NDArray) -> NDArray:
        """Returns the weights of rows as float32 [len(indexes), width]. Raises :class:`ComputeError` for an index that is out of range."""
        if not 0 <= indexes.min() <= indexes.max() < self.outputs:
            raise ComputeError(
                f"expected token ids from 0 to {self.outputs - 1}, found {indexes.min()} to {indexes.max()}"
            )
        rows: NDArray = self.dequantize(indexes)[:, : self.width] * self.columns[0] + self.columns[1]
        return rows
