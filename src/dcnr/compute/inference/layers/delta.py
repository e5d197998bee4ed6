"""The kernel family of recurrent layers: ``causal_conv`` and ``gated_delta``, each with its backward pass."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any, Final

import numpy as np

from dcnr.compute.inference.compiler import Backward, Compiler, KernelFamily
from dcnr.compute.kernels import delta, rowwise, rowwise_backward
from dcnr.compute.kernels.binding import NDArray, aligned, blocks
from dcnr.compute.kernels.language import LANES
from dcnr.model.builder import Graph, Symbol
from dcnr.model.catalogue.recurrent import GATES, L2_EPS, DeltaSizes, conv_chunk, delta_chunk
from dcnr.model.kv_cache_support import state_of
from dcnr.model.model import VNodeInfo


def _state(compiler: Compiler, info: VNodeInfo) -> NDArray:
    """Returns a VNode's state [slots, ..]. In training, sequences are whole and share one slot."""
    if compiler.kv_cache is None:
        return compiler.temporary("state", 1, *state_of(info)[0].shape)
    return compiler.state(info)[0]


def _causal_conv(compiler: Compiler, info: VNodeInfo, inputs: Sequence[NDArray], y: NDArray) -> Backward | None:
    state, weight = _state(compiler, info), compiler.weights.read(info, "weight")
    assert weight is not None
    if compiler.backend.target is None:
        from dcnr.compute.inference import torch_layers

        recent = state.reshape(len(state), weight.shape[1], -1)[..., : len(weight)]
        torch_layers.recurrence(compiler, info, conv_chunk, recent, inputs, y)
        return None
    taps = aligned(state.shape[1:], np.float32)
    taps[:] = np.pad(weight, ((0, -len(weight) % LANES), (0, 0))).reshape(len(taps), LANES, -1).swapaxes(1, 2)
    common = {"state": state, "locations": compiler.locations, "weight": taps}
    silu = info.settings["activation"] == "silu"
    sums = compiler.saved("sums", *y.shape) if silu and compiler.kv_cache is None else y
    compiler.call(delta.convolve, **common, x=inputs[0], silu=silu and sums is y, reverse=False, y=sums)
    if sums is not y:
        compiler.call(rowwise.UNARY["silu"], x=sums, y=y)

    def backward(dy: NDArray) -> Sequence[NDArray]:
        dx = compiler.gradient(y)
        if silu:
            compiler.call(rowwise_backward.UNARY["silu"], x=sums, dy=dy, dx=dx)
        compiler.call(delta.convolve, **common, x=dx if silu else dy, silu=False, reverse=True, y=dx)
        return [dx]

    return backward


def _gated_delta(compiler: Compiler, info: VNodeInfo, inputs: Sequence[NDArray], y: NDArray) -> Backward | None:
    sizes = DeltaSizes.of(info.settings)
    state = _state(compiler, info)
    qkv, a, b = inputs
    tokens = len(y)
    key_heads, heads, key_dim, value_dim = sizes
    if compiler.backend.target is None:
        from dcnr.compute.inference import torch_layers

        matrices = state.reshape(len(state), heads, key_dim, -1)[..., :value_dim]
        torch_layers.recurrence(compiler, info, delta_chunk, matrices, inputs, y)
        return None

    def split(wide: NDArray) -> tuple[NDArray, NDArray]:
        qk, v = np.split(wide, [2 * key_heads * key_dim], axis=1)
        return qk.reshape(tokens, -1, key_dim), v.reshape(y.shape)

    qk, v = split(qkv)
    normalized = compiler.saved("normalized", tokens, 2 * key_heads, key_dim)
    # The L2 norm is RMSNorm with other constants.
    gain = np.repeat([1 / key_dim, 1 / math.sqrt(key_dim)], qk[0].size // 2).astype(np.float32).reshape(-1, key_dim)
    norm: dict[str, Any] = {"x": qk, "gain": gain, "eps": L2_EPS / key_dim, "centered": False}
    compiler.call(rowwise.norm, **norm, bias=np.full_like(gain, delta.KEY_BIAS), y=normalized)
    gates = compiler.saved("gates", tokens, GATES, heads)
    common = {"q": normalized[:, :key_heads], "k": normalized[:, key_heads:], "gates": gates}
    weights: dict[str, Any] = {name: compiler.weights.read(info, name) for name in ("a_log", "dt_bias")}
    compiler.call(delta.gate, **common, a=a, b=b, **weights)
    common["locations"] = compiler.locations
    u = compiler.saved("updates", *y.shape) if compiler.kv_cache is None else y
    compiler.call(delta.forward, **common, state=state, v=v, u=u, y=y)

    def backward(dy: NDArray) -> Sequence[NDArray]:
        dx, da, db = map(compiler.gradient, inputs)
        dqk, dv = split(dx)
        parts = compiler.temporary("parts", tokens, heads, 3, key_dim)
        transposed = compiler.temporary("state", 1, heads, blocks(key_dim, LANES), value_dim, LANES)
        compiler.call(delta.backward_values, **common, state=state, dy=dy, dv=dv)
        given = common | {"u": u, "dy": dy, "parts": parts}
        compiler.call(delta.backward_parts, **given, state=transposed, dv=dv)
        compiler.call(delta.backward_keys, **given, dq=dqk[:, :key_heads], dk=dqk[:, key_heads:], da=da, db=db)
        compiler.call(rowwise_backward.norm, **norm, dy=dqk, dx=dqk)
        return [dx, da, db]

    return backward


def _test_layers(graph: Graph, x: Symbol) -> Symbol:
    """Adds both types to the known-answer model, with shared key heads and partial panels."""
    qkv = graph.causal_conv(graph.linear(x, out_dim=2 * 2 * 35 + 4 * 37), kernel_size=4, activation="silu")
    a, b = (graph.linear(x, out_dim=4) for _ in range(2))
    heads = graph.gated_delta(qkv, a, b, num_key_heads=2, num_value_heads=4, key_dim=35, value_dim=37)
    return graph.causal_conv(graph.reshape(heads, target_shape=(-1, 4 * 37)), kernel_size=2)


_LAYERS: Final = {"causal_conv": _causal_conv, "gated_delta": _gated_delta}
FAMILY: Final = KernelFamily(
    layers=_LAYERS,
    without_kernels=tuple(_LAYERS),
    test_layers=_test_layers,
    known_answer="6c9c964ccb82",
    training_answer="4a342732aa99",
)
