"""The packings of matrices that keep their GGUF tensor type. They rearrange the stored numbers, and round none."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

import numpy as np

from dcnr.base.arrays import widened
from dcnr.compute.kernels import block_linear, gguf_backward
from dcnr.compute.kernels.binding import Kernel, NDArray, blocks
from dcnr.compute.kernels.block_layout import ROWS, pack_blocks, unpack_rows
from dcnr.compute.kernels.block_linear import SPAN, SUMS
from dcnr.compute.kernels.formats.grouped import GroupedMatrix
from dcnr.compute.kernels.matrix import (
    Allocate,
    Calls,
    Matrix,
    Parameter,
    Typed,
    check_finite,
    stored_rows,
    tensor_type,
)
from dcnr.model.gguf_blocks import decode, weights_of
from dcnr.model.tensor_types import TENSOR_TYPES
from dcnr.model.weight_formats import GROUP, PANEL, PLANES, WeightFormat

_PACKED_WEIGHTS: Final = 1 << 18
"""Number of weights that are packed at a time, so that they stay in the CPU's cache."""


class BlockMatrix(Matrix):
    """A matrix of a quantized type, in the layout of :mod:`dcnr.compute.kernels.block_layout`."""

    def __init__(self, format: WeightFormat, parts: Sequence[Parameter], allocate: Allocate) -> None:
        self._kind = TENSOR_TYPES[tensor_type(parts)]
        super().__init__(format, parts, allocate)

    @classmethod
    def for_parts(cls, format: WeightFormat, parts: Sequence[Parameter], allocate: Allocate) -> Matrix:
        if not (kind := TENSOR_TYPES[tensor_type(parts) or "F32"]).quantized:
            return FloatMatrix(replace(format, weight_dtype=kind.dtype, activation_dtype="float32"), parts, allocate)
        return cls(format, parts, allocate)

    def allocate_arrays(self, allocate: Allocate) -> dict[str, NDArray]:
        shape = PLANES, self.panels, self.width // self._kind.block, ROWS * self._kind.packed_block_bytes
        return {"weights": allocate(shape, np.int8)}

    def fill(self, parts: Sequence[Parameter], name: str) -> None:
        self.columns[:] = [[1.0], [0.0]]
        for panels, rows in _whole_panels(self, parts):
            fields = decode(rows, self._kind)
            check_finite(fields.scales, name)
            pack_blocks(fields, self._kind, self.arrays["weights"][:, panels])

    def dequantize(self, indexes: NDArray) -> NDArray:
        rows = np.zeros((len(indexes), self.groups * GROUP), np.float32)
        fields = unpack_rows(self.arrays["weights"], self._kind, indexes)
        rows[:, : self.width] = weights_of(fields, self._kind).reshape(len(indexes), -1)
        return rows

    @property
    def kernel(self) -> Kernel:
        return block_linear.matmul(self._kind)

    def prepare(self, calls: Calls, x: NDArray) -> dict[str, NDArray]:
        shape = blocks(self.width, SPAN), len(x)
        rounded = calls.temporary("spans", *shape, SPAN, dtype=np.int16)
        prepared = {"sums": calls.temporary("span sums", *shape, SUMS), "scales": calls.temporary("row scales", len(x))}
        calls.call(block_linear.quantize, x=x, y=rounded, **prepared)
        return {"x": rounded, **prepared}

    def backward_kernel(self) -> tuple[Kernel, dict[str, NDArray | float]]:
        return gguf_backward.block_matmul(self._kind), {**self.arrays, "groups": self.groups, "columns": self.columns}


class FloatMatrix(GroupedMatrix):
    """A matrix in F16, BF16 or F32, in the grouped layout with scales of 1."""

    MATMUL_BACKWARD = gguf_backward.float_matmul

    def fill(self, parts: Sequence[Parameter], name: str) -> None:
        self.columns[:], self.arrays["scales"][:] = [[1.0], [0.0]], 1.0
        for panels, rows in _whole_panels(self, parts):
            check_finite(widened(rows), name)
            self.store(panels.start, np.pad(rows, ((0, 0), (0, -self.width % GROUP))))


MATRIX: Final = BlockMatrix


def _whole_panels(matrix: Matrix, parts: Sequence[Parameter]) -> Iterator[tuple[slice, NDArray]]:
    """Yields ranges of a matrix's panels with their stored rows, padded with zeros."""
    stored = [part.stored if isinstance(part, Typed) else part for part in parts]
    step = max(1, _PACKED_WEIGHTS // (PANEL * matrix.width))
    for first in range(0, matrix.panels, step):
        rows = stored_rows(stored, first * PANEL, (first + step) * PANEL)
        yield slice(first, first + step), np.pad(rows, ((0, -len(rows) % PANEL), (0, 0)))
