"""Reads a model's weights lazily from the files of its VNodes, with one file in memory at a time."""

from __future__ import annotations

import mmap
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

import torch
from torch import Tensor

from dcnr.compute.state_object import read_weights
from dcnr.ids import VNodeId
from dcnr.model.network import Network
from dcnr.model.rewrite import as_nodes
from dcnr.runtime.merging import Array, merge_adapter

_Rows = tuple[int, int] | None
"""The rows of a stored, fused weight that belong to one node of the model file, such as an attention head; ``None`` = all rows."""


class StoredWeights(Mapping[str, Tensor]):
    """A model's weights by ``<node id>.<name>``, with the ids of the model file and LoRA adapters merged into their layers. Unusable files
    raise ``ValueError`` or ``OSError``."""

    def __init__(
        self, trained: Network, files: Mapping[VNodeId, str], on_progress: Callable[[float], None] = lambda share: None
    ) -> None:
        """``trained``: the rewritten model to whose VNodes the files belong. ``on_progress`` gets the share of files that were read."""
        self._network, self._files = trained, files
        self._on_progress = on_progress
        self._seen: set[VNodeId] = set()
        self._locations: dict[str, tuple[VNodeId, str, _Rows]] = {}
        adapters = set(trained.adapters.values())
        for vnode, info in trained.vnodes.items():
            for spec in () if vnode in adapters else info.parameters:
                whole: _Rows = None
                for node, rows in as_nodes(trained, vnode, spec, whole, lambda _, first, last: (first, last)):
                    self._locations[f"{node}.{spec.name}"] = vnode, spec.name, rows
        self._loaded: tuple[VNodeId | None, Mapping[str, Tensor]] = None, {}

    def __getitem__(self, key: str) -> Tensor:
        vnode, name, rows = self._locations[key]
        if self._loaded[0] != vnode:
            self._loaded = None, {}
            self._loaded = vnode, self._merged(vnode)
            self._on_progress(len(self._seen) / len(self._files))
        tensor = self._loaded[1][name]
        return tensor if rows is None else tensor[slice(*rows)]

    def _merged(self, vnode: VNodeId) -> dict[str, Tensor]:
        tensors = self._tensors(vnode)
        if (adapter := self._network.adapters.get(vnode)) is not None:
            merged = merge_adapter(self._network, vnode, _arrays(tensors), _arrays(self._tensors(adapter)))
            # Copied, because kernels may give other bits in memory that is not aligned like torch's own.
            tensors |= {name: torch.tensor(array) for name, array in merged.items()}
        return tensors

    def _tensors(self, vnode: VNodeId) -> dict[str, Tensor]:
        if vnode not in self._files:
            raise ValueError(f"the weights of VNode {vnode} are missing")
        expected = {f"param.{p.name}": (p.dtype, p.shape) for p in self._network.vnodes[vnode].parameters}
        with Path(self._files[vnode]).open("rb") as file:
            tensors = read_weights(memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)), expected)
        self._seen.add(vnode)
        return {key.removeprefix("param."): tensor for key, tensor in tensors.items()}

    def __iter__(self) -> Iterator[str]:
        return iter(self._locations)

    def __len__(self) -> int:
        return len(self._locations)


def _arrays(tensors: Mapping[str, Tensor]) -> dict[str, Array]:
    return {name: (one.float() if one.itemsize == 2 else one).numpy() for name, one in tensors.items()}
