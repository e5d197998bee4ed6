"""The attention layer of the base kernel family: on the paged KV cache for inference, and on whole sequences for training."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import numpy as np

from dcnr.inference.compiler import Backward, Compiler
from dcnr.inference.layers.base_linear import linear
from dcnr.inference.rope import Rope
from dcnr.kernels import flash_attention, rowwise, rowwise_backward
from dcnr.kernels.attention import attend, write_cache
from dcnr.kernels.binding import NDArray
from dcnr.model.network import VNodeInfo
from dcnr.model.node_type import Settings, integer, number, text
from dcnr.model.types import CATALOGUE

_QK_EPS: Final = 1e-6


def attention(compiler: Compiler, info: VNodeInfo, inputs: Sequence[NDArray], y: NDArray) -> Backward | None:
    """The layer of ``attention`` and ``attention_head``."""
    settings, weights, size, tokens = info.settings, compiler.weights, integer(info.settings, "head_dim"), len(y)
    # A single head has fewer settings.
    heads, kv_heads = (integer(settings, key) if key in settings else 1 for key in ("num_heads", "num_kv_heads"))
    scale = number(settings, "scale") if "scale" in settings else 1 / float(np.sqrt(size))
    window = (
        min(integer(settings, "window"), compiler.context) if settings.get("window") is not None else compiler.context
    )
    projection, output = CATALOGUE[info.node.type].matrices
    qkv = compiler.saved("qkv", tokens, heads + 2 * kv_heads, size)
    of_input = linear(compiler, info, projection, ("q.bias", "k.bias", "v.bias"), inputs[0], qkv.reshape(tokens, -1))
    gain = weights.read(info, "q_norm.weight", "k_norm.weight")
    gain = None if gain is None else np.repeat(gain.reshape(2, size), (heads, kv_heads), axis=0)
    cos_sin = compiler.rope(_rope(settings)) if text(settings, "position_encoding") == "rope" else None
    projected = bool(weights.keys(info, *output))
    mixed = compiler.saved("mixed", tokens, heads * size) if projected else y
    arguments = qkv, mixed.reshape(tokens, heads, size), gain, _QK_EPS, cos_sin, scale, window
    of_qkv = None
    if compiler.kv_cache is None:
        of_qkv = _flash_attention(compiler, *arguments)
    elif compiler.backend.target is not None:
        _paged_attention(compiler, compiler.state(info), *arguments)
    else:
        from dcnr.inference import torch_layers

        torch_layers.paged_attention(compiler, compiler.state(info), *arguments)
    of_mixed = linear(compiler, info, output, ("o.bias",), mixed, y) if projected else lambda dy: [dy]
    return None if of_qkv is None else lambda dy: of_input(*of_qkv(*of_mixed(dy)))


def _encode(
    compiler: Compiler, qk: NDArray, gain: NDArray | None, eps: float, cos_sin: NDArray | None, y: NDArray
) -> None:
    """Applies the QK norm and RoPE to the heads of queries and keys. Without a norm, ``y`` must be ``qk``."""
    if gain is not None:
        compiler.call(rowwise.norm, x=qk, gain=gain, bias=np.zeros_like(gain), eps=eps, centered=False, y=y)
    _rotate(compiler, y, cos_sin, 1.0)


def _rotate(compiler: Compiler, qk: NDArray, cos_sin: NDArray | None, direction: float) -> None:
    if cos_sin is not None:
        compiler.call(rowwise.rotate, x=qk.reshape(*qk.shape[:2], 2, -1), cos_sin=cos_sin, direction=direction)


def _paged_attention(
    compiler: Compiler, state: Sequence[NDArray], qkv: NDArray, y: NDArray, gain: NDArray | None, eps: float, cos_sin: NDArray | None,
    scale: float, window: int,
) -> None:  # fmt: skip
    """Attends from ``qkv`` [tokens, heads + 2 * KV heads, size] to the KV cache ``state``. ``gain``, ``eps``: of the QK norm."""
    assert compiler.kv_cache is not None
    tokens, heads, _ = y.shape
    (_, kv_heads, _, padded, _), dtype = state[0].shape, state[0].dtype
    qk = qkv[:, : heads + kv_heads]
    _encode(compiler, qk, gain, eps, cos_sin, qk)
    cache = {
        "locations": compiler.locations,
        "tables": compiler.kv_cache.tables,
        "cache": state[0],
        "cache_scales": state[1],
        "queries": compiler.temporary("queries", tokens, heads, padded, dtype=dtype),
        "query_scales": compiler.temporary("query scales", tokens, heads),
    }
    compiler.call(write_cache, q=qk[:, :heads], k=qk[:, heads:], v=qkv[:, heads + kv_heads :], **cache)
    compiler.call(attend, **cache, scale=scale, window=window, y=y)


def _flash_attention(
    compiler: Compiler, qkv: NDArray, y: NDArray, gain: NDArray | None, eps: float, cos_sin: NDArray | None, scale: float, window: int
) -> Backward:  # fmt: skip
    """Attends within whole sequences, with the arguments of :func:`_paged_attention`. Its backward pass returns the gradient of ``qkv``."""
    tokens, heads, _ = y.shape
    values = (qkv.shape[1] + heads) // 2
    """Index of the first head of the values."""
    qk = qkv[:, :values]
    encoded = qk if gain is None else compiler.saved("normalized", *qk.shape)
    _encode(compiler, qk, gain, eps, cos_sin, encoded)
    common: dict[str, Any] = {
        "q": encoded[:, :heads],
        "k": encoded[:, heads:],
        "v": qkv[:, values:],
        "locations": compiler.locations,
        "scale": scale,
        "window": window,
        "log_sums": compiler.saved("log sums", tokens, heads),
    }
    compiler.call(flash_attention.forward, **common, y=y)

    def backward(dy: NDArray) -> Sequence[NDArray]:
        dx = compiler.gradient(qkv)
        given = common | {"dy": dy.reshape(y.shape), "means": compiler.temporary("means", tokens, heads)}
        compiler.call(flash_attention.backward_queries, **given, y=y, dq=dx[:, :heads])
        compiler.call(flash_attention.backward_keys, **given, dk=dx[:, heads:values], dv=dx[:, values:])
        of_qk = dx[:, :values]
        _rotate(compiler, of_qk, cos_sin, -1.0)
        if gain is not None:
            compiler.call(rowwise_backward.norm, x=qk, gain=gain, eps=eps, centered=False, dy=of_qk, dx=of_qk)
        return [dx.reshape(tokens, -1)]

    return backward


def _rope(settings: Settings) -> Rope:
    rope = Rope(integer(settings, "head_dim"), number(settings, "rope_theta"))
    if settings.get("rope_scaling") is None:
        return rope
    original_len = 0 if settings["rope_original_len"] is None else integer(settings, "rope_original_len")
    return rope._replace(
        scaling=number(settings, "rope_scaling"), kind=text(settings, "rope_type"), original_len=original_len
    )
