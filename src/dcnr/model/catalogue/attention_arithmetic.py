"""The parameters, forward functions and cost estimates of the attention types in :mod:`dcnr.model.catalogue.attention`."""

from __future__ import annotations

import math

from dcnr.model.declarations import StateSpec
from dcnr.model.node_type import (
    DTYPE_BYTES,
    Call,
    Inputs,
    Library,
    ParameterSpec,
    Settings,
    Tensor,
    Tensors,
    Weights,
    flag,
    integer,
    matrix,
    number,
    text,
    vector,
)
from dcnr.model.weight_formats import PANEL

QK_EPS = 1e-6
"""Epsilon of the norm of queries and keys, as in published models."""


def as_attention(settings: Settings) -> Settings:
    """Returns the settings of an ``attention_head`` as those of the ``attention`` that computes the same. Others stay as they are."""
    if "num_heads" in settings:
        return settings
    size = integer(settings, "head_dim")
    unused = "window", "output_gate", "values_from_keys", "qk_norm", "rope_scaling"
    one = {"num_heads": 1, "num_kv_heads": 1, "output_projection": False, "scale": 1.0 / math.sqrt(size)}
    return {**settings, **dict.fromkeys(unused), **one, "qkv_bias": settings["bias"]}


def _scores(settings: Settings, steps: int, width: int) -> int:
    """Returns attention's FLOPs for QK^T and for weighting V. Causal kernels skip half, except with a sliding window's mask."""
    skipped = bool(settings["causal"]) and settings.get("window") is None
    return 4 * steps * steps * width // (2 if skipped else 1)


def _project(lib: Library, tensor: Tensor, weights: Weights, name: str, settings: Settings) -> Tensor:
    """Projects [rows, T, input_dim] to ``q``, ``k`` or ``v`` as [rows, T, heads, head_dim]."""
    made = lib.linear(tensor, weights, f"{name}.weight", f"{name}.bias")
    return made.view(*tensor.shape[:2], -1, integer(settings, "head_dim"))


def _encode(lib: Library, part: Tensor, weights: Weights, name: str, settings: Settings) -> Tensor:
    """Applies the norm and RoPE to the projected ``q``, ``k`` or ``v``."""
    size, gain = part.shape[-1], weights.get(f"{name}_norm.weight")
    if gain is not None or (name == "v" and settings.get("value_norm")):
        part = lib.functional.rms_norm(part, (size,), gain, QK_EPS)
    if name == "v" or text(settings, "position_encoding") != "rope":
        return part
    width, pairs = rope_extent(settings)
    rope = number(settings, "rope_theta"), *rope_scaling(settings), pairs
    if width == size:
        return lib.rotate(part, *rope)
    rotated, rest = part.split((width, size - width), dim=-1)
    return lib.torch.cat((lib.rotate(rotated, *rope), rest), dim=-1)


def rope_extent(settings: Settings) -> tuple[int, int]:
    """Returns the number of a head's features that RoPE covers, and how many of their pairs rotate."""
    width = integer(settings, "rope_dim" if settings.get("rope_dim") else "head_dim")
    return width, integer(settings, "rope_frequencies") if settings.get("rope_frequencies") else width // 2


def rope_scaling(settings: Settings) -> tuple[float, str, int]:
    """Returns the RoPE scaling factor, type and original length for :meth:`Library.rotate`."""
    if settings.get("rope_scaling") is None:
        return 1.0, "linear", 0
    original = 0 if settings["rope_original_len"] is None else integer(settings, "rope_original_len")
    return number(settings, "rope_scaling"), text(settings, "rope_type"), original


def _window_mask(lib: Library, length: int, window: int, *, causal: bool) -> Tensor:
    """Returns the sliding-window mask [T, T]: whether the key (column) lies within the window of the query (row)."""
    position = lib.torch.arange(length)
    distance = position.unsqueeze(1) - position
    return (distance < window) & ((distance >= 0) if causal else (distance > -window))


def kv_cache(settings: Settings) -> tuple[StateSpec, ...]:
    """Declares a token's key and value for each KV head, padded to whole panels, and their scales."""
    heads, size = integer(settings, "num_kv_heads"), integer(settings, "head_dim")
    return (
        StateSpec(per="token", shape=(heads, 2, size + -size % PANEL), quantized=True),
        StateSpec(per="token", shape=(heads, 2)),
    )


def projections(settings: Settings) -> str:
    """Returns which of ``q``, ``k`` and ``v`` a node projects its input to. ``shared_attention`` has no keys about values."""
    if "values_from_keys" not in settings:
        return "q"
    return "qk" if settings["values_from_keys"] else "qkv"


def attention_parameters(settings: Settings) -> tuple[ParameterSpec, ...]:
    columns, head = integer(settings, "input_dim"), integer(settings, "head_dim")
    width, kv_width = integer(settings, "num_heads") * head, integer(settings, "num_kv_heads") * head
    q_width = 2 * width if settings["output_gate"] else width
    specs: list[ParameterSpec] = []
    for name in projections(settings):
        rows = q_width if name == "q" else kv_width
        specs.append(matrix(settings, f"{name}.weight", (rows, columns)))
        if settings["qkv_bias"]:
            specs.append(vector(settings, f"{name}.bias", rows, "zeros"))
    if settings["qk_norm"] == "rms":
        specs.extend(vector(settings, f"{name}_norm.weight", head, "ones") for name in projections(settings)[:2])
    if settings["output_projection"]:
        rows = integer(settings, "dim")
        specs.append(matrix(settings, "o.weight", (rows, width), "output_init_std"))
        if settings["out_bias"]:
            specs.append(vector(settings, "o.bias", rows, "zeros"))
    return tuple(specs)


