"""The base kernel family: the layers of the node types of transformers such as Llama and GPT-2.

Its known answers (:mod:`dcnr.model.weight_formats`) are the serving classes of such models. No change here may change a bit.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

import numpy as np

from dcnr.inference.compiler import MAX_TOKENS, Compiler, KernelFamily, Layer
from dcnr.inference.rope import Rope
from dcnr.kernels import attention, linear, rowwise
from dcnr.kernels.binding import NDArray
from dcnr.kernels.matrix import Matrix
from dcnr.model.builder import Graph, Symbol
from dcnr.model.kv_cache_support import matrices_of
from dcnr.model.network import VNodeInfo
from dcnr.model.node_type import Settings, integer, integers, number, text
from dcnr.model.weight_formats import GROUP, PANEL

_QK_EPS: Final = 1e-6


def _flat(x: NDArray) -> NDArray:
    """Views a buffer as rows along its last axis."""
    return x.reshape(-1, x.shape[-1]) if x.ndim > 1 else x[:, None]


# --- matrices ----------------------------------------------------------------------------------------------


def _embedder(compiler: Compiler, info: VNodeInfo, inputs: Sequence[NDArray], y: NDArray) -> None:
    table, learned = compiler.matrix(info, "weight"), compiler.weights.read(info, "position.weight")
    (tokens,), locations = inputs, compiler.locations

    def look_up(count: int) -> None:
        y[:count] = table.rows(tokens[:count].ravel()).reshape(y[:count].shape)
        if learned is not None:
            y[:count] += learned[locations[:count, 1]]

    compiler.operations.append(look_up)


def _matmul(compiler: Compiler, x: NDArray, matrix: Matrix, bias: NDArray | None, y: NDArray) -> None:
    x, y, padded_bias = _flat(x), _flat(y), np.zeros((matrix.panels, PANEL), np.float32)
    if bias is not None:
        padded_bias.ravel()[: len(bias)] = bias
    if compiler.backend.target is None:
        from dcnr.inference import torch_layers

        compiler.operations.append(torch_layers.matmul(x, matrix, padded_bias, y))
        return
    prepared = compiler.temporary("prepared", len(x), matrix.groups, GROUP, dtype=compiler.format.activation_dtype)
    affine = compiler.temporary("affine", len(x), 2)
    compiler.call(linear.quantize, x=x, columns=matrix.columns, y=prepared, affine=affine)
    compiler.call(matrix.MATMUL, x=prepared, affine=affine, **matrix.arrays, bias=padded_bias, y=y)


def _linear(compiler: Compiler, info: VNodeInfo, inputs: Sequence[NDArray], y: NDArray) -> None:
    _matmul(compiler, inputs[0], compiler.matrix(info, "weight"), compiler.weights.read(info, "bias"), y)


def _attention(compiler: Compiler, info: VNodeInfo, inputs: Sequence[NDArray], y: NDArray) -> None:
    settings, weights, size = info.settings, compiler.weights, integer(info.settings, "head_dim")
    # A single head has fewer settings.
    heads, kv_heads = (integer(settings, key) if key in settings else 1 for key in ("num_heads", "num_kv_heads"))
    scale = number(settings, "scale") if "scale" in settings else 1 / float(np.sqrt(size))
    window = (
        min(integer(settings, "window"), compiler.context) if settings.get("window") is not None else compiler.context
    )
    projection, output = matrices_of(info)
    qkv = compiler.temporary("qkv", MAX_TOKENS, heads + 2 * kv_heads, size)
    bias = weights.read(info, "q.bias", "k.bias", "v.bias")
    _matmul(compiler, inputs[0], compiler.matrix(info, *projection), bias, qkv.reshape(MAX_TOKENS, -1))
    gain = weights.read(info, "q_norm.weight", "k_norm.weight")
    gain = None if gain is None else np.repeat(gain.reshape(2, size), (heads, kv_heads), axis=0)
    cos_sin = compiler.rope(_rope(settings)) if text(settings, "position_encoding") == "rope" else None
    projected = bool(weights.keys(info, *output))
    mixed = compiler.temporary("mixed", MAX_TOKENS, heads * size) if projected else y
    attend = _paged_attention
    if compiler.backend.target is None:
        from dcnr.inference import torch_layers

        attend = torch_layers.paged_attention
    attend(
        compiler,
        compiler.state(info),
        qkv,
        mixed.reshape(MAX_TOKENS, heads, size),
        gain,
        _QK_EPS,
        cos_sin,
        scale,
        window,
    )
    if projected:
        _matmul(compiler, mixed, compiler.matrix(info, *output), weights.read(info, "o.bias"), y)


def _paged_attention(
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
    """Attends from ``qkv`` [tokens, heads + 2 * KV heads, size] to the KV cache ``state``. ``gain``, ``eps``: of the QK norm."""
    _, heads, size = y.shape
    (_, kv_heads, _, padded, _), dtype = state[0].shape, state[0].dtype
    qk = qkv[:, : heads + kv_heads]
    if gain is not None:
        compiler.call(rowwise.norm, x=qk, gain=gain, bias=np.zeros_like(gain), eps=eps, centered=False, y=qk)
    if cos_sin is not None:
        compiler.call(rowwise.rotate, x=qk.reshape(MAX_TOKENS, -1, 2, size // 2), cos_sin=cos_sin)
    cache = {
        "locations": compiler.locations,
        "tables": compiler.kv_cache.tables,
        "cache": state[0],
        "cache_scales": state[1],
        "queries": compiler.temporary("queries", MAX_TOKENS, heads, padded, dtype=dtype),
        "query_scales": compiler.temporary("query scales", MAX_TOKENS, heads),
    }
    compiler.call(attention.write_cache, q=qk[:, :heads], k=qk[:, heads:], v=qkv[:, heads + kv_heads :], **cache)
    compiler.call(attention.attend, **cache, scale=scale, window=window, y=y)


def _rope(settings: Settings) -> Rope:
    rope = Rope(integer(settings, "head_dim"), number(settings, "rope_theta"))
    if settings.get("rope_scaling") is None:
        return rope
    original_len = 0 if settings["rope_original_len"] is None else integer(settings, "rope_original_len")
    return rope._replace(
        scaling=number(settings, "rope_scaling"), kind=text(settings, "rope_type"), original_len=original_len
    )


# --- row by row --------------------------------------------------------------------------------------------


def _norm(compiler: Compiler, info: VNodeInfo, inputs: Sequence[NDArray], y: NDArray) -> None:
    gain, bias = (compiler.weights.read(info, name) for name in ("weight", "bias"))
    assert gain is not None
    compiler.call(
        rowwise.norm,
        x=_flat(inputs[0])[:, None],
        gain=gain[None],
        bias=(np.zeros_like(gain) if bias is None else bias)[None],
        eps=number(info.settings, "eps"),
        centered=info.node.type == "layernorm",
        y=_flat(y)[:, None],
    )


def _activation(compiler: Compiler, info: VNodeInfo, inputs: Sequence[NDArray], y: NDArray) -> None:
    name = "gelu_tanh" if info.settings.get("approximate") == "tanh" else info.node.type
    compiler.call(rowwise.UNARY[name], x=_flat(inputs[0]), y=_flat(y))


def _swiglu(compiler: Compiler, _: VNodeInfo, inputs: Sequence[NDArray], y: NDArray) -> None:
    value, gate = np.split(_flat(inputs[0]), 2, axis=1)
    compiler.call(rowwise.BINARY["swiglu"], a=value, b=gate, y=_flat(y))


def _softmax(compiler: Compiler, _: VNodeInfo, inputs: Sequence[NDArray], y: NDArray) -> None:
    compiler.call(rowwise.softmax, x=_flat(inputs[0]), factors=np.ones((len(_flat(y)), 1), np.float32), y=_flat(y))


def _scale(compiler: Compiler, info: VNodeInfo, inputs: Sequence[NDArray], y: NDArray) -> None:
    compiler.call(rowwise.scale, x=_flat(inputs[0]), factor=number(info.settings, "factor"), y=_flat(y))


def _join(compiler: Compiler, info: VNodeInfo, inputs: Sequence[NDArray], y: NDArray) -> None:
    for a, b in zip((inputs[0], *[y] * len(inputs)), inputs[1:], strict=False):
        compiler.call(rowwise.BINARY[info.node.type], a=_flat(a), b=_flat(b), y=_flat(y))


# --- copies, which NumPy makes. The first axis of a node's shape is that of the tokens. --------------------


def _stack(compiler: Compiler, info: VNodeInfo, inputs: Sequence[NDArray], y: NDArray) -> None:
    axis = integer(info.settings, "axis")
    compiler.operations.append(lambda count: np.copyto(y[:count], np.concatenate([x[:count] for x in inputs], axis)))


def _slice(compiler: Compiler, info: VNodeInfo, inputs: Sequence[NDArray], y: NDArray) -> None:
    settings = info.settings
    kept = slice(integer(settings, "start"), None if settings["stop"] is None else integer(settings, "stop"))
    part = inputs[0][(*[slice(None)] * (integer(settings, "axis") % y.ndim), kept)]
    compiler.operations.append(lambda count: np.copyto(y[:count], part[:count]))


def _transpose(compiler: Compiler, info: VNodeInfo, inputs: Sequence[NDArray], y: NDArray) -> None:
    moved = inputs[0].transpose(integers(info.settings, "axes"))
    compiler.operations.append(lambda count: np.copyto(y[:count], moved[:count]))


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
    "attention": _attention,
    "attention_head": _attention,
    "stack": _stack,
    "slice": _slice,
    "transpose": _transpose,
}
FAMILY: Final = KernelFamily(
    layers={
        **_WITHOUT_KERNELS,
        **dict.fromkeys(("layernorm", "rmsnorm"), _norm),
        **dict.fromkeys(("relu", "gelu", "silu", "tanh", "sigmoid"), _activation),
        **dict.fromkeys(("add", "multiply"), _join),
        "swiglu": _swiglu,
        "softmax": _softmax,
        "scale": _scale,
    },
    without_kernels=tuple(_WITHOUT_KERNELS),
    test_layers=_test_layers,
)
