"""How a tensor of a model file relates to the parameters of a VNode. Import and export, GGUF and adapters all convert with it."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

import numpy as np

from dcnr.base.arrays import widened
from dcnr.compute.formats.weight_files import DTYPES, Array
from dcnr.ids import VNodeId
from dcnr.model.model import VNodeInfo


@dataclass(frozen=True, slots=True)
class Swap:
    """A permutation of an axis: from ``start`` on, DCNR's order is [-1, outer, inner, size], and the file's is [-1, inner, outer, size]."""

    outer: int
    inner: int
    size: int = 1
    start: int = 0

    def order(self, count: int) -> Array:
        """Returns DCNR's index for each of the file's ``count`` indexes."""
        order = np.arange(count)
        order[self.start :] = order[self.start :].reshape(-1, self.outer, self.inner, self.size).swapaxes(1, 2).ravel()
        return order


@dataclass(frozen=True, slots=True, kw_only=True)
class TensorMap:
    """Maps one tensor of a file to row ranges of one VNode's parameters. The fields apply in their order, from the parameters to the file."""

    name: str
    """Tensor name without the family's prefix, which files may omit."""
    vnode: VNodeId
    parts: tuple[tuple[str, int, int], ...]
    """The slices of a VNode's parameters that the tensor concatenates, each as (parameter name, first row, number of rows)."""
    rows: Swap | None = None
    columns: Swap | None = None
    less: float = 0.0
    """Number to add to the file's values to get the parameter: 1 for Gemma's norm weights, otherwise 0."""
    negative_exp: bool = False
    """Whether the file has -exp(x) for each value x of the parameter."""
    transposed: bool = False
    reshaped: tuple[int, ...] = ()
    """The file's shape, if it has other axes than the parameter, such as [experts, rows, columns]. One size may be -1."""
    share: tuple[int, int, int] | None = None
    """(axis, index, count), if the file's matrix concatenates ``count`` equal pieces along ``axis``, of which this maps only one."""

    @property
    def row_count(self) -> int:
        return sum(rows for _, _, rows in self.parts)

    def file_shape(self, info: VNodeInfo) -> tuple[int, ...]:
        """Returns the shape of the whole tensor in the file. ``info``: the VNode, which may lack a bias."""
        shapes = {spec.name: spec.shape for spec in info.parameters}
        shape = [self.row_count, *shapes.get(self.parts[0][0], ())[1:]]
        if self.share is not None:
            shape[self.share[0]] *= self.share[2]
        if self.reshaped:
            rest = math.prod(shape) // abs(math.prod(self.reshaped))
            return tuple(rest if size < 0 else size for size in self.reshaped)
        return tuple(shape[::-1] if self.transposed else shape)

    def row_order(self) -> Array:
        """Returns, for each row of the file, its index among the rows of the concatenated parts."""
        return np.arange(self.row_count) if self.rows is None else self.rows.order(self.row_count)

    def file_rows(self) -> Iterator[tuple[str, int, Array]]:
        """Yields for each part its parameter, its first row there, and the index of each of its rows in the file (within its share)."""
        places, begin = np.argsort(self.row_order()), 0
        for parameter, first, rows in self.parts:
            yield parameter, first, places[begin : begin + rows]
            begin += rows

    def to_file(self, parameters: Mapping[str, Array]) -> Array:
        """Assembles the file's tensor, or its share, from the parameters of the VNode. A bias that they lack is written as zeros."""
        pieces = [
            parameters[parameter][first : first + rows] if parameter in parameters else np.zeros(rows, np.float32)
            for parameter, first, rows in self.parts
        ]
        values = joined(
            [piece if piece.dtype in map(np.dtype, DTYPES.values()) else widened(piece) for piece in pieces]
        )
        if self.rows is not None:
            values = values[self.row_order()]
        if self.columns is not None:
            values = values[:, self.columns.order(values.shape[1])]
        if self.less:
            values = widened(values) - np.float32(self.less)
        if self.negative_exp:
            values = -np.exp(widened(values).astype(np.float64)).astype(np.float32)
        if self.transposed:
            values = values.T
        return values.reshape(self.reshaped or values.shape)

    def from_file(self, values: Array) -> Array:
        """Converts the values and the column order of some of the file's rows to those of the parameters."""
        if self.negative_exp:
            values = np.log(-widened(values).astype(np.float64)).astype(np.float32)
        if self.less:
            values = widened(values) + np.float32(self.less)
        return values if self.columns is None else values[:, np.argsort(self.columns.order(values.shape[1]))]

    def pieces(self, tensor: Array) -> Iterator[tuple[str, int, Array]]:
        """Splits the file's whole tensor into its parts: (parameter, first row, values). Values that need no conversion are views."""
        if self.share is not None:
            axis, index, count = self.share
            tensor = np.split(tensor, count, axis)[index]
        if self.reshaped:
            tensor = tensor.reshape(self.row_count, -1)
        values = self.from_file(tensor.T if self.transposed else tensor)
        for parameter, first, rows in self.file_rows():
            yield parameter, first, values[rows[0] : rows[-1] + 1] if self.rows is None else values[rows]


def joined(pieces: list[Array]) -> Array:
    """Concatenates arrays, in float32 if their dtypes differ. A single one is not copied."""
    if len(pieces) == 1:
        return pieces[0]
    if len({piece.dtype for piece in pieces}) > 1:
        pieces = [widened(piece) for piece in pieces]
    return np.concatenate(pieces)
