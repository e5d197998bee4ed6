"""The inference implementations of the node types. Each appends operations on buffers [tokens, ..] to a :class:`Compiler`.

A node type without one runs in torch (:mod:`dcnr.inference.torch_layers`), which is imported only then.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final

import numpy as np

from dcnr.inference.compiler import MAX_TOKENS, Backend, Compiler
from dcnr.inference.rope import Rope
from dcnr.kernels import attention, linear, rowwise
from dcnr.kernels.attention import PAGE
from dcnr.kernels.binding import NDArray, blocks
from dcnr.kernels.matrix import Matrix
from dcnr.model.kv_cache_support import kernel_families, matrices_of
from dcnr.model.network import VNodeInfo
from dcnr.model.node_type import Settings, integer, integers, number, text
from dcnr.model.weight_formats import GROUP, PANEL

Layer = Callable[[Compiler, VNodeInfo, Sequence[NDArray], NDArray], None]
"""Appends the operations that compute a VNode's output from its inputs."""
VIEWS: Final = ("broadcast", "dropout", "reshape")
"""Node types whose outputs are their input, perhaps in another shape."""
_QK_EPS: Final = 1e-6


def runs_in_torch(info: VNodeInfo, backend: Backend) -> bool:
    """Whether a VNode is computed by the torch code of its type, which training uses."""
    needs_kernels = not matrices_of(info) and info.node.type not in (*VIEWS, *_COPIES)
    return not kernel_families(info) or (backend.target is None and needs_kernels)


def add_layer(compiler: Compiler, info: VNodeInfo, inputs: Sequence[NDArray], outputs: Sequence[NDArray]) -> None:
    """Appends the operations of a VNode that is no view."""
    if runs_in_torch(info, compiler.backend):
        from dcnr.inference import torch_layers

        compiler.operations.append(torch_layers.by_training_kernel(compiler, info, inputs, outputs))
    else:
        _LAYERS[info.node.type](compiler, info, inputs, outputs[0])


def _flat(x: NDArray) -> NDArray:
    """Views a buffer as rows along its last axis."""
    return x.reshape(-1, x.shape[-1]) if x.ndim > 1 else x[:, None]


# --- matrices ----------------------------------------------------------------------------------------------


def _embedder(compiler: Compiler, info: VNodeInfo, inputs: Sequence[NDArray], y: NDArray) -> None:
    table, learned = compiler.matrix(info, "weight"), compiler.weights.read(info, "position.weight")
    (tokens,), places = inputs, compiler.places

    def look_up(count: int) -> None:
        y[:count] = table.rows(tokens[:count].ravel()).reshape(y[:count].shape)
        if learned is not None:
            y[:count] += learned[places[:count, 1]]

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
    turns = compiler.rope(_rope(settings)) if text(settings, "position_encoding") == "rope" else None
    projected = bool(weights.keys(info, *output))
    mixed = compiler.temporary("mixed", MAX_TOKENS, heads * size) if projected else y
    attend = _paged_attention
    if compiler.backend.target is None:
        from dcnr.inference import torch_layers

        attend = torch_layers.paged_attention
    attend(compiler, qkv, mixed.reshape(MAX_TOKENS, heads, size), gain, _QK_EPS, turns, scale, window)
    if projected:
        _matmul(compiler, mixed, compiler.matrix(info, *output), weights.read(info, "o.bias"), y)


def _paged_attention(
    compiler: Compiler,
    qkv: NDArray,
    y: NDArray,
    gain: NDArray | None,
    eps: float,
    turns: NDArray | None,
    scale: float,
    window: int,
) -> None:
    """Attends from ``qkv`` [tokens, heads + 2 * KV heads, size] to the KV cache. ``gain``, ``eps``: of the norm of queries and keys."""
    _, heads, size = y.shape
    kv_heads, padded, dtype = (qkv.shape[1] - heads) // 2, PANEL * blocks(size, PANEL), compiler.format.activation_dtype
    qk = qkv[:, : heads + kv_heads]
    if gain is not None:
        compiler.call(rowwise.norm, x=qk, gain=gain, bias=np.zeros_like(gain), eps=eps, centered=False, y=qk)
    if turns is not None:
        compiler.call(rowwise.rotate, x=qk.reshape(MAX_TOKENS, -1, 2, size // 2), turns=turns)
    cache = {
        "places": compiler.places,
        "tables": compiler.kv_cache.tables,
        "cache": compiler.kv_cache.claim((kv_heads, 2, padded, PAGE), dtype),
        "cache_scales": compiler.kv_cache.claim((kv_heads, 2, PAGE), np.float32),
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


_COPIES: Final[Mapping[str, Layer]] = {"stack": _stack, "slice": _slice, "transpose": _transpose}
_LAYERS: Final[Mapping[str, Layer]] = {
    "embedder": _embedder,
    "linear": _linear,
    "attention": _attention,
    "attention_head": _attention,
    "layernorm": _norm,
    "rmsnorm": _norm,
    **dict.fromkeys(("relu", "gelu", "silu", "tanh", "sigmoid"), _activation),
    "swiglu": _swiglu,
    "softmax": _softmax,
    "scale": _scale,
    "add": _join,
    "multiply": _join,
    **_COPIES,
}
