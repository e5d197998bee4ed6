"""The linear layer of the base kernel family: the product with a packed matrix and with LoRA adapters, forward and backward."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from itertools import accumulate

import numpy as np

from dcnr.compute.inference.compiler import AdapterSite, Backward, Compiler, LoRAFactor
from dcnr.compute.kernels import adapters, rowwise
from dcnr.compute.kernels.binding import Kernel, NDArray, blocks
from dcnr.compute.kernels.matrix import Matrix
from dcnr.model.kv_cache_support import runs_of_one_type
from dcnr.model.model import VNodeInfo
from dcnr.model.weight_formats import PANEL


def flat(x: NDArray) -> NDArray:
    """Views a buffer as rows along its last axis."""
    return x.reshape(-1, x.shape[-1]) if x.ndim > 1 else x[:, None]


def call_rowwise(compiler: Compiler, kernel: Kernel, **arguments: NDArray | float) -> None:
    """Appends a kernel call, or where no kernel can be used its replacement (:func:`dcnr.compute.inference.torch_layers.by_row`)."""
    if compiler.backend.target is None:
        from dcnr.compute.inference import torch_layers

        compiler.operations.append(torch_layers.by_row(kernel, arguments))
    else:
        compiler.call(kernel, **arguments)


def linear(
    compiler: Compiler, info: VNodeInfo, names: Sequence[str], biases: Sequence[str], x: NDArray, y: NDArray
) -> Backward:
    """Appends ``y = x @ W.T + bias``, where the VNode's parameters ``names`` are the rows of W, and adds their adapters' products."""
    matrices, adapted = [compiler.matrix(info, *run) for run in runs_of_one_type(info, names)], []
    firsts = {
        name: sum(spec.shape[0] for spec in info.parameters if spec.name in names[:at]) for at, name in enumerate(names)
    }
    for pair in compiler.adapters.get(info.node.id, ()):
        if pair.matrix in names:
            first = pair.first + firsts[pair.matrix]
            low = compiler.saved("low rank", len(flat(x)), len(pair.a.matrix))
            compiler.call(adapters.shrink, x=flat(x), matrix=pair.a.scaled, low=low)
            adapted.append((pair, low, slice(first, first + len(pair.b.scaled))))
    bias = compiler.weights.read(info, *biases)
    for matrix, outputs in _outputs_of(matrices):
        _matmul(compiler, flat(x), matrix, None if bias is None else bias[outputs], flat(y)[:, outputs])
    for pair, low, outputs in adapted:
        compiler.call(adapters.expand, low=low, matrix=pair.b.matrix, y=flat(y)[:, outputs])
    if compiler.kv_cache is not None:
        compiler.adapter_sites.append(AdapterSite(info.node.id, firsts, flat(x), flat(y), len(compiler.operations) - 1))

    def backward(dy: NDArray) -> Sequence[NDArray]:
        dx = compiler.gradient(x)
        for matrix, outputs in _outputs_of(matrices):
            into = compiler.temporary("further gradient", *flat(dx).shape) if outputs.start else flat(dx)
            matrix.multiply_backward(compiler, flat(dy)[:, outputs], into)
            if outputs.start:
                compiler.call(rowwise.BINARY["add"], a=flat(dx), b=into, y=flat(dx))
        for pair, low, outputs in adapted:
            given, of_low = flat(dy)[:, outputs], compiler.temporary("low rank gradient", *low.shape)
            compiler.call(adapters.shrink, x=given, matrix=pair.b.scaled, low=of_low)
            _accumulate(compiler, pair.b, low, given)
            _accumulate(compiler, pair.a, of_low, flat(x))
            compiler.call(adapters.expand, low=of_low, matrix=pair.a.matrix, y=flat(dx))
        return [dx]

    return backward


def _outputs_of(matrices: Sequence[Matrix]) -> list[tuple[Matrix, slice]]:
    """Pairs the packed matrices whose rows make up a linear layer with the layer's outputs that each computes."""
    ends = accumulate(matrix.outputs for matrix in matrices)
    return [(matrix, slice(end - matrix.outputs, end)) for matrix, end in zip(matrices, ends, strict=True)]


def _accumulate(compiler: Compiler, factor: LoRAFactor, low: NDArray, x: NDArray) -> None:
    strips = blocks(x.shape[1], adapters.STRIP)
    compiler.call(adapters.accumulate, low=low, x=x, strips=strips, gradient=factor.gradient)


@cache
def _no_bias(panels: int) -> NDArray:
    """Zeros that all layers without a bias share. They would be most of the memory of a compiled plan."""
    return np.zeros((panels, PANEL), np.float32)


def _matmul(compiler: Compiler, x: NDArray, matrix: Matrix, bias: NDArray | None, y: NDArray) -> None:
    padded_bias = _no_bias(matrix.panels)
    if bias is not None:
        padded_bias = padded_bias.copy()
        padded_bias.ravel()[: len(bias)] = bias
    if compiler.backend.target is None:
        from dcnr.compute.inference import torch_layers

        compiler.operations.append(torch_layers.matmul(x, matrix, padded_bias, y))
        return
    matrix.multiply(compiler, x, padded_bias, y)
