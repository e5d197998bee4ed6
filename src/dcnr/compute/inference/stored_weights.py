"""Reads a model's weights lazily from the files of its VNodes, a few rows at a time, and names the file of their packed form."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, Final

import numpy as np

from dcnr.base.arrays import widened
from dcnr.compute.kernels.matrix import Parameter, Typed
from dcnr.compute.kernels.packing import CacheFile
from dcnr.ids import VNodeId
from dcnr.model import state_format
from dcnr.model.model import Model
from dcnr.model.node_type import ParameterSpec
from dcnr.model.packed_base import packed_name
from dcnr.model.rewrite import as_nodes

Array = np.ndarray[Any, Any]
WeightFile = str | bytes | Callable[[], bytes]
"""A VNode's state object: its path, its content, or a function that returns the content."""
_DTYPES: Final = {"F16": "<f2", "BF16": "<u2", "F32": "<f4", "F64": "<f8", "U8": "u1"}
"""NumPy's dtype for each stored one. bfloat16 is read as its bits."""


@dataclass(frozen=True, slots=True)
class _LazyRows:
    """A :class:`~dcnr.compute.kernels.matrix.Parameter`: the rows from ``first`` on of a tensor whose ranges ``read`` returns."""

    shape: tuple[int, ...]
    read: Callable[[int, int], Array]
    first: int = 0

    def __getitem__(self, rows: slice, /) -> Array:
        start, stop, _ = rows.indices(self.shape[0])
        return self.read(self.first + start, self.first + stop)

    def part(self, first: int, end: int) -> _LazyRows:
        return _LazyRows((end - first, *self.shape[1:]), self.read, self.first + first)


class StoredWeights(Mapping[str, Parameter]):
    """A model's weights by ``<node id>.<name>``, with the ids of the model file and LoRA adapters merged into their layers. Reading from
    unusable files raises ``ValueError`` or ``OSError``."""

    def __init__(self, trained: Model, files: Mapping[VNodeId, WeightFile]) -> None:
        """``trained``: the rewritten model to whose VNodes the files belong."""
        assert not (trained.adapters and trained.gguf), "merging an adapter would round GGUF weights again"
        self._model, self._files = trained, files
        self._parameters: dict[str, Parameter] = {}
        self._located: dict[VNodeId, state_format.Located] = {}
        self._factors: tuple[VNodeId | None, Mapping[str, Array]] = None, {}
        """The LoRA matrices of the layer that was read last."""
        adapters = trained.adapter_vnodes
        for vnode, info in trained.vnodes.items():
            adapted = trained.adapters[vnode].adapted if vnode in trained.adapters else ()
            for spec in () if vnode in adapters else info.parameters:
                as_floats = self._read_merged if spec.name in adapted else self._read
                read = self._read_stored if spec.tensor_type else as_floats
                whole = _LazyRows(spec.shape, partial(read, vnode, spec))
                for node, rows in as_nodes(trained, vnode, spec, whole, _LazyRows.part):
                    key = f"{node}.{spec.name}"
                    self._parameters[key] = Typed(spec.tensor_type, rows.shape, rows) if spec.tensor_type else rows

    def __getitem__(self, key: str) -> Parameter:
        return self._parameters[key]

    def __iter__(self) -> Iterator[str]:
        return iter(self._parameters)

    def __len__(self) -> int:
        return len(self._parameters)

    def _read_merged(self, vnode: VNodeId, spec: ParameterSpec, first: int, end: int) -> Array:
        """Merges only these rows, because a whole layer in float32 takes several times the memory of its packed form."""
        adapter = self._model.adapters[vnode]
        if self._factors[0] != vnode:
            specs = self._model.vnodes[adapter.vnode].parameters
            self._factors = vnode, {each.name: self._read(adapter.vnode, each, 0, each.shape[0]) for each in specs}
        layer, factors, parts = {spec.name: self._read(vnode, spec, first, end)}, dict(self._factors[1]), []
        for part in adapter.parts:
            low, high = max(first, part.first), min(end, part.first + part.rows)
            if part.matrix == spec.name and low < high:
                factors[part.b] = factors[part.b][:, low - part.first : high - part.first]
                parts.append(replace(part, first=low - first, rows=high - low))
        layer |= replace(adapter, parts=tuple(parts)).merged(layer, factors)
        return layer[spec.name]

    def _read(self, vnode: VNodeId, spec: ParameterSpec, first: int, end: int) -> Array:
        rows = self._read_stored(vnode, spec, first, end)
        return rows if rows.itemsize > 2 else widened(rows)

    def _read_stored(self, vnode: VNodeId, spec: ParameterSpec, first: int, end: int) -> Array:
        if vnode not in self._located:
            self._located[vnode] = self._locate(vnode)
        stored, shape, at = self._located[vnode][spec.name]
        row = math.prod(shape[1:])
        offset = at.start + first * row * state_format.ITEM_BYTES[stored]
        return _elements(self._file(vnode), _DTYPES[stored], (end - first) * row, offset).reshape(-1, *shape[1:])

    def _file(self, vnode: VNodeId) -> str | bytes:
        if vnode not in self._files:
            raise ValueError(f"the weights of VNode {vnode} are missing")
        file = self._files[vnode]
        return file() if callable(file) else file

    def _locate(self, vnode: VNodeId) -> state_format.Located:
        """Validates the header of a VNode's file, and returns where its parameters are."""
        file = self._file(vnode)
        size_bytes = Path(file).stat().st_size if isinstance(file, str) else len(file)
        begin = _elements(file, "u1", min(size_bytes, state_format.HEADER_BYTES_MOST), 0)
        return state_format.locate_weights(begin.data, size_bytes, self._model.vnodes[vnode].parameters)


def _elements(file: str | bytes, dtype: str, count: int, offset: int) -> Array:
    if isinstance(file, str):
        return np.fromfile(file, dtype, count, offset=offset)
    return np.frombuffer(file, dtype, count, offset)


def packed_file(
    written: Model, rewrites: Sequence[str], files: Mapping[VNodeId, WeightFile], vnodes: Sequence[str], precision: str, folder: Path,
    most_bytes: float,
) -> CacheFile:  # fmt: skip
    """The cache file of the packed weights of ``vnodes`` or of one matrix
    (:func:`~dcnr.model.packed_base.packed_name`). Paths are named by their content; without paths, ``folder`` must be
    for these weights alone."""
    names = dict(sorted((vnode, Path(path).name) for vnode, path in files.items() if isinstance(path, str)))
    return CacheFile(folder / packed_name(written, rewrites, names, vnodes, precision), [*names.values()], most_bytes)
