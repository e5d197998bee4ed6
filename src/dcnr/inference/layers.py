"""The inference implementations of the node types: functions of tensors [tokens, ..] with one token per row."""

from __future__ import annotations

import functools
import operator
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

import torch
from torch import Tensor
from torch.nn import functional

from dcnr.compute.library import LIBRARY, angles
from dcnr.ids import VNodeId
from dcnr.inference.attention import Attention, AttentionWorkspace, RotaryEmbedding
from dcnr.inference.kernels import FP16_MAX, Function, elementwise, linear
from dcnr.inference.serving_class import Kernels
from dcnr.model.network import Network, VNodeInfo
from dcnr.model.node_type import Call, integer, number, text
from dcnr.model.types import CATALOGUE

IDENTITY: Final = ("broadcast", "dropout")
"""Node types that pass their input on unchanged in inference."""
_QK_EPS: Final = 1e-6


class Positions:
    """The positions of the current step's tokens, which the decoder sets and learned position embeddings read."""

    rows: Tensor = torch.empty(0, dtype=torch.int64)


@dataclass(slots=True, kw_only=True)
class Compiler:
    """Builds the inference function of each VNode, and collects the state that these functions share."""

    network: Network
    weights: Mapping[str, Tensor]
    kernels: Kernels
    context: int
    positions: Positions = field(default_factory=Positions)
    kinds: dict[tuple[int, int], int] = field(default_factory=dict)
    """Number of attention layers by (KV heads, head size)."""
    workspaces: dict[tuple[int, int, int, int | None], AttentionWorkspace] = field(default_factory=dict)
    rotations: dict[tuple[Any, ...], RotaryEmbedding] = field(default_factory=dict)

    @property
    def half(self) -> bool:
        return self.kernels.precision == "fp16"

    def matmul(self, weight: Tensor, bias: Tensor | None) -> Function:
        return linear(weight, bias, half=self.half, alone=self.kernels.alone, tiled=self.kernels.tiled)

    def call(self, vnode: VNodeId) -> Callable[..., Tensor]:
        info = self.network.vnodes[vnode]
        kind = CATALOGUE[info.node.type]
        make = None if kind.package else _MAKERS.get(kind.name)
        return _by_kernel(self, info) if make is None else make(self, info)

    def weight(self, info: VNodeInfo, name: str) -> Tensor | None:
        """Returns a node's own or tied parameter, or ``None``. The parameters of fused heads are concatenated by rows."""
        holder = info.node.id
        if info.tied_to is not None and name == CATALOGUE[info.node.type].tensor:
            holder = info.tied_to
        elif all(spec.name != name for spec in info.parameters):
            return None
        heads = self.network.heads.get(holder, ())
        if heads and f"{holder}.{name}" not in self.weights:
            return torch.cat([self.weights[f"{head}.{name}"] for head in heads])
        return self.weights[f"{holder}.{name}"]

    def required_weight(self, info: VNodeInfo, name: str) -> Tensor:
        tensor = self.weight(info, name)
        assert tensor is not None, f"{info.node.id} has no {name}"
        return tensor

    def vector(self, info: VNodeInfo, name: str) -> Tensor | None:
        tensor = self.weight(info, name)
        return None if tensor is None else tensor.float()


def _embedder(compiler: Compiler, info: VNodeInfo) -> Callable[..., Tensor]:
    table, positions = compiler.required_weight(info, "weight"), compiler.positions
    if compiler.half and table.element_size() > 2 and float(table.abs().max()) <= FP16_MAX:
        table = table.half()
    if text(info.settings, "position_encoding") != "learned":
        return lambda tokens: functional.embedding(tokens, table).float()
    learned = compiler.required_weight(info, "position.weight").float()
    return lambda tokens: functional.embedding(tokens, table).float() + learned[positions.rows]


def _linear(compiler: Compiler, info: VNodeInfo) -> Function:
    matmul = compiler.matmul(compiler.required_weight(info, "weight"), compiler.weight(info, "bias"))
    if len(info.inputs[0].shape) == 2:
        return matmul
    return lambda x: matmul(x.flatten(0, -2)).view(*x.shape[:-1], -1)


def _layernorm(compiler: Compiler, info: VNodeInfo) -> Function:
    gain, bias = compiler.vector(info, "weight"), compiler.vector(info, "bias")
    size, eps = (integer(info.settings, "dim"),), number(info.settings, "eps")
    return lambda x: functional.layer_norm(x, size, gain, bias, eps)


def _rmsnorm(compiler: Compiler, info: VNodeInfo) -> Function:
    gain = compiler.vector(info, "weight")
    size, eps = (integer(info.settings, "dim"),), number(info.settings, "eps")
    return lambda x: functional.rms_norm(x, size, gain, eps)


def _gelu(_: Compiler, info: VNodeInfo) -> Function:
    return elementwise(functools.partial(functional.gelu, approximate=text(info.settings, "approximate")))


def _swiglu(_: Compiler, __: VNodeInfo) -> Function:
    silu = elementwise(functional.silu)

    def call(x: Tensor) -> Tensor:
        value, gate = x.chunk(2, dim=-1)
        return value * silu(gate.contiguous())

    return call


def _reshape(_: Compiler, info: VNodeInfo) -> Function:
    shape = info.outputs[0].shape[1:]
    return lambda x: x.reshape(len(x), *shape)


