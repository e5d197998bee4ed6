"""Layers in torch, on a decoder's buffers: for node types without a kernel, and for all of them where the kernels cannot be used.

Libraries choose their code by the number of rows, and each code rounds differently. So every token is computed by itself, in memory that is
aligned alike. The bits still depend on the CPU.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import numpy as np
import torch
from torch.nn import functional

from dcnr.compute.inference.compiler import MAX_TOKENS, Compiler
from dcnr.compute.kernels import rowwise
from dcnr.compute.kernels.attention import PAGE
from dcnr.compute.kernels.binding import ROWS, Kernel, NDArray
from dcnr.compute.kernels.matrix import Matrix
from dcnr.compute.library import LIBRARY
from dcnr.model.catalogue.experts import feed_forward, route
from dcnr.model.model import VNodeInfo
from dcnr.model.node_type import Call, Tensors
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


def recurrence(
    compiler: Compiler, info: VNodeInfo, step: Callable[..., Tensors], state: NDArray, inputs: Sequence[NDArray], y: NDArray
) -> None:  # fmt: skip
    """Computes a VNode with state per sequence. ``step(library, settings, state, *inputs, *weights)`` returns its output and next state."""
    weights = [torch.tensor(compiler.weights.read(info, spec.name)) for spec in info.parameters]

    @torch.inference_mode()
    def run(count: int) -> None:
        for row, slot in enumerate(compiler.locations[:count, 0]):
            tensors = (torch.tensor(x) for x in (state[None, slot], *(x[None, None, row] for x in inputs)))
            output, after = step(LIBRARY, info.settings, *tensors, *weights)
            y[row], state[slot] = output[0, 0].numpy(), after[0].numpy()

    compiler.operations.append(run)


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


def experts(
    compiler: Compiler, info: VNodeInfo, matrices: Sequence[Matrix], x: NDArray, logits: NDArray, y: NDArray
) -> Callable[[int], None]:
    """Computes a mixture from its packed gate, up and down ``matrices``, of which one expert at a time is dequantized."""
    scales = compiler.weights.read(info, "scale")
    weights = {} if scales is None else {"scale": torch.tensor(scales)}
    indexes = [np.arange(matrix.outputs).reshape(logits.shape[1], -1) for matrix in matrices]

    @torch.inference_mode()
    def run(count: int) -> None:
        rows = count * len(x) // MAX_TOKENS
        routes = (route(torch.tensor(row[None]), weights, info.settings) for row in logits[:rows])
        chosen, shares = map(torch.cat, zip(*routes, strict=True))
        y[:rows] = 0
        for expert in np.unique(chosen.numpy()):
            own = [torch.tensor(matrix.rows(at[expert])) for matrix, at in zip(matrices, indexes, strict=True)]
            for row, rank in np.argwhere(chosen.numpy() == expert):
                y[row] += (feed_forward(LIBRARY, info.settings, torch.tensor(x[row]), *own) * shares[row, rank]).numpy()

    return run


def paged_attention(
    compiler: Compiler, state: Sequence[NDArray], q: NDArray, k: NDArray, v: NDArray, y: NDArray, scale: float, window: int
) -> Callable[[int], None]:  # fmt: skip
    """Attends to the KV cache, which has fp16 in place of the kernels' int16. The arguments are those of the native layer."""
    assert compiler.kv_cache is not None
    (_, kv_heads, size), locations, tables = k.shape, compiler.locations, compiler.kv_cache.tables
    pages = state[0].reshape(len(state[0]), -1).view(f"float{8 * state[0].itemsize}")
    cache = pages[:, : PAGE * 2 * kv_heads * size].reshape(-1, PAGE, 2 * kv_heads, size)

    @torch.inference_mode()
    def run(count: int) -> None:
        for row, (slot, position) in enumerate(locations[:count].tolist()):
            cache[tables[slot, position // PAGE], position % PAGE] = np.concatenate([k[row], v[row]])
            seen = np.arange(max(0, position + 1 - window), position + 1)
            keys, values = torch.tensor(cache[tables[slot, seen // PAGE], seen % PAGE]).float().transpose(0, 1).chunk(2)
            weights = torch.softmax(
                torch.tensor(q[row]).view(kv_heads, -1, size) @ keys.transpose(1, 2) * scale, dim=-1
            )
            y[row] = (weights @ values).view(-1, size).numpy()

    return run


def _rotate(x: torch.Tensor, distance: int, cos_sin: torch.Tensor, direction: float) -> torch.Tensor:
    (cos, sin), pairs = cos_sin, cos_sin.shape[1]
    a, b = x[:, :pairs], x[:, distance : distance + pairs]
    a[:], b[:] = a * cos - b * sin * direction, b * cos + a * sin * direction
    return x


_BY_ROW: Final[Mapping[Kernel, Callable[..., torch.Tensor]]] = {
    rowwise.norm: lambda x, gain, eps, **_: functional.rms_norm(x, x.shape[1:], None, eps) * torch.tensor(gain),
    rowwise.rotate: _rotate,
    rowwise.scale: lambda x, factor, y: x * factor,
    rowwise.softcap: lambda x, cap: torch.tanh(x / cap) * cap,
    rowwise.UNARY["sigmoid"]: lambda x, y: torch.sigmoid(x),
    rowwise.BINARY["multiply"]: lambda a, b, y: a * b,
}
"""What the kernels within attention and linear layers compute for one row. Their norms are RMSNorms without a bias."""


def by_row(kernel: Kernel, arguments: Mapping[str, Any]) -> Callable[[int], None]:
    """Returns the replacement of a kernel call, which writes ``y``, or without one ``x``."""
    function, y = _BY_ROW[kernel], arguments.get("y", arguments.get("x"))
    with_rows = [name for name, parameter in kernel.parameters.items() if ROWS in (parameter.axes or ())]

    @torch.inference_mode()
    def run(count: int) -> None:
        for row in range(count * len(y) // MAX_TOKENS):
            y[row] = function(
                **{**arguments, **{name: torch.tensor(arguments[name][row]) for name in with_rows}}
            ).numpy()

    return run
