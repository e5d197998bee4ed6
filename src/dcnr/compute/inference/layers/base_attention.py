"""The attention layer: on the paged KV cache for inference, and on whole sequences for training.

The base kernel family has it without the options that :mod:`dcnr.compute.inference.layers.variants` names.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np

from dcnr.compute.inference.compiler import Backward, Compiler
from dcnr.compute.inference.layers.base_linear import call_rowwise, linear
from dcnr.compute.inference.rope import Rope
from dcnr.compute.kernels import flash_attention, rowwise, rowwise_backward
from dcnr.compute.kernels.attention import attend, write_cache
from dcnr.compute.kernels.binding import NDArray
from dcnr.model.catalogue.attention_arithmetic import QK_EPS, as_attention, projections, rope_extent, rope_scaling
from dcnr.model.model import VNodeInfo
from dcnr.model.node_type import Settings, integer, number, text

_InPlace = Callable[[NDArray], None]
"""Appends the operations that turn the gradient of a step's output into that of its input."""


def attention(
    compiler: Compiler, info: VNodeInfo, inputs: Sequence[NDArray], y: NDArray, kv_output: NDArray | None = None
) -> Backward | None:
    """The layer of ``attention``, ``shared_attention`` and ``attention_head``."""
    settings, tokens = as_attention(info.settings), len(y)
    heads, kv_heads, size = (integer(settings, key) for key in ("num_heads", "num_kv_heads", "head_dim"))
    names, shared = projections(settings), inputs[1:]
    gates = heads if settings.get("output_gate") else 0
    projected = compiler.saved("qkv", tokens, gates + heads + (len(names) - 1) * kv_heads, size)
    matrices, biases = ([f"{name}.{kind}" for name in names] for kind in ("weight", "bias"))
    of_input = linear(compiler, info, matrices, biases, inputs[0], _rows(projected))

    # Without a projection of the values, the last heads are the keys, which then are the values too.
    queries_and_keys, values = slice(gates, gates + heads + (0 if shared else kv_heads)), slice(-kv_heads, None)
    gain = compiler.weights.read(info, "q_norm.weight", "k_norm.weight")
    gain = None if gain is None else np.repeat(gain.reshape(-1, size), heads if shared else (heads, kv_heads), axis=0)
    qk, of_qk = _normalize(compiler, "normalized", projected[:, queries_and_keys], gain, copy=names == "qk")
    _rotate(compiler, settings, qk, 1.0)
    no_gain = np.ones((kv_heads, size), np.float32) if settings.get("value_norm") else None
    v, of_v = _normalize(compiler, "values", projected[:, values], no_gain)
    q, k, v = (qk, *_halves(shared[0])) if shared else (qk[:, :heads], qk[:, heads:], v)
    if kv_output is not None:
        for part, into in zip((k, v), _halves(kv_output), strict=True):
            call_rowwise(compiler, rowwise.scale, x=_rows(part), factor=1.0, y=_rows(into))

    has_output = bool(compiler.weights.keys(info, "o.weight"))
    gated = compiler.saved("mixed", tokens, heads * size) if has_output else y
    mixed = compiler.saved("ungated", *gated.shape) if gates else gated
    of_attention = _attend(compiler, info, q, k, v, mixed.reshape(q.shape))
    of_gate = _gate(compiler, mixed, _rows(projected[:, :gates]), gated) if gates else lambda dy, _: dy
    of_gated = linear(compiler, info, ("o.weight",), ("o.bias",), gated, y) if has_output else lambda dy: [dy]

    def backward(dy: NDArray, of_kv_output: NDArray | None = None) -> Sequence[NDArray]:
        assert of_attention is not None
        (dy,) = of_gated(dy)
        dx = compiler.gradient(projected)
        of_shared = [compiler.gradient(kv) for kv in shared]
        dqk = dx[:, queries_and_keys]
        if shared:
            dk, dv = _halves(of_shared[0])
        else:
            dk = dqk[:, heads:]
            dv = compiler.gradient(v) if names == "qk" else dx[:, values]
        of_attention(of_gate(dy, _rows(dx[:, :gates])).reshape(q.shape), dqk[:, :heads], dk, dv)
        if of_kv_output is not None:
            for own, further in zip((dk, dv), _halves(of_kv_output), strict=True):
                _add(compiler, own, further)
        _rotate(compiler, settings, dqk, -1.0)
        of_qk(dqk)
        of_v(dv)
        if names == "qk":
            _add(compiler, dk, dv)
        return [*of_input(_rows(dx)), *of_shared]

    return None if of_attention is None else backward


def _rows(x: NDArray) -> NDArray:
    """Views heads [tokens, heads, size] as [tokens, features]."""
    return x.reshape(len(x), -1)


def _halves(kv: NDArray) -> tuple[NDArray, NDArray]:
    return kv[:, 0], kv[:, 1]


