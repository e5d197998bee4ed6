"""The kernel family of later variants of the base layers, as in Qwen3.5 and Gemma 4.

Attention has partial or proportional RoPE, an output gate, a value norm, values from keys, or shared keys and values. A linear layer has
a soft cap, and a scale a learned factor.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from dcnr.compute.inference.compiler import Backward, Compiler, KernelFamily
from dcnr.compute.inference.layers import base
from dcnr.compute.inference.layers.base_attention import attention
from dcnr.compute.inference.layers.base_linear import call_rowwise, flat, linear
from dcnr.compute.kernels import rowwise, rowwise_backward
from dcnr.compute.kernels.binding import NDArray
from dcnr.model.builder import Graph, Symbol
from dcnr.model.model import VNodeInfo
from dcnr.model.node_type import number


def _capped_linear(compiler: Compiler, info: VNodeInfo, inputs: Sequence[NDArray], y: NDArray) -> Backward:
    of_input, cap = linear(compiler, info, ("weight",), ("bias",), inputs[0], y), number(info.settings, "softcap")
    call_rowwise(compiler, rowwise.softcap, x=flat(y), cap=cap)
    of_product = base.backward_by(compiler, rowwise_backward.softcap, y, y=flat(y), cap=cap)
    return lambda dy: of_input(*of_product(dy))


def _test_layers(graph: Graph, x: Symbol) -> Symbol:
    """Adds every option to the known-answer model, with the head sizes of published models and with an odd one."""
    x += graph.attention(x, num_heads=2, num_kv_heads=1, head_dim=256, qk_norm="rms", rope_dim=64, output_gate=True)
    full: dict[str, Any] = {"num_heads": 1, "head_dim": 512, "qk_norm": "rms", "rope_frequencies": 64, "scale": 0.125}
    y, kv = graph.attention_with_kv(graph.rmsnorm(x), value_norm=True, values_from_keys=True, **full)
    x = graph.scale(x + y, learned=True)
    x += graph.shared_attention(x, kv, window=9, **full)
    x += graph.attention(x, num_heads=3, head_dim=11, rope_dim=6, values_from_keys=True, qkv_bias=True)
    return graph.linear(x, out_dim=70, softcap=1.5)


FAMILY: Final = KernelFamily(
    layers={**base.FAMILY.layers, "shared_attention": attention, "linear": _capped_linear},
    without_kernels=("attention", "shared_attention", "linear"),
    test_layers=_test_layers,
    test_head={"softcap": 3.0},
    known_answer="65e5583c0e08",
    training_answer="04a2fabab9b9",
)
