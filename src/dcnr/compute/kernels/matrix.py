"""The interface of a packed weight matrix, which each weight format implements, and of the parameters from which it is packed."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, ClassVar, Protocol

import numpy as np

from dcnr.base.arrays import widened
from dcnr.compute.kernels import linear, linear_backward
from dcnr.compute.kernels.binding import Kernel, NDArray, blocks
from dcnr.errors import ComputeError
from dcnr.model.gguf_blocks import dequantize
from dcnr.model.weight_formats import GROUP, PANEL, WeightFormat

Allocate = Callable[[tuple[int, ...], Any], NDArray]
"""Returns an array of a shape and dtype: new memory, or the next part of a mapped file."""


class Parameter(Protocol):
    """A tensor of a model, whose rows can be read without the others. A NumPy array is one."""

    @property
    def shape(self) -> tuple[int, ...]: ...

    def __getitem__(self, rows: slice, /) -> NDArray: ...


@dataclass(frozen=True, slots=True)
class Typed:
    """A :class:`Parameter` with a GGUF tensor type. Its rows are dequantized when they are read."""

    tensor_type: str
    shape: tuple[int, ...]
    stored: Parameter
    """The rows as a release holds them: the bytes of their blocks, or floats, of which bfloat16 is uint16."""

    def __getitem__(self, rows: slice, /) -> NDArray:
        stored = self.stored[rows]
        return dequantize(stored, self.tensor_type) if stored.dtype == np.uint8 else widened(stored)


def tensor_type(parts: Sequence[Parameter]) -> str:
    """Returns the GGUF type that all parts of a matrix have; '' = none."""
    (name,) = {part.tensor_type if isinstance(part, Typed) else "" for part in parts}
    return name


def stored_rows(parts: Sequence[Parameter], first: int, end: int | None) -> NDArray:
    """Returns rows of the concatenated ``parts``, in their dtype."""
    found, start = [], 0
    for part in parts:
        low = max(first - start, 0)
        high = part.shape[0] if end is None else min(end - start, part.shape[0])
        if low < high:
            found.append(part[low:high])
        start += part.shape[0]
    return np.concatenate(found)


def read_rows(parts: Sequence[Parameter], name: str, first: int = 0, end: int | None = None) -> NDArray:
    """Returns rows of the concatenated ``parts`` as float32. Raises :class:`ComputeError`, with ``name``, unless they are finite."""
    with np.errstate(over="ignore"):
        rows = stored_rows(parts, first, end).astype(np.float32, copy=False)
    check_finite(rows, name)
    return rows


def check_finite(numbers: NDArray, name: str) -> None:
    if not np.isfinite(numbers).all():
        raise ComputeError(f"the weights of {name} are not finite: the model cannot be used")


class Calls(Protocol):
    """The list of kernel calls to which a matrix appends its products, such as :class:`dcnr.compute.inference.compiler.Compiler`."""

    def call(self, kernel: Kernel, **arguments: NDArray | float) -> None: ...

    def temporary(self, name: str, *shape: int, dtype: Any = np.float32) -> NDArray: ...


def quantized_gradient(calls: Calls, dy: NDArray) -> dict[str, NDArray]:
    """Appends the quantization of a linear layer's output gradient, and returns its results as the arguments of a backward product."""
    shape = blocks(len(dy), PANEL), blocks(dy.shape[1], linear_backward.SPAN)
    prepared = {
        "quantized": calls.temporary("quantized gradient", *shape, linear_backward.SPAN * PANEL, dtype=np.int16),
        "affine": calls.temporary("gradient scales", *shape, 2, PANEL),
    }
    calls.call(linear_backward.quantize, dy=dy, **prepared)
    return prepared


class Matrix(ABC):
    """A packed matrix [outputs, width]. A weight is its dequantized value times its column's scale, plus its column's offset."""

    MATMUL: ClassVar[Kernel]
    """The kernel that takes :attr:`arrays`, and ``x``, ``affine``, ``bias`` and ``y`` as :func:`dcnr.compute.kernels.linear.matmul` does."""
    MATMUL_BACKWARD: ClassVar[Kernel]
    """For a format that LoRA trains on, the kernel that takes :attr:`arrays` as :func:`dcnr.compute.kernels.linear_backward.matmul` does."""

    def __init__(self, format: WeightFormat, parts: Sequence[Parameter], allocate: Allocate) -> None:
        """Allocates the arrays for the concatenated rows of ``parts``, which are not read."""
        self.format, self.outputs, self.width = format, sum(part.shape[0] for part in parts), parts[0].shape[1]
        self.panels, self.groups = blocks(self.outputs, PANEL), blocks(self.width, GROUP)
        self.arrays = self.allocate_arrays(allocate)
        self.columns = allocate((2, self.width), np.float32)
        """The scale and the offset of each column, which :func:`dcnr.compute.kernels.linear.quantize` applies to the activations."""

    @classmethod
    def for_parts(cls, format: WeightFormat, parts: Sequence[Parameter], allocate: Allocate) -> Matrix:
        """Allocates a matrix for ``parts``. A format may choose another class for some of them."""
        return cls(format, parts, allocate)

    def multiply(self, calls: Calls, x: NDArray, bias: NDArray, y: NDArray) -> None:
        """Appends ``y = x @ weights.T + bias``. ``bias``: [panels, PANEL]."""
        calls.call(self.kernel, **self.prepare(calls, x), **self.arrays, bias=bias, y=y)

    def multiply_backward(self, calls: Calls, dy: NDArray, dx: NDArray) -> None:
        """Appends ``dx = dy @ weights``."""
        kernel, arguments = self.backward_kernel()
        calls.call(kernel, **quantized_gradient(calls, dy), **arguments, dx=dx)

    @property
    def kernel(self) -> Kernel:
        """The kernel of the forward product, whose units are its ``panels``."""
        return self.MATMUL

    def prepare(self, calls: Calls, x: NDArray) -> dict[str, NDArray]:
        """Appends the quantization of the input ``x``, and returns its results as arguments of :attr:`kernel`."""
        prepared = calls.temporary("prepared", len(x), self.groups, GROUP, dtype=self.format.activation_dtype)
        affine = calls.temporary("affine", len(x), 2)
        calls.call(linear.quantize, x=x, columns=self.columns, y=prepared, affine=affine)
        return {"x": prepared, "affine": affine}

    def prepares_like(self, other: Matrix) -> bool:
        """Whether this matrix can use the input that ``other`` has prepared."""
        return (type(self), self.format) == (type(other), other.format) and np.array_equal(self.columns, other.columns)

    def backward_kernel(self) -> tuple[Kernel, dict[str, NDArray | float]]:
        """Returns the kernel of the backward product, and its arguments besides the gradients."""
        return self.MATMUL_BACKWARD, {**self.arrays, "columns": self.columns}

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