def _add(compiler: Compiler, total: NDArray, term: NDArray) -> None:
    call_rowwise(compiler, rowwise.BINARY["add"], a=_rows(total), b=_rows(term), y=_rows(total))


def _normalize(
    compiler: Compiler, name: str, x: NDArray, gain: NDArray | None, *, copy: bool = False
) -> tuple[NDArray, _InPlace]:
    """Returns the RMSNorm of each head, or without a ``gain`` the heads themselves or their ``copy``; and the backward pass."""
    y = compiler.saved(name, *x.shape) if copy or gain is not None else x
    if gain is None:
        if copy:
            call_rowwise(compiler, rowwise.scale, x=_rows(x), factor=1.0, y=_rows(y))
        return y, lambda _dy: None
    common: dict[str, Any] = {"x": x, "gain": gain, "eps": QK_EPS, "centered": False}
    call_rowwise(compiler, rowwise.norm, **common, bias=np.zeros_like(gain), y=y)
    return y, lambda dy: compiler.call(rowwise_backward.norm, **common, dy=dy, dx=dy)


def _rotate(compiler: Compiler, settings: Settings, qk: NDArray, direction: float) -> None:
    if text(settings, "position_encoding") == "rope":
        width, pairs = rope_extent(settings)
        cos_sin = compiler.rope(Rope(width, number(settings, "rope_theta"), *rope_scaling(settings), pairs))
        call_rowwise(compiler, rowwise.rotate, x=qk, distance=width // 2, cos_sin=cos_sin, direction=direction)


def _gate(compiler: Compiler, x: NDArray, gates: NDArray, y: NDArray) -> Callable[[NDArray, NDArray], NDArray]:
    """Appends ``y = x * sigmoid(gates)``. The backward pass writes the gates' gradient to its second argument, and returns that of ``x``."""
    shares, multiply = compiler.saved("gates", *x.shape), rowwise.BINARY["multiply"]
    call_rowwise(compiler, rowwise.UNARY["sigmoid"], x=gates, y=shares)
    call_rowwise(compiler, multiply, a=x, b=shares, y=y)

    def backward(dy: NDArray, of_gates: NDArray) -> NDArray:
        dx = compiler.gradient(x)
        compiler.call(multiply, a=dy, b=x, y=dx)
        compiler.call(rowwise_backward.UNARY["sigmoid"], x=gates, dy=dx, dx=of_gates)
        compiler.call(multiply, a=dy, b=shares, y=dx)
        return dx

    return backward


def _attend(
    compiler: Compiler, info: VNodeInfo, q: NDArray, k: NDArray, v: NDArray, y: NDArray
) -> Callable[[NDArray, NDArray, NDArray, NDArray], None] | None:
    """Attends with finished heads [tokens, heads, size]. In training, returns the backward pass, which takes ``dy``, ``dq``, ``dk``, ``dv``."""
    settings, (tokens, heads, _) = as_attention(info.settings), q.shape
    scale = number(settings, "scale")
    window = min(integer(settings, "window"), compiler.context) if settings.get("window") else compiler.context
    if compiler.kv_cache is not None:
        _attend_to_cache(compiler, compiler.state(info), q, k, v, y, scale, window)
        return None
    common: dict[str, Any] = {"q": q, "k": k, "v": v, "locations": compiler.locations, "scale": scale, "window": window}
    common["log_sums"] = compiler.saved("log sums", tokens, heads)
    compiler.call(flash_attention.forward, **common, y=y)

    def backward(dy: NDArray, dq: NDArray, dk: NDArray, dv: NDArray) -> None:
        given = common | {"dy": dy, "means": compiler.temporary("means", tokens, heads)}
        compiler.call(flash_attention.backward_queries, **given, y=y, dq=dq)
        compiler.call(flash_attention.backward_keys, **given, dk=dk, dv=dv)

    return backward


def _attend_to_cache(
    compiler: Compiler, state: Sequence[NDArray], q: NDArray, k: NDArray, v: NDArray, y: NDArray, scale: float, window: int
) -> None:  # fmt: skip
    """Stores the keys and values in the KV cache ``state``, and attends to it. Layers that share a cache store the same bits again."""
    assert compiler.kv_cache is not None
    if compiler.backend.target is None:
        from dcnr.compute.inference import torch_layers

        compiler.operations.append(torch_layers.paged_attention(compiler, state, q, k, v, y, scale, window))
        return
    cache = {
        "locations": compiler.locations,
        "tables": compiler.kv_cache.tables,
        "cache": state[0],
        "cache_scales": state[1],
        "queries": compiler.temporary("queries", *q.shape[:2], state[0].shape[3], dtype=state[0].dtype),
        "query_scales": compiler.temporary("query scales", *q.shape[:2]),
    }
    compiler.call(write_cache, q=q, k=k, v=v, **cache)
    compiler.call(attend, **cache, scale=scale, window=window, y=y)
