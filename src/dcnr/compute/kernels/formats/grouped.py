"""The packing of int8, fp16 and float32 weights, with one float32 scale for each group of a row.

A weight is stored as ``value * group scale * column scale + column offset``. For ``int8``, the columns' offsets and scales give small steps
to the nearly constant columns that meet a model's outlier activations. For ``fp16`` the group scales are powers of two, so that no weight
overflows or loses bits as a subnormal number. Only elementwise operations and sums in a fixed order are used: all CPUs get the same bytes.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import numpy as np
from numpy.typing import DTypeLike

from dcnr.base.arrays import widened
from dcnr.compute.kernels import linear, linear_backward
from dcnr.compute.kernels.arithmetic import LEAST_SCALE
from dcnr.compute.kernels.binding import NDArray, blocks
from dcnr.compute.kernels.linear import BLOCK
from dcnr.compute.kernels.matrix import Allocate, Matrix, Parameter, read_rows
from dcnr.errors import UsageError
from dcnr.model.weight_formats import GROUP, PANEL, PLANES

_BLOCK_ELEMENTS: Final = 1 << 17
"""Elements that are quantized at a time, so that they stay in the CPU's cache. It does not influence the result."""
_SAMPLED_PANELS: Final = 16
"""Number of evenly spaced panels of rows from which the columns' statistics are estimated."""
_COLUMN_RANGE: Final = 32.0
"""Largest ratio of two columns' scales. The activations, which are multiplied by them, have 8 bits more than the weights."""
_INT8_MAX: Final = 127
_FP16_MAX_EXPONENT: Final = 15


class GroupedMatrix(Matrix):
    """A matrix with the arrays that :func:`dcnr.compute.kernels.linear.matmul` reads."""

    MATMUL = linear.matmul
    MATMUL_BACKWARD = linear_backward.matmul

    def allocate_arrays(self, allocate: Allocate) -> dict[str, NDArray]:
        if (self.format.weight_dtype == "int8") != (self.format.activation_dtype == "int16"):
            raise UsageError(
                f"weight format {self.format.name!r}: the packing 'grouped' takes int8 weights with int16 activations, "
                "and float weights with float32 activations"
            )
        return {
            "weights": allocate((PLANES, self.panels, self.groups, BLOCK), self.format.weight_dtype),
            "scales": allocate((self.panels, self.groups, PANEL), np.float32),
        }

    def fill(self, parts: Sequence[Parameter], name: str) -> None:
        weights, groups = self.arrays["weights"], self.groups
        self.columns[:] = _column_statistics(parts, self.panels, name) if weights.dtype == np.int8 else [[1.0], [0.0]]
        factors, step = 1 / self.columns[0], max(1, _BLOCK_ELEMENTS // (PANEL * groups * GROUP))
        for first in range(0, self.panels, step):
            rows = read_rows(parts, name, first * PANEL, (first + step) * PANEL)
            count = blocks(len(rows), PANEL)
            block = np.zeros((count, PANEL, groups, GROUP), np.float32)
            np.multiply(
                rows - self.columns[1], factors, out=block.reshape(count * PANEL, -1)[: len(rows), : self.width]
            )
            values, scales = quantize(block, weights.dtype)
            self.arrays["scales"][first : first + count] = scales.swapaxes(1, 2)
            self.store(first, values.reshape(count * PANEL, -1))

    def store(self, first: int, values: NDArray) -> None:
        """Writes ``values`` [whole panels of rows, groups * GROUP] to the packed weights, from the panel ``first`` on."""
        units = _units(values).reshape(len(values) // PANEL, PANEL, -1, PLANES)
        self._steps()[:, first : first + len(units)] = units.transpose(3, 0, 2, 1)

    def dequantize(self, indexes: NDArray) -> NDArray:
        panels, lanes = np.divmod(indexes, PANEL)
        steps = self._steps()[:, panels, :, lanes].swapaxes(1, 2)
        groups = np.ascontiguousarray(steps).view(self.format.weight_dtype).reshape(len(indexes), -1, GROUP)
        scaled: NDArray = widened(groups) * self.arrays["scales"][panels, :, lanes, None]
        return scaled.reshape(len(indexes), -1)

    def dequantize_panels(self, first: int, end: int) -> NDArray:
        weights = self.arrays["weights"][:, first:end]
        pair = 2 if weights.dtype == np.int8 else 1
        planes = weights.reshape(PLANES, end - first, self.groups, -1, PANEL, pair)
        values = widened(planes.transpose(1, 2, 3, 0, 5, 4).copy()).reshape(-1, self.groups, GROUP, PANEL)
        values *= self.arrays["scales"][first:end, :, None]
        return values.reshape(end - first, -1, PANEL)

    def _steps(self) -> NDArray:
        """Views the packed weights as [planes, panels, steps, PANEL]."""
        return _units(self.arrays["weights"]).reshape(PLANES, self.panels, -1, PANEL)


MATRIX: Final = GroupedMatrix


def _units(values: NDArray) -> NDArray:
    """Views weights as the units of the layout: a pair of int8 weights, which stay together, is one int16."""
    return values.view(np.int16) if values.dtype == np.int8 else values


def _column_statistics(parts: Sequence[Parameter], panels: int, name: str) -> NDArray:
    """Returns each column's scale and offset: the square root of its standard deviation, as in SmoothQuant with equal activations, and its
    mean."""
    firsts = range(0, panels * PANEL, blocks(panels, _SAMPLED_PANELS) * PANEL)
    sample = np.concatenate([read_rows(parts, name, first, first + PANEL) for first in firsts])
    # Row by row, because the order of NumPy's own sums is not specified.
    mean = sum(row.astype(np.float64) for row in sample) / len(sample)
    scale = np.sqrt(np.sqrt(sum(np.square(row - mean) for row in sample)))
    return np.stack([np.maximum(scale / (scale.max() or 1.0), 1 / _COLUMN_RANGE), mean])


def quantize(groups: NDArray, dtype: DTypeLike) -> tuple[NDArray, NDArray]:
    """Returns the values of ``groups`` [.., GROUP] in ``dtype``, and their scales [..]."""
    if dtype == np.float32:
        return groups, np.ones(groups.shape[:-1], np.float32)
    largest = np.abs(groups).view(np.int32).max(-1).view(np.float32)  # Integers are compared faster.
    if dtype == np.float16:
        scales = np.ldexp(np.float32(1), np.frexp(np.maximum(largest, np.float32(LEAST_SCALE)))[1] - _FP16_MAX_EXPONENT)
        return (groups / scales[..., None]).astype(np.float16), scales
    scales = np.maximum(largest / np.float32(_INT8_MAX), np.float32(LEAST_SCALE))
    return np.rint(groups / scales[..., None]).astype(np.int8), scales
