"""Layers in torch, on a decoder's buffers: for node types without a kernel, and for all of them where the kernels cannot be used.

Libraries choose their code by the number of rows, and each code rounds differently. So every token is computed by itself, in memory that is
aligned alike. The bits still depend on the CPU.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

import numpy as np
import torch
from torch.nn import functional

from dcnr.compute.library import LIBRARY
from dcnr.inference.compiler import MAX_TOKENS, Compiler
from dcnr.kernels.attention import PAGE
from dcnr.kernels.binding import NDArray
from dcnr.kernels.matrix import Matrix
from dcnr.model.network import VNodeInfo
from dcnr.model.node_type import Call
from dcnr.model.types import CATALOGUE
from dcnr.model.weight_formats import GROUP, PANEL

_TILE_ELEMENTS: Final = 1 << 18
"""Number of weights that are dequantized at a time: as float32, they stay in the CPU's cache."""


def by_training_kernel(
    compiler: Compiler, info: VNodeInfo, inputs: Sequence[NDArray], outputs: Sequence[NDArray]
) -> Callable[[int], None]:
    """Computes a VNode with the code that trains it, as sequences of one token."""
    kind = CATALOGUE[info.node.type]
    names = {spec.name for spec in info.parameters} | ({kind.tensor} if info.tied_to is not None else set())
    weights = {name: torch.tensor(compiler.weights.read(info, name)) for name in names}
    call = Call(vnode=info.node.id, settings=info.settings)

    @torch.inference_mode()
    def run(count: int) -> None:
        for row in range(count):
            results = kind.kernel(LIBRARY, tuple(torch.tensor(x[None, row : row + 1]) for x in inputs), weights, call)
            for y, result in zip(outputs, results, strict=True):
                y[row] = (result.float() if result.is_floating_point() else result)[0, 0].numpy()

    return run


def matmul(x: NDArray, matrix: Matrix, bias: NDArray, y: NDArray) -> Callable[[int], None]:
    """Multiplies by a packed matrix, which is dequantized tile by tile, so that it needs no more memory than with the kernels."""
    panels, groups = matrix.panels, matrix.groups
    step = max(1, _TILE_ELEMENTS // (PANEL * groups * GROUP))
    column_scales, offsets = torch.tensor(matrix.columns)

    @torch.inference_mode()
    def run(count: int) -> None:
        rows = [torch.tensor(row) for row in x[: count * len(x) // MAX_TOKENS]]
        scaled = [functional.pad(row * column_scales, (0, groups * GROUP - len(row))) for row in rows]
        results = torch.empty(len(rows), panels, PANEL)
        for first in range(0, panels, step):
            tile = torch.tensor(matrix.dequantize_panels(first, min(first + step, panels)))
            for row, result in zip(scaled, results, strict=True):
                result[first : first + step] = row @ tile
        results += torch.stack([row @ offsets for row in rows])[:, None, None] + torch.tensor(bias)
        y[: len(rows)] = results.flatten(1)[:, : matrix.outputs].numpy()

    return run


def paged_attention(
    compiler: Compiler,
    state: Sequence[NDArray],
    qkv: NDArray,
    y: NDArray,
    gain: NDArray | None,
    eps: float,
    cos_sin: NDArray | None,
    scale: float,
    window: int,
) -> None:
    """Attends to the KV cache, which has fp16 in place of the kernels' int16. The arguments are those of the native layer."""
    _, heads, size = y.shape
    assert compiler.kv_cache is not None
    kv_heads, locations, tables = (qkv.shape[1] - heads) // 2, compiler.locations, compiler.kv_cache.tables
    pages = state[0].reshape(len(state[0]), -1).view(f"float{8 * state[0].itemsize}")
    cache = pages[:, : PAGE * 2 * kv_heads * size].reshape(-1, PAGE, 2 * kv_heads, size)

    @torch.inference_mode()
    def run(count: int) -> None:
        for row, (slot, position) in enumerate(locations[:count].tolist()):
            qk, values = torch.tensor(qkv[row]).tensor_split([heads + kv_heads])
            if gain is not None:
                qk = functional.rms_norm(qk, (size,), None, eps) * torch.tensor(gain)
            if cos_sin is not None:
                (a, b), (cos, sin) = qk.chunk(2, dim=1), torch.tensor(cos_sin[row])
                qk = torch.cat([a * cos - b * sin, b * cos + a * sin], dim=1)
            cache[tables[slot, position // PAGE], position % PAGE] = torch.cat([qk[heads:], values]).numpy()
            seen = np.arange(max(0, position + 1 - window), position + 1)
            keys, values = torch.tensor(cache[tables[slot, seen // PAGE], seen % PAGE]).float().transpose(0, 1).chunk(2)
            weights = torch.softmax(qk[:heads].view(kv_heads, -1, size) @ keys.transpose(1, 2) * scale, dim=-1)
            y[row] = (weights @ values).view(heads, size).numpy()

    compiler.operations.append(run)
