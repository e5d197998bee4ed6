"""The base kernel family: the layers of the node types of transformers such as Llama and GPT-2, each with its backward pass.

Its known answers are the serving classes of such models (:mod:`dcnr.model.weight_formats`), and the numeric class of LoRA on their int8
weights (:mod:`dcnr.model.int8_base`). No change here may change a bit.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

import numpy as np

from dcnr.compute.inference.compiler import Backward, Compiler, KernelFamily, Layer
from dcnr.compute.inference.layers.base_attention import attention
from dcnr.compute.inference.layers.base_linear import flat, linear
from dcnr.compute.kernels import rowwise, rowwise_backward
from dcnr.compute.kernels.binding import Kernel, NDArray
from dcnr.model.builder import Graph, Symbol
from dcnr.model.model import VNodeInfo
from dcnr.model.node_type import integer, integers, number


def _embedder(compiler: Compiler, info: VNodeInfo, inputs: Sequence[NDArray], y: NDArray) -> None:
    table, learned = compiler.matrix(info, "weight"), compiler.weights.read(info, "position.weight")
    (tokens,), locations = inputs, compiler.locations

    def look_up(count: int) -> None:
        y[:count] = table.rows(tokens[:count].ravel()).reshape(y[:count].shape)
        if learned is not None:
            y[:count] += learned[locations[:count, 1]]

    compiler.operations.append(look_up)


def _linear(compiler: Compiler, info: VNodeInfo, inputs: Sequence[NDArray], y: NDArray) -> Backward:
    return linear(compiler, info, ("weight",), ("bias",), inputs[0], y)


# --- row by row --------------------------------------------------------------------------------------------


def backward_by(compiler: Compiler, kernel: Kernel, like: NDArray, **arguments: NDArray | float) -> Backward:
    """Returns the backward pass that is one call of a kernel with ``arguments``, ``dy`` and ``dx``, for the input ``like``."""

    def backward(dy: NDArray) -> Sequence[NDArray]:
        dx = compiler.gradient(like)
        compiler.call(kernel, **arguments, dy=flat(dy), dx=flat(dx))
        return [dx]

    return backward


def _norm(compiler: Compiler, info: VNodeInfo, inputs: Sequence[NDArray], y: NDArray) -> Backward:
    gain, bias = (compiler.weights.read(info, name) for name in ("weight", "bias"))
    assert gain is not None
    common: dict[str, NDArray | float] = {
        "x": flat(inputs[0])[:, None],
        "gain": gain[None],
        "eps": number(info.settings, "eps"),
        "centered": info.node.type == "layernorm",
    }
    compiler.call(
        rowwise.norm, **common, bias=(np.zeros_like(gain) if bias is None else bias)[None], y=flat(y)[:, None]
    )

    def backward(dy: NDArray) -> Sequence[NDArray]:
        dx = compiler.gradient(y)
        compiler.call(rowwise_backward.norm, **common, dy=flat(dy)[:, None], dx=flat(dx)[:, None])
        return [dx]

    return backward


def _activation(compiler: Compiler, info: VNodeInfo, inputs: Sequence[NDArray], y: NDArray) -> Backward:
    name, x = "gelu_tanh" if info.settings.get("approximate") == "tanh" else info.node.type, flat(inputs[0])
    compiler.call(rowwise.UNARY[name], x=x, y=flat(y))
    return backward_by(compiler, rowwise_backward.UNARY[name], y, x=x)


def _swiglu(compiler: Compiler, _: VNodeInfo, inputs: Sequence[NDArray], y: NDArray) -> Backward:
    halves = inputs[0].reshape(len(flat(y)), 2, -1)
    compiler.call(rowwise.BINARY["swiglu"], a=halves[:, 0], b=halves[:, 1], y=flat(y))

    def backward(dy: NDArray) -> Sequence[NDArray]:
        dx = compiler.gradient(inputs[0])
        compiler.call(rowwise_backward.swiglu, x=halves, dy=flat(dy), dx=dx.reshape(halves.shape))
        return [dx]

    return backward


def _softmax(compiler: Compiler, _: VNodeInfo, inputs: Sequence[NDArray], y: NDArray) -> Backward:
    compiler.call(rowwise.softmax, x=flat(inputs[0]), factors=np.ones((len(flat(y)), 1), np.float32), y=flat(y))
    return backward_by(compiler, rowwise_backward.softmax, y, y=flat(y))


def _scale(compiler: Compiler, info: VNodeInfo, inputs: Sequence[NDArray], y: NDArray) -> Backward:
    learned = compiler.weights.read(info, "weight")
    factor = number(info.settings, "factor") * (1.0 if learned is None else float(learned[0]))
    scale(compiler, inputs[0], factor, y)
    return lambda dy: [scale(compiler, dy, factor, compiler.gradient(y))]


def scale(compiler: Compiler, x: NDArray, factor: float, y: NDArray) -> NDArray:
    """Appends ``y = x * factor``, and returns ``y``."""
    compiler.call(rowwise.scale, x=flat(x), factor=factor, y=flat(y))
    return y


def join(compiler: Compiler, operation: str, terms: Sequence[NDArray], y: NDArray) -> NDArray:
    """Appends the operations that ``add`` or ``multiply`` two or more ``terms`` from left to right into ``y``, and returns ``y``."""
    for a, b in zip((terms[0], *[y] * len(terms)), terms[1:], strict=False):
        compiler.call(rowwise.BINARY[operation], a=flat(a), b=flat(b), y=flat(y))
    return y


def _add(compiler: Compiler, _: VNodeInfo, inputs: Sequence[NDArray], y: NDArray) -> Backward:
    join(compiler, "add", inputs, y)
    return lambda dy: [dy] * len(inputs)


def _multiply(compiler: Compiler, _: VNodeInfo, inputs: Sequence[NDArray], y: NDArray) -> Backward:
    join(compiler, "multiply", inputs, y)
    others = [(*inputs[:slot], *inputs[slot + 1 :]) for slot in range(len(inputs))]
    return lambda dy: [join(compiler, "multiply", (dy, *factors), compiler.gradient(y)) for factors in others]


# --- copies, which NumPy makes. The first axis of a node's shape is that of the tokens. --------------------


def _copy(compiler: Compiler, source: NDArray, into: NDArray) -> NDArray:
    compiler.operations.append(lambda count: np.copyto(into[:count], source[:count]))
    return into


def _stack(compiler: Compiler, info: VNodeInfo, inputs: Sequence[NDArray], y: NDArray) -> Backward:
    axis = integer(info.settings, "axis")
    ends = np.cumsum([x.shape[axis] for x in inputs])[:-1]
    for x, part in zip(inputs, np.split(y, ends, axis), strict=True):
        _copy(compiler, x, part)
    return lambda dy: [_copy(compiler, part, compiler.gradient(part)) for part in np.split(dy, ends, axis)]


def _slice(compiler: Compiler, info: VNodeInfo, inputs: Sequence[NDArray], y: NDArray) -> Backward:
    settings = info.settings
    kept = slice(integer(settings, "start"), None if settings["stop"] is None else integer(settings, "stop"))
    index = (*[slice(None)] * (integer(settings, "axis") % y.ndim), kept)
    _copy(compiler, inputs[0][index], y)

    def backward(dy: NDArray) -> Sequence[NDArray]:
        dx = compiler.gradient(inputs[0])
        compiler.operations.append(lambda count: dx[:count].fill(0))
        _copy(compiler, dy, dx[index])
        return [dx]

    return backward


def _transpose(compiler: Compiler, info: VNodeInfo, inputs: Sequence[NDArray], y: NDArray) -> Backward:
    axes = [axis % y.ndim for axis in integers(info.settings, "axes")]
    _copy(compiler, inputs[0].transpose(axes), y)
    return lambda dy: [_copy(compiler, dy.transpose(np.argsort(axes).tolist()), compiler.gradient(inputs[0]))]


# --- the family ---------------------------------------------------------------------------------------------


def _test_layers(graph: Graph, x: Symbol) -> Symbol:
    """Adds every kernel to the known-answer model, with sizes that leave partial groups, panels, tiles and pages."""
    layers: tuple[dict[str, Any], ...] = (
        {"num_heads": 7, "num_kv_heads": 1, "head_dim": 10, "qk_norm": "rms", "rope_scaling": 2.0},
        {
            "num_heads": 2,
            "num_kv_heads": 1,
            "head_dim": 64,
            "window": 9,
            "rope_scaling": 4.0,
            "rope_type": "yarn",
            "rope_original_len": 32,
        },
        {"num_heads": 2, "position_encoding": "none", "qkv_bias": True},
    )
    for settings in layers:
        x = x + graph.attention(graph.rmsnorm(x), dim=70, **settings)
    hidden = graph.swiglu(graph.linear(graph.layernorm(x), out_dim=140))
    activations = [getattr(graph, name)(hidden) for name in ("relu", "silu", "tanh", "sigmoid", "gelu", "softmax")]
    x = graph.add(x, graph.multiply(*activations[:2]), *activations[2:], graph.gelu(hidden, approximate="tanh"))
    return graph.scale(x, factor=0.1)


_WITHOUT_KERNELS: Final[Mapping[str, Layer]] = {
    "embedder": _embedder,
    "linear": _linear,
    "attention": attention,
    "attention_head": attention,
    "stack": _stack,
    "slice": _slice,
    "transpose": _transpose,
}
FAMILY: Final = KernelFamily(
    layers={
        **_WITHOUT_KERNELS,
        **dict.fromkeys(("layernorm", "rmsnorm"), _norm),
        **dict.fromkeys(("relu", "gelu", "silu", "tanh", "sigmoid"), _activation),
        "add": _add,
        "multiply": _multiply,
        "swiglu": _swiglu,
        "softmax": _softmax,
        "scale": _scale,
    },
    without_kernels=tuple(_WITHOUT_KERNELS),
    test_layers=_test_layers,
)
