"""Merges LoRA adapters into the weights of their layers, for serving and for exports."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import numpy as np

from dcnr.ids import VNodeId
from dcnr.model.adapters import parts
from dcnr.model.lora import lora_in
from dcnr.model.network import Network
from dcnr.runtime.tensors import widened

Array = np.ndarray[Any, Any]
_BLOCK_ELEMENTS = 1 << 16
"""Elements of a matrix that are merged at a time, so that they stay in the CPU's cache. It does not influence the result."""


def merge_adapter(
    network: Network, layer: VNodeId, weights: Mapping[str, Array], adapter: Mapping[str, Array]
) -> dict[str, Array]:
    """Returns the adapted matrices of ``layer`` by name, as new arrays W + alpha / rank * B A in float32 (or W's float64).

    ``weights`` and ``adapter`` are the parameters of the layer and of its adapter VNode. The bits are the same on every CPU, as inference
    audits require: BLAS would choose the order of the sum and fuse multiply-adds, so only elementwise operations are used.
    """
    lora = lora_in(network.rewrites)
    assert lora is not None
    merged: dict[str, Array] = {}
    for part in parts(network, layer):
        name, target = part.matrix, part.target
        if name not in merged:
            merged[name] = np.array(weights[name] if weights[name].itemsize > 2 else widened(weights[name]))
        matrix = merged[name][part.first : part.first + part.rows]
        a, b = widened(adapter[f"{target}.a"]), widened(adapter[f"{target}.b"]) * np.float32(lora.scale)
        step = max(1, _BLOCK_ELEMENTS // part.columns)
        for row in range(0, part.rows, step):
            change = np.multiply.outer(b[0, row : row + step], a[0])
            term = np.empty_like(change)
            for index in range(1, lora.rank):
                change += np.multiply.outer(b[index, row : row + step], a[index], out=term)
            matrix[row : row + step] += change
    return merged