def _attention(compiler: Compiler, info: VNodeInfo) -> Callable[..., Tensor]:
    settings, size = info.settings, integer(info.settings, "head_dim")
    # A single head has fewer settings.
    heads = integer(settings, "num_heads") if "num_heads" in settings else 1
    kv_heads = integer(settings, "num_kv_heads") if "num_kv_heads" in settings else 1
    scale = number(settings, "scale") if "scale" in settings else size**-0.5
    window = integer(settings, "window") if settings.get("window") is not None else None
    if window is not None and window >= compiler.context:
        window = None
    rotation = _rotation(compiler, info) if text(settings, "position_encoding") == "rope" else None

    def parts(name: str) -> Tensor | None:
        qkv = [compiler.weight(info, f"{part}.{name}") for part in "qkv"]
        if qkv[0] is None:
            return None
        if rotation is not None:
            qkv[:2] = [_paired(part, size) for part in qkv[:2] if part is not None]
        return torch.cat([part.float() for part in qkv if part is not None])

    weight = parts("weight")
    assert weight is not None
    gains = None
    if (gain := compiler.vector(info, "q_norm.weight")) is not None:
        other = compiler.vector(info, "k_norm.weight")
        assert other is not None
        if rotation is not None:
            gain, other = _paired(gain, size), _paired(other, size)
        gains = torch.cat([gain.expand(heads, size), other.expand(kv_heads, size)])
    output = None
    if (projection := compiler.weight(info, "o.weight")) is not None:
        output = compiler.matmul(projection, compiler.weight(info, "o.bias"))
    layer = compiler.kinds.get((kv_heads, size), 0)
    compiler.kinds[kv_heads, size] = layer + 1
    kind = list(compiler.kinds).index((kv_heads, size))
    workspace = AttentionWorkspace(kind, heads, kv_heads, size, window, compiler.kernels.alone)
    return Attention(
        compiler.workspaces.setdefault((kind, heads, size, window), workspace),
        layer,
        projection=compiler.matmul(weight, parts("bias")),
        gain=gains,
        eps=_QK_EPS,
        rotation=rotation,
        scale=scale,
        output=output,
    )


def _paired(tensor: Tensor, size: int) -> Tensor:
    """Reorders each head's rows so that RoPE's pairs are adjacent, as complex numbers need it. Query-key dot products stay the same."""
    return tensor.view(-1, 2, size // 2, *tensor.shape[1:]).transpose(1, 2).reshape(tensor.shape)


def _rotation(compiler: Compiler, info: VNodeInfo) -> RotaryEmbedding:
    settings = info.settings
    scaling, kind, original = 1.0, "linear", 0
    if settings.get("rope_scaling") is not None:
        scaling, kind = number(settings, "rope_scaling"), text(settings, "rope_type")
        original = integer(settings, "rope_original_len") if settings["rope_original_len"] is not None else 0
    key = (integer(settings, "head_dim"), number(settings, "rope_theta"), scaling, kind, original)
    if key not in compiler.rotations:
        compiler.rotations[key] = RotaryEmbedding(
            lambda length: torch.complex(*angles(length, *key, torch.float32)).squeeze(1)
        )
    return compiler.rotations[key]


def _by_kernel(compiler: Compiler, info: VNodeInfo) -> Callable[..., Tensor]:
    """The fallback: the node type's training kernel, row by row, because its results may depend on the number of rows."""
    kind = CATALOGUE[info.node.type]
    names = {spec.name for spec in info.parameters} | ({kind.tensor} if info.tied_to is not None else set())
    weights = {name: compiler.required_weight(info, name).float() for name in names}
    context = Call(vnode=info.node.id, settings=info.settings)

    def call(*inputs: Tensor) -> Tensor:
        rows = [
            kind.kernel(LIBRARY, tuple(part.unsqueeze(1) for part in parts), weights, context)[0]
            for parts in zip(*(torch.split(x, 1) for x in inputs), strict=True)
        ]
        return torch.cat(rows).squeeze(1)

    return call


_MAKERS: Final[Mapping[str, Callable[[Compiler, VNodeInfo], Callable[..., Tensor]]]] = {
    "embedder": _embedder,
    "linear": _linear,
    "layernorm": _layernorm,
    "rmsnorm": _rmsnorm,
    "attention": _attention,
    "attention_head": _attention,
    "gelu": _gelu,
    "swiglu": _swiglu,
    "reshape": _reshape,
    "relu": lambda _compiler, _info: torch.relu,
    "silu": lambda _compiler, _info: elementwise(functional.silu),
    "tanh": lambda _compiler, _info: elementwise(torch.tanh),
    "sigmoid": lambda _compiler, _info: elementwise(torch.sigmoid),
    "softmax": lambda _compiler, _info: functools.partial(torch.softmax, dim=-1),
    "scale": lambda _compiler, info: functools.partial(torch.mul, other=number(info.settings, "factor")),
    "add": lambda _compiler, _info: lambda *inputs: functools.reduce(operator.add, inputs),
    "multiply": lambda _compiler, _info: lambda *inputs: functools.reduce(operator.mul, inputs),
    "stack": lambda _compiler, info: (
        lambda *inputs: torch.cat(inputs, dim=integer(info.settings, "axis") % len(info.outputs[0].shape))
    ),
}