def attention(lib: Library, inputs: Tensors, weights: Weights, call: Call) -> Tensors:
    """The forward function of ``attention`` and ``shared_attention``."""
    settings, names = call.settings, projections(call.settings)
    heads, kv_heads = integer(settings, "num_heads"), integer(settings, "num_kv_heads")
    rows, length, _ = inputs[0].shape
    copies = zip(names, lib.fan_out(inputs[0], len(names)), strict=True)
    parts = {name: _project(lib, tensor, weights, name, settings) for name, tensor in copies}
    gate = None
    if settings["output_gate"]:
        gate, parts["q"] = parts["q"].chunk(2, dim=2)
    if settings.get("values_from_keys"):
        parts["k"], parts["v"] = lib.fan_out(parts["k"], 2)
    q, *kv = (_encode(lib, part, weights, name, settings) for name, part in parts.items())
    further = []
    if settings.get("kv_output"):
        own, *further = lib.fan_out(lib.torch.stack(kv, dim=2), 2)
        kv = own.unbind(2)
    q, k, v = (part.transpose(1, 2) for part in (q, *(kv or inputs[1].unbind(2))))
    causal, mask = flag(settings, "causal"), None
    if settings["window"] is not None:
        causal, mask = False, _window_mask(lib, length, integer(settings, "window"), causal=causal).to(q.device)
    mixed = lib.functional.scaled_dot_product_attention(
        q, k, v, attn_mask=mask, is_causal=causal, scale=number(settings, "scale"), enable_gqa=kv_heads != heads
    )
    output = mixed.transpose(1, 2).reshape(rows, length, heads * integer(settings, "head_dim"))
    if gate is not None:
        output = output * lib.torch.sigmoid(gate).flatten(2)
    if flag(settings, "output_projection"):
        output = lib.linear(output, weights, "o.weight", "o.bias")
    return (output, *further)


def attention_flops(settings: Settings, inputs: Inputs, _: Inputs) -> int:
    steps = inputs[0].shape[0]
    width = integer(settings, "num_heads") * integer(settings, "head_dim")
    elements = sum(math.prod(p.shape) for p in attention_parameters(settings) if len(p.shape) == 2)
    return 2 * steps * elements + _scores(settings, steps, width)


def attention_kept(settings: Settings, inputs: Inputs, _: Inputs) -> int:
    """Returns the bytes saved for backward: q, k, v before and after norm and RoPE, the heads' output, and the softmax's log-sum-exp. With
    a window, which fused kernels do not support, the scores are saved too."""
    heads, steps = integer(settings, "num_heads"), inputs[0].shape[0]
    size, kv_heads = integer(settings, "head_dim"), 0 if len(inputs) > 1 else integer(settings, "num_kv_heads")
    width = (2 * heads + 2 * kv_heads) * size
    gated = 3 * heads * size if settings["output_gate"] else 0  # The gates, their sigmoid, and the product.
    copies = 1 + (settings["position_encoding"] == "rope") + (settings["qk_norm"] == "rms")
    scores = steps * heads if settings["window"] is not None else heads
    return steps * (copies * width + gated + scores) * DTYPE_BYTES[inputs[0].dtype]


def attention_saved(settings: Settings, inputs: Inputs, _: Inputs) -> int:
    """Returns the bytes that the native layer saves: the projections, the heads' outputs, and what gates and normalized values add."""
    heads, kv_heads = integer(settings, "num_heads"), integer(settings, "num_kv_heads")
    of_heads = 5 if settings.get("output_gate") else 2
    of_kv_heads = 3 if settings.get("value_norm") else 2
    if len(inputs) > 1:  # Shared keys and values are an input.
        of_kv_heads = 0
    floats = (of_heads * heads + of_kv_heads * kv_heads) * integer(settings, "head_dim")
    return inputs[0].shape[0] * floats * DTYPE_BYTES["float32"]


def attention_factors(settings: Settings, inputs: Inputs, _: Inputs) -> int:
    """Returns the bytes kept for deferred weight gradients: the projections' inputs and output gradients."""
    matrices = [p.shape for p in attention_parameters(settings) if len(p.shape) == 2]
    read = integer(settings, "input_dim") + (matrices[-1][1] if settings["output_projection"] else 0)
    return inputs[0].shape[0] * (read + sum(rows for rows, _ in matrices)) * DTYPE_BYTES[inputs[0].dtype]


def head(lib: Library, inputs: Tensors, weights: Weights, call: Call) -> Tensors:
    """The forward function of ``attention_head``. With the portable kernels, :func:`attention` does not give its released results."""
    q, k, v = (
        _encode(lib, _project(lib, tensor, weights, name, call.settings), weights, name, call.settings).transpose(1, 2)
        for name, tensor in zip("qkv", lib.fan_out(inputs[0], 3), strict=True)
    )
    mixed = lib.functional.scaled_dot_product_attention(q, k, v, is_causal=flag(call.settings, "causal"))
    return (mixed.squeeze(1),)


def head_kept(settings: Settings, inputs: Inputs, _: Inputs) -> int:
    copies = 2 if settings["position_encoding"] == "rope" else 1
    per_position = copies * 3 * integer(settings, "head_dim") + 1
    return inputs[0].shape[0] * per_position * DTYPE_BYTES[inputs[0].dtype]
