"""The kernel family of mixtures of experts: the layer of ``experts``, and that of ``multiply`` with broadcasting, for a shared expert."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import numpy as np

from dcnr.compute.inference.compiler import Backward, Compiler, KernelFamily
from dcnr.compute.inference.layers.base import join
from dcnr.compute.inference.layers.base_linear import flat
from dcnr.compute.kernels import grouped_matmul, routing, rowwise, rowwise_backward
from dcnr.compute.kernels.binding import NDArray
from dcnr.compute.kernels.matrix import Matrix
from dcnr.model.builder import Graph, Symbol
from dcnr.model.model import VNodeInfo
from dcnr.model.node_type import flag, integer, text
from dcnr.model.weight_formats import PANEL


def _experts(compiler: Compiler, info: VNodeInfo, inputs: Sequence[NDArray], y: NDArray) -> Backward | None:
    x, logits = map(flat, inputs)
    (tokens, dim), top_k, hidden = x.shape, integer(info.settings, "top_k"), integer(info.settings, "hidden_dim")
    gate, up, down = (compiler.matrix(info, f"{name}.weight") for name in ("gate", "up", "down"))
    if compiler.backend.target is None:
        from dcnr.compute.inference import torch_layers

        compiler.operations.append(torch_layers.experts(compiler, info, (gate, up, down), x, logits, flat(y)))
        return None
    activation = text(info.settings, "activation")
    routes, ends = _route(compiler, info, logits)
    places, weights = routes["places"], routes["weights"]
    wide = compiler.temporary("sorted rows", tokens, top_k, dim)
    gates, values = (compiler.saved(name, tokens * top_k, hidden) for name in ("expert gates", "expert values"))
    activated, gated = (compiler.temporary(name, *gates.shape) for name in ("activated gates", "gated values"))

    def activate() -> None:
        compiler.call(rowwise.UNARY[activation], x=gates, y=activated)
        join(compiler, "multiply", (values, activated), gated)

    compiler.call(routing.dispatch, x=x, places=places, y=wide)
    _multiply(compiler, flat(wide), ends, (gate, gates), (up, values))
    activate()
    _multiply(compiler, gated, ends, (down, flat(wide)))
    compiler.call(routing.combine, x=wide, places=places, weights=weights, y=flat(y))

    def backward(dy: NDArray) -> Sequence[NDArray]:
        """The gradient is linear in the routing weights, so they are applied last, and the experts' results need not be saved."""
        dx, of_logits = map(compiler.gradient, inputs)
        of_gated = compiler.temporary("gradient of gated values", *gated.shape)
        of_weights = compiler.temporary("gradient of routing weights", tokens, top_k, 1)
        further = compiler.temporary("further sorted rows", *flat(wide).shape)
        compiler.call(routing.dispatch, x=flat(dy), places=places, y=wide)
        _multiply_backward(compiler, down, flat(wide), ends, of_gated)
        activate()
        compiler.call(routing.dot_rows, a=of_gated, b=gated, y=flat(of_weights))
        compiler.call(routing.route_backward, **routes, dy=of_weights, dx=flat(of_logits))
        _multiply_backward(compiler, up, join(compiler, "multiply", (of_gated, activated), gated), ends, flat(wide))
        join(compiler, "multiply", (of_gated, values), of_gated)
        compiler.call(rowwise_backward.UNARY[activation], x=gates, dy=of_gated, dx=of_gated)
        _multiply_backward(compiler, gate, of_gated, ends, further)
        join(compiler, "add", (flat(wide), further), flat(wide))
        compiler.call(routing.combine, x=wide, places=places, weights=weights, y=flat(dx))
        return [dx, of_logits]

    return backward


def _route(compiler: Compiler, info: VNodeInfo, logits: NDArray) -> tuple[dict[str, NDArray], NDArray]:
    """Appends the routing of the tokens. Returns its results as :func:`routing.route_backward` takes them, and each expert's end row."""
    (tokens, count), top_k = logits.shape, integer(info.settings, "top_k")
    # An index takes the memory of two floats.
    chosen, places = (compiler.saved(name, tokens, 2 * top_k).view(np.int64) for name in ("chosen", "places"))
    ends = compiler.saved("ends", 2 * count).view(np.int64)
    shares, weights = compiler.saved("shares", tokens, count), compiler.saved("routing weights", tokens, top_k)
    routes, scales = {"shares": shares, "chosen": chosen, "weights": weights}, compiler.weights.read(info, "scale")
    scales = np.ones(count, np.float32) if scales is None else scales
    compiler.call(rowwise.softmax, x=logits, factors=np.ones((tokens, 1), np.float32), y=shares)
    compiler.call(routing.route, logits=logits, normalize=flag(info.settings, "normalize"), scales=scales, **routes)
    compiler.call(routing.sort, chosen=chosen, places=places, ends=ends)
    return {**routes, "places": places}, ends


def _multiply(compiler: Compiler, x: NDArray, ends: NDArray, *products: tuple[Matrix, NDArray]) -> None:
    """Appends ``y = x @ weights.T`` with each sorted row's expert, for each pair of matrix and ``y`` in ``products``."""
    previous: Matrix | None = None
    for matrix, y in products:
        if previous is None or not matrix.prepares_like(previous):
            prepared, previous = matrix.prepare(compiler, x), matrix
        kernel, bias = grouped_matmul.forward(matrix.kernel), np.zeros((y.shape[1] // PANEL, PANEL), np.float32)
        compiler.call(kernel, **prepared, **matrix.arrays, bias=bias, y=y, ends=ends)


def _multiply_backward(compiler: Compiler, matrix: Matrix, dy: NDArray, ends: NDArray, dx: NDArray) -> None:
    kernel, arguments = matrix.backward_kernel()
    compiler.call(grouped_matmul.backward(kernel), **arguments, dy=dy, ends=ends, dx=dx)


def _scale_rows(compiler: Compiler, _: VNodeInfo, inputs: Sequence[NDArray], y: NDArray) -> Backward:
    x, factors = map(flat, inputs)
    compiler.call(routing.scale_rows, x=x, factors=factors, y=flat(y))

    def backward(dy: NDArray) -> Sequence[NDArray]:
        dx, of_factors = map(compiler.gradient, inputs)
        compiler.call(routing.scale_rows, x=flat(dy), factors=factors, y=flat(dx))
        compiler.call(routing.dot_rows, a=flat(dy), b=x, y=flat(of_factors))
        return [dx, of_factors]

    return backward


def _test_layers(graph: Graph, x: Symbol) -> Symbol:
    """Adds mixtures with few experts that get many tokens, and with many that get few. The router's ReLU makes logits equal."""
    x = graph.linear(x, out_dim=2 * PANEL)
    x += graph.experts(x, graph.relu(graph.linear(x, out_dim=3)), top_k=2, hidden_dim=3 * PANEL, expert_scales=True)
    logits = graph.linear(x, out_dim=37)
    mixed = graph.experts(x, logits, top_k=3, hidden_dim=PANEL, activation="gelu_tanh", normalize=False)
    return x + graph.multiply(mixed, graph.linear(x, out_dim=1), broadcast=True)


FAMILY: Final = KernelFamily(
    layers={"experts": _experts, "multiply": _scale_rows},
    without_kernels=("experts",),
    test_layers=_test_layers,
    known_answer="5a9e6b42f95d",
    training_answer="79da2bf2d0cc",
)
